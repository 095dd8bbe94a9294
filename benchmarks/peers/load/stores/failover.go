package stores

import (
	"bytes"
	"fmt"
	"syscall"
	"time"

	"load"
)

const (
	betweenTries = 10 * time.Millisecond
	failoverKey  = "failover"
)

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
			result := load.Result{Requests: 1, Failover: load.Milliseconds(time.Since(killed))}
			load.Check(load.Expect(follower, failoverKey, after))
			return result
		case <-next:
		}
	}
	return load.Result{Error: fmt.Sprintf("no write was acknowledged within %v of the kill", Patience)}
}
