package fence_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// server is a fake server whose clients reconnect immediately. Commits never get an ACK and block
// until semi-sync is disabled.
type server struct {
	mu sync.Mutex
	// waiting counts blocked commits whose client is connected, and orphaned those whose client was
	// disconnected.
	waiting, orphaned int
	// falseOKs counts the clients that received OK for an unacknowledged commit.
	falseOKs int
	// late is the number of clients that reconnect between the first disconnect and the blocking of
	// writers.
	late int
	// fails maps statement prefixes to injected errors. hangs lists the prefixes of statements that
	// block until their session is closed.
	fails map[string]error
	hangs []string
	// stuck blocks the read_only statement for a reason unrelated to semi-sync.
	stuck bool
	// sorting is true if session 98 runs an expendable statement.
	sorting bool
	// heartbeatWaiting is true if an administrator's commit (session 99) is waiting for an ACK.
	heartbeatWaiting bool
	// settingReadOnly holds the sessions with a pending read_only statement, and killed the
	// sessions that were killed.
	settingReadOnly, killed map[uint32]bool
	readOnly                bool
	sessions                uint32
	executed                []string
}

// errKilled is returned by a statement whose session was killed.
var errKilled = errors.New("killed")

type session struct {
	s      *server
	id     uint32
	broken *bool
}

func (s *server) session(_ context.Context, f func(fence.Conn) error) error {
	s.mu.Lock()
	s.sessions++
	if s.settingReadOnly == nil {
		s.settingReadOnly, s.killed = make(map[uint32]bool), make(map[uint32]bool)
	}
	c := session{s, s.sessions, new(bool)}
	s.mu.Unlock()
	return f(c)
}

func (c session) ID() uint32 { return c.id }

func (c session) Exec(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if *c.broken {
			return errors.New("the connection is broken")
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := c.s.apply(sql); err != nil {
			return err
		}
		if slices.ContainsFunc(c.s.hangs, func(prefix string) bool { return strings.HasPrefix(sql, prefix) }) {
			<-ctx.Done()
			*c.broken = true
			return ctx.Err()
		}
		if strings.Contains(sql, "read_only") {
			if err := c.s.wait(ctx, c.id); err != nil {
				return err
			}
		}
	}
	return nil
}

// States shows one blocked commit as the group commit leader, preferring the administrator's.
func (c session) States(_ context.Context, query string) (map[string]string, error) {
	if strings.Contains(query, "event_scheduler") {
		return nil, nil
	}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	out := map[string]string{}
	if strings.Contains(query, fence.Expendable) {
		if c.s.sorting {
			out["98"] = "altering table"
		}
		return out, nil
	}
	if !strings.Contains(query, "INNODB_TRX") {
		out[strconv.FormatUint(uint64(c.id), 10)] = "starting"
		for id, waits := range c.s.settingReadOnly {
			if waits {
				out[strconv.FormatUint(uint64(id), 10)] = "Waiting for backup lock"
			}
		}
	}
	for i := range c.s.waiting + c.s.orphaned {
		out[strconv.Itoa(100+i)] = "Commit"
	}
	leader := "Waiting for semi-sync ACK from slave"
	if c.s.heartbeatWaiting {
		out["99"] = leader
	} else if c.s.waiting+c.s.orphaned > 0 {
		out["100"] = leader
	}
	return out, nil
}

// apply records a statement and applies its non-blocking effects.
func (s *server) apply(sql string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.executed = append(s.executed, sql)
	for prefix, err := range s.fails {
		if strings.HasPrefix(sql, prefix) {
			return err
		}
	}
	id, soft := strings.CutPrefix(sql, "KILL SOFT CONNECTION ")
	hard := false
	if !soft {
		id, hard = strings.CutPrefix(sql, "KILL ")
	}
	switch {
	case strings.HasPrefix(sql, "KILL SOFT USER"):
		s.orphaned, s.waiting, s.late = s.orphaned+s.waiting, s.late, 0
	case soft || hard:
		n, err := strconv.Atoi(id)
		if err != nil {
			return err
		}
		s.killed[uint32(n)] = true
		if hard {
			delete(s.settingReadOnly, uint32(n))
		}
	case strings.Contains(sql, "master_enabled=OFF"):
		s.falseOKs += s.waiting
		if s.heartbeatWaiting && !s.killed[99] {
			s.falseOKs++
		}
		s.waiting, s.orphaned, s.heartbeatWaiting = 0, 0, false
	}
	return nil
}

// wait makes the server read-only once no commit is blocked. If the client closes the session, the
// statement stays pending.
func (s *server) wait(ctx context.Context, id uint32) error {
	for waits := true; waits; {
		s.mu.Lock()
		if s.killed[id] {
			s.mu.Unlock()
			return errKilled
		}
		waits = s.waiting+s.orphaned > 0 || s.stuck || s.heartbeatWaiting || s.sorting && !s.killed[98]
		s.readOnly = s.readOnly || !waits
		s.settingReadOnly[id] = waits
		if !waits {
			delete(s.settingReadOnly, id)
		}
		s.mu.Unlock()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
	return nil
}

func mariaDB(t *testing.T) *flavor.Flavor {
	t.Helper()
	fl, _, err := flavor.Detect("10.11.19-MariaDB")
	if err != nil {
		t.Fatal(err)
	}
	return fl
}

// TestFenceNeverReturnsOKForUnacknowledgedCommit checks that unacknowledged commits of any user
// cannot keep a MariaDB server writable. Their clients must be disconnected before the commits are
// unblocked, including a client that reconnected during the fence.
func TestFenceNeverReturnsOKForUnacknowledgedCommit(t *testing.T) {
	for name, s := range map[string]*server{
		"clients": {waiting: 3}, "client reconnects": {waiting: 3, late: 1},
		"a heartbeat": {waiting: 1, heartbeatWaiting: true}, "no blocked commits": {},
		"the session breaks": {waiting: 2, hangs: []string{mariaDB(t).UnblockSemiSyncWaiters()}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				err := fence.Server{Flavor: mariaDB(t), Apps: []string{"app"}, Session: s.session}.Fence(t.Context())
				if (err != nil) != (s.hangs != nil) || !s.readOnly {
					t.Errorf("read-only: %v, %v, after %v", s.readOnly, err, s.executed)
				}
				if s.falseOKs != 0 {
					t.Errorf("%d clients received OK for unacknowledged commits, after %v", s.falseOKs, s.executed)
				}
			})
		})
	}
}

func TestFenceKillsExpendableStatement(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s := &server{sorting: true}
		err := fence.Server{Flavor: mariaDB(t), Apps: []string{"app"}, Session: s.session}.Fence(ctx)
		if err != nil || !s.readOnly {
			t.Errorf("read-only: %v, %v, after %v", s.readOnly, err, s.executed)
		}
	})
}

// TestFailedFenceCancelsPendingStatement checks that a failed fence leaves no statement that could
// make the server read-only later, and that the error describes the server's state.
func TestFailedFenceCancelsPendingStatement(t *testing.T) {
	boom := errors.New("boom")
	release := func(err error) func(context.Context, fence.Conn) error {
		return func(context.Context, fence.Conn) error { return err }
	}
	for name, tt := range map[string]struct {
		server   *server
		release  func(context.Context, fence.Conn) error
		want     error
		wantText string
		// pending is true if the read_only statement is expected to remain in the server.
		pending bool
	}{
		"disconnect fails": {
			server: &server{waiting: 1, fails: map[string]error{"KILL SOFT USER": boom}}, want: boom,
			wantText: "the server is not read-only",
		},
		"release fails": {
			server: &server{stuck: true}, release: release(boom), want: boom, wantText: "the server is not read-only",
		},
		"commits stay blocked": {server: &server{stuck: true}, want: fence.ErrBlocked},
		"connection hangs during the fence": {
			server: &server{stuck: true, hangs: []string{"KILL SOFT USER"}}, want: context.DeadlineExceeded,
			wantText: "the server is not read-only",
		},
		"kill fails": {
			server: &server{stuck: true, fails: map[string]error{"KILL 1": boom}}, want: boom, wantText: "could not be",
			pending: true,
		},
		"not blocked": {server: &server{}},
		"disconnect fails while not blocked": {
			server: &server{fails: map[string]error{"KILL SOFT USER": boom}}, want: boom, wantText: "the server is ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
				defer cancel()
				err := fence.Server{
					Flavor: mariaDB(t), Apps: []string{"app"}, Session: tt.server.session, Release: tt.release,
				}.Fence(ctx)
				if !errors.Is(err, tt.want) || err != nil && !strings.Contains(err.Error(), tt.wantText) {
					t.Errorf("got %v, want %v containing %q", err, tt.want, tt.wantText)
				}
				tt.server.mu.Lock()
				defer tt.server.mu.Unlock()
				if left := len(tt.server.settingReadOnly) > 0; left != tt.pending {
					t.Errorf("read_only statement pending: %v, after %v", left, tt.server.executed)
				}
				if reportsReadOnly := err == nil ||
					strings.Contains(err.Error(), "the server is read-only"); reportsReadOnly != tt.server.readOnly {
					t.Errorf("read-only is %v, but the error is %v", tt.server.readOnly, err)
				}
			})
		})
	}
}

// TestStopAfterCompletion checks that Stop reports a statement that had already succeeded.
func TestStopAfterCompletion(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &server{}
		err := s.session(t.Context(), func(c fence.Conn) error {
			r := fence.Start(t.Context(), c, "SET GLOBAL read_only=ON")
			synctest.Wait()
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			completed, err := r.Stop(ended, s.session)
			if !completed {
				t.Error("Stop did not report the statement as completed")
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	})
}
