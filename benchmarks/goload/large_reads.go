//go:build etcd

// The loads of large reads, and their bystander.  flood/large_reads.py explains what they print.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/credentials"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"
)

const (
	// Changes in a page of history, values in a RangeStream, and gets of a client that hangs up.
	historyChanges, streamedValues, abandonedGets = 100, 4, 8
	// HTTP/2's initial window.  If it is set, gRPC does not widen it for data that nobody reads.
	fixedWindowBytes = 1 << 16
	// From a client's first response to its hanging up, so that the member can prepare the others.
	hangUpDelay = 50 * time.Millisecond
	// A client hangs up after this time without a response, so that each does so during the run.
	hangUpPatience = time.Second
	// After a failed call, or refusals would use up the members' CPU.
	failurePause = time.Second
	// Between two renewals of the bystander at one member, and between two of its pages.
	bystanderPause = 200 * time.Millisecond
)

// A client has hung up before any response began, which is neither a read nor a failure.
var errImpatient = errors.New("no response has begun")

// Counts the gRPC connections that have ended.  etcd's client hides that by its retries.
type endCounter struct{ atomic.Int64 }

func (*endCounter) TagRPC(c context.Context, _ *stats.RPCTagInfo) context.Context   { return c }
func (*endCounter) TagConn(c context.Context, _ *stats.ConnTagInfo) context.Context { return c }
func (*endCounter) HandleRPC(context.Context, stats.RPCStats)                       {}
func (e *endCounter) HandleConn(_ context.Context, event stats.ConnStats) {
	if _, isEnd := event.(*stats.ConnEnd); isEnd {
		e.Add(1)
	}
}

type largeReads struct {
	*settings
	members []string
	token   string
	// Holds the session, and sends the gets and the streams.
	client *clientv3.Client
	closed endCounter
	http   *httpSender
	// The clients that hang up, one for each caller.
	leavers []*clientv3.Client
}

// Creates a client that has the token.  With a password, it would log in again for each stream.
func (l *largeReads) dial(members []string, options ...grpc.DialOption) (*clientv3.Client, error) {
	anonymous := *l.settings
	anonymous.user, anonymous.password = "", ""
	bundle := credentials.NewBundle(credentials.Config{})
	bundle.UpdateAuthToken(l.token)
	options = append(options, grpc.WithBlock(), grpc.WithPerRPCCredentials(bundle.PerRPCCredentials()))
	return newClient(&anonymous, members, options...)
}

// Logs in, and opens all connections, so that their handshakes are not part of the load.
func (l *largeReads) prepare() error {
	ending, cancel := context.WithTimeout(context.Background(), longTime)
	defer cancel()
	first, err := newClient(l.settings, l.members)
	if err != nil {
		return err
	}
	defer first.Close()
	login, err := pb.NewAuthClient(first.ActiveConnection()).
		Authenticate(ending, &pb.AuthenticateRequest{Name: l.user, Password: l.password})
	if err != nil {
		return err
	}
	l.token = login.Token
	if l.client, err = l.dial(l.members, grpc.WithStatsHandler(&l.closed)); err != nil {
		return err
	}
	values := newValues(l.valueBytes)
	l.http = &httpSender{settings: l.settings, values: values, idle: make(chan *httpCaller, l.callers)}
	switch l.largeReads {
	case "json":
		l.http.gatewayToken = l.token
	case "history":
		for change := 0; change < historyChanges; change++ {
			if _, err = l.client.Put(ending, keyName(0), string(values.of(change))); err != nil {
				return err
			}
		}
	case "hangups":
		l.leavers = make([]*clientv3.Client, l.callers)
		return spread(l.callers, dialers, func(number int) (err error) {
			member := []string{l.members[number%len(l.members)]}
			l.leavers[number], err = l.dial(member, grpc.WithInitialWindowSize(fixedWindowBytes))
			return err
		})
	default:
		return nil
	}
	return (&cellLoad{settings: l.settings, sender: l.http}).reconnect()
}

func (l *largeReads) read(running context.Context, number int) (err error) {
	switch l.largeReads {
	case "gets":
		_, err = l.client.Get(running, keyName(number%l.keys))
	case "json":
		err = l.http.send(running, "gets", number)
	case "history":
		err = l.http.send(running, "history", number)
	case "streams":
		err = l.readStream(running, number%(l.keys-streamedValues+1))
	case "hangups":
		err = askAndHangUp(running, l.leavers[number%l.callers])
	default:
		panic("unknown load " + l.largeReads)
	}
	return err
}

// Sends a RangeRequest to a method of the service KV, and leaves the responses to the caller.
func openRange(
	running context.Context, client *clientv3.Client, method string, request *pb.RangeRequest,
) (grpc.ClientStream, error) {
	stream, err := client.ActiveConnection().
		NewStream(running, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb.KV/"+method)
	if err != nil {
		return nil, err
	}
	return stream, stream.SendMsg(request)
}

func (l *largeReads) readStream(running context.Context, first int) error {
	request := &pb.RangeRequest{Key: []byte(keyName(first)), RangeEnd: []byte(keyName(first + streamedValues))}
	stream, err := openRange(running, l.client, "RangeStream", request)
	for err == nil {
		err = stream.RecvMsg(&ignoredResponse{})
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// Sends gets, and closes the connection unread soon after the first response has begun.
func askAndHangUp(running context.Context, client *clientv3.Client) error {
	defer client.Close()
	begun := make(chan error, abandonedGets)
	for get := 0; get < abandonedGets; get++ {
		stream, err := openRange(running, client, "Range", &pb.RangeRequest{Key: []byte(keyName(get))})
		if err != nil {
			return err
		}
		go func() {
			header, err := stream.Header()
			if err == nil && len(header) == 0 {
				err = stream.RecvMsg(&ignoredResponse{}) // a refusal has only trailers
			}
			begun <- err
		}()
	}
	select {
	case err := <-begun:
		time.Sleep(hangUpDelay)
		return err
	case <-time.After(hangUpPatience):
		return errImpatient
	}
}

func runLargeReads(s *settings) error {
	if s.largeReads == "bystander" {
		return runReadsBystander(s)
	}
	l := &largeReads{settings: s, members: strings.Split(s.address, ",")}
	if err := l.prepare(); err != nil {
		return err
	}
	var sessionsEnded, lastNumber atomic.Int64
	if err := holdSession(l.client, "own", s.ttl, &sessionsEnded); err != nil {
		return err
	}
	// A call may wait for the whole run.  Those that are in flight at its end do not count.
	duration := time.Duration(s.seconds) * time.Second
	running, stop := context.WithTimeout(context.Background(), duration+answerTime)
	defer stop()
	var guard sync.Mutex
	reads := newFigures()
	read := func() {
		sent := time.Now()
		err := l.read(running, int(lastNumber.Add(1)))
		if err == errImpatient {
			return
		}
		if err == errReading || err == errWriting {
			l.closed.Add(1)
		}
		guard.Lock()
		reads.note(time.Since(sent), err)
		guard.Unlock()
		if err != nil {
			time.Sleep(failurePause)
		}
	}
	for caller := 0; caller < s.callers; caller++ {
		if s.largeReads == "hangups" {
			time.AfterFunc(duration*time.Duration(caller)/time.Duration(s.callers), read)
			continue
		}
		go func() {
			for running.Err() == nil {
				read()
			}
		}()
	}
	time.Sleep(duration)
	guard.Lock() // until the process ends, which also ends the callers
	return json.NewEncoder(os.Stdout).Encode(object{
		"reads": reads.Requests, "errors": reads.Errors,
		"closed_connections": l.closed.Load(), "is_session_kept": sessionsEnded.Load() == 0,
	})
}

// Renews leases and reads pages at each member, and prints a line when it has begun.  At the end of
// its standard input it waits for the calls in flight, and prints the latencies of each kind.
func runReadsBystander(s *settings) error {
	waits := map[string]*figures{"renew": newFigures(), "page": newFigures()}
	var guard sync.Mutex
	var loops sync.WaitGroup
	var hasEnded atomic.Bool
	repeat := func(one caller, own settings, kind string) {
		defer loops.Done()
		own.kind = kind
		for keys := newSource(s, 0); !hasEnded.Load(); time.Sleep(bystanderPause) {
			sent := time.Now()
			err := one.other(&own, keys)
			guard.Lock()
			// A call that fails has waited too, so its latency counts.
			waits[kind].note(time.Since(sent), nil)
			if err != nil {
				waits[kind].Errors[err.Error()]++
			}
			guard.Unlock()
		}
	}
	for _, member := range strings.Split(s.address, ",") {
		own := *s
		own.address = member
		one, err := dialGRPC(&own, nil)
		if err == nil {
			err = one.(*grpcCaller).grantLeases()
		}
		if err != nil {
			return err
		}
		for kind := range waits {
			loops.Add(1)
			go repeat(one, own, kind)
		}
	}
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin) // an error is an end too
	hasEnded.Store(true)
	loops.Wait()
	return json.NewEncoder(os.Stdout).Encode(waits)
}
