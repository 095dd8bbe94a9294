// Package stores has the loads that both etcd and raftexample are measured with.
package stores

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"load"
)

// Patience is the longest time for a connection or a failover.
const Patience = 30 * time.Second

// Store is the client of one node. Its Get is linearizable, and StaleGet asks no other node.
type Store interface {
	load.Store
	StaleGet(key string) ([]byte, error)
}

// staleReads is a Store whose Get is its StaleGet.
type staleReads struct{ Store }

func (s staleReads) Get(key string) ([]byte, error) { return s.StaleGet(key) }

// Connect returns a Store that so many clients will share.
type Connect func(address string, clients int) Store

// measure gives each client a key of its own. The load counts if each reads back what it wrote last.
func measure(s Store, job load.Job) load.Result {
	keys, values, counts := make([]string, job.Clients), make([][]byte, job.Clients), make([]int, job.Clients)
	put := func(client int) error {
		counts[client]++
		copy(values[client], fmt.Sprintf("%012d", counts[client]))
		return s.Put(keys[client], values[client])
	}
	get := func(client int) error { return load.Expect(s, keys[client], values[client]) }
	// A node acknowledges a write after it has applied it, so even a stale read there has the last value.
	staleGet := func(client int) error { return load.Expect(staleReads{s}, keys[client], values[client]) }
	for client := range job.Clients {
		keys[client], values[client] = fmt.Sprintf("key-%d", client), bytes.Repeat([]byte("v"), job.ValueBytes)
		load.Check(put(client))
	}
	result := load.Run(job, map[string]func(int) error{"put": put, "get": get, "stale_get": staleGet}[job.Kind])
	for client := 0; client < job.Clients && result.Error == ""; client++ {
		load.Check(get(client))
	}
	return result
}

func run(connect Connect, address string, job load.Job) load.Result {
	switch job.Kind {
	case "failover":
		return failover(connect, job)
	case "fill":
		return load.Fill(connect(address, job.Clients), job)
	case "fixed_rate":
		return load.FixedRate(connect(address, job.Rate), job)
	}
	return measure(connect(address, job.Clients), job)
}

// Main runs the job of the command line, HOST:PORT and a load.Job as JSON, and prints its load.Result.
func Main(connect Connect) {
	if len(os.Args) != 3 {
		log.Fatal("expected the arguments HOST:PORT JOB")
	}
	var job load.Job
	load.Check(json.Unmarshal([]byte(os.Args[2]), &job))
	json.NewEncoder(os.Stdout).Encode(run(connect, os.Args[1], job))
}
