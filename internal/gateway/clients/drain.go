package clients

import "sync/atomic"

// DrainState coordinates the graceful shutdown of a session. It tracks whether the session is busy
// or waiting for a command, and whether it must exit once it has no unfinished work. The zero value
// is busy. It is safe for concurrent use.
type DrainState struct{ state atomic.Int32 }

const (
	stateBusy int32 = iota
	stateIdle
	stateDraining
)

// MarkIdle is called by a session with no unfinished work before it waits for a command. It returns
// false after Drain.
func (t *DrainState) MarkIdle() bool { return t.state.CompareAndSwap(stateBusy, stateIdle) }

// MarkBusy is called after the wait for a command. It returns false after Drain.
func (t *DrainState) MarkBusy() bool { return t.state.CompareAndSwap(stateIdle, stateBusy) }

// Drain asks the session to exit and reports whether it was idle. If so, the caller must interrupt
// the session's read.
func (t *DrainState) Drain() (wasIdle bool) { return t.state.Swap(stateDraining) == stateIdle }
