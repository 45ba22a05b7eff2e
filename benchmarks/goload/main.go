// Goload runs a load against a server, and prints the latencies as JSON.
//
// A load is a closed loop, in which each caller has one request in flight.
//
// It supports kvdb's HTTP API.  Built with the tag etcd, it also supports gRPC, with one
// instance of etcd's client per connection; callers can share connections then, and there
// are more kinds of requests.  That build also runs the pieces of work in piece.go, the
// open loops in flood.go and flood_check.go, and the loads in large_reads.go.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"sync"
	"time"
)

// How long to wait for watch events after the end of a load.
const grace = 10 * time.Second

// A caller has one request in flight at a time.
type caller interface {
	put(key int) error
	putWithTTL(key, ttl int) error
	get(key int) error
	// Sends a request of a kind that only gRPC supports.
	other(s *settings, keys *source) error
	// Creates what the requests need, such as leases, before the measurement starts.
	prepare(s *settings) error
	// Another caller on the same connection.
	share() caller
	close()
}

type settings struct {
	transport, address, kind, skew          string
	caFile, user, password, userAgent       string
	connections, callers, seconds, watchers int
	valueBytes, keys, span, starts          int
	piece, pids, floodLoad, largeReads      string
	divisor                                 int
	floodFactor                             float64
	capacitySeconds, bystanders, ttl        int
	idleClients                             int
	probes                                  bool
	seed                                    int64
}

// Returns the settings of TLS connections, or nil without TLS.
func (s *settings) tlsConfig() (*tls.Config, error) {
	if s.caFile == "" {
		return nil, nil
	}
	certificates, err := os.ReadFile(s.caFile)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(certificates)
	return &tls.Config{RootCAs: trusted}, nil
}

type figures struct {
	Requests     int            `json:"requests"`
	Microseconds int64          `json:"microseconds"`
	Histogram    map[int64]int  `json:"histogram"`
	Errors       map[string]int `json:"errors"`
}

func newFigures() *figures {
	return &figures{Histogram: map[int64]int{}, Errors: map[string]int{}}
}

func (f *figures) note(taken time.Duration, err error) {
	if err != nil {
		f.Errors[err.Error()]++
		return
	}
	f.Requests++
	f.Histogram[taken.Microseconds()]++
}

func (f *figures) add(other *figures) {
	f.Requests += other.Requests
	for taken, count := range other.Histogram {
		f.Histogram[taken] += count
	}
	for name, count := range other.Errors {
		f.Errors[name] += count
	}
}

// Sends one request of the given kind.
func ask(s *settings, keys *source, one caller) error {
	switch s.kind {
	case "put":
		return one.put(keys.draw())
	case "get":
		return one.get(keys.draw())
	case "expire":
		return putExpiring(s, keys, one)
	case "burst":
		return putIntoBurst(s, one)
	default:
		return one.other(s, keys)
	}
}

// Sends one request for each caller.
func once(s *settings, callers []caller) *figures {
	begun := time.Now()
	total := newFigures()
	for number, one := range callers {
		sent := time.Now()
		err := ask(s, newSource(s, number), one)
		total.note(time.Since(sent), err)
	}
	total.Microseconds = time.Since(begun).Microseconds()
	return total
}

func closed(s *settings, callers []caller) *figures {
	begun := time.Now()
	end := begun.Add(time.Duration(s.seconds) * time.Second)
	each := make([]*figures, len(callers))
	var group sync.WaitGroup
	for number, one := range callers {
		each[number] = newFigures()
		group.Add(1)
		go func(keys *source, one caller, noted *figures) {
			defer group.Done()
			for sent := time.Now(); sent.Before(end); {
				err := ask(s, keys, one)
				answered := time.Now()
				if answered.After(end) || err == errNoMoreWork {
					return
				}
				noted.note(answered.Sub(sent), err)
				if err != nil {
					return
				}
				sent = answered
			}
		}(newSource(s, number), one, each[number])
	}
	group.Wait()
	return sum(each, end.Sub(begun))
}

func sum(each []*figures, taken time.Duration) *figures {
	all := newFigures()
	for _, one := range each {
		all.add(one)
	}
	all.Microseconds = taken.Microseconds()
	return all
}

func connect(s *settings) ([]caller, error) {
	var callers []caller
	values := newValues(s.valueBytes)
	dial := dialHTTP
	if s.transport == "grpc" {
		dial = dialGRPC
	}
	for len(callers) < s.callers {
		if len(callers) >= s.connections && s.transport == "grpc" {
			callers = append(callers, callers[len(callers)-s.connections].share())
			continue
		}
		one, err := dial(s, values)
		if err != nil {
			return nil, err
		}
		callers = append(callers, one)
	}
	return callers, nil
}

// Prepares all callers at the same time: the members' CPU time per request includes this work,
// and requests that arrive together cost them much less.
func prepareAll(s *settings, callers []caller) error {
	results := make(chan error, len(callers))
	for _, one := range callers {
		go func(one caller) { results <- one.prepare(s) }(one)
	}
	for range callers {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

func run(s *settings) error {
	if s.piece != "" {
		return runPiece(s)
	}
	if s.floodFactor > 0 {
		return runFlood(s)
	}
	if s.largeReads != "" {
		return runLargeReads(s)
	}
	if s.idleClients > 0 {
		return runIdleFleet(s)
	}
	if s.bystanders > 0 {
		return runBystanders(s)
	}
	callers, err := connect(s)
	if err != nil {
		return err
	}
	if err = prepareAll(s, callers); err != nil {
		return err
	}
	loop := closed
	switch {
	case s.watchers > 0:
		loop = watchedUpdates
	case s.seconds == 0:
		loop = once
	}
	told := loop(s, callers)
	for _, one := range callers[:s.connections] {
		one.close()
	}
	return json.NewEncoder(os.Stdout).Encode(told)
}

func main() {
	s := &settings{}
	flag.StringVar(&s.transport, "transport", "http", "http or grpc; with -flood-load also gateway, for etcd's JSON")
	flag.StringVar(&s.address, "address", "", "host:port, or several with commas to ask in turn")
	flag.StringVar(&s.caFile, "ca-file", "", "use TLS, and trust the CA in this file")
	flag.StringVar(&s.user, "user", "", "over gRPC or kvdb's HTTP API: send this user's token")
	flag.StringVar(&s.password, "password", "", "of -user")
	flag.StringVar(&s.userAgent, "user-agent", "", "over kvdb's HTTP API: the header User-Agent")
	flag.StringVar(&s.kind, "kind", "put", "put, get, expire or burst; over gRPC also"+
		" update, three-puts, page, count, fill, lock, register and renew")
	flag.StringVar(&s.skew, "skew", "uniform", "uniform or zipfian")
	flag.IntVar(&s.connections, "connections", 1, "how many")
	flag.IntVar(&s.callers, "callers", 0, "how many; 0 for one per connection; over HTTP, each has its own")
	flag.IntVar(&s.seconds, "seconds", 1, "for how long; 0 for one request per caller")
	flag.StringVar(&prefix, "prefix", prefix, "of all keys")
	flag.IntVar(&s.valueBytes, "value-bytes", 64, "of each value")
	flag.IntVar(&s.keys, "keys", 10000, "how many there are")
	flag.IntVar(&s.span, "span", 0, "keys in a page")
	flag.IntVar(&s.starts, "starts", 0, "pages and counts start at one of this many first keys")
	flag.IntVar(&s.watchers, "watchers", 0, "watchers of all keys that the kind update writes")
	flag.Int64Var(&s.seed, "seed", 1, "of the keys that are drawn")
	flag.StringVar(&s.piece, "piece", "", "run this piece of work instead of a load")
	flag.StringVar(&s.pids, "pids", "", "with -piece: the members' process ids, with commas")
	flag.IntVar(&s.divisor, "divisor", 1, "with -piece: divides the amounts that -keys does not set")
	flag.BoolVar(&s.probes, "probe", false, "with -piece: measure small puts of another client meanwhile")
	flag.Float64Var(&s.floodFactor, "flood", 0, "offer this multiple of the capacity in puts, for -seconds")
	flag.IntVar(&s.capacitySeconds, "capacity-seconds", 5, "with -flood: of the closed loop before it")
	flag.IntVar(&s.bystanders, "bystanders", 0, "hold this many sessions until standard input ends")
	flag.StringVar(&s.floodLoad, "flood-load", "", "with -flood: run a cell of the flood check with this load")
	flag.StringVar(&s.largeReads, "large-reads", "", "run gets, json, history, streams or hangups, or their bystander")
	flag.IntVar(&s.idleClients, "idle", 0, "run this many idle clients until standard input ends")
	flag.IntVar(&s.ttl, "ttl", 0, "of all sessions or expiring keys, in seconds; with -bystanders, 0 for 5 to 10")
	flag.Parse()
	if s.callers == 0 {
		s.callers = s.connections
	}
	if s.callers < s.connections {
		fmt.Fprintln(os.Stderr, "invalid number of callers")
		os.Exit(2)
	}
	if err := run(s); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
