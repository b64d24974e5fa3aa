package txresolver

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
)

func TestAbandonment(t *testing.T) {
	times := Timings{Grace: 2 * time.Second, KillAfter: 30 * time.Second}
	for _, c := range []struct {
		name      string
		record    header
		connected bool
		// job: a job starts. signal: it sends the decision to the hold step. kill: it may kill the
		// connection that has the record locked.
		job, signal, kill bool
	}{
		{name: "new, being committed", connected: true},
		{name: "just within the grace period", record: header{age: 2*time.Second - 1}, connected: true},
		{name: "slow, or its connection was reused", record: header{age: 2 * time.Second}, connected: true, job: true},
		{name: "too slow", record: header{age: 30 * time.Second}, connected: true, job: true, kill: true},
		{name: "the gateway died at once", job: true},
		{name: "waits for a live gateway", record: header{hold: redo.HoldWaiting}, connected: true},
		{
			name: "waits for a slow gateway", record: header{hold: redo.HoldWaiting, age: 29 * time.Second},
			connected: true, job: true,
		},
		{
			name: "waits for a hung gateway", record: header{hold: redo.HoldWaiting, age: 30 * time.Second},
			connected: true, job: true, signal: true, kill: true,
		},
		{
			name: "waits for a dead gateway", record: header{hold: redo.HoldOrphaned}, connected: true, job: true,
			signal: true,
		},
	} {
		h := c.record
		got := [3]bool{h.mayBeAbandoned(c.connected, times), h.abandonedInHold(times), h.overdue(times)}
		if want := [3]bool{c.job, c.signal, c.kill}; got != want {
			t.Errorf("%s: job, signal and kill are %v, want %v", c.name, got, want)
		}
	}
}

// serverError stands for an error packet from a server.
type serverError uint16

func (e serverError) Error() string       { return fmt.Sprint("server error ", uint16(e)) }
func (e serverError) ServerState() string { return "" }
func (e serverError) ServerErrno() uint16 { return uint16(e) }

// scriptedLog stands for a coordinator's server. It returns prepared results and records the calls.
type scriptedLog struct {
	reads                          []redo.Decision
	readErr, insertErr, barrierErr error
	calls                          []string
}

func (l *scriptedLog) read() (redo.Decision, error) {
	l.calls = append(l.calls, "read")
	next := l.reads[0]
	l.reads = l.reads[1:]
	return next, l.readErr
}

func (l *scriptedLog) insertAbort() error {
	l.calls = append(l.calls, "insert")
	return l.insertErr
}

func (l *scriptedLog) barrier() error {
	l.calls = append(l.calls, "barrier")
	return l.barrierErr
}

func TestSettle(t *testing.T) {
	duplicate, readOnly := serverError(errno.DuplicateEntry), serverError(errno.OptionPrevents)
	down := errors.New("connection refused")
	reads := func(d ...redo.Decision) []redo.Decision { return d }
	for _, c := range []struct {
		name  string
		log   scriptedLog
		want  redo.Decision
		err   error
		calls string
	}{
		{"committed", scriptedLog{reads: reads(redo.Commit)}, redo.Commit, nil, "read barrier"},
		{"aborted", scriptedLog{reads: reads(redo.Abort)}, redo.Abort, nil, "read"},
		{"undecided", scriptedLog{reads: reads("")}, redo.Abort, nil, "read insert"},
		{
			"the gateway wins the race", scriptedLog{reads: reads("", redo.Commit), insertErr: duplicate},
			redo.Commit, nil, "read insert read barrier",
		},
		{
			"another resolver wins the race", scriptedLog{reads: reads("", redo.Abort), insertErr: duplicate},
			redo.Abort, nil, "read insert read",
		},
		{
			"the winner is not visible", scriptedLog{reads: reads("", ""), insertErr: duplicate},
			"", errUndecided, "read insert read",
		},
		{
			"the gateway is committing", scriptedLog{reads: reads(""), insertErr: serverError(errno.LockWaitTimeout)},
			"", errUndecided, "read insert",
		},
		{
			"a demoted primary cannot abort", scriptedLog{reads: reads(""), insertErr: readOnly}, "", readOnly,
			"read insert",
		},
		{
			"an unacknowledged commit", scriptedLog{reads: reads(redo.Commit), barrierErr: down}, "", down,
			"read barrier",
		},
		{"a failed read is not an absent decision", scriptedLog{reads: reads(""), readErr: down}, "", down, "read"},
	} {
		got, err := settle(&c.log)
		if !errors.Is(err, c.err) || (err == nil && got != c.want) {
			t.Errorf("%s: got %q, %v; want %q, %v", c.name, got, err, c.want, c.err)
		}
		if calls := strings.Join(c.log.calls, " "); calls != c.calls {
			t.Errorf("%s: the calls are %q, want %q", c.name, calls, c.calls)
		}
	}
}

func TestPhaseAllowsJob(t *testing.T) {
	for p, want := range map[phase][2]bool{
		phaseIdle: {false, false}, phaseOpening: {true, false}, phaseOpen: {false, true},
	} {
		if got := [2]bool{p.allowsJob(true), p.allowsJob(false)}; got != want {
			t.Errorf("phase %d allows opening and ordinary jobs: %v, want %v", p, got, want)
		}
	}
}

// TestRetryAfterFailure checks which failures ask for an operator, and which ones back off.
func TestRetryAfterFailure(t *testing.T) {
	now := time.Date(2027, 1, 5, 3, 0, 0, 0, time.UTC)
	replay := func(err error) error { return classifyReplayError("UPDATE t SET a = 1", err) }
	for _, c := range []struct {
		name                    string
		err                     error
		needsOperator, backsOff bool
	}{
		{"duplicate key", replay(serverError(errno.DuplicateEntry)), true, true},
		{"dropped table", replay(serverError(errno.NoSuchTable)), true, true},
		{"deadlock", replay(serverError(errno.Deadlock)), false, true},
		{"fenced server", replay(serverError(errno.OptionPrevents)), false, true},
		{"lost connection", replay(io.ErrUnexpectedEOF), false, true},
		{"locked record", errors.Join(errBusy, errors.New("cannot kill")), false, false},
	} {
		got := retryState{attempts: 5, replayFailed: !c.needsOperator}.after(c.err, now)
		if got.replayFailed != c.needsOperator || (got.next.Sub(now) > minRetryDelay) != c.backsOff {
			t.Errorf("%s: needs an operator: %v, retried after %v", c.name, got.replayFailed, got.next.Sub(now))
		}
	}
}

func TestStateReportsFailedReplayFirst(t *testing.T) {
	r := New(Config{})
	defer r.Close()
	for i := range 10 {
		r.retries[fmt.Sprint(i)] = &retryState{err: errUndecided}
	}
	r.retries["broken"] = &retryState{err: errors.New("duplicate key"), replayFailed: true}
	if got, want := r.State(), (State{Failing: 1, Error: "duplicate key"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestRetryDelay(t *testing.T) {
	last := time.Duration(0)
	for n := 1; n < 100; n++ {
		p := retryDelay(n)
		if p < last || p < minRetryDelay || p > maxRetryDelay {
			t.Fatalf("after %d attempts %v, before it %v", n, p, last)
		}
		last = p
	}
	if last != maxRetryDelay {
		t.Errorf("it ends at %v, want %v", last, maxRetryDelay)
	}
}

func TestCanDeleteDecision(t *testing.T) {
	clean := map[string]map[string]bool{"k/b": {"x": true}, "k/c": {"x": true, "y": true}}
	gone := map[string]bool{"k/d": true}
	for _, c := range []struct {
		name, txn    string
		participants []string
		want         bool
	}{
		{"no participant has a record", "x", []string{"k/a", "k/b", "k/c"}, true},
		{"one still has it", "y", []string{"k/a", "k/b", "k/c"}, false},
		{"one was not reached", "x", []string{"k/a", "k/b", "k/e"}, false},
		{"one does not exist", "x", []string{"k/a", "k/b", "k/d"}, true},
		{"the coordinator is not asked", "x", []string{"k/e", "k/b"}, true},
		{"no participants", "x", nil, true},
	} {
		if got := canDeleteDecision(c.txn, c.participants, clean, gone); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestParseHeader(t *testing.T) {
	now := time.Now()
	h, err := parseHeader([]string{"t1", "k/80-", "k/-80", "3", "17", "18", "1500000"}, now)
	want := header{
		txnID: "t1", participant: "k/80-", coordinator: "k/-80", term: 3, connID: 17, coordConnID: 18,
		age: 1500 * time.Millisecond, seen: now,
	}
	if err != nil || h != want {
		t.Errorf("%+v, %v", h, err)
	}
	if h, err := parseHeader([]string{"t1", "p", "c", "0", "0", "0", "-5"}, now); err != nil || h.age != 0 {
		t.Errorf("a record from the future has age %v, %v", h.age, err)
	}
	for _, row := range [][]string{
		nil, {"t1"}, {"t1", "p", "c", "x", "0", "0", "0"}, {"t1", "p", "c", "0", "0", "0", ""},
	} {
		if _, err := parseHeader(row, now); err == nil {
			t.Errorf("%q is accepted", row)
		}
	}
}
