//go:build etcd

// The pieces that use etcd's JSON API, on the first member.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"go.etcd.io/etcd/clientv3"
)

const (
	jsonPrefix     = "/json/"
	jsonKeys       = 3000
	jsonValueBytes = 300
	jsonCallers    = 8
)

// A JSON object.  Byte slices in it are encoded in Base64, as the API requires.
type object = map[string]any

// The fields that the pieces check, of all kinds of response.
type jsonResponse struct {
	Header    struct{ Revision string }
	Kvs       []struct{ Key, Value []byte }
	Succeeded bool
	Deleted   string
	Result    struct{ TTL string }
}

func jsonKey(key int) []byte {
	return fmt.Appendf(nil, "%s%04d", jsonPrefix, key)
}

func jsonRecord(key, version int) object {
	return object{"key": jsonKey(key), "value": []byte(textOf(key, version, jsonValueBytes))}
}

// Measures count requests to a path.  The requests are encoded before the measurement and the
// responses are checked after it, so that the client's work does not hide that of the member.
func (t *trial) measurePosts(
	path string, count, callers int, request func(int) object, check func(int, *jsonResponse) error,
) (err error) {
	requests, responses := make([][]byte, count), make([][]byte, count)
	for number := range requests {
		if requests[number], err = json.Marshal(request(number)); err != nil {
			return err
		}
	}
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}
	url := "http://" + t.members[0] + path
	err = t.measureCalls(count, callers, func(number int) error {
		response, err := client.Post(url, "application/json", bytes.NewReader(requests[number]))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if responses[number], err = io.ReadAll(response.Body); err != nil {
			return err
		}
		return expect("status", response.StatusCode, http.StatusOK)
	})
	for number := 0; err == nil && number < count; number++ {
		var decoded jsonResponse
		if err = json.Unmarshal(responses[number], &decoded); err == nil {
			err = check(number, &decoded)
		}
	}
	return err
}

// Measures one request for each of the keys that the piece json-puts writes.
func (t *trial) postForEachKey(path string, request func(int) object, check func(int, *jsonResponse) error) error {
	return t.measurePosts(path, t.scaled(jsonKeys), jsonCallers, request, check)
}

// Checks that a response has count consecutive keys from first on, as json-puts wrote them.
func (r *jsonResponse) checkKeys(first, count int) error {
	for place, record := range r.Kvs {
		key := first + place
		if !bytes.Equal(record.Key, jsonKey(key)) || string(record.Value) != textOf(key, loaded, jsonValueBytes) {
			return fmt.Errorf("wrong record for %s", jsonKey(key))
		}
	}
	return expect("number of keys", len(r.Kvs), count)
}

func putJSON(t *trial) error {
	revisions := map[string]bool{}
	return t.postForEachKey("/v3/kv/put",
		func(key int) object { return jsonRecord(key, loaded) },
		func(key int, response *jsonResponse) error {
			revisions[response.Header.Revision] = true
			return expect("number of revisions", len(revisions), key+1)
		})
}

func getJSON(t *trial) error {
	return t.postForEachKey("/v3/kv/range",
		func(key int) object { return object{"key": jsonKey(key)} },
		func(key int, response *jsonResponse) error { return response.checkKeys(key, 1) })
}

func listJSON(t *trial) error {
	all := object{"key": []byte(jsonPrefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(jsonPrefix))}
	return t.measurePosts("/v3/kv/range", 20, 2,
		func(int) object { return all },
		func(_ int, response *jsonResponse) error { return response.checkKeys(0, t.scaled(jsonKeys)) })
}

func updateJSON(t *trial) error {
	return t.postForEachKey("/v3/kv/txn",
		func(key int) object {
			return object{
				"compare": []object{{"key": jsonKey(key), "target": "VERSION", "version": loaded}},
				"success": []object{{"request_put": jsonRecord(key, rewritten)}},
			}
		},
		func(_ int, response *jsonResponse) error { return expect("outcome", response.Succeeded, true) })
}

func deleteJSON(t *trial) error {
	return t.postForEachKey("/v3/kv/deleterange",
		func(key int) object { return object{"key": jsonKey(key)} },
		func(_ int, response *jsonResponse) error {
			return expect("number of deleted keys", response.Deleted, "1")
		})
}

func renewJSON(t *trial) error {
	ids := make([]clientv3.LeaseID, jsonCallers)
	for caller := range ids {
		lease, err := t.client.Grant(t.ctx, longTTL)
		if err != nil {
			return err
		}
		ids[caller] = lease.ID
	}
	return t.measurePosts("/v3/lease/keepalive", t.scaled(3000), len(ids),
		func(number int) object { return object{"ID": fmt.Sprint(int64(ids[number%len(ids)]))} },
		func(_ int, response *jsonResponse) error {
			return expect("time to live", response.Result.TTL, fmt.Sprint(longTTL))
		})
}
