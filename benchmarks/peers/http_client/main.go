// Go's HTTP client as the load on raftexample. It needs only Go's standard library.
//
//	http_client HOST:PORT JOB     JOB is a load.Job as JSON.
package main

import (
	"bytes"
	"encoding/json"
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

func (s httpStore) Delete(key string) error {
	_, err := s.do(http.MethodDelete, key, nil)
	return err
}

func (s httpStore) Swap(key string, old, value []byte) error {
	const transaction = `{"if": [{"key": %q, "value": %q}], "do": [{"put": %[1]q, "value": %[3]q}]}`
	_, err := s.do(http.MethodPost, "-/txn", bytes.NewReader(fmt.Appendf(nil, transaction, key, old, value)))
	return err
}

type pair struct{ Key, Value string }

func (s httpStore) Page(prefix string, limit int) (values [][]byte, err error) {
	data, err := s.do(http.MethodGet, fmt.Sprintf("-/keys?prefix=%s&limit=%d", prefix, limit), nil)
	if err != nil {
		return nil, err
	}
	var page struct{ Keys []pair }
	err = json.Unmarshal(data, &page)
	for _, found := range page.Keys {
		values = append(values, []byte(found.Value))
	}
	return values, err
}

func (s httpStore) Watch(prefix string, report func(changes int)) error {
	answer, err := s.client.Get(s.url + "-/watch?prefix=" + prefix)
	if err != nil {
		return err
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("a watch was refused: %s", answer.Status)
	}
	go func() {
		for lines := json.NewDecoder(answer.Body); ; {
			var line struct{ Changes []pair }
			load.Check(lines.Decode(&line))
			report(len(line.Changes))
		}
	}()
	return nil
}

func (s httpStore) PutAll(keys []string, value string, lease int64) error {
	type put struct {
		Put   string `json:"put"`
		Value string `json:"value"`
		Lease int64  `json:"lease,omitempty"`
	}
	var puts []put
	for _, key := range keys {
		puts = append(puts, put{key, value, lease})
	}
	transaction, err := json.Marshal(map[string]any{"do": puts})
	load.Check(err)
	return s.post("-/txn", transaction, &struct{}{})
}

func (s httpStore) DeletePrefix(prefix string) (int, error) {
	var answer struct{ Results [1]struct{ Deleted int } }
	err := s.post("-/txn", fmt.Appendf(nil, `{"do": [{"delete_prefix": %q}]}`, prefix), &answer)
	return answer.Results[0].Deleted, err
}

func (s httpStore) Grant(ttl int) (int64, error) {
	var answer struct{ Lease int64 }
	err := s.post(fmt.Sprint("-/leases?ttl=", ttl), nil, &answer)
	return answer.Lease, err
}

func (s httpStore) Renewer(lease int64) func() (int, error) {
	return func() (int, error) {
		var answer struct{ TTL int }
		err := s.post(fmt.Sprint("-/leases/", lease), nil, &answer)
		return answer.TTL, err
	}
}

// post decodes the JSON of the answer.
func (s httpStore) post(path string, body []byte, answer any) error {
	data, err := s.do(http.MethodPost, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	return json.Unmarshal(data, answer)
}

func (s httpStore) do(method, key string, body io.Reader) ([]byte, error) {
	request, err := http.NewRequest(method, s.url+key, body)
	load.Check(err)
	answer, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	if answer.StatusCode == http.StatusNotFound && method == http.MethodGet {
		return nil, err
	}
	if err == nil && answer.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %.200s", answer.Status, data)
	}
	return data, err
}

func connect(address string, clients int) stores.Store {
	return httpStore{&http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}, "http://" + address + "/"}
}

func main() { stores.Main(connect) }
