// A node of dragonboat that counts requests: its default log, no sessions, no snapshots.
package main

import (
	"context"
	"encoding/binary"
	"io"
	"sync/atomic"
	"time"

	"load"

	"github.com/lni/dragonboat/v3"
	"github.com/lni/dragonboat/v3/config"
	sm "github.com/lni/dragonboat/v3/statemachine"
)

const group = 1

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
	machine := &counter{}
	options := config.Config{ClusterID: group, NodeID: uint64(place.ID), ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}
	load.Check(host.StartCluster(members, false, func(uint64, uint64) sm.IStateMachine { return machine }, options))
	session := host.GetNoOPSession(group)
	leader := func() int {
		id, _, _ := host.GetLeaderID(group)
		return int(id)
	}
	propose := func(value []byte) error {
		deadline, cancel := context.WithTimeout(context.Background(), 30*time.Second) // SyncPropose demands one
		defer cancel()
		_, err := host.SyncPropose(deadline, session, value)
		return err
	}
	load.Serve(place, leader, propose, &machine.applied)
}
