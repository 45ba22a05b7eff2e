//go:build etcd

// The pieces with watches.

package main

import (
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	// The watches of separate prefixes, and the clients that share them.
	manyWatches  = 10_000
	watchClients = 20
)

// Receives exactly count events, in the order of their revisions, and checks each.
func receiveEvents(watch clientv3.WatchChan, count int, check func(*clientv3.Event) error) error {
	var received int
	var revision int64
	for response := range watch {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision < revision {
				return fmt.Errorf("events out of order")
			}
			revision = event.Kv.ModRevision
			if err := check(event); err != nil {
				return err
			}
		}
		if received += len(response.Events); received >= count {
			break
		}
	}
	return expect("number of events", received, count)
}

// Measures a watch that catches up from the first write of a version of the keys.
func (t *trial) replay(version int, check func(*clientv3.Event) error, options ...clientv3.OpOption) error {
	start, err := t.pass(version)
	if err != nil {
		return err
	}
	options = append(options, clientv3.WithPrefix(), clientv3.WithRev(start.First))
	return t.measure(func() error {
		return receiveEvents(t.client.Watch(t.ctx, prefix, options...), (rewritten-version+1)*t.keys, check)
	})
}

func replayAll(t *trial) error {
	return t.replay(loaded, func(event *clientv3.Event) error {
		return expect("size of a value", len(event.Kv.Value), keyBytes)
	})
}

func replayWithPrevious(t *trial) error {
	return t.replay(rewritten, func(event *clientv3.Event) error {
		if event.PrevKv == nil || event.PrevKv.Version != loaded || len(event.PrevKv.Value) != keyBytes {
			return fmt.Errorf("an event without its previous value")
		}
		return nil
	}, clientv3.WithPrevKV())
}

// Creates the watches, in turn on each client, and waits until the members have confirmed them.
func (t *trial) watchPrefixes(
	clients []*clientv3.Client, watches []clientv3.WatchChan, prefixOf func(int) string,
) error {
	return spread(len(watches), len(clients), func(number int) error {
		watches[number] = clients[number%len(clients)].Watch(
			t.ctx, prefixOf(number), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		response := <-watches[number]
		if err := response.Err(); err != nil || response.Created {
			return err
		}
		return fmt.Errorf("a watch was not created")
	})
}

func fanOut(t *trial) error {
	const key, valueBytes, pause = "/shared/key", 200, 5 * time.Millisecond
	puts := t.scaled(100)
	clients, err := t.connect(t.scaled(100))
	if err != nil {
		return err
	}
	watches := make([]clientv3.WatchChan, 10*len(clients))
	if err = t.watchPrefixes(clients, watches, func(int) string { return "/shared/" }); err != nil {
		return err
	}
	// Each watch has a caller, and one more caller writes.
	return t.measureCalls(len(watches)+1, len(watches)+1, func(caller int) error {
		if caller < len(watches) {
			return receiveEvents(watches[caller], puts, func(event *clientv3.Event) error {
				return expect("size of a value", len(event.Kv.Value), valueBytes)
			})
		}
		return spread(puts, 1, func(number int) error {
			if number > 0 {
				time.Sleep(pause)
			}
			_, err := t.client.Put(t.ctx, key, textOf(number, loaded, valueBytes))
			return err
		})
	})
}

func watchedPrefix(number int) string {
	return fmt.Sprintf("/watched/%d/", number)
}

func openWatches(t *trial) error {
	clients, err := t.connect(watchClients)
	if err != nil {
		return err
	}
	watches := make([]clientv3.WatchChan, t.scaled(manyWatches))
	return t.measure(func() error { return t.watchPrefixes(clients, watches, watchedPrefix) })
}

func putAmongWatches(t *trial) error {
	clients, err := t.connect(watchClients)
	if err != nil {
		return err
	}
	watches := make([]clientv3.WatchChan, t.scaled(manyWatches))
	if err = t.watchPrefixes(clients, watches, watchedPrefix); err != nil {
		return err
	}
	puts := t.scaled(manyWatches / 2)
	err = t.measureCalls(puts, 16, func(number int) error {
		_, err := t.client.Put(t.ctx, watchedPrefix(number)+"key", "1")
		return err
	})
	if err != nil {
		return err
	}
	return spread(puts, 1, func(number int) error {
		return receiveEvents(watches[number], 1, func(event *clientv3.Event) error {
			return expect("key", string(event.Kv.Key), watchedPrefix(number)+"key")
		})
	})
}
