// etcd's command line client, as a program of its own, so that its start does not pay for the server's packages.
package main

import "go.etcd.io/etcd/etcdctl/v3/ctlv3"

func main() {
	ctlv3.MustStart()
}
