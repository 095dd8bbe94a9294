package load

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// stride scatters consecutive writes over the keys. It is a prime, so each key has its turn.
const stride = 7919

// Store is the client of one node that keeps keys.
type Store interface {
	Put(key string, value []byte) error
	Get(key string) ([]byte, error)
}

// Expect returns an error unless key has the value that was written.
func Expect(s Store, key string, written []byte) error {
	value, err := s.Get(key)
	if err == nil && !bytes.Equal(value, written) {
		err = fmt.Errorf("%s does not have what was written last", key)
	}
	return err
}

// Milliseconds converts a time for a Result.
func Milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1000 }

// KeyOf returns one of the job's keys. Each has a number below job.Keys.
func KeyOf(number int, job Job) string { return fmt.Sprintf("many-%d", number*stride%job.Keys) }

func valueOf(number int, job Job) []byte { return fmt.Appendf(nil, "%0*d", job.ValueBytes, number) }

// Fill writes each of the job's keys once.
func Fill(s Store, job Job) Result {
	var clients sync.WaitGroup
	for client := range job.Clients {
		clients.Go(func() {
			for number := client; number < job.Keys; number += job.Clients {
				Check(s.Put(KeyOf(number, job), valueOf(0, job)))
			}
		})
	}
	clients.Wait()
	return Result{Requests: int64(job.Keys)}
}

// FixedRate begins each write when it is due, whether or not the earlier ones are answered, and times it from then.
// benchmarks/versus/nodes/key_loads.py does the same for this library.
func FixedRate(s Store, job Job) Result {
	warm := int(job.WarmUp * float64(job.Rate))
	times := make([]time.Duration, warm+max(1, int(job.Seconds*float64(job.Rate))))
	var failure atomic.Value
	var writes sync.WaitGroup
	start := time.Now()
	for number := range times {
		due := start.Add(Duration(float64(number) / float64(job.Rate)))
		for time.Now().Before(due) {
			time.Sleep(time.Millisecond)
		}
		writes.Go(func() {
			if err := s.Put(KeyOf(number, job), valueOf(number, job)); err != nil {
				failure.CompareAndSwap(nil, err.Error())
			}
			times[number] = time.Since(due)
		})
	}
	writes.Wait()
	if text, failed := failure.Load().(string); failed {
		return Result{Error: text}
	}
	last := len(times) - 1
	if err := Expect(s, KeyOf(last, job), valueOf(last, job)); err != nil {
		return Result{Error: err.Error()}
	}
	timed := slices.Sorted(slices.Values(times[warm:]))
	at := func(thousandths int) float64 { return Milliseconds(timed[(len(timed)-1)*thousandths/1000]) }
	return Result{Requests: int64(len(times)), P50: at(500), P99: at(990), P999: at(999)}
}
