//go:build etcd

// The fleet of the suite idle.

package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

// Clients that join at the same time.  With many, their logins at etcd would time out.
const joiners = 4

type idleFleet struct {
	*settings
	lost, renewals atomic.Int64
}

func (f *idleFleet) openSession(client *clientv3.Client) (*concurrency.Session, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(f.ttl))
	if err != nil {
		return nil, err
	}
	// A second subscriber gets the responses to the session's renewals, and causes no request.
	responses, err := client.KeepAlive(context.Background(), session.Lease())
	go func() {
		for range responses {
			f.renewals.Add(1)
		}
		f.lost.Add(1)
	}()
	return session, err
}

// Gives a new client a registration, a watch and a place in an election.
func (f *idleFleet) join(number int) error {
	time.Sleep(time.Duration(rand.Int63n(int64(2*joiners*f.ttl) * int64(time.Second) / int64(f.idleClients+2*joiners))))
	client, err := newClient(f.settings, strings.Split(f.address, ","))
	if err != nil {
		return err
	}
	forever := context.Background()
	registration, err := f.openSession(client)
	if err != nil {
		return err
	}
	key := fmt.Sprint(prefix, "services/", number)
	if _, err = client.Put(forever, key, "address", clientv3.WithLease(registration.Lease())); err != nil {
		return err
	}
	client.Watch(forever, prefix+"config/", clientv3.WithPrefix())
	candidacy, err := f.openSession(client)
	if err == nil {
		go concurrency.NewElection(candidacy, prefix+"leader").Campaign(forever, "address")
	}
	return err
}

// Once all clients have joined, answers each line of input with two numbers: the leases that were
// lost, and the requests that the members' metrics do not count.
func runIdleFleet(s *settings) error {
	fleet := &idleFleet{settings: s}
	if err := spread(s.idleClients, joiners, fleet.join); err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		fmt.Println(fleet.lost.Load(), fleet.renewals.Load())
	}
	return lines.Err()
}
