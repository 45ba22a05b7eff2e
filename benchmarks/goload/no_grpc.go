//go:build !etcd

package main

import "fmt"

func dialGRPC(*settings, *values) (caller, error) {
	return nil, fmt.Errorf("built without etcd's client")
}

func runPiece(*settings) error {
	return fmt.Errorf("built without etcd's client")
}

func runFlood(*settings) error {
	return fmt.Errorf("built without etcd's client")
}

func runBystanders(*settings) error {
	return fmt.Errorf("built without etcd's client")
}

func runLargeReads(*settings) error {
	return fmt.Errorf("built without etcd's client")
}

func runIdleFleet(*settings) error {
	return fmt.Errorf("built without etcd's client")
}

func watchedUpdates(*settings, []caller) *figures {
	panic("built without etcd's client")
}
