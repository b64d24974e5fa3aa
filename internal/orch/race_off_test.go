//go:build !race

package orch_test

const raceEnabled = false
