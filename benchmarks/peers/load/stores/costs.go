package stores

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"load"
)

const (
	// settling lets the followers apply, and etcd commit its batch, which it does every 100 ms.
	settling        = 200 * time.Millisecond
	longTTL         = 3600
	batchKeys       = 100
	preparing       = 64
	deletedPrefixes = 20
)

// metered adds to the result of work what the nodes have used for each of its requests.
func metered(job load.Job, work func() load.Result) load.Result {
	used := func() (sum time.Duration) {
		time.Sleep(settling)
		for _, process := range job.Nodes {
			one, err := processorTime(process)
			load.Check(err)
			sum += one
		}
		return sum
	}
	before := used()
	result := work()
	result.Microseconds = (used() - before).Seconds() * 1e6 / float64(max(1, result.Requests))
	return result
}

// inParallel calls prepare with each number below count.
func inParallel(count int, prepare func(number int)) {
	var clients sync.WaitGroup
	for client := range preparing {
		clients.Go(func() {
			for number := client; number < count; number += preparing {
				prepare(number)
			}
		})
	}
	clients.Wait()
}

// putBelow writes count keys below a prefix, attached to a lease unless that is 0.
func putBelow(s Store, job load.Job, prefix string, count int, lease int64) {
	var keys []string
	for number := range count {
		keys = append(keys, fmt.Sprint(prefix, number))
	}
	for batch := range slices.Chunk(keys, batchKeys) {
		load.Check(s.PutAll(batch, fmt.Sprintf("%0*d", job.ValueBytes, 0), lease))
	}
}

// grants lets each client begin leases that outlast the measurement.
func grants(s Store, job load.Job) load.Result {
	return metered(job, func() load.Result {
		return load.Run(job, func(int) error {
			_, err := s.Grant(longTTL)
			return err
		})
	})
}

// renewals lets each client renew a lease of its own.
func renewals(s Store, job load.Job) load.Result {
	renew := make([]func() (int, error), job.Clients)
	inParallel(job.Clients, func(client int) {
		lease, err := s.Grant(longTTL)
		load.Check(err)
		renew[client] = s.Renewer(lease)
	})
	return metered(job, func() load.Result {
		return load.Run(job, func(client int) error {
			ttl, err := renew[client]()
			if err == nil && ttl != longTTL {
				err = fmt.Errorf("a lease was renewed for %d s", ttl)
			}
			return err
		})
	})
}

// expiry lets job.Batch keys expire, which are spread over job.Leases leases. It measures from the earliest time at
// which a lease may end until a watch has shown all deletions.
func expiry(s Store, job load.Job) load.Result {
	prefix, ttl := fmt.Sprintf("leased-%d-", job.Leases), 1+int(math.Ceil(job.Seconds))
	begin := time.Now().Add(time.Duration(ttl)*time.Second - 2*settling)
	inParallel(job.Leases, func(number int) {
		lease, err := s.Grant(ttl)
		load.Check(err)
		putBelow(s, job, fmt.Sprint(prefix, number, "-"), job.Batch/job.Leases, lease)
	})
	shown := make(watchCounts, 1)
	shown.open(0, s, prefix)
	if time.Now().After(begin) {
		return load.Result{Error: fmt.Sprintf("writing the keys took their %d s to live; raise --seconds", ttl)}
	}
	time.Sleep(time.Until(begin))
	result := metered(job, func() load.Result { return load.Result{Requests: 1, Error: shown.reach(int64(job.Batch))} })
	if left, err := s.Page(prefix, 1); result.Error == "" && (err != nil || len(left) > 0) {
		result.Error = fmt.Sprintf("a key has outlived its lease, or cannot be read: %v", err)
	}
	return result
}

// prefixDeletions deletes prefixes of job.Batch keys, one after the other.
func prefixDeletions(s Store, job load.Job) load.Result {
	prefixOf := func(number int) string { return fmt.Sprintf("doomed-%d-", number) }
	inParallel(deletedPrefixes, func(number int) { putBelow(s, job, prefixOf(number), job.Batch, 0) })
	return metered(job, func() load.Result {
		for number := range deletedPrefixes {
			if deleted, err := s.DeletePrefix(prefixOf(number)); err != nil || deleted != job.Batch {
				return load.Result{Error: fmt.Sprintf("%d of %d keys were deleted: %v", deleted, job.Batch, err)}
			}
		}
		return load.Result{Requests: deletedPrefixes}
	})
}

// writesBesideWatches is the load "put" beside job.Watches watches, each over a connection of its own. In
// "unwatched_write" each has a prefix that nobody writes. Otherwise all show each write, and in "awaited_write" the
// client waits for that before its next one.
func writesBesideWatches(connect Connect, address string, job load.Job) load.Result {
	own, isWatched := newOwnKeys(connect(address, job.Clients), job), job.Kind != "unwatched_write"
	shown := make(watchCounts, job.Watches)
	inParallel(job.Watches, func(watch int) {
		prefix := ownPrefix
		if !isWatched {
			prefix = fmt.Sprintf("other-%d-", watch)
		}
		shown.open(watch, connect(address, 1), prefix)
	})
	var written atomic.Int64
	return metered(job, func() load.Result {
		result := load.Run(job, func(client int) error {
			if err := own.put(client); err != nil || !isWatched {
				return err
			}
			if count := written.Add(1); job.Kind == "awaited_write" {
				if wrong := shown.reach(count); wrong != "" {
					return fmt.Errorf("%s", wrong)
				}
			}
			return nil
		})
		if result.Error == "" {
			result.Error = shown.reach(written.Load())
		}
		return result
	})
}
