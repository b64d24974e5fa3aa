//go:build race

package orch_test

const raceEnabled = true
