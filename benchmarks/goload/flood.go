//go:build etcd

// The clients of the suite flood: the flood itself, which prints a floodReport, and the bystanders.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// How long a caller waits for a put in the open loop.
	putDeadline = time.Second
	// Successes count only after this much of a flood, because its first puts find empty queues.
	floodOnset = 2 * time.Second
	// A second is normal if these percentages of the puts that began in it have succeeded, and
	// have done so within promptTime.
	succeededPercent, promptPercent = 99, 90
	promptTime                      = 300 * time.Millisecond
	// Normal seconds in a row that end a measurement.  With the wait for the last one's puts, that
	// is longer than any bystander's interval of renewals, so each learns whether its lease is gone.
	normalSeconds = 3
	// The cluster has this many times the flood's duration to become normal.
	recoveryMultiple = 4
	// Idle HTTP connections that are kept for each member.  Further ones are closed.
	maxIdleConnections = 256
	// Puts in flight over HTTP.  With the idle connections, they fit into 16,384 file descriptors.
	maxHTTPPuts = 15000
	// The range of the TTLs of the bystanders' sessions, in seconds.
	shortestTTL, longestTTL = 5, 10
)

// A member has answered that it has too much to do, and has not applied the put.
var errRefused = errors.New("refused")

// Sends the put with the given number once, and gives it up at the deadline.
type putter func(number int, deadline time.Time) error

type floodReport struct {
	// Puts per second: in the closed loop, and begun and successful during the flood.
	Capacity    float64 `json:"capacity"`
	OfferedRate float64 `json:"offered_rate"`
	SuccessRate float64 `json:"success_rate"`
	Refusals    int     `json:"refusals"`
	// From the end of the flood to the first of the normal seconds; nil if there were none.
	RecoverySeconds *int `json:"recovery_seconds"`
	// How long the load went on after the flood.
	ObservedSeconds int `json:"observed_seconds"`
	// The mean number of CPUs that this process used during the flood.
	ClientCPUs float64 `json:"client_cpus"`
}

func grpcPutter(s *settings) (putter, error) {
	t := &trial{settings: s, members: strings.Split(s.address, ",")}
	clients, err := t.connect(s.connections)
	values := newValues(s.valueBytes)
	return func(number int, deadline time.Time) error {
		ending, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		key := number % s.keys
		_, err := clients[number%len(clients)].Put(ending, keyName(key), string(values.of(key)))
		if isRefusal(err) {
			return errRefused
		}
		return err
	}, err
}

func isRefusal(err error) bool {
	// The client converts the errors that etcd defines, such as its timeout, to another type.  So
	// a status from the server that is still Unavailable is one of kvdb's own refusals.
	found, _ := status.FromError(err)
	return err == rpctypes.ErrTooManyRequests ||
		found.Code() == codes.Unavailable && strings.HasPrefix(found.Message(), "etcdserver: ")
}

// Returns a putter that opens a connection whenever none is idle, and hangs up at the deadline.
func httpPutter(s *settings) putter {
	members := strings.Split(s.address, ",")
	pools := make([]chan *httpCaller, len(members))
	for member := range pools {
		pools[member] = make(chan *httpCaller, maxIdleConnections)
	}
	values := newValues(s.valueBytes)
	return func(number int, deadline time.Time) (err error) {
		member, key := number%len(members), number%s.keys
		var one *httpCaller
		select {
		case one = <-pools[member]:
		default:
			if one, err = newHTTPCaller(s, values, members[member:member+1], deadline); err != nil {
				return err
			}
		}
		answer, err := one.exchange("PUT", "/"+keyName(key), "", values.of(key), deadline)
		if err != nil {
			one.close()
			return err
		}
		if answer.Close {
			one.close()
		} else {
			select {
			case pools[member] <- one:
			default:
				one.close()
			}
		}
		if answer.StatusCode == 503 {
			return errRefused
		}
		return requireSuccess(answer)
	}
}

// Returns the puts per second of a closed loop, after a warm-up of a quarter of its duration.
func measureCapacity(s *settings, put putter) (float64, error) {
	duration := time.Duration(s.capacitySeconds) * time.Second
	from := time.Now().Add(duration / 4)
	var begun, counted atomic.Int64
	err := spread(s.callers, s.callers, func(int) error {
		for {
			if err := put(int(begun.Add(1)), time.Now().Add(answerTime)); err != nil {
				return fmt.Errorf("a put failed before the flood: %w", err)
			}
			if elapsed := time.Since(from); elapsed > duration {
				return nil
			} else if elapsed > 0 {
				counted.Add(1)
			}
		}
	})
	if err == nil && counted.Load() == 0 {
		err = errors.New("no put was completed while the capacity was measured")
	}
	return float64(counted.Load()) / duration.Seconds(), err
}

// The puts that began in one second.
type tally struct{ begun, succeeded, prompt int }

// Begins puts on schedule, while fewer than maxWaiting are in flight.
type openLoop struct {
	put             putter
	start, floodEnd time.Time
	nextNumber      int
	maxWaiting      int64
	waiting         atomic.Int64
	// Guards the fields below.
	sync.Mutex
	seconds                  []tally
	floodSuccesses, refusals int
	// Set if this process has run out of file descriptors or ports.
	exhaustion error
}

// Spreads puts evenly over the next second.  Those that are not begun by its end are left out, so
// that a client that cannot keep up does not prolong the flood.
func (l *openLoop) offerForSecond(rate float64) {
	l.Lock()
	second := len(l.seconds)
	l.seconds = append(l.seconds, tally{})
	l.Unlock()
	from, begun := l.start.Add(time.Duration(second)*time.Second), 0
	for elapsed := time.Since(from); elapsed < time.Second; elapsed = time.Since(from) {
		for ; float64(begun) < rate*elapsed.Seconds() && l.waiting.Load() < l.maxWaiting; begun++ {
			l.waiting.Add(1)
			l.nextNumber++
			go l.send(second, l.nextNumber, time.Now())
		}
		time.Sleep(time.Millisecond)
	}
	l.Lock()
	l.seconds[second].begun = begun
	l.Unlock()
}

func (l *openLoop) send(second, number int, sent time.Time) {
	err := l.put(number, sent.Add(putDeadline))
	answered := time.Now()
	l.waiting.Add(-1)
	l.Lock()
	defer l.Unlock()
	switch {
	case err == nil:
		l.seconds[second].succeeded++
		if answered.Sub(sent) < promptTime {
			l.seconds[second].prompt++
		}
		if answered.Sub(l.start) > floodOnset && answered.Before(l.floodEnd) {
			l.floodSuccesses++
		}
	case err == errRefused:
		l.refusals++
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.EADDRNOTAVAIL):
		l.exhaustion = fmt.Errorf("the client cannot open enough connections: %w", err)
	}
}

func (l *openLoop) isNormal(second int) bool {
	l.Lock()
	defer l.Unlock()
	puts := l.seconds[second]
	return puts.begun > 0 && 100*puts.succeeded >= succeededPercent*puts.begun &&
		100*puts.prompt >= promptPercent*puts.begun
}

// Offers half the capacity until the cluster is normal or its time is up.
func (l *openLoop) awaitRecovery(floodSeconds int, report *floodReport) {
	l.offerForSecond(report.Capacity / 2)
	for after, streak := 0, 0; after < recoveryMultiple*floodSeconds; after++ {
		// A second is judged after the next one, when the deadlines of all its puts have passed.
		l.offerForSecond(report.Capacity / 2)
		report.ObservedSeconds = after + 1
		if !l.isNormal(floodSeconds + after) {
			streak = 0
		} else if streak++; streak == normalSeconds {
			first := after + 1 - normalSeconds
			report.RecoverySeconds = &first
			return
		}
	}
}

func runFlood(s *settings) (err error) {
	if s.floodLoad != "" {
		return runFloodCell(s)
	}
	duration := time.Duration(s.seconds) * time.Second
	if duration <= floodOnset {
		return fmt.Errorf("a flood must last longer than %v", floodOnset)
	}
	// Collecting the stacks of thousands of waiting puts would take much of the client's CPU.
	debug.SetGCPercent(800)
	put, maxWaiting := httpPutter(s), int64(maxHTTPPuts)
	if s.transport == "grpc" {
		maxWaiting = maxGRPCRequests
		if put, err = grpcPutter(s); err != nil {
			return err
		}
	}
	var report floodReport
	if report.Capacity, err = measureCapacity(s, put); err != nil {
		return err
	}
	ownPid := fmt.Sprint(os.Getpid())
	cpuBefore, _ := cpuTime(ownPid) // a process can always read its own clock
	start := time.Now()
	loop := &openLoop{put: put, start: start, floodEnd: start.Add(duration), maxWaiting: maxWaiting}
	for second := 0; second < s.seconds; second++ {
		loop.offerForSecond(s.floodFactor * report.Capacity)
	}
	cpuAfter, _ := cpuTime(ownPid)
	report.ClientCPUs = (cpuAfter - cpuBefore).Seconds() / time.Since(start).Seconds()
	report.OfferedRate = float64(loop.nextNumber) / duration.Seconds()
	loop.awaitRecovery(s.seconds, &report)
	loop.Lock()
	defer loop.Unlock()
	if loop.exhaustion != nil {
		return loop.exhaustion
	}
	report.SuccessRate = float64(loop.floodSuccesses) / (duration - floodOnset).Seconds()
	report.Refusals = loop.refusals
	return json.NewEncoder(os.Stdout).Encode(report)
}

// Opens a session of ttl seconds with one key, and adds one to ended if the session ends.
func holdSession(client *clientv3.Client, name string, ttl int, ended *atomic.Int64) error {
	ending, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	lease, err := client.Grant(ending, int64(ttl))
	if err != nil {
		return err
	}
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID))
	if err != nil {
		return err
	}
	go func() {
		<-session.Done()
		fmt.Fprintln(os.Stderr, "session", name, "has ended at", time.Now().Format(time.RFC3339))
		ended.Add(1)
	}()
	_, err = client.Put(ending, prefix+"bystanders/"+name, "", clientv3.WithLease(lease.ID))
	return err
}

// Holds sessions, each with its own client and a key, and prints a line when all exist.  At the
// end of its standard input, it prints how many of them have ended.
func runBystanders(s *settings) error {
	t := &trial{settings: s, members: strings.Split(s.address, ",")}
	clients, err := t.connect(s.bystanders)
	if err != nil {
		return err
	}
	var ended atomic.Int64
	for number, client := range clients {
		ttl := s.ttl
		if ttl == 0 {
			ttl = shortestTTL + number%(longestTTL-shortestTTL+1)
		}
		if err = holdSession(client, fmt.Sprint(number), ttl, &ended); err != nil {
			return err
		}
	}
	fmt.Println("ready")
	if _, err = io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	_, err = fmt.Println(ended.Load())
	return err
}
