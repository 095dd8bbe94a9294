// etcd as released, and its own client as the load on it.
//
//	etcd server FLAGS OF ETCD
//	etcd HOST:PORT JOB     JOB is a load.Job as JSON.
package main

import (
	"context"
	"fmt"
	"os"

	"load"
	"load/stores"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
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

func (s grpcStore) Delete(key string) error {
	_, err := s.client.Delete(context.Background(), key)
	return err
}

func (s grpcStore) Swap(key string, old, value []byte) error {
	hasOld := clientv3.Compare(clientv3.Value(key), "=", string(old))
	answer, err := s.client.Txn(context.Background()).If(hasOld).Then(clientv3.OpPut(key, string(value))).Commit()
	if err == nil && !answer.Succeeded {
		err = fmt.Errorf("%s does not have what was written last", key)
	}
	return err
}

func (s grpcStore) Page(prefix string, limit int) (values [][]byte, err error) {
	answer, err := s.client.Get(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithLimit(int64(limit)))
	if err != nil {
		return nil, err
	}
	for _, found := range answer.Kvs {
		values = append(values, found.Value)
	}
	return values, nil
}

func (s grpcStore) Watch(prefix string, report func(changes int)) error {
	answers := s.client.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	created := <-answers
	go func() {
		for answer := range answers {
			load.Check(answer.Err())
			report(len(answer.Events))
		}
	}()
	return created.Err()
}

func (s grpcStore) PutAll(keys []string, value string, lease int64) error {
	var puts []clientv3.Op
	for _, key := range keys {
		puts = append(puts, clientv3.OpPut(key, value, clientv3.WithLease(clientv3.LeaseID(lease))))
	}
	_, err := s.client.Txn(context.Background()).Then(puts...).Commit()
	return err
}

func (s grpcStore) DeletePrefix(prefix string) (int, error) {
	answer, err := s.client.Delete(context.Background(), prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	return int(answer.Deleted), nil
}

func (s grpcStore) Grant(ttl int) (int64, error) {
	answer, err := s.client.Grant(context.Background(), int64(ttl))
	if err != nil {
		return 0, err
	}
	return int64(answer.ID), nil
}

// Renewer keeps a stream open, as the client's KeepAlive does. Its KeepAliveOnce would open one for each renewal.
func (s grpcStore) Renewer(lease int64) func() (int, error) {
	stream, err := clientv3.RetryLeaseClient(s.client).LeaseKeepAlive(context.Background())
	load.Check(err)
	return func() (int, error) {
		if err := stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: lease}); err != nil {
			return 0, err
		}
		answer, err := stream.Recv()
		return int(answer.GetTTL()), err
	}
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
