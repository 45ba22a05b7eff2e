//go:build etcd

// Runs one piece of work of the suite cliffs, and prints a pieceReport.  A piece prepares what
// it needs, passes the work itself to trial.measure, and checks the result.  Pieces share nothing
// but the contents of the store; ../cliffs/pieces.py has their order and their dependencies.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"go.etcd.io/etcd/clientv3"
)

var pieces = map[string]func(*trial) error{
	"load":               loadKeys,
	"read-all":           readAll,
	"walk":               walkPresent,
	"keys-only":          readNames,
	"newest-ten":         readNewest,
	"changed-since":      readChanged,
	"rewrite":            rewriteKeys,
	"walk-past":          walkPast,
	"replay":             replayAll,
	"replay-previous":    replayWithPrevious,
	"random-gets":        getScattered,
	"txn-gets":           getInTransactions,
	"snapshot":           saveSnapshot,
	"hash":               hashStore,
	"compact":            compactPhysically,
	"delete-all":         deleteAll,
	"large-puts":         putLarge,
	"large-gets":         getLarge,
	"fan-out":            fanOut,
	"open-watches":       openWatches,
	"puts-among-watches": putAmongWatches,
	"grants":             grantMany,
	"list-leases":        listLeases,
	"renew-once":         renewOnNewStreams,
	"time-to-live":       askTimeToLive,
	"revoke-large":       revokeLarge,
	"contended-lock":     contendForLock,
	"connections":        connectAndGet,
	"status":             listMembers,
	"json-puts":          putJSON,
	"json-gets":          getJSON,
	"json-lists":         listJSON,
	"json-txns":          updateJSON,
	"json-deletes":       deleteJSON,
	"json-renewals":      renewJSON,
}

type pieceReport struct {
	Failure    string   `json:"failure,omitempty"`
	Seconds    float64  `json:"seconds"`
	CPUSeconds float64  `json:"cpu_seconds"`
	Probe      *figures `json:"probe,omitempty"`
}

// One run of a piece.  Its requests have no deadline: the program that started it ends it.
type trial struct {
	*settings
	ctx     context.Context
	members []string
	client  *clientv3.Client
	report  pieceReport
}

func runPiece(s *settings) error {
	if s.piece == probePiece {
		return runProbe(s)
	}
	piece, isKnown := pieces[s.piece]
	if !isKnown {
		return fmt.Errorf("unknown piece %s", s.piece)
	}
	t := &trial{settings: s, ctx: context.Background(), members: strings.Split(s.address, ",")}
	clients, err := t.connect(1)
	if err == nil {
		t.client = clients[0]
		err = piece(t)
	}
	if err != nil {
		t.report = pieceReport{Failure: err.Error()}
	}
	return json.NewEncoder(os.Stdout).Encode(t.report)
}

// Creates clients, each with its own connections to all members.
func (t *trial) connect(count int) ([]*clientv3.Client, error) {
	clients := make([]*clientv3.Client, count)
	return clients, spread(count, 1, func(number int) (err error) {
		if clients[number], err = newClient(t.settings, t.members); err != nil {
			return err
		}
		return reach(clients[number])
	})
}

// Returns how often to do something that a full run does count times.
func (t *trial) scaled(count int) int {
	return (count + t.divisor - 1) / t.divisor
}

// Runs the work, and records its elapsed time and the CPU time that the members used meanwhile.
func (t *trial) measure(work func() error) (err error) {
	var puts *probe
	if t.probes {
		if puts, err = startProbe(t.address); err != nil {
			return err
		}
	}
	before, err := cpuTime(t.pids)
	if err != nil {
		return err
	}
	begun := time.Now()
	if err = work(); err != nil {
		return err
	}
	t.report.Seconds = time.Since(begun).Seconds()
	after, err := cpuTime(t.pids)
	t.report.CPUSeconds = (after - before).Seconds()
	if err == nil && puts != nil {
		t.report.Probe, err = puts.finish()
	}
	return err
}

// Measures count calls of a function; see spread.
func (t *trial) measureCalls(count, callers int, call func(number int) error) error {
	return t.measure(func() error { return spread(count, callers, call) })
}

// Calls a function with each number below count.  The call with a number is made by the caller
// number % callers, after its previous one.  The first error is returned at once, because other
// callers may be waiting for the one that failed.
func spread(count, callers int, call func(number int) error) error {
	results := make(chan error, callers)
	for first := 0; first < callers; first++ {
		go func(number int) {
			var err error
			for ; number < count && err == nil; number += callers {
				err = call(number)
			}
			results <- err
		}(first)
	}
	for ended := 0; ended < callers; ended++ {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// Returns an error unless a result is the expected one.
func expect[T comparable](what string, found, expected T) error {
	if found != expected {
		return fmt.Errorf("wrong %s: %v instead of %v", what, found, expected)
	}
	return nil
}

// Returns the total CPU time of the processes whose ids are listed with commas.  It reads their
// CPU clocks, because /proc counts in steps of 10 ms and some pieces take less.
func cpuTime(pids string) (total time.Duration, err error) {
	for _, word := range strings.Split(pids, ",") {
		pid, err := strconv.Atoi(word)
		if err != nil {
			return 0, fmt.Errorf("-pids: %w", err)
		}
		clock := ^pid<<3 | 2 // what clock_getcpuclockid(3) returns on Linux
		var used syscall.Timespec
		_, _, problem := syscall.Syscall(
			syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&used)), 0)
		if problem != 0 {
			return 0, fmt.Errorf("cannot read the CPU time of process %d: %w", pid, problem)
		}
		total += time.Duration(used.Nano())
	}
	return total, nil
}

// Returns a value that depends only on its arguments, so that a later piece can check it.  Unlike
// those of the loads, these values share no text that would make a snapshot easy to compress.
func textOf(key, version, size int) string {
	text := make([]byte, size)
	state := (uint64(key)<<8 | uint64(version)) * 0x9E3779B97F4A7C15
	for place := range text {
		state = state*6364136223846793005 + 1442695040888963407
		text[place] = letters[uint32(state>>32)%uint32(len(letters))]
	}
	return string(text)
}
