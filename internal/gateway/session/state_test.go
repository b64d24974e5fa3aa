package session

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// queryLog records the statements that the servers received.
type queryLog struct {
	mu        sync.Mutex
	list      []string
	sessionOf map[string]uint32 // maps a statement to the last session that ran it
}

func (h *queryLog) record(id uint32, sql string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sessionOf == nil {
		h.sessionOf = map[string]uint32{}
	}
	h.list, h.sessionOf[sql] = append(h.list, sql), id
}

// take returns the statements since the last call, excluding connection setup.
func (h *queryLog) take() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := slices.DeleteFunc(h.list, func(q string) bool {
		checksServer := strings.Contains(q, "read_only") || strings.Contains(q, "@@SESSION.sql_mode AS BINARY")
		return strings.HasPrefix(q, "SET ") || checksServer
	})
	h.list = nil
	return list
}

func (h *queryLog) session(sql string) uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sessionOf[sql]
}

func mustDial(t *testing.T, addr, database string) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: database, LocalFiles: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// runStatements returns the error number of the last statement, or 0. All earlier statements must
// succeed.
func runStatements(t *testing.T, c *client.Conn, statements ...string) uint16 {
	t.Helper()
	for i, sql := range statements {
		_, _, err := c.QueryAll(t.Context(), sql)
		my, ok := errors.AsType[*wire.MySQLError](err)
		switch {
		case err != nil && (!ok || i < len(statements)-1):
			t.Fatalf("%s: %v", sql, err)
		case ok:
			return my.Errno
		}
	}
	return 0
}

// A prepared statement that executes itself would recurse forever.
func TestNestedExecuteIsRejected(t *testing.T) {
	const refused = 1295
	c := mustDial(t, gatewayOver(t, scriptedServer{}.start), "plain")
	for _, q := range []string{
		"PREPARE s FROM 'EXECUTE s'", "PREPARE s FROM 'PREPARE s FROM ''DO 1'''",
		"PREPARE s FROM 'DEALLOCATE PREPARE s'",
		"EXECUTE IMMEDIATE 'EXECUTE IMMEDIATE ''DO 1'''", "EXECUTE IMMEDIATE 'EXECUTE s'",
	} {
		if got := runStatements(t, c, "PREPARE s FROM 'DO 1'", q); got != refused {
			t.Errorf("%s: error %d, want %d", q, got, refused)
		}
	}
	if got := runStatements(t, c, "PREPARE s FROM 'SET @a = 1'", "EXECUTE s", "EXECUTE IMMEDIATE 'DELETE FROM t'",
		"EXECUTE s"); got != 0 {
		t.Errorf("ordinary prepared statement: error %d", got)
	}
}

// TestRepeatedDDL checks that DDL with a known fingerprint commits implicitly and reserves its
// connection, as on the first run.
func TestRepeatedDDL(t *testing.T) {
	var h queryLog
	addr := gatewayOver(t, scriptedServer{
		respond: func(id uint32, sql string) *scriptedResponse { h.record(id, sql); return nil },
	}.start)
	const truncate, temporary, insert = "TRUNCATE t", "CREATE TEMPORARY TABLE x (a INT)", "INSERT INTO x VALUES (1)"
	for i := range 3 {
		c := mustDial(t, addr, "plain")
		if errno := runStatements(t, c, "BEGIN", "INSERT INTO t VALUES (1)", truncate); errno != 0 {
			t.Fatalf("error %d", errno)
		}
		if got, want := h.take(), []string{"START TRANSACTION", "INSERT INTO t VALUES (1)", "COMMIT",
			truncate}; !slices.Equal(got, want) {
			t.Errorf("run %d: servers received %q, want %q", i+1, got, want)
		}
	}
	c := mustDial(t, addr, "plain")
	st, err := c.Prepare(t.Context(), truncate)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		runStatements(t, c, "BEGIN", "INSERT INTO t VALUES (1)")
		rows, err := st.Execute(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := rows.Close(); err != nil {
			t.Fatal(err)
		}
		if got, want := h.take(), []string{"START TRANSACTION", "INSERT INTO t VALUES (1)", "COMMIT",
			truncate}; !slices.Equal(got, want) {
			t.Errorf("run %d, prepared: servers received %q, want %q", i+1, got, want)
		}
	}
	for i := range 3 {
		owner, other := mustDial(t, addr, "plain"), mustDial(t, addr, "plain")
		if errno := max(runStatements(t, owner, temporary), runStatements(t, other, insert)); errno != 0 {
			t.Fatalf("error %d", errno)
		}
		if h.session(temporary) == h.session(insert) {
			t.Errorf("run %d: another client got the connection with the temporary table", i+1)
		}
	}
}

// TestIdleClientsReleaseBuffers checks that the memory of large commands is freed while their
// clients are idle.
func TestIdleClientsReleaseBuffers(t *testing.T) {
	addr := fakeGateway(t)
	const clients, size, spare = 24, 900 << 10, 8 << 20
	large := bytes.Repeat([]byte("x"), size)
	query := frame(0, slices.Concat([]byte{wire.ComQuery}, []byte("INSERT INTO t VALUES ('"), large, []byte("')")))
	var all []*fakeClient
	var executes [][]byte
	for range clients {
		c := dialFake(t, addr, "plain", true)
		st, err := c.c.Prepare(t.Context(), "UPDATE t SET c=? WHERE id=1")
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
		executes = append(executes,
			frame(0, wire.AppendStmtExecute(nil, st.ID, 0, []wire.Param{{Type: wire.TypeBlob, Raw: large}},
				nil, c.c.Caps())))
	}
	heapAlloc := func() uint64 {
		var m runtime.MemStats
		for range 3 { // sync.Pool contents survive one GC cycle
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := heapAlloc()
	for i, c := range all {
		c.do(t, query)
		c.do(t, executes[i])
	}
	if after := heapAlloc(); after > before+spare {
		t.Errorf("%d clients keep %d MiB after commands of %d KiB", clients, (after-before)>>20, size>>10)
	}
	runtime.KeepAlive(executes)
}

// TestLastInsertID checks that an explicitly inserted ID does not change LAST_INSERT_ID(), and that
// the query for the ID does not clear the warnings.
func TestLastInsertID(t *testing.T) {
	const parent, log = "INSERT INTO t(n) VALUES(1)", "INSERT INTO log(id) VALUES(7)"
	var h queryLog
	addr := gatewayOver(t, scriptedServer{respond: func(id uint32, sql string) *scriptedResponse {
		h.record(id, sql)
		switch sql {
		case parent:
			return &scriptedResponse{ok: wire.OK{Affected: 1, InsertID: 3}}
		case log:
			return &scriptedResponse{ok: wire.OK{Affected: 1, InsertID: 7, Warnings: 1}}
		case "SELECT LAST_INSERT_ID() LIMIT 1":
			return &scriptedResponse{row: []byte("\x013")}
		}
		return nil
	}}.start)
	for name, f := range map[string]func(*testing.T, *client.Conn){
		"one by one": func(t *testing.T, c *client.Conn) { runStatements(t, c, parent, log) },
		"in one command": func(t *testing.T, c *client.Conn) {
			if err := c.SetOption(t.Context(), 0); err != nil { // enable multi-statements
				t.Fatal(err)
			}
			rows, err := c.Query(t.Context(), parent+";"+log)
			if err != nil {
				t.Fatal(err)
			}
			for rows.NextResult() {
			}
			if err := errors.Join(rows.Err(), rows.Close()); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := mustDial(t, addr, "plain")
			f(t, c)
			received := h.take()
			idQuery, warnings := slices.Index(received, "SELECT LAST_INSERT_ID() LIMIT 1"),
				slices.Index(received, "SHOW WARNINGS")
			if warnings < 0 || idQuery < warnings {
				t.Errorf("warnings were not fetched first: %q", received)
			}
			runStatements(t, c, "INSERT INTO child(pid) VALUES(LAST_INSERT_ID())")
			if got, want := h.take(), "INSERT INTO child(pid) VALUES(3)"; !slices.Contains(got, want) {
				t.Errorf("servers received %q, want %s", got, want)
			}
		})
	}
}

// LOAD DATA is unsafe for replay, because the client's file cannot be read again.
func TestLoadInTransaction(t *testing.T) {
	const load, nondeterministic = "LOAD DATA LOCAL INFILE 'f' INTO TABLE t",
		"UPDATE sharded.t SET c = RAND() WHERE id = 1"
	addr := gatewayOver(t, scriptedServer{respond: func(_ uint32, sql string) *scriptedResponse {
		if sql == load {
			return &scriptedResponse{file: true, ok: wire.OK{Affected: 1}}
		}
		return nil
	}}.start)
	c := mustDial(t, addr, "plain")
	if errno := runStatements(t, c, "BEGIN", nondeterministic); errno != 0 {
		t.Fatalf("error %d", errno)
	}
	// This gateway has no catalog, with which it would turn the file into INSERT statements.
	_, err := c.Load(t.Context(), load, strings.NewReader("1\n"))
	if !strings.Contains(fmt.Sprint(err), "LOAD DATA") {
		t.Errorf("a second write that is unsafe for replay: %v", err)
	}
	if errno := runStatements(t, c, "COMMIT"); errno != 0 {
		t.Errorf("COMMIT after the refusal: error %d", errno)
	}
}

// A failed stored procedure may already have written.
func TestFailedCallCountsAsWrite(t *testing.T) {
	addr := gatewayOver(t, scriptedServer{respond: func(_ uint32, sql string) *scriptedResponse {
		if strings.HasPrefix(sql, "CALL") {
			return &scriptedResponse{
				my: &wire.MySQLError{Errno: 1644, State: "45000", Message: "signal"}, closeAfter: true,
			}
		}
		return nil
	}}.start)
	c := mustDial(t, addr, "plain")
	const signal = 1644
	if errno := runStatements(t, c, "BEGIN", "CALL p()"); errno != signal {
		t.Fatalf("error %d", errno)
	}
	if errno := runStatements(t, c, "COMMIT"); errno == 0 {
		t.Error("COMMIT succeeded although the server rolled back")
	}
}

// TestDirtyConnectionIsReset checks that state set by LOAD DATA or a stored function does not leak
// to other clients, and that other statements cause no reset.
func TestDirtyConnectionIsReset(t *testing.T) {
	const load = "LOAD DATA LOCAL INFILE 'f' INTO TABLE t (@v)"
	var resets atomic.Int32
	addr := gatewayOver(t, scriptedServer{resets: &resets, respond: func(_ uint32, sql string) *scriptedResponse {
		switch {
		case sql == load:
			return &scriptedResponse{file: true, ok: wire.OK{Affected: 1}}
		case strings.HasPrefix(sql, "SELECT LAST_INSERT_ID(), @`v`"): // the variable is read back
			return &scriptedResponse{row: []byte("\x010\x011\x011\x06binary\x06binary\x010")}
		case strings.Contains(sql, "(1)") && strings.HasPrefix(sql, "SELECT"):
			return &scriptedResponse{row: []byte("\x011")}
		}
		return nil
	}}.start)
	for _, c := range []struct {
		sql  string
		want int32
	}{
		{"DELETE FROM t WHERE a = ABS(1)", 0}, {load, 1}, {"DELETE FROM t WHERE a = f(1)", 1}, {"DO f(1)", 1},
		{"DO ABS(1)", 0},
	} {
		t.Run(c.sql, func(t *testing.T) {
			for _, begin := range []string{"DO 0", "BEGIN"} {
				resets.Store(0)
				one := mustDial(t, addr, "plain")
				runStatements(t, one, begin)
				var err error
				if c.sql == load {
					_, err = one.Load(t.Context(), load, strings.NewReader("1\n"))
				} else {
					_, _, err = one.QueryAll(t.Context(), c.sql)
				}
				if err != nil {
					t.Fatal(err)
				}
				if errno := runStatements(t, one, "COMMIT"); errno != 0 {
					t.Fatalf("COMMIT: error %d", errno)
				}
				runStatements(t, mustDial(t, addr, "plain"), "DELETE FROM t")
				if got := resets.Load(); got != c.want {
					t.Errorf("after %s: %d resets before the next client's statement, want %d", begin, got, c.want)
				}
			}
		})
	}
}

// TestRollbackErrorTakesPrecedence checks that the client learns of its transaction's rollback on
// one shard, even if another shard fails the same statement for a different reason.
func TestRollbackErrorTakesPrecedence(t *testing.T) {
	const both = "SELECT a FROM t"
	var started atomic.Int32
	gone := make(chan struct{})
	addr := gatewayOver(t, func(t testing.TB) string {
		at := started.Add(1) // plain, -80, 80-
		return scriptedServer{respond: func(_ uint32, sql string) *scriptedResponse {
			switch {
			case !strings.HasPrefix(strings.ToUpper(sql), "SELECT A"):
				return nil
			case at == 3:
				defer close(gone)
				return &scriptedResponse{
					my:         &wire.MySQLError{Errno: 1053, State: "08S01", Message: "Server shutdown in progress"},
					closeAfter: true,
				}
			}
			<-gone
			return &scriptedResponse{my: &wire.MySQLError{Errno: 1146, State: "42S02", Message: "no such table"}}
		}}.start(t)
	})
	c := mustDial(t, addr, "sharded")
	if errno := runStatements(t, c, "BEGIN", "UPDATE t SET a = 1 WHERE id = 4", both); errno != 1213 {
		t.Errorf("got error %d, want 1213 because the transaction was rolled back", errno)
	}
}
