//go:build !v36

package main

import (
	"google.golang.org/protobuf/proto"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// What differs between the releases: in this one, messages and entries are pointers and scalars have getters.
type (
	message = *pb.Message
	entry   = *pb.Entry
)

func recipient(m message) uint64 { return m.GetTo() }
func entryIndex(e entry) uint64  { return e.GetIndex() }

func encode(m message) []byte {
	data, err := proto.Marshal(m)
	check(err)
	return data
}

func decode(data []byte) message {
	m := new(pb.Message)
	check(proto.Unmarshal(data, m))
	return m
}

func storeHardState(storage *raft.MemoryStorage, ready *raft.Ready) {
	if ready.HardState != nil {
		check(storage.SetHardState(ready.HardState))
	}
}

func newStorage(voters []uint64) *raft.MemoryStorage {
	storage := raft.NewMemoryStorage()
	check(storage.ApplySnapshot(&pb.Snapshot{Metadata: &pb.SnapshotMetadata{
		ConfState: &pb.ConfState{Voters: voters}, Index: new(uint64(firstIndex)), Term: new(uint64(1)),
	}}))
	check(storage.SetHardState(&pb.HardState{Term: new(uint64(1)), Vote: new(uint64(0)), Commit: new(uint64(firstIndex))}))
	return storage
}
