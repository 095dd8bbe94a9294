// Package stores has the loads that both etcd and raftexample are measured with.
package stores

import (
	"encoding/json"
	"log"
	"os"
	"time"

	"load"
)

// Patience is the longest time for a connection or a failover.
const Patience = 30 * time.Second

// Store is the client of one node. Its Get is linearizable, and returns nil for a missing key.
type Store interface {
	load.Store
	// StaleGet asks no other node.
	StaleGet(key string) ([]byte, error)
	Delete(key string) error
	// Swap is a transaction that writes value if the key has the value old. Otherwise it fails.
	Swap(key string, old, value []byte) error
	// Page returns the values of the first keys below a prefix, by a linearizable read.
	Page(prefix string, limit int) ([][]byte, error)
	// Watch returns once the watch is open. From then on, it reports the number of new changes below the prefix.
	Watch(prefix string, report func(changes int)) error
	// PutAll writes keys in one transaction, and attaches them to a lease unless that is 0.
	PutAll(keys []string, value string, lease int64) error
	// DeletePrefix returns the number of keys that it has deleted.
	DeletePrefix(prefix string) (int, error)
	// Grant begins a lease of so many seconds, and returns its id.
	Grant(ttl int) (int64, error)
	// Renewer returns a function that renews a lease in the store's cheapest way, and returns its time to live.
	Renewer(lease int64) func() (int, error)
}

// staleReads is a Store whose Get is its StaleGet.
type staleReads struct{ Store }

func (s staleReads) Get(key string) ([]byte, error) { return s.StaleGet(key) }

// Connect returns a Store that so many clients will share.
type Connect func(address string, clients int) Store

func run(connect Connect, address string, job load.Job) load.Result {
	switch job.Kind {
	case "failover":
		return failover(connect, job)
	case "fill":
		return load.Fill(connect(address, job.Clients), job)
	case "fixed_rate":
		return load.FixedRate(connect(address, job.Rate), job)
	case "delete":
		return deletions(connect(address, job.Clients), job)
	case "page":
		return pages(connect(address, job.Clients), job)
	case "watched_put":
		return watchedWrites(connect, address, job)
	case "grant":
		return grants(connect(address, job.Clients), job)
	case "renew":
		return renewals(connect(address, job.Clients), job)
	case "expire":
		return expiry(connect(address, preparing), job)
	case "delete_prefix":
		return prefixDeletions(connect(address, preparing), job)
	case "unwatched_write", "watched_write", "awaited_write":
		return writesBesideWatches(connect, address, job)
	}
	return newOwnKeys(connect(address, job.Clients), job).run(job, job.Kind)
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
