// A node of hashicorp/raft that counts requests: its default options, the log in BoltDB.
package main

import (
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"load"

	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
)

type counter struct{ applied atomic.Int64 }

func (c *counter) Apply(*raft.Log) any                 { return c.applied.Add(1) }
func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return snapshot(c.applied.Load()), nil }

func (c *counter) Restore(r io.ReadCloser) error {
	var applied int64
	err := binary.Read(r, binary.BigEndian, &applied)
	c.applied.Store(applied)
	return err
}

type snapshot int64

func (s snapshot) Release() {}

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := binary.Write(sink, binary.BigEndian, int64(s)); err != nil {
		return err
	}
	return sink.Close()
}

func main() {
	place := load.Flags()
	load.Check(os.MkdirAll(place.Directory, 0o700))
	options := raft.DefaultConfig()
	options.LocalID, options.LogLevel = raft.ServerID(strconv.Itoa(place.ID)), "WARN"
	store, err := boltdb.NewBoltStore(filepath.Join(place.Directory, "raft.db"))
	load.Check(err)
	logs, err := raft.NewLogCache(512, store) // as Consul and Nomad have it
	load.Check(err)
	snapshots, err := raft.NewFileSnapshotStore(place.Directory, 2, os.Stderr)
	load.Check(err)
	transport, err := raft.NewTCPTransport(place.Peers[place.ID-1], nil, 3, 10*time.Second, os.Stderr)
	load.Check(err)
	machine := &counter{}
	node, err := raft.NewRaft(options, machine, logs, store, snapshots, transport)
	load.Check(err)
	var members raft.Configuration
	for i, address := range place.Peers {
		server := raft.Server{ID: raft.ServerID(strconv.Itoa(i + 1)), Address: raft.ServerAddress(address)}
		members.Servers = append(members.Servers, server)
	}
	load.Check(node.BootstrapCluster(members).Error())
	leader := func() int {
		_, name := node.LeaderWithID()
		id, _ := strconv.Atoi(string(name))
		return id
	}
	load.Serve(place, leader, func(value []byte) error { return node.Apply(value, 0).Error() }, &machine.applied)
}
