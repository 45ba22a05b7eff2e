//go:build etcd

// The loads of the flood check, each over gRPC, kvdb's HTTP API and etcd's JSON gateway.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

const (
	// Keys in a range read, and in a lease that is revoked.
	rangeKeys, revokedKeys = 1000, 1000
	// Seconds that a granted lease lasts: so few that expiry is part of the measured capacity.
	shortTTL = 2
)

// Sends requests once each.  Their number selects the key, or is the id of the lease to revoke.
type sender interface {
	send(ending context.Context, load string, number int) error
	// Abandons the requests that cancelling their contexts does not end.
	hangUp()
}

// Returns a request of etcd's API, with its gRPC method and its path in the JSON gateway.
func etcdRequest(load string, number int, key, value []byte) (request any, method, path string) {
	put := &pb.PutRequest{Key: key, Value: value}
	switch load {
	case "puts":
		return put, "KV/Put", "kv/put"
	case "txns":
		return &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: key, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		}, "KV/Txn", "kv/txn"
	case "gets":
		return &pb.RangeRequest{Key: key}, "KV/Range", "kv/range"
	case "ranges":
		end := []byte(clientv3.GetPrefixRangeEnd(prefix))
		return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: end, Limit: rangeKeys}, "KV/Range", "kv/range"
	case "grants":
		return &pb.LeaseGrantRequest{TTL: shortTTL}, "Lease/LeaseGrant", "lease/grant"
	case "revocations":
		return &pb.LeaseRevokeRequest{ID: int64(number)}, "Lease/LeaseRevoke", "lease/revoke"
	}
	panic("unknown load " + load)
}

func gatewayRequest(load string, number int, key string, value []byte) (method, path string, body []byte) {
	request, _, path := etcdRequest(load, number, []byte(key), value)
	if txn, is := request.(*pb.TxnRequest); is {
		// The package json does not encode the unions of Protocol Buffers as the gateway expects.
		type object = map[string]any
		request = object{
			"compare": []object{{"key": []byte(key), "result": "GREATER", "version": 0}},
			"success": []object{{"request_put": txn.Success[0].GetRequestPut()}},
		}
	}
	body, _ = json.Marshal(request) // all of these types can be encoded
	return "POST", "/v3/" + path, body
}

func kvdbRequest(load string, number int, key string, value []byte) (method, path string, body []byte) {
	switch load {
	case "puts":
		return "PUT", key, value
	case "txns":
		return "POST", "/_/txn", fmt.Appendf(nil,
			`{"if":[{"key":%q,"exists":true}],"then":[{"put":%[1]q,"value":%q}]}`, key, value)
	case "gets":
		return "GET", key, nil
	case "ranges":
		return "GET", fmt.Sprintf("/_/kv?prefix=%s&limit=%d", prefix, rangeKeys), nil
	case "history":
		return "GET", fmt.Sprintf("/_/history?key=%s&limit=%d", key, historyChanges), nil
	case "grants":
		return "POST", "/_/leases", fmt.Appendf(nil, `{"ttl":%d}`, shortTTL)
	case "revocations":
		return "DELETE", fmt.Sprintf("/_/leases/%x", number), nil
	}
	panic("unknown load " + load)
}

// A response that is not decoded, which leaves the client's CPU to the flood.
type ignoredResponse struct{ pb.ResponseHeader }

func (*ignoredResponse) Unmarshal([]byte) error     { return nil }
func (*ignoredResponse) XXX_Unmarshal([]byte) error { return nil }

type grpcSender struct {
	*settings
	values  *values
	clients []*clientv3.Client
}

func (g *grpcSender) send(ending context.Context, load string, number int) error {
	key := number % g.keys
	request, method, _ := etcdRequest(load, number, []byte(keyName(key)), g.values.of(key))
	// The client's own methods would retry reads and calls of leases, and so hide refusals.
	connection := g.clients[number%len(g.clients)].ActiveConnection()
	return connection.Invoke(ending, "/etcdserverpb."+method, request, &ignoredResponse{})
}

func (*grpcSender) hangUp() {}

// Opens a connection whenever none is idle, so it has no more than there were requests in flight.
type httpSender struct {
	*settings
	values *values
	// The token for etcd's JSON gateway; empty for kvdb's HTTP API.
	gatewayToken string
	idle         chan *httpCaller
	// The set of all connections, idle or not.
	open sync.Map
}

func (h *httpSender) dial(number int, deadline time.Time) (*httpCaller, error) {
	members := strings.Split(h.address, ",")
	one, err := newHTTPCaller(h.settings, h.values, []string{members[number%len(members)]}, deadline)
	if err == nil {
		h.open.Store(one, nil)
	}
	return one, err
}

func (h *httpSender) send(ending context.Context, load string, number int) (err error) {
	deadline, _ := ending.Deadline()
	var one *httpCaller
	select {
	case one = <-h.idle:
	default:
		if one, err = h.dial(number, deadline); err != nil {
			return err
		}
	}
	isReusable := false
	defer func() {
		if isReusable && ending.Err() == nil {
			h.idle <- one
		} else {
			h.open.Delete(one)
			one.close()
		}
	}()
	if ending.Err() != nil {
		return ending.Err() // the flood has ended during the handshake
	}
	build, key := kvdbRequest, number%h.keys
	if h.gatewayToken != "" {
		build, one.headers = gatewayRequest, "Authorization: "+h.gatewayToken+"\r\n"
	}
	method, path, body := build(load, number, keyName(key), h.values.of(key))
	answer, err := one.exchange(method, path, "", body, deadline)
	if err != nil {
		return err
	}
	isReusable = !answer.Close
	if requireSuccess(answer) != nil {
		return errors.New(answer.Status + ": " + string(one.errorBody))
	}
	return nil
}

func (h *httpSender) hangUp() {
	h.open.Range(func(one, _ any) bool {
		h.open.Delete(one)
		one.(*httpCaller).close()
		return true
	})
	for {
		select {
		case <-h.idle:
		default:
			return
		}
	}
}

// Creates count leases to revoke, with the ids from first on.
func stockLeases(root *clientv3.Client, first, count int) error {
	const writers, putsPerTxn = 64, 125
	log.Println("filling", count, "leases")
	defer log.Println("the filling has ended")
	ending, cancel := context.WithTimeout(context.Background(), longTime)
	defer cancel()
	api := pb.NewLeaseClient(root.ActiveConnection())
	return spread(count, writers, func(number int) error {
		id := int64(first + number)
		err := persist(func() error {
			_, err := api.LeaseGrant(ending, &pb.LeaseGrantRequest{ID: id, TTL: 2 * int64(longTime.Seconds())})
			return err
		})
		for key := 0; key < revokedKeys && err == nil; {
			var puts []clientv3.Op
			for ; len(puts) < putsPerTxn; key++ {
				name := fmt.Sprintf("%sleased/%d/%d", prefix, id, key)
				puts = append(puts, clientv3.OpPut(name, "", clientv3.WithLease(clientv3.LeaseID(id))))
			}
			err = persist(func() error {
				_, err := root.Txn(ending).Then(puts...).Commit()
				return err
			})
		}
		return err
	})
}

// Repeats a call for as long as it is refused.  The call's context bounds that time.
func persist(call func() error) (err error) {
	for err = call(); isRefusal(err); err = call() {
		time.Sleep(time.Second)
	}
	return err
}
