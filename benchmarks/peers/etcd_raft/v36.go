//go:build v36

package main

import (
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// What differs between the releases: in this one, messages and entries are values.
type (
	message = pb.Message
	entry   = pb.Entry
)

func recipient(m message) uint64 { return m.To }
func entryIndex(e entry) uint64  { return e.Index }

func encode(m message) []byte {
	data, err := m.Marshal()
	check(err)
	return data
}

func decode(data []byte) message {
	var m pb.Message
	check(m.Unmarshal(data))
	return m
}

func storeHardState(storage *raft.MemoryStorage, ready *raft.Ready) {
	if !raft.IsEmptyHardState(ready.HardState) {
		check(storage.SetHardState(ready.HardState))
	}
}

func newStorage(voters []uint64) *raft.MemoryStorage {
	storage := raft.NewMemoryStorage()
	check(storage.ApplySnapshot(pb.Snapshot{Metadata: pb.SnapshotMetadata{
		ConfState: pb.ConfState{Voters: voters}, Index: firstIndex, Term: 1,
	}}))
	check(storage.SetHardState(pb.HardState{Term: 1, Commit: firstIndex}))
	return storage
}
