//go:build etcd

// The pieces with leases and locks, and those that only connect or ask about the cluster.

package main

import (
	"fmt"
	"runtime"
	"sync/atomic"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	manyLeases = 10_000
	// So long that no lease expires during a later piece.
	longTTL = 3600
)

// Waits until every member has applied the grants so far, since a member may answer a question
// about leases from its own state.
func (t *trial) awaitFollowers() error {
	return spread(len(t.members), 1, func(number int) error {
		client, err := newClient(t.settings, t.members[number:number+1])
		if err != nil {
			return err
		}
		defer client.Close()
		_, err = client.Get(t.ctx, keyName(0))
		return err
	})
}

func grantMany(t *trial) error {
	ids := make([]clientv3.LeaseID, t.scaled(manyLeases))
	err := t.measureCalls(len(ids), 32, func(number int) error {
		lease, err := t.client.Grant(t.ctx, longTTL)
		if err == nil {
			ids[number] = lease.ID
		}
		return err
	})
	if err != nil {
		return err
	}
	distinct := map[clientv3.LeaseID]bool{}
	for _, id := range ids {
		distinct[id] = true
	}
	return expect("number of distinct leases", len(distinct), len(ids))
}

func listLeases(t *trial) error {
	if err := t.awaitFollowers(); err != nil {
		return err
	}
	return t.measureCalls(10, 1, func(int) error {
		response, err := t.client.Leases(t.ctx)
		if err != nil {
			return err
		}
		return expect("number of leases", len(response.Leases), t.scaled(manyLeases))
	})
}

// Measures many requests about one lease, each of which returns the lease's remaining seconds.
func (t *trial) askAboutLease(ask func(clientv3.LeaseID) (int64, error)) error {
	lease, err := t.client.Grant(t.ctx, longTTL)
	if err != nil {
		return err
	}
	if err = t.awaitFollowers(); err != nil {
		return err
	}
	return t.measureCalls(t.scaled(3000), 8, func(int) error {
		seconds, err := ask(lease.ID)
		if err == nil && (seconds <= 0 || seconds > longTTL) {
			err = fmt.Errorf("wrong time to live: %d s", seconds)
		}
		return err
	})
}

func renewOnNewStreams(t *trial) error {
	return t.askAboutLease(func(id clientv3.LeaseID) (int64, error) {
		response, err := t.client.KeepAliveOnce(t.ctx, id)
		if err != nil {
			return 0, err
		}
		return response.TTL, nil
	})
}

func askTimeToLive(t *trial) error {
	return t.askAboutLease(func(id clientv3.LeaseID) (int64, error) {
		response, err := t.client.TimeToLive(t.ctx, id)
		if err != nil {
			return 0, err
		}
		return response.TTL, nil
	})
}

func revokeLarge(t *trial) error {
	const start, valueBytes = "/attached/", 20
	lease, err := t.client.Grant(t.ctx, longTTL)
	if err != nil {
		return err
	}
	_, err = t.writeScattered((t.keys+4)/5, func(key int) clientv3.Op {
		name := fmt.Sprintf("%s%08d", start, key)
		return clientv3.OpPut(name, textOf(key, loaded, valueBytes), clientv3.WithLease(lease.ID))
	})
	if err != nil {
		return err
	}
	err = t.measure(func() error {
		_, err := t.client.Revoke(t.ctx, lease.ID)
		return err
	})
	if err != nil {
		return err
	}
	return t.checkCount(start, 0)
}

func contendForLock(t *trial) error {
	const turns = 5
	clients, err := t.connect(10)
	if err != nil {
		return err
	}
	mutexes := make([]*concurrency.Mutex, t.scaled(200))
	for number := range mutexes {
		session, err := concurrency.NewSession(clients[number%len(clients)], concurrency.WithTTL(longTTL))
		if err != nil {
			return err
		}
		mutexes[number] = concurrency.NewMutex(session, "/contended")
	}
	var holders atomic.Int64
	return t.measureCalls(turns*len(mutexes), len(mutexes), func(number int) error {
		mutex := mutexes[number%len(mutexes)]
		if err := mutex.Lock(t.ctx); err != nil {
			return err
		}
		others := holders.Add(1) - 1
		runtime.Gosched() // lets a second holder show itself
		holders.Add(-1)
		if others > 0 {
			return fmt.Errorf("two callers held the lock")
		}
		return mutex.Unlock(t.ctx)
	})
}

func connectAndGet(t *trial) error {
	return t.measureCalls(t.scaled(1000), 8, func(int) error {
		client, err := newClient(t.settings, t.members)
		if err != nil {
			return err
		}
		defer client.Close()
		response, err := client.Get(t.ctx, "/absent")
		if err != nil {
			return err
		}
		return expect("number of keys", len(response.Kvs), 0)
	})
}

func listMembers(t *trial) error {
	return t.measureCalls(t.scaled(2000), 4, func(int) error {
		response, err := t.client.MemberList(t.ctx)
		if err != nil {
			return err
		}
		return expect("number of members", len(response.Members), len(t.members))
	})
}
