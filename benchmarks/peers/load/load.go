// Package load has the loads that all Go peers are measured with, and the port by which the benchmark asks a node
// to run one. benchmarks/versus/nodes/library_node.py does the same for this library.
package load

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Job is one measurement: Clients callers, each with one request at a time.
type Job struct {
	Kind       string  `json:"kind"`
	Clients    int     `json:"clients"`
	ValueBytes int     `json:"value_bytes"`
	WarmUp     float64 `json:"warm_up_seconds"`
	Seconds    float64 `json:"seconds"`

	// The keys of "fill", "delete" and "fixed_rate", and the writes a second of the last, which has no Clients.
	Keys int `json:"keys"`
	Rate int `json:"rate"`

	// For "failover": the leader's process and the other nodes.
	Process   int      `json:"process"`
	Followers []string `json:"followers"`

	// For a cost: the processes of the nodes, the keys that one operation removes, their leases, and the open watches.
	Nodes   []int `json:"nodes"`
	Batch   int   `json:"batch"`
	Leases  int   `json:"leases"`
	Watches int   `json:"watches"`
}

// Result has the requests a second after the warm-up, and the number of all that were answered.
type Result struct {
	Rate     float64 `json:"a_second"`
	Requests int64   `json:"requests"`
	Error    string  `json:"error,omitempty"`

	// In milliseconds: the time of "failover", and the latencies of "fixed_rate".
	Failover float64 `json:"failover,omitempty"`
	P50      float64 `json:"p50,omitempty"`
	P99      float64 `json:"p99,omitempty"`
	P999     float64 `json:"p99.9,omitempty"`

	// For a cost: the processor time of the nodes for one request.
	Microseconds float64 `json:"microseconds,omitempty"`
}

// Run repeats request for each client until the job's time is over. The first error ends it.
func Run(job Job, request func(client int) error) Result {
	var answered atomic.Int64
	var over atomic.Bool
	var failure atomic.Value
	var clients sync.WaitGroup
	for client := range job.Clients {
		clients.Add(1)
		go func() {
			defer clients.Done()
			for !over.Load() {
				if err := request(client); err != nil {
					failure.CompareAndSwap(nil, err.Error())
					over.Store(true)
					return
				}
				answered.Add(1)
			}
		}()
	}
	time.Sleep(Duration(job.WarmUp))
	before, start := answered.Load(), time.Now()
	time.Sleep(Duration(job.Seconds))
	rate := float64(answered.Load()-before) / time.Since(start).Seconds()
	over.Store(true)
	clients.Wait()
	text, _ := failure.Load().(string)
	return Result{Rate: rate, Requests: answered.Load(), Error: text}
}

// Duration converts the seconds of a job.
func Duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// Place is what a node is told on its command line. Node i has the address Peers[i-1].
type Place struct {
	ID        int
	Peers     []string
	Control   string
	Directory string
	KeepsKeys bool
}

// Flags reads the command line.
func Flags() Place {
	id := flag.Int("id", 0, "this node, from 1")
	peers := flag.String("peers", "", "the addresses of all nodes, by id, with commas")
	control := flag.String("control", "", "where to listen for the benchmark")
	directory := flag.String("data-dir", "", "where to keep the log")
	keepsKeys := flag.Bool("keep-keys", false, "keep keys instead of counting requests (dragonboat only)")
	flag.Parse()
	return Place{*id, strings.Split(*peers, ","), *control, *directory, *keepsKeys}
}

// Serve answers GET /leader and POST /load for ever. applied counts the requests that this node has applied.
func Serve(place Place, leader func() int, propose func([]byte) error, applied *atomic.Int64) {
	serve(place, leader, func(job Job) Result {
		value, before := make([]byte, job.ValueBytes), applied.Load()
		result := Run(job, func(int) error { return propose(value) })
		if count := applied.Load() - before; result.Error == "" && count != result.Requests {
			result.Error = fmt.Sprintf("%d requests were answered, and %d applied", result.Requests, count)
		}
		return result
	})
}

// ServeKeys is Serve for a node that keeps keys. POST /snapshots makes a snapshot, and GET /snapshots counts them.
func ServeKeys(place Place, leader func() int, s Store, snapshot func() error, made *atomic.Int64) {
	http.HandleFunc("GET /snapshots", func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(made.Load()) })
	http.HandleFunc("POST /snapshots", func(w http.ResponseWriter, _ *http.Request) {
		if err := snapshot(); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	serve(place, leader, func(job Job) Result {
		if job.Kind == "fill" {
			return Fill(s, job)
		}
		return FixedRate(s, job)
	})
}

func serve(place Place, leader func() int, run func(Job) Result) {
	http.HandleFunc("/leader", func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(leader()) })
	http.HandleFunc("/load", func(w http.ResponseWriter, r *http.Request) {
		var job Job
		Check(json.NewDecoder(r.Body).Decode(&job))
		json.NewEncoder(w).Encode(run(job))
	})
	Check(http.ListenAndServe(place.Control, nil))
}

// Check ends the process if there is an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
