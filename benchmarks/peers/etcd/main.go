// etcd as released, and its own client as the load on it.
//
//	etcd server FLAGS OF ETCD
//	etcd HOST:PORT JOB     JOB is a load.Job as JSON.
package main

import (
	"context"
	"os"

	"load"
	"load/stores"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

type grpcStore struct{ client *clientv3.Client }

func (s grpcStore) Put(key string, value []byte) error {
	_, err := s.client.Put(context.Background(), key, string(value))
	return err
}

func (s grpcStore) Get(key string) ([]byte, error) { return s.get(key) }

func (s grpcStore) StaleGet(key string) ([]byte, error) {
	return s.get(key, clientv3.WithSerializable())
}

func (s grpcStore) get(key string, options ...clientv3.OpOption) ([]byte, error) {
	answer, err := s.client.Get(context.Background(), key, options...)
	if err != nil || len(answer.Kvs) == 0 {
		return nil, err
	}
	return answer.Kvs[0].Value, nil
}

func connect(address string, _ int) stores.Store {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, DialTimeout: stores.Patience})
	load.Check(err)
	return grpcStore{client}
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "server" {
		os.Args = os.Args[1:]
		etcdmain.Main(os.Args)
		return
	}
	stores.Main(connect)
}
