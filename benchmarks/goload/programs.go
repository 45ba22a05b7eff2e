//go:build etcd

// Requests in the shapes that programs built on etcd send.  Each checks its response, so
// that a server cannot be fast by doing less.

package main

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	// Limits of one transaction of a fill; both are below the servers' default limits.
	fillKeys  = 100
	fillBytes = 1 << 18
	// Transactions of a fill that are in flight at the same time.
	fillWriters = 4
)

// Writes three keys of the caller in one transaction, whose condition always holds.
func (c *grpcCaller) putThree(ending context.Context, keys *source) error {
	puts := make([]clientv3.Op, 3)
	for place := range puts {
		name := fmt.Sprintf("%s/%d", c.own, place)
		puts[place] = clientv3.OpPut(name, string(c.values.of(keys.draw())))
	}
	absent := clientv3.Compare(clientv3.CreateRevision(c.own), "=", 0)
	done, err := c.client.Txn(ending).If(absent).Then(puts...).Commit()
	if err == nil && !done.Succeeded {
		err = fmt.Errorf("transactions whose condition failed")
	}
	return err
}

// Acquires and releases a lock that no other caller wants.
func (c *grpcCaller) lockAndUnlock(ending context.Context) error {
	if err := c.mutex.Lock(ending); err != nil {
		return err
	}
	return c.mutex.Unlock(ending)
}

// Registers and deregisters a service: grants a lease, puts a key with it, and revokes it.
func (c *grpcCaller) register(ending context.Context, keys *source) error {
	granted, err := c.client.Grant(ending, leaseTTL)
	if err != nil {
		return err
	}
	value := string(c.values.of(keys.draw()))
	if _, err = c.client.Put(ending, c.own, value, clientv3.WithLease(granted.ID)); err != nil {
		return err
	}
	_, err = c.client.Revoke(ending, granted.ID)
	return err
}

// Reads the first -span keys of the range from a random key to the last one.  The response
// also counts the keys of the whole range.
func (c *grpcCaller) readPage(ending context.Context, s *settings, keys *source) error {
	starts := s.starts
	if starts == 0 {
		starts = s.keys - s.span + 1
	}
	first := keys.random.Intn(starts)
	page, err := c.client.Get(ending, keyName(first),
		clientv3.WithRange(keyName(s.keys)), clientv3.WithLimit(int64(s.span)))
	if err == nil && (len(page.Kvs) != s.span || page.Count != int64(s.keys-first)) {
		err = fmt.Errorf("pages with a wrong length or count")
	}
	return err
}

// Counts the keys from a random one of the first -starts keys to the last one.
func (c *grpcCaller) count(ending context.Context, s *settings, keys *source) error {
	first := keys.random.Intn(s.starts)
	counted, err := c.client.Get(ending, keyName(first),
		clientv3.WithRange(keyName(s.keys)), clientv3.WithCountOnly())
	if err == nil && counted.Count != int64(s.keys-first) {
		err = fmt.Errorf("wrong counts")
	}
	return err
}

// Writes every key once, many in each transaction.
func (c *grpcCaller) fill(ending context.Context, s *settings) error {
	batch := fillBytes/s.valueBytes + 1
	if batch > fillKeys {
		batch = fillKeys
	}
	var claimed atomic.Int64
	write := func() error {
		for {
			end := int(claimed.Add(int64(batch)))
			var puts []clientv3.Op
			for key := end - batch; key < end && key < s.keys; key++ {
				puts = append(puts, clientv3.OpPut(keyName(key), string(c.values.of(key))))
			}
			if len(puts) == 0 {
				return nil
			}
			if _, err := c.client.Txn(ending).Then(puts...).Commit(); err != nil {
				return err
			}
		}
	}
	results := make(chan error, fillWriters)
	for writer := 0; writer < fillWriters; writer++ {
		go func() { results <- write() }()
	}
	for writer := 0; writer < fillWriters; writer++ {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// Runs a closed loop of updates while -watchers watchers, spread over the members, receive
// every update with its previous value, as the API servers of Kubernetes do.  The time until
// the last event has arrived counts, so that a server gains nothing by delaying events.
func watchedUpdates(s *settings, callers []caller) *figures {
	ending, cancel := context.WithCancel(context.Background())
	defer cancel()
	members := strings.Split(s.address, ",")
	var received atomic.Int64
	for number := 0; number < s.watchers; number++ {
		client, err := newClient(s, []string{members[number%len(members)]})
		if err != nil {
			failed := newFigures()
			failed.note(0, err)
			return failed
		}
		defer client.Close()
		// Watch returns when the member has created the watch.
		responses := client.Watch(ending, ownPrefix, clientv3.WithPrefix(), clientv3.WithPrevKV())
		go func() {
			for response := range responses {
				received.Add(int64(len(response.Events)))
			}
		}()
	}
	total := closed(s, callers)
	var expected int64
	for _, one := range callers {
		expected += one.(*grpcCaller).updates * int64(s.watchers)
	}
	written := time.Now()
	for received.Load() < expected && time.Since(written) < grace {
		time.Sleep(time.Millisecond)
	}
	total.Microseconds += time.Since(written).Microseconds()
	if missing := expected - received.Load(); missing > 0 {
		total.Errors["events missing"] = int(missing)
	}
	return total
}
