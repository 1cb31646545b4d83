// Configuration, a watch and a lock, through kvetcd. Needs: go get go.etcd.io/etcd/client/v3
package main

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	ctx := context.Background()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{"127.0.0.1:2379"}})
	check(err)
	defer etcd.Close()

	_, err = etcd.Put(ctx, "config/color", "green")
	check(err)
	read, err := etcd.Get(ctx, "config/color")
	check(err)
	fmt.Printf("color is %s\n", read.Kvs[0].Value)

	// Watch from just after what was read, so that no change is missed.
	next := clientv3.WithRev(read.Header.Revision + 1)
	changes := etcd.Watch(ctx, "config/", clientv3.WithPrefix(), next)
	_, err = etcd.Put(ctx, "config/color", "blue")
	check(err)
	change := <-changes
	check(change.Err())
	fmt.Printf("color is now %s\n", change.Events[0].Kv.Value)

	// The session renews its lease. If this process dies, the lock ends with that lease.
	session, err := concurrency.NewSession(etcd)
	check(err)
	defer session.Close()
	lock := concurrency.NewMutex(session, "report")
	check(lock.Lock(ctx))
	fmt.Println("holding the lock")
	check(lock.Unlock(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
