package main

import (
	"bufio"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

const (
	// Timeout of a request.
	answerTime = 10 * time.Second
	// Random bytes in an idempotency key.
	idempotencyBytes = 16
)

// The connection has ended during a request, or the request's deadline has passed.
var errWriting, errReading = errors.New("errors writing"), errors.New("errors reading")

// A caller that has a connection to each member, and uses them in turn.  Its requests to kvdb are
// those of kvdb's Python client, which tests/benchmarks/test_goload.py checks.
type httpCaller struct {
	connections []httpConnection
	next        int
	// The header lines that all requests have, besides Host.
	headers string
	values  *values
	buffer  []byte
	// The body of the last response whose status was an error.
	errorBody []byte
}

type httpConnection struct {
	net.Conn
	reader *bufio.Reader
	host   string
}

func dialHTTP(s *settings, v *values) (caller, error) {
	return newHTTPCaller(s, v, strings.Split(s.address, ","), time.Now().Add(answerTime))
}

// Connects to the given members, and gives up at the deadline.
func newHTTPCaller(s *settings, v *values, members []string, deadline time.Time) (*httpCaller, error) {
	secure, err := s.tlsConfig()
	if err != nil {
		return nil, err
	}
	c := &httpCaller{values: v}
	c.headers = fmt.Sprintf("Accept-Encoding: identity\r\nUser-Agent: %s\r\n", s.userAgent)
	if s.user != "" {
		c.headers += fmt.Sprintf("Authorization: Bearer %s.%s\r\n", s.user, s.password)
	}
	dialer := &net.Dialer{Deadline: deadline}
	for _, host := range members {
		var one net.Conn
		if secure == nil {
			one, err = dialer.Dial("tcp", host)
		} else {
			one, err = tls.DialWithDialer(dialer, "tcp", host, secure)
		}
		if err != nil {
			return nil, err
		}
		c.connections = append(c.connections, httpConnection{one, bufio.NewReader(one), host})
	}
	return c, nil
}

func (c *httpCaller) close() {
	for _, one := range c.connections {
		_ = one.Close() // no response is awaited any more
	}
}

func (c *httpCaller) prepare(*settings) error {
	return nil
}

func (c *httpCaller) share() caller {
	panic("a connection of HTTP/1 has one caller")
}

func (c *httpCaller) other(s *settings, _ *source) error {
	return fmt.Errorf("%s requires gRPC", s.kind)
}

func (c *httpCaller) put(key int) error {
	return c.putAt("/"+keyName(key), key)
}

// Sends the value of a key to a path, which may have a query.
func (c *httpCaller) putAt(path string, key int) error {
	var token [idempotencyBytes]byte
	if _, err := rand.Read(token[:]); err != nil {
		return err
	}
	header := fmt.Sprintf("Idempotency-Key: \"%x\"\r\nX-Kvdb-Require-Leader: true\r\n", token)
	return c.ask("PUT", path, header, c.values.of(key))
}

func (c *httpCaller) get(key int) error {
	return c.ask("GET", "/"+keyName(key), "", nil)
}

// Sends a request to the next member, with the header lines in moreHeaders besides the usual ones.
func (c *httpCaller) ask(method, path, moreHeaders string, body []byte) error {
	answer, err := c.exchange(method, path, moreHeaders, body, time.Now().Add(answerTime))
	if err != nil {
		return err
	}
	return requireSuccess(answer)
}

// Sends a request as ask does, and returns the response without its body, whatever its status.
func (c *httpCaller) exchange(
	method, path, moreHeaders string, body []byte, deadline time.Time,
) (*http.Response, error) {
	one := c.connections[c.next]
	c.next = (c.next + 1) % len(c.connections)
	out := fmt.Appendf(c.buffer[:0], "%s %s HTTP/1.1\r\nHost: %s\r\n%s%s",
		method, path, one.host, c.headers, moreHeaders)
	if method != "GET" {
		out = fmt.Appendf(out, "Content-Length: %d\r\n", len(body))
	}
	out = append(out, "\r\n"...)
	out = append(out, body...)
	c.buffer = out
	if err := one.SetDeadline(deadline); err != nil {
		return nil, err
	}
	if _, err := one.Write(out); err != nil {
		return nil, errWriting
	}
	answer, err := http.ReadResponse(one.reader, nil)
	if err != nil {
		return nil, errReading
	}
	if answer.StatusCode >= 400 {
		c.errorBody, err = io.ReadAll(answer.Body)
	} else {
		_, err = io.Copy(io.Discard, answer.Body)
	}
	if err != nil {
		return nil, errReading
	}
	return answer, nil
}

func requireSuccess(answer *http.Response) error {
	if answer.StatusCode/100 != 2 {
		return fmt.Errorf("answers %d", answer.StatusCode)
	}
	return nil
}
