package stores

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"load"
)

const (
	betweenTries = 10 * time.Millisecond
	failoverKey  = "failover"
)

func manyKey(number int) string { return fmt.Sprintf("many-%d", number) }

func milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1000 }

// fill writes each of the job's keys once.
func fill(s Store, job load.Job) load.Result {
	value := bytes.Repeat([]byte("v"), job.ValueBytes)
	var clients sync.WaitGroup
	for client := range job.Clients {
		clients.Go(func() {
			for number := client; number < job.Keys; number += job.Clients {
				load.Check(s.Put(manyKey(number), value))
			}
		})
	}
	clients.Wait()
	return load.Result{Requests: int64(job.Keys)}
}

// tail times the writes that begin after the warm-up. Each client writes at random to its own share of the keys, and
// reads back what it wrote last.
func tail(s Store, job load.Job) load.Result {
	keys, values := make([]string, job.Clients), make([][]byte, job.Clients)
	times := make([][]time.Duration, job.Clients)
	for client := range values {
		values[client] = bytes.Repeat([]byte("v"), job.ValueBytes)
	}
	warm := time.Now().Add(load.Duration(job.WarmUp))
	result := load.Run(job, func(client int) error {
		keys[client] = manyKey(rand.IntN(job.Keys/job.Clients)*job.Clients + client)
		copy(values[client], fmt.Sprintf("%016x", rand.Uint64()))
		begin := time.Now()
		err := s.Put(keys[client], values[client])
		if begin.After(warm) {
			times[client] = append(times[client], time.Since(begin))
		}
		return err
	})
	if result.Error != "" {
		return result
	}
	for client, key := range keys {
		load.Check(expect(s, key, values[client]))
	}
	all := slices.Concat(times...)
	if len(all) == 0 {
		return load.Result{Error: "no write began after the warm-up"}
	}
	slices.Sort(all)
	result.Milliseconds, result.Longest = milliseconds(all[(len(all)-1)*999/1000]), milliseconds(all[len(all)-1])
	return result
}

// failover kills the leader, and times the first write that is acknowledged afterwards. It tries the other nodes in
// turn, and does not wait for a try before it begins the next: so no timeout of the client is part of the result.
func failover(connect Connect, job load.Job) load.Result {
	if job.Process <= 0 || len(job.Followers) == 0 {
		return load.Result{Error: "expected the leader's process and the addresses of its followers"}
	}
	var followers []Store
	for _, address := range job.Followers {
		followers = append(followers, connect(address, 1))
	}
	before, after := bytes.Repeat([]byte("b"), job.ValueBytes), bytes.Repeat([]byte("a"), job.ValueBytes)
	for warm := time.Now().Add(load.Duration(job.WarmUp)); time.Now().Before(warm); {
		for _, follower := range followers {
			load.Check(follower.Put(failoverKey, before))
		}
	}
	load.Check(syscall.Kill(job.Process, syscall.SIGKILL))
	killed, acknowledged, next := time.Now(), make(chan Store), time.Tick(betweenTries)
	for try := 0; time.Since(killed) < Patience; try++ {
		go func() {
			if follower := followers[try%len(followers)]; follower.Put(failoverKey, after) == nil {
				acknowledged <- follower
			}
		}()
		select {
		case follower := <-acknowledged:
			result := load.Result{Requests: 1, Milliseconds: milliseconds(time.Since(killed))}
			load.Check(expect(follower, failoverKey, after))
			return result
		case <-next:
		}
	}
	return load.Result{Error: fmt.Sprintf("no write was acknowledged within %v of the kill", Patience)}
}
