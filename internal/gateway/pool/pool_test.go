package pool

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeServer accepts any login and responds with OK to every command, except for the statements
// configured with setFaults.
type fakeServer struct {
	addr string

	mu       sync.Mutex
	conns    map[net.Conn]bool
	queries  []string
	logins   int
	resets   int
	closeOn  string // statement that closes the connection without a response
	errOn    string // statement that returns an error
	maxConns int    // connection limit; 0 means unlimited
	refused  int
	lis      net.Listener
}

type allowAll struct{}

func (allowAll) Account(string) (wire.Account, bool) { return wire.Account{}, true }

func newFake(t *testing.T) *fakeServer {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeServer{addr: lis.Addr().String(), conns: map[net.Conn]bool{}, lis: lis}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := lis.Accept()
			if err != nil {
				return
			}
			f.mu.Lock()
			full := f.maxConns > 0 && len(f.conns) >= f.maxConns
			if full {
				f.refused++
			} else {
				f.conns[nc] = true
			}
			f.mu.Unlock()
			if full {
				refuse(nc)
				continue
			}
			wg.Go(func() { f.serve(nc) })
		}
	})
	t.Cleanup(func() {
		_ = lis.Close()
		f.dropAll()
		wg.Wait()
	})
	return f
}

// refuse sends "Too many connections" instead of the initial handshake, as a real server does.
func refuse(nc net.Conn) {
	c := wire.NewConn(nc, 1<<20)
	if c.WritePacket(wire.AppendErr(nil, &wire.MySQLError{
		Errno: 1040, State: "08004", Message: "Too many connections",
	})) == nil {
		_ = c.Flush() // the client may be gone
	}
	_ = nc.Close() // likewise
}

// setMaxConns sets the server's connection limit.
func (f *fakeServer) setMaxConns(limit int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.maxConns = limit
}

func (f *fakeServer) refusals() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.refused
}

// dropAll closes every connection to simulate a server crash.
func (f *fakeServer) dropAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for nc := range f.conns {
		_ = nc.Close()
	}
}

// setFaults sets the statements that close the connection and that return an error.
func (f *fakeServer) setFaults(closeOn, errOn string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closeOn, f.errOn = closeOn, errOn
}

func (f *fakeServer) resetCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.resets
}

func (f *fakeServer) live() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.conns)
}

func (f *fakeServer) seen(sql string) (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, q := range f.queries {
		if q == sql {
			n++
		}
	}
	return n
}

func (f *fakeServer) serve(nc net.Conn) {
	defer func() {
		_ = nc.Close()
		f.mu.Lock()
		delete(f.conns, nc)
		f.mu.Unlock()
	}()
	f.mu.Lock()
	f.logins++
	id := uint32(f.logins)
	f.mu.Unlock()
	cfg := &wire.ServerConfig{
		Version: "9.7.0-fake", Charset: 45, DefaultAuth: wire.PluginNative, Auth: allowAll{},
		Caps: wire.ClientMySQL | wire.ClientProtocol41 | wire.ClientSecureConnection | wire.ClientPluginAuth |
			wire.ClientTransactions |
			wire.ClientDeprecateEOF | wire.ClientSessionTrack | wire.ClientFoundRows | wire.ClientConnectWithDB,
	}
	login, c, err := wire.ServerHandshake(wire.NewConn(nc, 1<<20), id, cfg)
	if err != nil {
		return
	}
	for {
		p, _, err := c.ReadCommand()
		if err != nil || p[0] == wire.ComQuit {
			return
		}
		reply := wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, login.Caps, false)
		var replies [][]byte
		f.mu.Lock()
		switch p[0] {
		case wire.ComResetConnection:
			f.resets++
		case wire.ComInitDB:
			f.queries = append(f.queries, "USE "+string(p[1:]))
		case wire.ComQuery:
			q := string(p[1:])
			f.queries = append(f.queries, q)
			if q == f.closeOn {
				f.mu.Unlock()
				return
			}
			if q == f.errOn {
				reply = wire.AppendErr(nil, &wire.MySQLError{Errno: 1231, State: "42000", Message: "no such value"})
			}
			if n, ok := map[string]int{selectMaxConnections: f.maxConns, showConnected: len(f.conns)}[q]; ok {
				replies = numberResult(n, login.Caps)
			}
		}
		f.mu.Unlock()
		if replies == nil {
			replies = [][]byte{reply}
		}
		for _, packet := range replies {
			if c.WritePacket(packet) != nil {
				return
			}
		}
		if c.Flush() != nil {
			return
		}
	}
}

// numberResult returns the packets of a result with one value, for a connection of class 0.
func numberResult(n int, caps wire.Capability) [][]byte {
	eof := []byte{0xfe, 0, 0, byte(wire.StatusAutocommit), 0}
	column := wire.AppendColumn(nil, &wire.Column{Name: "n", Type: wire.TypeLong}, caps)
	text := strconv.Itoa(n)
	return [][]byte{wire.AppendColumnCount(nil, 1, caps), column, eof, append([]byte{byte(len(text))}, text...), eof}
}

func newPool(f *fakeServer, limit int, wait time.Duration) *Pool {
	return New(Config{
		Dial: client.Config{Addr: f.addr, User: "u", ConnectTimeout: time.Minute},
		Max:  limit, Wait: wait, IdleTimeout: time.Minute, MaxHandles: 3,
	})
}

func get(t *testing.T, p *Pool, class Class, s *Settings) *Conn {
	t.Helper()
	c, err := p.Get(t.Context(), class, s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// waitFor polls until ok returns true.
func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); !ok(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for condition: %s", what)
		}
	}
}

func wantStats(t *testing.T, p *Pool, open, idle int) {
	t.Helper()
	if st := p.Stats(); st.Open != open || st.Idle != idle {
		t.Errorf("pool has %d open, %d idle; want %d, %d", st.Open, st.Idle, open, idle)
	}
}

func TestLastInFirstOut(t *testing.T) {
	p := newPool(newFake(t), 5, time.Minute)
	defer p.Close()
	a, b := get(t, p, 0, nil), get(t, p, 0, nil)
	a.Release()
	b.Release()
	if c := get(t, p, 0, nil); c != b {
		t.Error("the most recently used connection was not returned first")
	} else {
		c.Release()
	}
	wantStats(t, p, 2, 2)
}

func TestLimitAndTimeout(t *testing.T) {
	p := newPool(newFake(t), 2, 20*time.Millisecond)
	defer p.Close()
	a, b := get(t, p, 0, nil), get(t, p, 0, nil)
	if _, err := p.Get(t.Context(), 0, nil); !errors.Is(err, ErrExhausted) {
		t.Fatalf("Get on an exhausted pool: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := p.Get(ctx, 0, nil); !errors.Is(err, context.Canceled) {
		t.Fatalf("Get with a canceled context: %v", err)
	}
	wantStats(t, p, 2, 0)
	if st := p.Stats(); st.Waiting != 0 || st.Timeouts != 1 {
		t.Errorf("%d wait, %d timeouts", st.Waiting, st.Timeouts)
	}
	a.Release()
	b.Discard()
	wantStats(t, p, 1, 1)
}

func TestWaitersAreServedInOrder(t *testing.T) {
	p := newPool(newFake(t), 1, time.Minute)
	defer p.Close()
	held := get(t, p, 0, nil)
	const n = 5
	order := make(chan int, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			c, err := p.Get(context.Background(), 0, nil)
			if err != nil {
				t.Error(err)
				return
			}
			order <- i
			if i%2 == 0 {
				c.Release()
			} else {
				c.Discard() // the next waiter gets the slot and dials
			}
		})
		waitFor(t, "another waiter is queued", func() bool { return p.Stats().Waiting == i+1 })
	}
	held.Release()
	wg.Wait()
	for i := range n {
		if got := <-order; got != i {
			t.Errorf("waiter %d was served as number %d", got, i)
		}
	}
	wantStats(t, p, 1, 1)
}

func TestCloseWakesWaiters(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 1, time.Minute)
	held := get(t, p, 0, nil)
	errs := make(chan error, 1)
	go func() {
		_, err := p.Get(context.Background(), 0, nil)
		errs <- err
	}()
	waitFor(t, "a waiter is queued", func() bool { return p.Stats().Waiting == 1 })
	p.Close()
	if err := <-errs; !errors.Is(err, ErrClosed) {
		t.Errorf("a waiter of a closed pool got %v", err)
	}
	if _, err := p.Get(t.Context(), 0, nil); !errors.Is(err, ErrClosed) {
		t.Errorf("a closed pool gave %v", err)
	}
	held.Release()
	wantStats(t, p, 0, 0)
	waitFor(t, "the server has no connection", func() bool { return f.live() == 0 })
}

func TestSettingsAndClasses(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 2, time.Minute)
	defer p.Close()
	latin, ansi := &Settings{SQL: "SET NAMES latin1"}, &Settings{SQL: "SET sql_mode = 'ANSI'"}
	a := get(t, p, 0, latin)
	a.CacheHandle(&Statement{SQL: "SELECT ?"}, 7)
	a.Release()
	b := get(t, p, 0, ansi) // below the limit: opens a new connection
	if b == a || f.seen(ansi.SQL) != 1 {
		t.Error("a pool with room did not open a connection for other settings")
	}
	a2 := get(t, p, 0, latin)
	if a2 != a || f.seen(latin.SQL) != 1 {
		t.Error("a connection that has the settings was not used as it is")
	}
	a.Release()
	c := get(t, p, 0, nil) // at the limit: resets the idle connection
	if c != a || f.resetCount() != 1 || c.Settings() != nil || f.seen(baseSQL) != 1 {
		t.Errorf("changed: same %v, %d resets, settings %v", c == a, f.resetCount(), c.Settings())
	}
	if len(c.handles.byKey) != 0 {
		t.Error("a reset connection keeps its statements")
	}
	c.Dirty = true
	c.Release()
	if c = get(t, p, 0, nil); f.resetCount() != 2 || c.Dirty {
		t.Error("a dirty connection was not reset")
	}
	c.Release()
	d := get(t, p, DeprecateEOF|FoundRows, nil)
	if d == a || d.Caps()&wire.ClientDeprecateEOF == 0 || d.Caps()&wire.ClientFoundRows == 0 ||
		a.Caps()&wire.ClientFoundRows != 0 {
		t.Error("login capabilities do not match the class")
	}
	wantStats(t, p, 2, 0)
	b.Release()
	d.Release()
	wantStats(t, p, 2, 2)
}

func TestRefusedSettings(t *testing.T) {
	f := newFake(t)
	bad := &Settings{SQL: "SET sql_mode = 'x'"}
	f.setFaults("", bad.SQL)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	get(t, p, 0, nil).Release()
	for range 3 { // first by a reset, then on new connections
		var my *wire.MySQLError
		if _, err := p.Get(t.Context(), 0, bad); !errors.As(err, &my) || my.Errno != 1231 {
			t.Fatalf("refused settings: %v", err)
		}
		wantStats(t, p, 0, 0)
	}
}

func TestStaleAndBroken(t *testing.T) {
	f := newFake(t)
	f.setFaults("boom", "")
	p := newPool(f, 3, time.Minute)
	defer p.Close()
	a := get(t, p, 0, nil)
	if _, err := a.Exec(t.Context(), "boom"); err == nil {
		t.Fatal("a statement whose connection broke has no error")
	}
	a.Release() // a caller that ignores the error
	wantStats(t, p, 0, 0)

	b := get(t, p, 0, nil)
	b.Release()
	b.idleAt = time.Now().Add(-idleCheckThreshold)
	f.dropAll()
	waitFor(t, "the close arrives", func() bool { return b.Wire().CheckIdle() != nil })
	c := get(t, p, 0, nil)
	if c == b || p.Stats().StaleDiscarded != 1 {
		t.Error("a connection that the server closed was given out")
	}
	c.Discard()
	c.Discard() // as if two layers both cleaned up
	c.Release()
	wantStats(t, p, 0, 0)
}

// TestInvalidate checks that both idle and checked-out connections are closed, and that the pool
// then opens new ones.
func TestInvalidate(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 3, time.Minute)
	defer p.Close()
	inUse, unused, idle := get(t, p, 0, nil), get(t, p, 0, nil), get(t, p, 0, nil)
	idle.Release()
	p.Invalidate()
	wantStats(t, p, 2, 0)
	if _, err := inUse.Exec(t.Context(), "SELECT 1"); err == nil {
		t.Error("an invalidated connection is still usable")
	}
	inUse.Release()
	unused.Release() // its holder saw no error
	wantStats(t, p, 0, 0)
	c := get(t, p, 0, nil)
	if _, err := c.Exec(t.Context(), "SELECT 1"); err != nil {
		t.Errorf("new connection after Invalidate: %v", err)
	}
	c.Release()
	wantStats(t, p, 1, 1)
}

// TestInvalidateWakesReader checks that Invalidate unblocks a statement that waits for a stalled
// server.
func TestInvalidateWakesReader(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	c := get(t, p, 0, nil)
	done := make(chan error, 1)
	f.mu.Lock() // the server reads the statement but does not respond
	go func() {
		_, err := c.Exec(context.WithoutCancel(t.Context()), "SELECT 1")
		done <- err
	}()
	p.Invalidate()
	if err := <-done; err == nil {
		t.Error("statement succeeded on an invalidated connection")
	}
	f.mu.Unlock()
	c.Release()
	wantStats(t, p, 0, 0)
}

func TestReap(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 3, time.Minute)
	defer p.Close()
	a, b := get(t, p, 0, nil), get(t, p, 0, nil)
	a.Release()
	b.Release()
	a.idleAt = time.Now().Add(-2 * time.Minute)
	p.reap(time.Now())
	wantStats(t, p, 1, 1)
	if c := get(t, p, 0, nil); c != b {
		t.Error("the wrong connection was closed")
	} else {
		c.Release()
	}
	p.DropIdle()
	wantStats(t, p, 0, 0)
	waitFor(t, "the server has no connection", func() bool { return f.live() == 0 })
}

func TestHandles(t *testing.T) {
	p := newPool(newFake(t), 1, time.Minute)
	defer p.Close()
	c := get(t, p, 0, nil)
	defer c.Release()
	var st [5]*Statement
	for i := range st {
		st[i] = &Statement{SQL: "s"}
		old, evict := c.CacheHandle(st[i], uint32(i+10))
		if evict != (i >= 3) || evict && old != uint32(i-3+10) {
			t.Errorf("caching handle %d evicted %d, %v", i, old, evict)
		}
	}
	if id, ok := c.Handle(st[4]); !ok || id != 14 {
		t.Errorf("handle %d, %v", id, ok)
	}
	if _, ok := c.Handle(st[0]); ok {
		t.Error("a handle that was closed is still known")
	}
	c.RemoveHandle(st[3])
	c.RemoveHandle(st[3])
	if _, ok := c.Handle(st[3]); ok || len(c.handles.order) != 2 {
		t.Error("a forgotten handle is still known")
	}
}

func TestKillWorksWhenAllAreBusy(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	c := get(t, p, 0, nil)
	for _, hard := range []bool{false, true} {
		if err := p.Kill(t.Context(), c.ConnectionID(), hard); err != nil {
			t.Fatal(err)
		}
	}
	if f.seen("KILL QUERY 1") != 1 || f.seen("KILL 1") != 1 {
		t.Errorf("server received %q", f.queries)
	}
	c.Release()
	wantStats(t, p, 1, 1)
}

func TestManyKillsShareConnections(t *testing.T) {
	const kills = 500
	f := newFake(t)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	p.killConns.enter() // a pending KILL makes the others overlap, however they are scheduled
	var wg sync.WaitGroup
	for range kills {
		wg.Go(func() {
			if err := p.Kill(t.Context(), 7, false); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	p.killConns.leave()
	arrived := f.seen("KILL QUERY 7")
	f.mu.Lock()
	defer f.mu.Unlock()
	if arrived != kills || f.logins > maxKillConns || len(p.killConns.idle) > 0 {
		t.Errorf("%d KILLs arrived on %d connections, of which %d stay open", arrived, f.logins, len(p.killConns.idle))
	}
}

// TestSlotAccounting checks that slots are neither leaked nor duplicated under random failures.
func TestSlotAccounting(t *testing.T) {
	f := newFake(t)
	f.setFaults("boom", "")
	p := newPool(f, 4, 5*time.Millisecond)
	defer p.Close()
	settings := []*Settings{nil, {SQL: "SET a = 1"}, {SQL: "SET a = 2"}}
	var wg sync.WaitGroup
	for w := range uint64(8) {
		wg.Go(func() {
			rnd := testenv.Rand(t, w)
			for range 60 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rnd.IntN(20)+1)*time.Millisecond)
				c, err := p.Get(ctx, Class(rnd.IntN(2)), settings[rnd.IntN(len(settings))])
				if err == nil {
					switch rnd.IntN(6) {
					case 0:
						c.Discard()
					case 1:
						_, _ = c.Exec(context.Background(), "boom")
						c.Release()
					case 2:
						c.Dirty = true
						c.Release()
					default:
						_, _ = c.Exec(context.Background(), "SELECT 1")
						c.Release()
					}
				}
				cancel()
				if st := p.Stats(); st.Open > 4 || st.Idle > st.Open {
					t.Errorf("%d open, %d idle of 4", st.Open, st.Idle)
				}
				if rnd.IntN(20) == 0 {
					p.DropIdle()
				}
			}
		})
	}
	wg.Wait()
	if st := p.Stats(); st.Open != st.Idle || st.Waiting != 0 {
		t.Errorf("nothing is in use, but %d are open, %d idle and %d wait", st.Open, st.Idle, st.Waiting)
	}
	waitFor(t, "the server's connection count matches the pool's", func() bool { return f.live() == p.Stats().Open })
}
