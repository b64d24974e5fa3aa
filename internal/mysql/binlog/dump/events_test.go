package dump_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// eventSummary summarizes events as short words, with one line per transaction or standalone
// statement.
type eventSummary struct {
	lines []string
	rows  int
	last  event.Change
	table *event.Table
	gtids []string
}

func (s *eventSummary) add(e *event.Event) {
	word := ""
	switch b := e.Body.(type) {
	case *event.GTID:
		s.gtids = append(s.gtids, fmt.Sprintf("%s:%d", b.SID, b.Number))
		s.lines = append(s.lines, "")
		return
	case *event.MariaDBGTID:
		s.gtids = append(s.gtids, b.GTID.String())
		s.lines = append(s.lines, "")
		if !b.Standalone {
			word = "BEGIN"
		}
		if b.Prepared {
			word = "XA " + string(b.XA.Global)
		}
	case *event.Query:
		word, _, _ = strings.Cut(string(b.Text), " ")
		if strings.HasPrefix(string(b.Text), "XA") {
			word = strings.Join(strings.Fields(string(b.Text))[:2], " ")
		}
	case *event.TableMap:
		s.table = b.Table
		word = "table"
	case *event.Rows:
		n := 0
		for b.Next() {
			n++
		}
		// Large rows arrive in separate events. Merge their counts.
		if s.last == b.Change && strings.HasSuffix(s.lines[len(s.lines)-1], fmt.Sprintf("%s %d; ", b.Change, s.rows)) {
			s.lines[len(s.lines)-1] = strings.TrimSuffix(s.lines[len(s.lines)-1],
				fmt.Sprintf("%s %d; ", b.Change, s.rows))
			n += s.rows
		}
		s.rows, s.last = n, b.Change
		word = fmt.Sprintf("%s %d", b.Change, n)
	case *event.XID:
		word = "xid"
	case *event.XAPrepare:
		word = "prepare " + string(b.XA.Global) + "," + string(b.XA.Branch)
	case *event.Annotation:
		word = "text"
	case *event.Unknown:
		if !b.Skip {
			word = fmt.Sprintf("unknown %d", e.Type)
		}
	}
	if word != "" && len(s.lines) > 0 {
		s.lines[len(s.lines)-1] += word + "; "
	}
}

// TestTransactions streams every kind of transaction.
func TestTransactions(t *testing.T) {
	t.Parallel()
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		s := &source{Server: srv, t: t}
		s.conn = s.dial(t)
		maria := srv.Flavor == servers.MariaDB
		s.exec("SET GLOBAL binlog_row_metadata=FULL")
		if !maria { // managed servers have it on, and the test covers both
			s.exec("SET SESSION binlog_rows_query_log_events=OFF")
		}
		s.exec("CREATE DATABASE d")
		s.exec("USE d")
		from := s.position()
		s.exec("CREATE TABLE t (id INT PRIMARY KEY, s TEXT)")
		s.exec("INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')")
		s.exec("BEGIN")
		s.exec("UPDATE t SET s = 'x' WHERE id < 3")
		s.exec("DELETE FROM t WHERE id = 1")
		s.exec("COMMIT")
		s.exec("XA START 'g','b'")
		s.exec("INSERT INTO t VALUES (7, 'x')")
		s.exec("XA END 'g','b'")
		s.exec("XA PREPARE 'g','b'")
		s.exec("XA COMMIT 'g','b'")
		if maria {
			s.exec("SET GLOBAL log_bin_compress=ON, GLOBAL log_bin_compress_min_len=10")
		} else {
			s.exec("SET SESSION binlog_transaction_compression=ON, binlog_rows_query_log_events=ON")
		}
		s.exec("INSERT INTO t SELECT id + 100, REPEAT('long ', 1000) FROM t")
		s.exec("UPDATE t SET s = REPEAT('other ', 10000)")
		if !maria {
			s.exec("SET gtid_next='AUTOMATIC:some_tag'")
			s.exec("INSERT INTO t VALUES (1000, 'tagged')")
			s.exec("SET gtid_next='AUTOMATIC'")
		}
		s.exec("FLUSH BINARY LOGS")
		s.writeEndMarker()
		got := &eventSummary{}
		readUntilEndMarker(t, s.open(t, from, 7), got.add)
		want := []string{"CREATE; ", "BEGIN; table; insert 3; xid; ", "BEGIN; table; update 2; table; delete 1; xid; ",
			"XA START; table; insert 1; XA END; prepare g,b; ", "XA COMMIT; ", "BEGIN; text; table; insert 3; xid; ",
			"BEGIN; text; table; update 6; xid; ",
			"BEGIN; text; table; insert 1; xid; ", "CREATE; ", ""}
		if maria {
			want = []string{
				"CREATE; ", "BEGIN; text; table; insert 3; xid; ",
				"BEGIN; text; table; update 2; text; table; delete 1; xid; ",
				"XA g; text; table; insert 1; XA END; prepare g,b; ", "XA COMMIT; ",
				"BEGIN; text; table; insert 3; xid; ", "BEGIN; text; table; update 6; xid; ",
				"CREATE; ", "",
			}
		}
		if strings.Join(got.lines, "\n") != strings.Join(want, "\n") {
			t.Errorf("events:\n%s\nwant:\n%s", strings.Join(got.lines, "\n"), strings.Join(want, "\n"))
		}
		checkPositions(t, s, from, got.gtids)
	})
}

// checkPositions checks that the start position plus the streamed GTIDs equals the server's
// position.
func checkPositions(t *testing.T, s *source, from gtid.Position, gtids []string) {
	t.Helper()
	if s.Flavor == servers.MariaDB {
		if last := gtids[len(gtids)-1]; last != s.position().String() {
			t.Errorf("the last transaction is %s, the server is at %s", last, s.position())
		}
		return
	}
	at := from
	for _, text := range gtids {
		one, err := gtid.Parse(gtid.MySQL, text)
		if err != nil {
			t.Fatal(err)
		}
		if at, err = at.Union(one); err != nil {
			t.Fatal(err)
		}
	}
	if o := gtid.Compare(at, s.position()); o != gtid.Equal {
		t.Errorf("with all transactions the position is %s, %v to the server's %s", at, o, s.position())
	}
}

// TestMetadata interleaves columns of all types to check that per-type metadata is assigned to the
// right columns.
func TestMetadata(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		s := &source{Server: srv, t: t}
		s.conn = s.dial(t)
		s.exec("SET GLOBAL binlog_row_metadata=FULL")
		s.exec("CREATE DATABASE d CHARACTER SET utf8mb4")
		s.exec("USE d")
		from := s.position()
		s.exec(`CREATE TABLE t (y YEAR, a INT UNSIGNED NOT NULL, e ENUM('a','b') CHARACTER SET latin1, b VARCHAR(9) CHARACTER SET latin1 NOT NULL, bits BIT(3), d DECIMAL(9,2) UNSIGNED,
			s SET('x','y'), g GEOMETRY, p POLYGON, bin BINARY(9), f FLOAT UNSIGNED, dt DATETIME, i TINYINT, t TEXT INVISIBLE, j JSON, u BIGINT UNSIGNED, PRIMARY KEY (b(3), a))`)
		s.exec("INSERT INTO t (a, b) VALUES (1, 'x')")
		s.writeEndMarker()
		testCharsets(t, s)
		got := &eventSummary{}
		readUntilEndMarker(t, s.open(t, from, 7), got.add)
		if got.table == nil {
			t.Fatal("no table map event received")
		}
		var b strings.Builder
		for _, c := range got.table.Columns {
			fmt.Fprintf(&b, "%s %d", c.Name, c.Kind())
			for _, w := range []struct {
				on   bool
				word string
			}{
				{c.Unsigned, "unsigned"}, {!c.Nullable, "required"}, {c.Invisible, "invisible"},
				{c.Charset != "", c.Charset}, {c.Names != nil, fmt.Sprintf("%s", c.Names)},
				{c.Geometry != 0, fmt.Sprint("shape ", c.Geometry)},
			} {
				if w.on {
					b.WriteString(" " + w.word)
				}
			}
			b.WriteString("\n")
		}
		fmt.Fprint(&b, got.table.PrimaryKey)
		want := `y 9
a 2 unsigned required
e 13 latin1 [a b]
b 11 required latin1
bits 10
d 3 unsigned
s 14 utf8mb4 [x y]
g 16
p 16 shape 3
bin 12 binary
f 4 unsigned
dt 7
i 1
t 11 invisible utf8mb4
j 15
u 2 unsigned
[{3 3} {1 0}]`
		if srv.Flavor == servers.MariaDB {
			want = strings.NewReplacer("j 15", "j 11 utf8mb4", " invisible", "").Replace(want)
		}
		if b.String() != want {
			t.Errorf("columns:\n%s\nwant:\n%s", b.String(), want)
		}
	})
}

// testCharsets checks the different metadata encoding that is used when most columns share a
// character set.
func testCharsets(t *testing.T, s *source) {
	t.Helper()
	from := s.position()
	s.exec(`CREATE TABLE u (a CHAR(1), b CHAR(1), g GEOMETRY, c CHAR(1) CHARACTER SET latin1, d TEXT, e BLOB, f TEXT, h ENUM('a'), i ENUM('a'), j SET('a') CHARACTER SET ucs2,
		k ENUM('a'), l TEXT, m TEXT, n INT, o TEXT CHARACTER SET ucs2)`)
	s.exec("INSERT INTO u (n) VALUES (1)")
	s.writeEndMarker()
	readUntilEndMarker(t, s.open(t, from, 7), func(e *event.Event) {
		if m, ok := e.Body.(*event.TableMap); ok {
			var sets []string
			for _, c := range m.Table.Columns {
				sets = append(sets, c.Name+c.Charset)
			}
			want := "autf8mb4 butf8mb4 g clatin1 dutf8mb4 ebinary futf8mb4 hutf8mb4 iutf8mb4 jucs2 kutf8mb4 lutf8mb4 " +
				"mutf8mb4 n oucs2"
			if got := strings.Join(sets, " "); got != want {
				t.Errorf("character sets %s, want %s", got, want)
			}
		}
	})
}

// TestChecksums streams files with and without checksums from a server that has checksums disabled.
func TestChecksums(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		s := &source{Server: srv, t: t}
		s.conn = s.dial(t)
		s.exec("CREATE DATABASE d")
		s.exec("USE d")
		from := s.position()
		s.exec("CREATE TABLE t (id INT)")
		s.exec("SET GLOBAL binlog_checksum=NONE")
		s.exec("INSERT INTO t VALUES (1)")
		s.exec("SET GLOBAL binlog_checksum=CRC32")
		s.exec("INSERT INTO t VALUES (2)")
		s.exec("SET GLOBAL binlog_checksum=NONE")
		s.writeEndMarker()
		got, files := &eventSummary{}, map[string]bool{}
		readUntilEndMarker(t, s.open(t, from, 7), func(e *event.Event) {
			got.add(e)
			if r, ok := e.Body.(*event.Rotate); ok {
				files[r.File] = true
			}
		})
		if text := strings.Join(got.lines, ""); strings.Count(text, "insert 1; xid; ") != 2 || len(files) != 4 {
			t.Errorf("events of %v: %s", files, text)
		}
	})
}

// TestPartialAndLargeRowImages streams minimal row images and a row larger than one packet.
func TestPartialAndLargeRowImages(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := start(t, flavor, "max_allowed_packet = 64M")
			s.exec("CREATE DATABASE d")
			s.exec("USE d")
			s.exec("CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT, c LONGTEXT)")
			from := s.position()
			const large = 17 << 20
			s.exec(fmt.Sprintf("INSERT INTO t VALUES (1, 2, 3, REPEAT('x', %d))", large))
			s.exec("SET binlog_row_image=MINIMAL")
			s.exec("UPDATE t SET b = 4")
			s.exec("DELETE FROM t")
			s.writeEndMarker()
			var got []string
			readUntilEndMarker(t, s.open(t, from, 7), func(e *event.Event) {
				r, ok := e.Body.(*event.Rows)
				for ok && r.Next() {
					for _, row := range []*event.Row{r.Before(), r.After()} {
						for i := 0; row != nil && i < row.Len(); i++ {
							if row.Has(i) {
								got = append(got,
									fmt.Sprintf("%s %s=%x", r.Change, r.Table.Columns[i].Name, row.Raw(i)[:1]))
							}
						}
					}
					if r.Change == event.Insert && len(r.After().Raw(3)) != large {
						t.Errorf("received %d bytes of the large value", len(r.After().Raw(3)))
					}
				}
				if ok && r.Err() != nil {
					t.Error(r.Err())
				}
			})
			want := "insert id=01 insert a=02 insert b=03 insert c=78 update id=01 update b=04 delete id=01"
			if s := strings.Join(got, " "); s != want {
				t.Errorf("the rows have %s, want %s", s, want)
			}
		})
	}
}

// TestLegacyTemporalFormats decodes the temporal formats that MariaDB uses with
// mysql56_temporal_format=OFF.
func TestLegacyTemporalFormats(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	s := start(t, servers.MariaDB)
	s.exec("SET GLOBAL mysql56_temporal_format=OFF")
	s.exec("CREATE DATABASE d")
	s.exec("USE d")
	from := s.position()
	var defs []string
	for digits := range 7 {
		defs = append(defs, fmt.Sprintf("t%d TIME(%d), d%d DATETIME(%d), s%d TIMESTAMP(%d) NULL",
			digits, digits, digits, digits, digits, digits))
	}
	s.exec("CREATE TABLE t (" + strings.Join(defs, ", ") + ", last INT)")
	for _, v := range []string{
		"'-01:02:03.456789', '2024-02-29 13:14:15.987654', '2024-02-29 13:14:15.987654'",
		"'838:59:59', '0000-00-00', '0000-00-00'", "NULL, '9999-12-31 23:59:59.999999', NULL",
	} {
		s.exec("INSERT INTO t VALUES (" + strings.Repeat(v+", ", 7) + "42)")
	}
	want := s.rows("SELECT * FROM t")
	s.writeEndMarker()
	v := &valueChecker{s: s, t: t}
	n := 0
	readUntilEndMarker(t, s.open(t, from, 7), func(e *event.Event) {
		r, ok := e.Body.(*event.Rows)
		if !ok {
			return
		}
		if n == 0 {
			if r.Next() || !errors.Is(r.Err(), event.ErrUndefined) {
				t.Errorf("row of unknown size: got error %v, want ErrUndefined", r.Err())
			}
			v.define(r.Table)
			n++
			return
		}
		for r.Next() {
			for i := range r.After().Len() {
				if got, err := r.After().AppendText(nil, i); err != nil || string(got) != want[n][i].String() {
					t.Errorf("%s: %s, %v; SELECT returns %s", r.Table.Columns[i].Name, got, err, want[n][i])
				}
			}
			n++
		}
		if r.Err() != nil {
			t.Error(r.Err())
		}
	})
	if n != 3 {
		t.Errorf("received %d rows", n)
	}
}

// TestErrors triggers the package's sentinel errors.
func TestErrors(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		s := &source{Server: srv, t: t}
		s.conn = s.dial(t)
		maria := srv.Flavor == servers.MariaDB
		s.exec("CREATE DATABASE d")
		old := s.position()
		s.exec("CREATE TABLE d.t (id INT PRIMARY KEY, j JSON)")
		s.exec("INSERT INTO d.t VALUES (1, '{\"a\": \"some text\", \"b\": 1}')")
		last := func(from gtid.Position) error {
			stream := s.open(t, from, 7)
			for {
				e, err := stream.Next()
				if err != nil {
					return err
				}
				if _, idle := e.Body.(*event.Heartbeat); idle && maria {
					// MySQL also sends heartbeats while skipping transactions.
					return errors.New("the stream reached the end of the binlog")
				}
			}
		}
		if !maria {
			at := s.position()
			s.exec("SET SESSION binlog_row_value_options=PARTIAL_JSON")
			s.exec("UPDATE d.t SET j = JSON_SET(j, '$.b', 2)")
			if err := last(at); !errors.Is(err, event.ErrPartial) {
				t.Errorf("a partial update: %v", err)
			}
		}
		conn := s.dial(t)
		stream, err := dump.Open(t.Context(), conn, dump.Config{From: s.position(), ServerID: 7})
		if err != nil {
			t.Fatal(err)
		}
		s.exec(fmt.Sprintf("KILL %d", conn.ConnectionID()))
		for {
			if _, err := stream.Next(); err != nil {
				if !errors.Is(err, dump.ErrConnectionLost) {
					t.Errorf("a killed stream: %v", err)
				}
				break
			}
		}
		for range 2 {
			s.exec("FLUSH BINARY LOGS")
		}
		s.exec("CREATE TABLE d.u (id INT)")
		await(t, "old binlogs are purged", func() bool { // the server keeps files that may still be in use
			files := s.rows("SHOW BINARY LOGS")
			s.exec("PURGE BINARY LOGS TO '" + files[len(files)-1][0].String() + "'")
			return len(files) == 1
		})
		if err := last(old); !errors.Is(err, dump.ErrPurged) {
			t.Errorf("a purged position: %v", err)
		}
		text := "0-1-1000000"
		if !maria {
			text = s.rows("SELECT @@server_uuid")[0][0].String() + ":1-1000000"
		}
		ahead, err := gtid.Parse(s.position().Flavor(), text)
		if err != nil {
			t.Fatal(err)
		}
		if err := last(ahead); !errors.Is(err, dump.ErrDiverged) {
			t.Errorf("a position ahead of the server: %v", err)
		}
		if maria {
			s.exec("SET gtid_seq_no=2000000")
			s.exec("CREATE TABLE d.v (id INT)")
			if err := last(ahead); !errors.Is(err, dump.ErrDiverged) {
				t.Errorf("a position in a GTID gap: %v", err)
			}
		}
		if _, err := dump.Open(t.Context(), s.dial(t), dump.Config{ServerID: 7}); !errors.Is(err,
			gtid.ErrFlavorMismatch) {
			t.Errorf("an unknown position: %v", err)
		}
	})
}

// TestIdleTimeout suspends a server without closing its connections.
func TestIdleTimeout(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Parallel()
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		t.Parallel()
		s := &source{Server: srv, t: t}
		s.conn = s.dial(t)
		stream, err := dump.Open(t.Context(), s.dial(t),
			dump.Config{From: s.position(), ServerID: 7, Heartbeat: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		for beats := 0; beats < 2; { // an idle server still sends heartbeats
			e, err := stream.Next()
			if err != nil {
				t.Fatal(err)
			}
			if _, ok := e.Body.(*event.Heartbeat); ok {
				beats++
			}
		}
		p, err := s.Find()
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(p.Pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := syscall.Kill(p.Pid, syscall.SIGCONT); err != nil {
				t.Error(err)
			}
		}()
		for {
			if _, err := stream.Next(); err != nil {
				if !errors.Is(err, dump.ErrConnectionLost) || !strings.Contains(err.Error(), "sent nothing") {
					t.Errorf("unresponsive server: %v", err)
				}
				return
			}
		}
	})
}

// TestSilentSearch verifies that a stream outlasts the silence of a MariaDB server that has not yet
// found its position. A paused server stands in for a long search.
func TestSilentSearch(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := &source{Server: servers.Start(t, servers.MariaDB), t: t}
	s.conn = s.dial(t)
	process, err := s.Find()
	if err != nil {
		t.Fatal(err)
	}
	// The stream gives up after ten seconds without a heartbeat, once it has had one.
	stream, err := dump.Open(t.Context(), s.dial(t),
		dump.Config{From: s.position(), ServerID: 7, Heartbeat: 2 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if err := syscall.Kill(process.Pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := func() { _ = syscall.Kill(process.Pid, syscall.SIGCONT) }
	defer resume()
	defer time.AfterFunc(12*time.Second, resume).Stop()
	for {
		e, err := stream.Next()
		if err != nil {
			t.Fatal(err)
		}
		if _, ok := e.Body.(*event.Heartbeat); ok {
			return
		}
	}
}
