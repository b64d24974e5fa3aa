package testenv

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Bubble runs f with a fake clock, like synctest.Test, but on one processor. It panics in a
// parallel test.
//
// In Go 1.26, all timers of a bubble share one race detector context. Two threads that fire timers
// at the same time corrupt it and crash the test binary (go.dev/issue/78156).
func Bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	t.Setenv("GOMAXPROCS", "1") // rejects parallel tests, which would restore each other's setting
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
