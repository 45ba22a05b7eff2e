//go:build etcd

// The probe sends small puts while a piece runs, to show how long the piece makes others wait.
// It is a second process of this program, so that it does not wait for the goroutines and the
// garbage collector of the piece.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

const (
	// The value of -piece that selects the probe.
	probePiece = "probe"
	// Between the response to one put and the next put.
	probePause = 5 * time.Millisecond
)

type probe struct {
	process *exec.Cmd
	input   io.Closer
	output  *json.Decoder
}

// Starts the probe's process, and waits until it sends puts.
func startProbe(address string) (*probe, error) {
	process := exec.Command(os.Args[0], "-piece", probePiece, "-address", address)
	input, err := process.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err = process.Start(); err != nil {
		return nil, err
	}
	p := &probe{process, input, json.NewDecoder(output)}
	var isReady bool
	if err = p.output.Decode(&isReady); err != nil {
		return nil, fmt.Errorf("the probe did not start: %w", err)
	}
	return p, nil
}

// Waits for the put that is in flight, and returns the latencies of all.
func (p *probe) finish() (*figures, error) {
	_ = p.input.Close() // if the process has ended, decoding fails
	waits := newFigures()
	if err := p.output.Decode(waits); err != nil {
		return nil, fmt.Errorf("the probe printed no figures: %w", err)
	}
	return waits, p.process.Wait()
}

// Sends puts until the standard input ends, as it also does if the piece's process is killed.
func runProbe(s *settings) error {
	client, err := newClient(s, strings.Split(s.address, ","))
	if err != nil {
		return err
	}
	if err = reach(client); err != nil {
		return err
	}
	inputEnded := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // an error is an end too
		close(inputEnded)
	}()
	output := json.NewEncoder(os.Stdout)
	if err = output.Encode(true); err != nil {
		return err
	}
	waits := newFigures()
	for {
		ending, cancel := context.WithTimeout(context.Background(), longTime)
		sent := time.Now()
		_, err = client.Put(ending, "/probe", "small")
		cancel()
		// A put that fails has waited too, so its latency counts.
		waits.note(time.Since(sent), nil)
		if err != nil {
			waits.Errors[err.Error()]++
		}
		select {
		case <-inputEnded:
			return output.Encode(waits)
		case <-time.After(probePause):
		}
	}
}
