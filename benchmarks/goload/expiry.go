package main

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"
)

// Ends a caller's loop without an error, because its load has no more work.
var errNoMoreWork = errors.New("no more work")

var (
	programStart = time.Now()
	// How many keys the kind burst has begun to write.
	burstKeys int64
)

// Writes a key that expires after -ttl seconds.
func putExpiring(s *settings, keys *source, one caller) error {
	return one.putWithTTL(keys.draw(), s.ttl)
}

// Writes the next of -keys keys, which all expire within a second of each other: -ttl
// seconds after the program's start.
func putIntoBurst(s *settings, one caller) error {
	key := int(atomic.AddInt64(&burstKeys, 1))
	if key > s.keys {
		return errNoMoreWork
	}
	left := float64(s.ttl) - time.Since(programStart).Seconds()
	return one.putWithTTL(key, int(math.Max(1, math.Ceil(left))))
}

func (c *httpCaller) putWithTTL(key, ttl int) error {
	return c.putAt(fmt.Sprintf("/%s?ttl=%d", keyName(key), ttl), key)
}
