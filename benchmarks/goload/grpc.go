//go:build etcd

package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	dialTime = 10 * time.Second
	// Timeout of requests for any number of keys.
	longTime = 10 * time.Minute
	// Leases that each caller renews in turn, and their duration in seconds.
	leases   = 8
	leaseTTL = 600
	// Begins the keys that belong to a single caller.
	ownPrefix = "/updated/"
)

type grpcCaller struct {
	client *clientv3.Client
	values *values
	leases *leaseStream
	mutex  *concurrency.Mutex
	// The key that no other caller writes, its revision, and the number of its updates.
	own      string
	revision int64
	updates  int64
}

// A stream of LeaseKeepAlive, with the leases that are renewed on it.
type leaseStream struct {
	etcdserverpb.Lease_LeaseKeepAliveClient
	ids  []clientv3.LeaseID
	next int
}

// Creates a client that sends its requests to the given members in turn.
func newClient(s *settings, members []string, options ...grpc.DialOption) (*clientv3.Client, error) {
	secure, err := s.tlsConfig()
	if err != nil {
		return nil, err
	}
	config := clientv3.Config{
		Endpoints: members, DialTimeout: dialTime, TLS: secure,
		Username: s.user, Password: s.password, DialOptions: options,
	}
	if s.floodFactor > 0 || s.largeReads != "" {
		// The client logs a warning for each failed call, which would take much of its CPU time.
		quiet := zap.NewProductionConfig()
		quiet.Level.SetLevel(zap.ErrorLevel)
		config.LogConfig = &quiet
	}
	return clientv3.New(config)
}

// Waits until the client is connected, so that connecting is not measured.
func reach(client *clientv3.Client) error {
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	_, err := client.Get(ending, keyName(0), clientv3.WithSerializable())
	return err
}

// Creates a caller with its own client, and so its own TCP connection to each member.
func dialGRPC(s *settings, v *values) (caller, error) {
	client, err := newClient(s, strings.Split(s.address, ","))
	if err != nil {
		return nil, err
	}
	one := &grpcCaller{client: client, values: v}
	if err = reach(client); err != nil {
		return nil, fmt.Errorf("%s does not answer: %w", s.address, err)
	}
	return one, nil
}

func (c *grpcCaller) prepare(s *settings) error {
	c.own = fmt.Sprintf("%s%p-%d", ownPrefix, c, time.Now().UnixNano())
	switch s.kind {
	case "lock":
		session, err := concurrency.NewSession(c.client, concurrency.WithTTL(leaseTTL))
		if err != nil {
			return err
		}
		c.mutex = concurrency.NewMutex(session, c.own)
	case "renew":
		return c.grantLeases()
	}
	return nil
}

func (c *grpcCaller) share() caller {
	return &grpcCaller{client: c.client, values: c.values}
}

func (c *grpcCaller) close() {
	_ = c.client.Close() // there are no pending requests
}

func (c *grpcCaller) put(key int) error {
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	_, err := c.client.Put(ending, keyName(key), string(c.values.of(key)))
	return err
}

// In etcd's API, a key that expires takes a grant and a put.
func (c *grpcCaller) putWithTTL(key, ttl int) error {
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	granted, err := c.client.Grant(ending, int64(ttl))
	if err != nil {
		return err
	}
	_, err = c.client.Put(ending, keyName(key), string(c.values.of(key)), clientv3.WithLease(granted.ID))
	return err
}

func (c *grpcCaller) get(key int) error {
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	_, err := c.client.Get(ending, keyName(key))
	return err
}

func (c *grpcCaller) other(s *settings, keys *source) error {
	ending, cancel := context.WithTimeout(context.Background(), longTime)
	defer cancel()
	switch s.kind {
	case "update":
		return c.update(ending)
	case "three-puts":
		return c.putThree(ending, keys)
	case "lock":
		return c.lockAndUnlock(ending)
	case "register":
		return c.register(ending, keys)
	case "page":
		return c.readPage(ending, s, keys)
	case "fill":
		return c.fill(ending, s)
	case "count":
		return c.count(ending, s, keys)
	case "renew":
		return c.renew()
	}
	return fmt.Errorf("unknown kind %s", s.kind)
}

// Writes the caller's own key as Kubernetes does: if it is unchanged, and else reads it.
func (c *grpcCaller) update(ending context.Context) error {
	done, err := c.client.Txn(ending).
		If(clientv3.Compare(clientv3.ModRevision(c.own), "=", c.revision)).
		Then(clientv3.OpPut(c.own, string(c.values.of(int(c.updates))))).
		Else(clientv3.OpGet(c.own)).
		Commit()
	if err != nil {
		return err
	}
	if !done.Succeeded {
		return fmt.Errorf("a key was changed by another")
	}
	c.revision = done.Header.Revision
	c.updates++
	return nil
}

// Opens the caller's stream of renewals, and grants the leases to renew on it.
func (c *grpcCaller) grantLeases() error {
	api := etcdserverpb.NewLeaseClient(c.client.ActiveConnection())
	stream, err := api.LeaseKeepAlive(context.Background())
	if err != nil {
		return err
	}
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	c.leases = &leaseStream{stream, nil, 0}
	for len(c.leases.ids) < leases {
		granted, err := c.client.Grant(ending, leaseTTL)
		if err != nil {
			return err
		}
		c.leases.ids = append(c.leases.ids, granted.ID)
	}
	return nil
}

// Renews the next of the caller's leases, on the caller's stream.
func (c *grpcCaller) renew() error {
	one := c.leases
	one.next = (one.next + 1) % len(one.ids)
	asked := &etcdserverpb.LeaseKeepAliveRequest{ID: int64(one.ids[one.next])}
	if err := one.Send(asked); err != nil {
		return err
	}
	renewed, err := one.Recv()
	if err == nil && (renewed.ID != asked.ID || renewed.TTL <= 0) {
		err = fmt.Errorf("a lease was not renewed")
	}
	return err
}
