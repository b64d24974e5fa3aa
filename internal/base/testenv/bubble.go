package testenv

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Bubble runs f with a fake clock, like synctest.Test, but on one processor. It panics in a
// parallel test.
//
// Many goroutines of a bubble wake at the same instant. On one processor they run in turn, which
// makes a failure easier to repeat.
func Bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	t.Setenv("GOMAXPROCS", "1") // rejects parallel tests, which would restore each other's setting
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
