//go:build etcd

// The pieces that write, read and maintain -keys keys and their history, and large values.

package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"sort"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

const (
	keyBytes   = 100
	largeBytes = 1_000_000
	largeKeys  = 100
	pageKeys   = 1000
	// The piece changed-since reads the keys of this many last transactions.
	recentTransactions = 11
	// Primes above any number of keys, so that their multiples visit every key once.  Gets have
	// their own, because the order of the writes would favor a store that is sorted by revision.
	writeStep, getStep = 2_654_435_761, 2_147_483_647
	// The versions of the keys after the pieces load and rewrite.
	loaded, rewritten = 1, 2
)

// The revisions in which all keys were written once.  They are kept in the store for later
// pieces, which cannot compute them, because the probe's puts take revisions too.
type pass struct {
	First, Last int64
	// The first of the last recentTransactions, and the number of keys written from it on.
	Recent     int64
	RecentKeys int
}

func passKey(version int) string {
	return fmt.Sprint("/passes/", version)
}

func (t *trial) pass(version int) (found pass, err error) {
	response, err := t.client.Get(t.ctx, passKey(version))
	if err != nil {
		return found, err
	}
	if len(response.Kvs) == 0 {
		return found, fmt.Errorf("the keys have not been written in version %d", version)
	}
	err = json.Unmarshal(response.Kvs[0].Value, &found)
	return found, err
}

func scattered(number int, step int64, keys int) int {
	return int(int64(number) * step % int64(keys))
}

// Writes count keys in transactions, out of the order of their names.
func (t *trial) writeScattered(count int, put func(key int) clientv3.Op) (pass, error) {
	type written struct {
		revision int64
		keys     int
	}
	done := make([]written, (count+fillKeys-1)/fillKeys)
	err := spread(len(done), fillWriters, func(number int) error {
		var puts []clientv3.Op
		for place := number * fillKeys; place < count && len(puts) < fillKeys; place++ {
			puts = append(puts, put(scattered(place, writeStep, count)))
		}
		response, err := t.client.Txn(t.ctx).Then(puts...).Commit()
		if err != nil {
			return err
		}
		done[number] = written{response.Header.Revision, len(puts)}
		return expect("number of responses", len(response.Responses), len(puts))
	})
	if err != nil {
		return pass{}, err
	}
	sort.Slice(done, func(a, b int) bool { return done[a].revision > done[b].revision })
	whole := pass{First: done[len(done)-1].revision, Last: done[0].revision}
	for place := 0; place < len(done) && place < recentTransactions; place++ {
		whole.Recent = done[place].revision
		whole.RecentKeys += done[place].keys
	}
	return whole, nil
}

func (t *trial) writeVersion(version int) error {
	var whole pass
	err := t.measure(func() (err error) {
		whole, err = t.writeScattered(t.keys, func(key int) clientv3.Op {
			return clientv3.OpPut(keyName(key), textOf(key, version, keyBytes))
		})
		return err
	})
	if err != nil {
		return err
	}
	text, err := json.Marshal(whole)
	if err == nil {
		_, err = t.client.Put(t.ctx, passKey(version), string(text))
	}
	return err
}

func loadKeys(t *trial) error    { return t.writeVersion(loaded) }
func rewriteKeys(t *trial) error { return t.writeVersion(rewritten) }

// Checks that a record is the given key, with the value of its version.
func checkRecord(record *mvccpb.KeyValue, key, size int) error {
	if err := expect("key", string(record.Key), keyName(key)); err != nil {
		return err
	}
	if string(record.Value) != textOf(key, int(record.Version), size) {
		return fmt.Errorf("wrong value of %s", record.Key)
	}
	return nil
}

// Checks that the records are all keys in order, with values of the given size.
func (t *trial) checkAll(records []*mvccpb.KeyValue, size int) error {
	err := expect("number of keys", len(records), t.keys)
	for key := 0; err == nil && key < len(records); key++ {
		err = checkRecord(records[key], key, size)
	}
	return err
}

// Measures one read of the keys' prefix.
func (t *trial) measureRange(options ...clientv3.OpOption) (records []*mvccpb.KeyValue, err error) {
	err = t.measure(func() error {
		response, err := t.client.Get(t.ctx, prefix, append(options, clientv3.WithPrefix())...)
		if err == nil {
			records = response.Kvs
		}
		return err
	})
	return records, err
}

func readAll(t *trial) error {
	records, err := t.measureRange()
	if err != nil {
		return err
	}
	return t.checkAll(records, keyBytes)
}

func readNames(t *trial) error {
	records, err := t.measureRange(clientv3.WithKeysOnly())
	if err != nil {
		return err
	}
	return t.checkAll(records, 0)
}

func readNewest(t *trial) error {
	const limit = 10
	load, err := t.pass(loaded)
	if err != nil {
		return err
	}
	records, err := t.measureRange(
		clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend), clientv3.WithLimit(limit))
	if err != nil {
		return err
	}
	if len(records) != limit && len(records) != t.keys {
		return expect("number of keys", len(records), limit)
	}
	isNewer := func(a, b int) bool { return records[a].ModRevision > records[b].ModRevision }
	if !sort.SliceIsSorted(records, isNewer) {
		return fmt.Errorf("the keys are not sorted")
	}
	return expect("newest revision", records[0].ModRevision, load.Last)
}

func readChanged(t *trial) error {
	load, err := t.pass(loaded)
	if err != nil {
		return err
	}
	records, err := t.measureRange(clientv3.WithMinModRev(load.Recent))
	if err != nil {
		return err
	}
	return expect("number of keys", len(records), load.RecentKeys)
}

// Reads all keys in pages, as they were loaded.  The revision 0 is the current one.
func (t *trial) walk(revision int64) error {
	records := make([]*mvccpb.KeyValue, 0, t.keys)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	err := t.measure(func() error {
		for start := prefix; ; {
			page, err := t.client.Get(t.ctx, start, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			records = append(records, page.Kvs...)
			if !page.More || len(page.Kvs) == 0 || len(records) > t.keys {
				return nil
			}
			start = string(records[len(records)-1].Key) + "\x00"
		}
	})
	for place := 0; err == nil && place < len(records); place++ {
		err = expect("version", records[place].Version, loaded)
	}
	if err != nil {
		return err
	}
	return t.checkAll(records, keyBytes)
}

func walkPresent(t *trial) error { return t.walk(0) }

func walkPast(t *trial) error {
	load, err := t.pass(loaded)
	if err != nil {
		return err
	}
	return t.walk(load.Last)
}

func checkOne(records []*mvccpb.KeyValue, key int) error {
	if err := expect("number of keys", len(records), 1); err != nil {
		return err
	}
	return checkRecord(records[0], key, keyBytes)
}

func (t *trial) keyToGet(number int) int {
	return scattered(number, getStep, t.keys)
}

func getScattered(t *trial) error {
	return t.measureCalls(t.scaled(20_000), 16, func(number int) error {
		key := t.keyToGet(number)
		response, err := t.client.Get(t.ctx, keyName(key))
		if err != nil {
			return err
		}
		return checkOne(response.Kvs, key)
	})
}

func getInTransactions(t *trial) error {
	const size = 100
	return t.measureCalls(t.scaled(200), 4, func(number int) error {
		gets := make([]clientv3.Op, size)
		for place := range gets {
			gets[place] = clientv3.OpGet(keyName(t.keyToGet(number*size + place)))
		}
		response, err := t.client.Txn(t.ctx).Then(gets...).Commit()
		if err != nil {
			return err
		}
		err = expect("number of responses", len(response.Responses), size)
		for place := 0; err == nil && place < size; place++ {
			records := response.Responses[place].GetResponseRange().GetKvs()
			err = checkOne(records, t.keyToGet(number*size+place))
		}
		return err
	})
}

func saveSnapshot(t *trial) error {
	// A file would measure the disk, and hashing on the way would measure this client.
	var chunks [][]byte
	err := t.measure(func() error {
		api := etcdserverpb.NewMaintenanceClient(t.client.ActiveConnection())
		stream, err := api.Snapshot(t.ctx, &etcdserverpb.SnapshotRequest{})
		for err == nil {
			var response *etcdserverpb.SnapshotResponse
			if response, err = stream.Recv(); err == nil {
				chunks = append(chunks, response.Blob)
			}
		}
		if err == io.EOF {
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	file := bytes.Join(chunks, nil)
	end := len(file) - sha256.Size
	if end < t.keys*keyBytes {
		return fmt.Errorf("a snapshot of %d bytes cannot hold the values", len(file))
	}
	if sum := sha256.Sum256(file[:end]); !bytes.Equal(file[end:], sum[:]) {
		return fmt.Errorf("the snapshot does not end with its SHA-256")
	}
	return nil
}

func hashStore(t *trial) error {
	rewrite, err := t.pass(rewritten)
	if err != nil {
		return err
	}
	return t.measure(func() error {
		response, err := t.client.HashKV(t.ctx, t.members[0], 0)
		if err == nil && (response.Hash == 0 || response.Header.Revision < rewrite.Last) {
			err = fmt.Errorf("no hash of the latest revision")
		}
		return err
	})
}

func compactPhysically(t *trial) error {
	rewrite, err := t.pass(rewritten)
	if err != nil {
		return err
	}
	err = t.measure(func() error {
		_, err := t.client.Compact(t.ctx, rewrite.Last, clientv3.WithCompactPhysical())
		return err
	})
	if err != nil {
		return err
	}
	_, err = t.client.Get(t.ctx, keyName(0), clientv3.WithRev(rewrite.Last-1))
	if err != rpctypes.ErrCompacted {
		return fmt.Errorf("a read of a compacted revision returned the error %v", err)
	}
	return nil
}

// Checks how many keys begin with a prefix.
func (t *trial) checkCount(start string, expected int) error {
	response, err := t.client.Get(t.ctx, start, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	return expect("number of keys in "+start, int(response.Count), expected)
}

func deleteAll(t *trial) error {
	err := t.measure(func() error {
		response, err := t.client.Delete(t.ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		return expect("number of deleted keys", int(response.Deleted), t.keys)
	})
	if err != nil {
		return err
	}
	return t.checkCount(prefix, 0)
}

const largePrefix = "/large/"

func putLarge(t *trial) error {
	value, keys := textOf(0, loaded, largeBytes), t.scaled(largeKeys)
	err := t.measureCalls(keys, 2, func(key int) error {
		_, err := t.client.Put(t.ctx, fmt.Sprint(largePrefix, key), value)
		return err
	})
	if err != nil {
		return err
	}
	return t.checkCount(largePrefix, keys)
}

func getLarge(t *trial) error {
	value, keys := textOf(0, loaded, largeBytes), t.scaled(largeKeys)
	return t.measureCalls(3*keys, 2, func(number int) error {
		response, err := t.client.Get(t.ctx, fmt.Sprint(largePrefix, number%keys))
		if err == nil && (len(response.Kvs) != 1 || string(response.Kvs[0].Value) != value) {
			err = fmt.Errorf("wrong large value")
		}
		return err
	})
}
