package stores

import (
	"bytes"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"load"
)

const (
	ownPrefix = "key-"
	pageKeys  = 10
	watches   = 100
)

// ownKeys gives each client a key of its own, and knows what the client has written last.
type ownKeys struct {
	store  Store
	keys   []string
	values [][]byte
	counts []int
}

func newOwnKeys(s Store, job load.Job) *ownKeys {
	own := &ownKeys{store: s, counts: make([]int, job.Clients)}
	for client := range job.Clients {
		own.keys = append(own.keys, fmt.Sprint(ownPrefix, client))
		own.values = append(own.values, bytes.Repeat([]byte("v"), job.ValueBytes))
		load.Check(own.put(client))
	}
	return own
}

func (o *ownKeys) nextValue(client int) []byte {
	o.counts[client]++
	copy(o.values[client], fmt.Sprintf("%012d", o.counts[client]))
	return o.values[client]
}

func (o *ownKeys) put(client int) error { return o.store.Put(o.keys[client], o.nextValue(client)) }

func (o *ownKeys) swap(client int) error {
	old := bytes.Clone(o.values[client])
	return o.store.Swap(o.keys[client], old, o.nextValue(client))
}

func (o *ownKeys) get(client int) error {
	return load.Expect(o.store, o.keys[client], o.values[client])
}

// A node acknowledges a write after it has applied it, so even a stale read there has the last value.
func (o *ownKeys) staleGet(client int) error {
	return load.Expect(staleReads{o.store}, o.keys[client], o.values[client])
}

// run repeats a kind of request. The load counts if each client then reads back what it wrote last.
func (o *ownKeys) run(job load.Job, kind string) load.Result {
	requests := map[string]func(int) error{"put": o.put, "txn": o.swap, "get": o.get, "stale_get": o.staleGet}
	result := load.Run(job, requests[kind])
	for client := 0; client < job.Clients && result.Error == ""; client++ {
		load.Check(o.get(client))
	}
	return result
}

// pages lets each client list the keys below a prefix of its own, which fill one page.
func pages(s Store, job load.Job) load.Result {
	prefixOf := func(client int) string { return fmt.Sprintf("page-%d-", client) }
	values := slices.Repeat([][]byte{bytes.Repeat([]byte("v"), job.ValueBytes)}, pageKeys)
	for client := range job.Clients {
		for number, value := range values {
			load.Check(s.Put(fmt.Sprint(prefixOf(client), number), value))
		}
	}
	return load.Run(job, func(client int) error {
		found, err := s.Page(prefixOf(client), pageKeys)
		if err == nil && !slices.EqualFunc(found, values, bytes.Equal) {
			err = fmt.Errorf("the page of %s does not have what was written", prefixOf(client))
		}
		return err
	})
}

// deletions deletes the keys that "fill" has written, each once. The load counts if the last one is then gone.
func deletions(s Store, job load.Job) load.Result {
	var deleted atomic.Int64
	result := load.Run(job, func(int) error {
		number := int(deleted.Add(1)) - 1
		if number >= job.Keys {
			return fmt.Errorf("all %d keys were deleted before the time was over; lower --seconds", job.Keys)
		}
		return s.Delete(load.KeyOf(number, job))
	})
	if result.Error == "" {
		last := load.KeyOf(int(deleted.Load())-1, job)
		load.Check(load.Expect(s, last, nil))
	}
	return result
}

// watchCounts has the number of changes that each of some watches has shown.
type watchCounts []atomic.Int64

func (w watchCounts) open(watch int, s Store, prefix string) {
	load.Check(s.Watch(prefix, func(changes int) { w[watch].Add(int64(changes)) }))
}

// reach waits until each watch has shown so many changes. It returns what is wrong if one shows more or fewer.
func (w watchCounts) reach(changes int64) string {
	began := time.Now()
	for watch := range w {
		for w[watch].Load() < changes && time.Since(began) < Patience {
			time.Sleep(time.Millisecond)
		}
		if count := w[watch].Load(); count != changes {
			return fmt.Sprintf("a watch has shown %d of %d changes", count, changes)
		}
	}
	return ""
}

// watchedWrites is the load "put" while watches show every write, each over a connection of its own.
// The time that the slowest watch needs after the last write counts as a part of the measurement.
func watchedWrites(connect Connect, address string, job load.Job) load.Result {
	own := newOwnKeys(connect(address, job.Clients), job)
	shown := make(watchCounts, watches)
	for watch := range shown {
		shown.open(watch, connect(address, 1), ownPrefix)
	}
	result := own.run(job, "put")
	ended := time.Now()
	if result.Error == "" {
		result.Error = shown.reach(result.Requests)
	}
	result.Rate *= job.Seconds / (job.Seconds + time.Since(ended).Seconds())
	return result
}
