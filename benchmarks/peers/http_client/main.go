// Go's HTTP client as the load on raftexample. It needs only Go's standard library.
//
//	http_client HOST:PORT JOB     JOB is a load.Job as JSON.
package main

import (
	"bytes"
	"fmt"
	"io"
	"net/http"

	"load"
	"load/stores"
)

type httpStore struct {
	client *http.Client
	url    string
}

func (s httpStore) Put(key string, value []byte) error {
	_, err := s.do(http.MethodPut, key, bytes.NewReader(value))
	return err
}

func (s httpStore) Get(key string) ([]byte, error) { return s.do(http.MethodGet, key, nil) }

func (s httpStore) StaleGet(key string) ([]byte, error) { return s.Get(key + "?consistency=stale") }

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

func connect(address string, clients int) stores.Store {
	return httpStore{&http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}, "http://" + address + "/"}
}

func main() { stores.Main(connect) }
