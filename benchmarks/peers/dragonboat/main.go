// A node of dragonboat with its default log and no sessions. It counts requests and makes no snapshots; with
// --keep-keys it keeps keys, and makes a snapshot when it is asked to.
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"load"

	"github.com/lni/dragonboat/v3"
	"github.com/lni/dragonboat/v3/config"
	sm "github.com/lni/dragonboat/v3/statemachine"
)

const (
	group       = 1
	patience    = 30 * time.Second // the Sync calls demand a deadline
	keptEntries = 5000             // behind a snapshot, as in etcd: with none, a follower that lags a little would need the snapshot
)

type counter struct{ applied atomic.Int64 }

func (c *counter) Update([]byte) (sm.Result, error) {
	return sm.Result{Value: uint64(c.applied.Add(1))}, nil
}
func (c *counter) Lookup(any) (any, error) { return c.applied.Load(), nil }
func (c *counter) Close() error            { return nil }

func (c *counter) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.BigEndian, c.applied.Load())
}

func (c *counter) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	var applied int64
	err := binary.Read(r, binary.BigEndian, &applied)
	c.applied.Store(applied)
	return err
}

func main() {
	place := load.Flags()
	members := map[uint64]string{}
	for i, address := range place.Peers {
		members[uint64(i+1)] = address
	}
	host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir: place.Directory, RTTMillisecond: 100, RaftAddress: place.Peers[place.ID-1],
	})
	load.Check(err)
	options := config.Config{ClusterID: group, NodeID: uint64(place.ID), ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}
	session := host.GetNoOPSession(group)
	leader := func() int {
		id, _, _ := host.GetLeaderID(group)
		return int(id)
	}
	propose := func(value []byte) error {
		deadline, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		_, err := host.SyncPropose(deadline, session, value)
		return err
	}
	if !place.KeepsKeys {
		machine := &counter{}
		load.Check(host.StartCluster(members, false, func(uint64, uint64) sm.IStateMachine { return machine }, options))
		load.Serve(place, leader, propose, &machine.applied)
		return
	}
	machine := &keys{values: map[string][]byte{}}
	options.CompactionOverhead = keptEntries
	create := func(uint64, uint64) sm.IConcurrentStateMachine { return machine }
	load.Check(host.StartConcurrentCluster(members, false, create, options))
	snapshot := func() error {
		deadline, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		_, err := host.SyncRequestSnapshot(deadline, group, dragonboat.DefaultSnapshotOption)
		if errors.Is(err, dragonboat.ErrRejected) { // nothing was applied since the last one
			return nil
		}
		return err
	}
	load.ServeKeys(place, leader, client{propose, machine}, snapshot, &machine.snapshots)
}
