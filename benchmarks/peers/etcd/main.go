// etcd as released, and the clients that both it and raftexample are measured with.
//
//	etcd server FLAGS OF ETCD
//	etcd grpc|http HOST:PORT JOB     etcd's own client; Go's HTTP client, for raftexample. JOB is a load.Job as JSON.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"load"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

const patience = 30 * time.Second

type store interface {
	put(key string, value []byte) error
	get(key string) ([]byte, error) // linearizable
}

type grpcStore struct{ client *clientv3.Client }

func (s grpcStore) put(key string, value []byte) error {
	_, err := s.client.Put(context.Background(), key, string(value))
	return err
}

func (s grpcStore) get(key string) ([]byte, error) {
	answer, err := s.client.Get(context.Background(), key)
	if err != nil || len(answer.Kvs) == 0 {
		return nil, err
	}
	return answer.Kvs[0].Value, nil
}

type httpStore struct {
	client *http.Client
	url    string
}

func (s httpStore) put(key string, value []byte) error {
	_, err := s.do(http.MethodPut, key, bytes.NewReader(value))
	return err
}

func (s httpStore) get(key string) ([]byte, error) { return s.do(http.MethodGet, key, nil) }

func (s httpStore) do(method, key string, body io.Reader) ([]byte, error) {
	request, err := http.NewRequest(method, s.url+key, body)
	load.Check(err)
	answer, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %.200s", answer.Status, data)
	}
	return data, err
}

func connect(protocol, address string, clients int) store {
	if protocol == "http" {
		return httpStore{&http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}, "http://" + address + "/"}
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, DialTimeout: patience})
	load.Check(err)
	return grpcStore{client}
}

func expect(s store, key string, written []byte) error {
	value, err := s.get(key)
	if err == nil && !bytes.Equal(value, written) {
		err = fmt.Errorf("%s does not have what was written last", key)
	}
	return err
}

// measure gives each client a key of its own. The load counts if each reads back what it wrote last.
func measure(s store, job load.Job) load.Result {
	keys, values, counts := make([]string, job.Clients), make([][]byte, job.Clients), make([]int, job.Clients)
	put := func(client int) error {
		counts[client]++
		copy(values[client], fmt.Sprintf("%012d", counts[client]))
		return s.put(keys[client], values[client])
	}
	get := func(client int) error { return expect(s, keys[client], values[client]) }
	for client := range job.Clients {
		keys[client], values[client] = fmt.Sprintf("key-%d", client), bytes.Repeat([]byte("v"), job.ValueBytes)
		load.Check(put(client))
	}
	result := load.Run(job, map[string]func(int) error{"put": put, "get": get}[job.Kind])
	for client := 0; client < job.Clients && result.Error == ""; client++ {
		load.Check(get(client))
	}
	return result
}

func run(protocol, address string, job load.Job) load.Result {
	switch job.Kind {
	case "failover":
		return failover(protocol, job)
	case "fill":
		return fill(connect(protocol, address, job.Clients), job)
	case "tail":
		return tail(connect(protocol, address, job.Clients), job)
	}
	return measure(connect(protocol, address, job.Clients), job)
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "server" {
		os.Args = os.Args[1:]
		etcdmain.Main(os.Args)
		return
	}
	if len(os.Args) != 4 {
		log.Fatal("usage: etcd server FLAGS | etcd grpc|http HOST:PORT JOB")
	}
	var job load.Job
	load.Check(json.Unmarshal([]byte(os.Args[3]), &job))
	json.NewEncoder(os.Stdout).Encode(run(os.Args[1], os.Args[2], job))
}
