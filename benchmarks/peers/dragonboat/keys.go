package main

import (
	"bytes"
	"encoding/gob"
	"io"
	"maps"
	"sync"
	"sync/atomic"

	sm "github.com/lni/dragonboat/v3/statemachine"
)

// keys is a map whose requests are a key, "=" and a value. It is a concurrent state machine: as on our sides, writes
// wait for a copy of the map, and go on while the copy is saved.
type keys struct {
	lock      sync.Mutex
	values    map[string][]byte
	snapshots atomic.Int64
}

func (k *keys) Update(entries []sm.Entry) ([]sm.Entry, error) {
	k.lock.Lock()
	defer k.lock.Unlock()
	for _, entry := range entries {
		key, value, _ := bytes.Cut(entry.Cmd, []byte("="))
		k.values[string(key)] = bytes.Clone(value)
	}
	return entries, nil
}

func (k *keys) Lookup(key any) (any, error) {
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.values[key.(string)], nil
}

func (k *keys) PrepareSnapshot() (any, error) {
	k.lock.Lock()
	defer k.lock.Unlock()
	return maps.Clone(k.values), nil
}

func (k *keys) SaveSnapshot(copied any, w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	defer k.snapshots.Add(1)
	return gob.NewEncoder(w).Encode(copied)
}

func (k *keys) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	k.lock.Lock()
	defer k.lock.Unlock()
	clear(k.values)
	return gob.NewDecoder(r).Decode(&k.values)
}

func (k *keys) Close() error { return nil }

// client is the load.Store of the leader's own process.
type client struct {
	propose func([]byte) error
	machine *keys
}

func (c client) Put(key string, value []byte) error {
	return c.propose(append([]byte(key+"="), value...))
}

func (c client) Get(key string) ([]byte, error) {
	value, err := c.machine.Lookup(key)
	return value.([]byte), err
}
