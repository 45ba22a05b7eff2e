//go:build etcd

// The load of one cell of the flood check.  It prints a cellReport, which flood/cells.py explains.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

const (
	// Requests in flight.  One that is due beyond them is not sent.  Each over HTTP takes a file
	// descriptor, and two in a proxy.
	maxHTTPRequests, maxGRPCRequests = 6000, 150000
	// The search for the capacity begins with this many callers, and doubles them after each step
	// until a request takes saturatedSeconds on average and the rate has stopped growing.
	firstCallers, stepTime, saturatedSeconds = 64, time.Second, 1.2
	// The factor by which a step must raise the rate to count as growth.
	minGain = 1.1
	// The duration of the load at half the capacity.
	halfSeconds = 5
	// Probes per second after the flood, and the latest second that may begin the normal ones.
	probeRate, maxRecoverySeconds = 12, 15
	// Connections that are opened at the same time before a measurement.
	dialers = 64
)

// What became of the requests of one open loop.
type phase struct {
	Seconds    int    `json:"seconds"`
	Due        int    `json:"due"`
	Sent       int    `json:"sent"`
	Succeeded  int    `json:"succeeded"`
	Failed     int    `json:"failed"`
	FirstError string `json:"first_error"`
}

type cellReport struct {
	Capacity        float64 `json:"capacity"`
	Half            phase   `json:"half"`
	Flood           phase   `json:"flood"`
	ClientCPUs      float64 `json:"client_cpus"`
	RecoverySeconds *int    `json:"recovery_seconds"`
	RecoveryError   string  `json:"recovery_error"`
	OwnSessionLost  *bool   `json:"own_session_lost"`
}

type cellLoad struct {
	*settings
	sender
	maxInFlight int
	lastNumber  atomic.Int64
}

func (c *cellLoad) request(parent context.Context, load string, number int) error {
	ending, cancel := context.WithTimeout(parent, answerTime)
	defer cancel()
	return c.send(ending, load, number)
}

func (c *cellLoad) next(parent context.Context) error {
	return c.request(parent, c.floodLoad, int(c.lastNumber.Add(1)))
}

// Opens a connection for each caller, so that handshakes do not lower the capacity.
func (c *cellLoad) reconnect() error {
	h, isHTTP := c.sender.(*httpSender)
	if !isHTTP {
		return nil
	}
	h.hangUp()
	return spread(c.callers, dialers, func(number int) error {
		one, err := h.dial(number, time.Now().Add(answerTime))
		if err == nil {
			h.idle <- one
		}
		return err
	})
}

// Returns the successes per second of a closed loop, in which each caller sends at least once.
// The time includes the wait for the last responses, since slow commits deliver them in bursts.
func (c *cellLoad) closedLoop(callers int, duration time.Duration) (float64, error) {
	start := time.Now()
	var successes atomic.Int64
	var failure atomic.Value
	_ = spread(callers, callers, func(int) error {
		for isDue := true; isDue; isDue = time.Since(start) < duration {
			if err := c.next(context.Background()); err == nil {
				successes.Add(1)
			} else {
				failure.CompareAndSwap(nil, err.Error())
				time.Sleep(promptTime) // or refusals would use up the members' CPU
			}
		}
		return nil
	})
	if successes.Load() == 0 {
		return 0, fmt.Errorf("no request succeeded in the closed loop: %q", failure.Load())
	}
	return float64(successes.Load()) / time.Since(start).Seconds(), nil
}

// Returns the rate of a closed loop with the best number of callers.  Too few would measure the
// latency of slow machines, and too many at once would be a flood already.
func (c *cellLoad) searchCapacity() (float64, error) {
	bestRate, bestCallers := 0.0, firstCallers
	for callers := firstCallers; callers <= c.callers; callers *= 2 {
		rate, err := c.closedLoop(callers, stepTime)
		log.Printf("%d callers: %.0f a second", callers, rate)
		isSaturated := float64(callers) > saturatedSeconds*rate && rate < minGain*bestRate
		if rate > bestRate {
			bestRate, bestCallers = rate, callers
		}
		if err != nil || isSaturated {
			break
		}
	}
	return c.closedLoop(bestCallers, time.Duration(c.capacitySeconds)*time.Second)
}

// Begins requests on schedule.  At the end it abandons those in flight, or else waits for them.
func (c *cellLoad) offer(rate float64, seconds int, abandons bool) phase {
	running, stop := context.WithCancel(context.Background())
	defer stop()
	result := phase{Seconds: seconds}
	var guard sync.Mutex
	var inFlight sync.WaitGroup
	send := func() {
		defer inFlight.Done()
		err := c.next(running)
		guard.Lock()
		defer guard.Unlock()
		if err == nil {
			result.Succeeded++
		} else if result.Failed++; result.Failed == 1 {
			result.FirstError = err.Error()
		}
	}
	for start, elapsed := time.Now(), 0.0; elapsed < float64(seconds); elapsed = time.Since(start).Seconds() {
		guard.Lock()
		for ; float64(result.Due) < rate*elapsed; result.Due++ {
			if result.Sent-result.Succeeded-result.Failed < c.maxInFlight {
				result.Sent++
				inFlight.Add(1)
				go send()
			}
		}
		guard.Unlock()
		time.Sleep(time.Millisecond)
	}
	if !abandons {
		inFlight.Wait()
	}
	guard.Lock()
	defer guard.Unlock()
	return result
}

// Spreads probes, each a put and a get, over a second.  Returns the longest time that one took.
func (c *cellLoad) probeForSecond(limit time.Duration) (longest time.Duration, err error) {
	var times [probeRate]time.Duration
	if err = spread(probeRate, probeRate, func(number int) (err error) {
		time.Sleep(time.Duration(number) * time.Second / probeRate)
		ending, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		start := time.Now()
		if err = c.request(ending, "puts", number); err == nil {
			err = c.request(ending, "gets", number)
		}
		times[number] = time.Since(start)
		return err
	}); err != nil {
		return 0, fmt.Errorf("a put and a get did not succeed in %.1f s: %w", limit.Seconds(), err)
	}
	for _, one := range times {
		if one > longest {
			longest = one
		}
	}
	return longest, nil
}

// Probes until all probes of normalSeconds in a row have succeeded within limit.
func (c *cellLoad) awaitNormal(floodEnd time.Time, limit time.Duration, report *cellReport) {
	var outcomes [maxRecoverySeconds + normalSeconds]chan error
	for second := range outcomes {
		outcome := make(chan error, 1)
		outcomes[second] = outcome
		defer time.AfterFunc(time.Until(floodEnd.Add(time.Duration(second)*time.Second)), func() {
			_, err := c.probeForSecond(limit)
			outcome <- err
		}).Stop()
	}
	first := 0
	for second, outcome := range outcomes {
		if err := <-outcome; err != nil {
			first, report.RecoveryError = second+1, err.Error()
		} else if second+1-first == normalSeconds {
			report.RecoverySeconds = &first
			return
		}
	}
}

// Measures the capacity, and for revocations creates all leases that the cell will revoke.
func (c *cellLoad) prepare(root *clientv3.Client) (capacity float64, err error) {
	if c.floodLoad != "revocations" {
		if err = c.reconnect(); err != nil {
			return 0, err
		}
		return c.searchCapacity()
	}
	// Filling a lease costs more than revoking it, so doing both in the flood would test the filling.
	if err = stockLeases(root, 1, c.callers); err != nil {
		return 0, err
	}
	if err = c.reconnect(); err != nil {
		return 0, err
	}
	if capacity, err = c.closedLoop(c.callers, 0); err != nil {
		return 0, err
	}
	needed := math.Ceil(capacity/2*halfSeconds) + math.Ceil(c.floodFactor*capacity*float64(c.seconds))
	if err = stockLeases(root, 1+c.callers, int(needed)); err != nil {
		return 0, err
	}
	return capacity, c.reconnect()
}

func newCellLoad(s *settings, root *clientv3.Client) (*cellLoad, error) {
	values := newValues(s.valueBytes)
	if s.transport == "grpc" {
		clients, err := (&trial{settings: s, members: strings.Split(s.address, ",")}).connect(s.connections)
		return &cellLoad{settings: s, sender: &grpcSender{s, values, clients}, maxInFlight: maxGRPCRequests}, err
	}
	h := &httpSender{settings: s, values: values, idle: make(chan *httpCaller, maxHTTPRequests)}
	if s.transport == "gateway" {
		ending, cancel := context.WithTimeout(context.Background(), answerTime)
		defer cancel()
		login, err := pb.NewAuthClient(root.ActiveConnection()).
			Authenticate(ending, &pb.AuthenticateRequest{Name: s.user, Password: s.password})
		if err != nil {
			return nil, err
		}
		h.gatewayToken = login.Token
	}
	return &cellLoad{settings: s, sender: h, maxInFlight: maxHTTPRequests}, nil
}

func runFloodCell(s *settings) error {
	debug.SetGCPercent(300) // as in runFlood, but more requests wait here
	asRoot := *s
	asRoot.user = "root"
	root, err := newClient(&asRoot, strings.Split(s.address, ","))
	if err != nil {
		return err
	}
	c, err := newCellLoad(s, root)
	if err != nil {
		return err
	}
	var idleTime time.Duration
	// The first round is slow, because each member checks the password once.
	for round := 0; round < 2; round++ {
		if idleTime, err = c.probeForSecond(answerTime); err != nil {
			return fmt.Errorf("before the load: %q", err)
		}
	}
	var ownSessionEnded atomic.Int64
	g, isGRPC := c.sender.(*grpcSender)
	if isGRPC {
		if err = holdSession(g.clients[0], "own", s.ttl, &ownSessionEnded); err != nil {
			return err
		}
	}
	var report cellReport
	if report.Capacity, err = c.prepare(root); err != nil {
		return err
	}
	report.Half = c.offer(report.Capacity/2, halfSeconds, false)
	ownPid := fmt.Sprint(os.Getpid())
	cpuBefore, _ := cpuTime(ownPid) // a process can always read its own clock
	start := time.Now()
	log.Println("the flood begins")
	report.Flood = c.offer(s.floodFactor*report.Capacity, s.seconds, true)
	cpuAfter, _ := cpuTime(ownPid)
	report.ClientCPUs = (cpuAfter - cpuBefore).Seconds() / time.Since(start).Seconds()
	c.hangUp()
	floodEnd := time.Now()
	c.awaitNormal(floodEnd, 2*idleTime+promptTime, &report)
	// A session learns that its lease is gone at its next renewal, after a third of the TTL.
	time.Sleep(time.Until(floodEnd.Add(time.Duration(s.ttl) * time.Second / 2)))
	if isGRPC {
		isLost := ownSessionEnded.Load() > 0
		report.OwnSessionLost = &isLost
	}
	return json.NewEncoder(os.Stdout).Encode(report)
}
