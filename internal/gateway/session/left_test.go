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

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// heard is what servers were told.
type heard struct {
	mu   sync.Mutex
	list []string
	by   map[string]uint32 // statement to the session that had it last
}

func (h *heard) hear(id uint32, sql string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.by == nil {
		h.by = map[string]uint32{}
	}
	h.list, h.by[sql] = append(h.list, sql), id
}

// take returns what came since the last call, without settings of connections.
func (h *heard) take() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := slices.DeleteFunc(h.list, func(q string) bool { return strings.HasPrefix(q, "SET ") || strings.Contains(q, "read_only") })
	h.list = nil
	return list
}

func (h *heard) session(sql string) uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.by[sql]
}

func dialed(t *testing.T, addr, keyspace string) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: keyspace, LocalFiles: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// try runs statements and returns the number of the last one's error, 0 for none. Those before must succeed.
func try(t *testing.T, c *client.Conn, statements ...string) uint16 {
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

// TestExecuteOfExecute: a text that executes itself would never end.
func TestExecuteOfExecute(t *testing.T) {
	const refused = 1295
	c := dialed(t, gatewayOver(t, model{}.start), "plain")
	for _, q := range []string{
		"PREPARE s FROM 'EXECUTE s'", "PREPARE s FROM 'PREPARE s FROM ''DO 1'''", "PREPARE s FROM 'DEALLOCATE PREPARE s'",
		"EXECUTE IMMEDIATE 'EXECUTE IMMEDIATE ''DO 1'''", "EXECUTE IMMEDIATE 'EXECUTE s'",
	} {
		if got := try(t, c, "PREPARE s FROM 'DO 1'", q); got != refused {
			t.Errorf("%s: error %d, want %d", q, got, refused)
		}
	}
	if got := try(t, c, "PREPARE s FROM 'DELETE FROM t'", "EXECUTE s", "EXECUTE IMMEDIATE 'DELETE FROM t'", "EXECUTE s"); got != 0 {
		t.Errorf("a text that is none of these: error %d", got)
	}
}

// TestDDLAgain: DDL whose shape is known commits and keeps its connection as it does the first time.
func TestDDLAgain(t *testing.T) {
	var h heard
	addr := gatewayOver(t, model{says: func(id uint32, sql string) *said { h.hear(id, sql); return nil }}.start)
	const truncate, temporary, insert = "TRUNCATE t", "CREATE TEMPORARY TABLE x (a INT)", "INSERT INTO x VALUES (1)"
	for i := range 3 {
		c := dialed(t, addr, "plain")
		if errno := try(t, c, "BEGIN", "INSERT INTO t VALUES (1)", truncate); errno != 0 {
			t.Fatalf("error %d", errno)
		}
		if got, want := h.take(), []string{"START TRANSACTION", "INSERT INTO t VALUES (1)", "COMMIT", truncate}; !slices.Equal(got, want) {
			t.Errorf("time %d: servers were told %q, want %q", i+1, got, want)
		}
	}
	c := dialed(t, addr, "plain")
	st, err := c.Prepare(t.Context(), truncate)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		try(t, c, "BEGIN", "INSERT INTO t VALUES (1)")
		rows, err := st.Execute(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := rows.Close(); err != nil {
			t.Fatal(err)
		}
		if got, want := h.take(), []string{"START TRANSACTION", "INSERT INTO t VALUES (1)", "COMMIT", truncate}; !slices.Equal(got, want) {
			t.Errorf("time %d, prepared: servers were told %q, want %q", i+1, got, want)
		}
	}
	for i := range 3 {
		owner, other := dialed(t, addr, "plain"), dialed(t, addr, "plain")
		if errno := max(try(t, owner, temporary), try(t, other, insert)); errno != 0 {
			t.Fatalf("error %d", errno)
		}
		if h.session(temporary) == h.session(insert) {
			t.Errorf("time %d: another client writes into a temporary table", i+1)
		}
	}
}

// TestIdleClientsKeepNothing: what large commands took is free when their clients idle.
func TestIdleClientsKeepNothing(t *testing.T) {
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
		executes = append(executes, frame(0, wire.AppendStmtExecute(nil, st.ID, 0, []wire.Param{{Type: wire.TypeBlob, Raw: large}}, nil, c.c.Caps())))
	}
	held := func() uint64 {
		var m runtime.MemStats
		for range 3 { // what a sync.Pool has goes with the second
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := held()
	for i, c := range all {
		c.do(t, query)
		c.do(t, executes[i])
	}
	if after := held(); after > before+spare {
		t.Errorf("%d clients keep %d MiB after commands of %d KiB", clients, (after-before)>>20, size>>10)
	}
	runtime.KeepAlive(executes)
}

// TestLastInsertID: LAST_INSERT_ID() does not follow an id that the statement gave, and warnings outlive the question whose it was.
func TestLastInsertID(t *testing.T) {
	const parent, log, assigning = "INSERT INTO t(n) VALUES(1)", "INSERT INTO log(id) VALUES(7)", "INSERT INTO log(id) VALUES(@a := 7)"
	var h heard
	addr := gatewayOver(t, model{says: func(id uint32, sql string) *said {
		h.hear(id, sql)
		switch sql {
		case parent:
			return &said{ok: wire.OK{Affected: 1, InsertID: 3}}
		case log, assigning:
			return &said{ok: wire.OK{Affected: 1, InsertID: 7, Warnings: 1}}
		case "SELECT LAST_INSERT_ID()":
			return &said{row: []byte("\x013")}
		case "SELECT @`a`":
			return &said{row: []byte("\x017")}
		}
		return nil
	}}.start)
	for name, f := range map[string]func(*testing.T, *client.Conn){
		"one by one":           func(t *testing.T, c *client.Conn) { try(t, c, parent, log) },
		"assigning a variable": func(t *testing.T, c *client.Conn) { try(t, c, parent, assigning) },
		"in one command": func(t *testing.T, c *client.Conn) {
			if err := c.SetOption(t.Context(), 0); err != nil { // several statements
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
			c := dialed(t, addr, "plain")
			f(t, c)
			told := h.take()
			asked, warnings := slices.Index(told, "SELECT LAST_INSERT_ID()"), slices.Index(told, "SHOW WARNINGS")
			if warnings < 0 || asked < warnings {
				t.Errorf("the warnings are not asked for first: %q", told)
			}
			try(t, c, "INSERT INTO child(pid) VALUES(LAST_INSERT_ID())")
			if got, want := h.take(), "INSERT INTO child(pid) VALUES(3)"; !slices.Contains(got, want) {
				t.Errorf("servers were told %q, want %s", got, want)
			}
		})
	}
}

// TestLoadInTransaction: a client's file can't be read again, so there is nothing to repeat a LOAD DATA with.
func TestLoadInTransaction(t *testing.T) {
	const load, inexact = "LOAD DATA LOCAL INFILE 'f' INTO TABLE t", "UPDATE sharded.t SET c = RAND() WHERE id = 1"
	addr := gatewayOver(t, model{says: func(_ uint32, sql string) *said {
		if sql == load {
			return &said{file: true, ok: wire.OK{Affected: 1}}
		}
		return nil
	}}.start)
	c := dialed(t, addr, "plain")
	if errno := try(t, c, "BEGIN", inexact); errno != 0 {
		t.Fatalf("error %d", errno)
	}
	if _, err := c.Load(t.Context(), load, strings.NewReader("1\n")); err != nil {
		t.Fatal(err)
	}
	_, _, err := c.QueryAll(t.Context(), "COMMIT")
	if err == nil || !strings.Contains(fmt.Sprint(err), "LOAD DATA") {
		t.Errorf("COMMIT of two writes that can't be repeated: %v", err)
	}
}

// TestFailedCall: a procedure that fails may have written before.
func TestFailedCall(t *testing.T) {
	addr := gatewayOver(t, model{says: func(_ uint32, sql string) *said {
		if strings.HasPrefix(sql, "CALL") {
			return &said{my: &wire.MySQLError{Errno: 1644, State: "45000", Message: "signal"}, last: true}
		}
		return nil
	}}.start)
	c := dialed(t, addr, "plain")
	const signal = 1644
	if errno := try(t, c, "BEGIN", "CALL p()"); errno != signal {
		t.Fatalf("error %d", errno)
	}
	if errno := try(t, c, "COMMIT"); errno == 0 {
		t.Error("COMMIT says OK for what the server has rolled back")
	}
}

// TestSoiled: what a LOAD DATA or a function sets on its connection reaches no other client. Other statements cost no reset.
func TestSoiled(t *testing.T) {
	const load = "LOAD DATA LOCAL INFILE 'f' INTO TABLE t (@v)"
	var resets atomic.Int32
	addr := gatewayOver(t, model{resets: &resets, says: func(_ uint32, sql string) *said {
		switch {
		case sql == load:
			return &said{file: true, ok: wire.OK{Affected: 1}}
		case strings.Contains(sql, "(1)") && strings.HasPrefix(sql, "SELECT"):
			return &said{row: []byte("\x011")}
		}
		return nil
	}}.start)
	for _, c := range []struct {
		sql  string
		want int32
	}{{"DELETE FROM t WHERE a = ABS(1)", 0}, {load, 1}, {"DELETE FROM t WHERE a = f(1)", 1}, {"SET @a = f(1)", 1}, {"SET @a = ABS(1)", 0}, {"SET @a = (@b := ABS(1))", 1}} {
		t.Run(c.sql, func(t *testing.T) {
			for _, begin := range []string{"DO 0", "BEGIN"} {
				resets.Store(0)
				one := dialed(t, addr, "plain")
				try(t, one, begin)
				var err error
				if c.sql == load {
					_, err = one.Load(t.Context(), load, strings.NewReader("1\n"))
				} else {
					_, _, err = one.QueryAll(t.Context(), c.sql)
				}
				if err != nil {
					t.Fatal(err)
				}
				try(t, one, "COMMIT")
				try(t, dialed(t, addr, "plain"), "DELETE FROM t")
				if got := resets.Load(); got != c.want {
					t.Errorf("after %s: %d resets before the next client's statement, want %d", begin, got, c.want)
				}
			}
		})
	}
}

// TestLookupOfTriedInsert: an INSERT that is tried again does not meet its own row in the table of a unique lookup vindex with autocommit, also if it is planned anew because other
// shards serve by then, and its key is one that a server makes up. The next INSERT of the same value does.
func TestLookupOfTriedInsert(t *testing.T) {
	const duplicate, readOnly = 1062, 1836
	for name, moves := range map[string]bool{"same shards": false, "others": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var shared atomic.Pointer[topo.Topo] // the servers run before it is there
			var found, refused atomic.Bool
			var drawn atomic.Int32
			addr, top := gatewayAndTopology(t, model{says: func(_ uint32, sql string) *said {
				switch {
				case strings.HasPrefix(sql, "SELECT UUID_SHORT()"):
					return &said{row: fmt.Appendf(nil, "\x01%d", drawn.Add(1))}
				case strings.HasPrefix(sql, "insert into `plain`.`by_mail`") && found.Swap(true):
					return &said{my: &wire.MySQLError{Errno: duplicate, State: "23000", Message: "Duplicate entry 'a@b' for key 'mail'"}}
				case strings.HasPrefix(sql, "INSERT INTO") && !refused.Swap(true):
					if moves {
						if err := shared.Load().CreateKeyspace(t.Context(), &topov1.Keyspace{Name: proto.String("another")}); err != nil {
							t.Error(err)
						}
					}
					return &said{my: &wire.MySQLError{Errno: readOnly, State: "HY000", Message: "Running in read-only mode"}}
				}
				return nil
			}}.start)
			shared.Store(top)
			c := dialed(t, addr, "sharded")
			const insert = "INSERT INTO person (id, mail) VALUES (UUID_SHORT(), 'a@b')"
			if errno := try(t, c, insert); errno != 0 || !found.Load() || !refused.Load() {
				t.Errorf("error %d; the lookup row was written: %v, the row was refused once: %v", errno, found.Load(), refused.Load())
			}
			if errno := try(t, c, insert); errno != duplicate {
				t.Errorf("the same row again: error %d, want %d", errno, duplicate)
			}
		})
	}
}

// TestLostBesideAnother: a client whose transaction has ended on one shard is told so, also if another shard refuses the same statement for another reason.
func TestLostBesideAnother(t *testing.T) {
	const both = "SELECT a FROM t"
	var started atomic.Int32
	gone := make(chan struct{})
	addr := gatewayOver(t, func(t testing.TB) string {
		at := started.Add(1) // plain, -80, 80-
		return model{says: func(_ uint32, sql string) *said {
			switch {
			case !strings.HasPrefix(strings.ToUpper(sql), "SELECT A"):
				return nil
			case at == 3:
				defer close(gone)
				return &said{my: &wire.MySQLError{Errno: 1053, State: "08S01", Message: "Server shutdown in progress"}, last: true}
			}
			<-gone
			return &said{my: &wire.MySQLError{Errno: 1146, State: "42S02", Message: "no such table"}}
		}}.start(t)
	})
	c := dialed(t, addr, "sharded")
	if errno := try(t, c, "BEGIN", "UPDATE t SET a = 1 WHERE id = 4", both); errno != 1213 {
		t.Errorf("error %d, and the transaction was rolled back", errno)
	}
}
