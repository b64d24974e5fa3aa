package dump_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func setNames(n int) string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("'s%d'", i)
	}
	return strings.Join(names, ",")
}

// source is a server with a connection to it.
type source struct {
	*servers.Server
	t    *testing.T
	conn *client.Conn
}

func start(t *testing.T, flavor string, extra ...string) *source {
	t.Helper()
	s := &source{Server: servers.StartWith(t, flavor, servers.Options{Extra: extra}), t: t}
	s.conn = s.dial(t)
	s.exec("SET NAMES utf8mb4, sql_mode='', time_zone='+00:00', character_set_results=NULL, GLOBAL " +
		"binlog_row_metadata=FULL")
	return s
}

func (s *source) dial(t *testing.T) *client.Conn {
	t.Helper()
	conn, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func (s *source) exec(sql string) {
	s.t.Helper()
	if _, err := s.conn.Exec(s.t.Context(), sql); err != nil {
		s.t.Fatalf("%s: %.300s: %v", s.Flavor, sql, err)
	}
}

func (s *source) rows(sql string) [][]client.Value {
	s.t.Helper()
	_, rows, err := s.conn.QueryAll(s.t.Context(), sql)
	if err != nil {
		s.t.Fatalf("%s: %.300s: %v", s.Flavor, sql, err)
	}
	return rows
}

func (s *source) position() gtid.Position {
	s.t.Helper()
	flavor, query := gtid.MySQL, "SELECT @@global.gtid_executed"
	if s.Flavor == servers.MariaDB {
		flavor, query = gtid.MariaDB, "SELECT @@global.gtid_binlog_pos"
	}
	p, err := gtid.Parse(flavor, s.rows(query)[0][0].String())
	if err != nil {
		s.t.Fatal(err)
	}
	return p
}

// open starts a stream after the given position.
func (s *source) open(t *testing.T, from gtid.Position, id uint32) *dump.Stream {
	t.Helper()
	stream, err := dump.Open(t.Context(), s.dial(t), dump.Config{From: from, ServerID: id, Heartbeat: 15 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stream.Close() })
	return stream
}

// readUntilEndMarker calls visit for each event before the statement "DROP TABLE end".
func readUntilEndMarker(t *testing.T, stream *dump.Stream, visit func(e *event.Event)) {
	t.Helper()
	for {
		e, err := stream.Next()
		if err != nil {
			t.Fatal(err)
		}
		if q, ok := e.Body.(*event.Query); ok && strings.HasPrefix(string(q.Text), "DROP TABLE `end`") {
			return
		}
		visit(e)
	}
}

func (s *source) writeEndMarker() {
	s.t.Helper()
	s.exec("CREATE TABLE `end` (x INT)")
	s.exec("DROP TABLE `end`")
}

// TestValues writes values of every type. It checks that the streamed text matches the SELECT
// output and that inserting the generated literals reproduces the values.
func TestValues(t *testing.T) {
	all := map[string]*source{}
	for _, flavor := range servers.Flavors() {
		all[flavor] = start(t, flavor)
	}
	for _, flavor := range servers.Flavors() {
		s, other := all[flavor], all[servers.MySQL]
		if flavor == servers.MySQL {
			other = all[servers.MariaDB]
		}
		for i, metadata := range []string{
			"FULL", map[string]string{servers.MySQL: "MINIMAL", servers.MariaDB: "NO_LOG"}[flavor],
		} {
			t.Run(flavor+" "+metadata, func(t *testing.T) {
				s.t, other.t = t, t
				s.exec("SET GLOBAL binlog_row_metadata=" + metadata)
				db := fmt.Sprintf("%s%d", flavor, i)
				for _, x := range []*source{s, other} {
					x.exec("CREATE DATABASE " + db + " CHARACTER SET utf8mb4")
					x.exec("USE " + db)
				}
				v := &valueChecker{s: s, other: other, t: t, db: db, full: i == 0, tables: map[string]*table{}}
				v.run()
			})
		}
	}
}

// table is a test table whose column v has the type under test.
type table struct {
	*column
	name string
	text []client.Value // SELECT output, by id
	raw  []string       // raw binlog bytes of each inserted value
	sql  []string       // generated literals
	seen map[event.Change]int
}

type valueChecker struct {
	s, other *source
	t        *testing.T
	db       string
	full     bool
	tables   map[string]*table
}

func (v *valueChecker) run() {
	v.s.exec("CREATE TABLE bytes (b BLOB, bits BIT(9))")
	v.s.exec("INSERT INTO bytes VALUES (x'00ff', 257)")
	from := v.s.position()
	for i := range columns {
		c := &columns[i]
		if c.flavor != "" && c.flavor != v.s.Flavor {
			continue
		}
		if strings.HasPrefix(c.def, "VECTOR") && !servers.HasVectors(v.s.conn.ServerVersion()) {
			continue
		}
		tb := &table{column: c, name: fmt.Sprintf("t%d", i), seen: map[event.Change]int{}}
		v.tables[tb.name] = tb
		v.s.exec("CREATE TABLE " + tb.name + " (id INT PRIMARY KEY, v " + c.def + ")")
		v.s.exec("CREATE TABLE copy_" + tb.name + " LIKE " + tb.name)
		vals := c.values
		if !strings.Contains(c.def, "GENERATED") {
			vals = append(vals[:len(vals):len(vals)], "NULL")
		}
		for j, val := range vals {
			v.s.exec(fmt.Sprintf("INSERT INTO %s (id, v) VALUES (%d, %s)", tb.name, j, val))
		}
		for _, row := range v.s.rows("SELECT v FROM " + tb.name + " ORDER BY id") {
			tb.text = append(tb.text, row[0])
		}
		if !strings.Contains(c.def, "GENERATED") {
			v.s.exec("UPDATE " + tb.name + " SET id = id + 1000")
			v.s.exec("DELETE FROM " + tb.name)
		}
	}
	v.s.writeEndMarker()
	readUntilEndMarker(v.t, v.s.open(v.t, from, 1001), func(e *event.Event) {
		if r, ok := e.Body.(*event.Rows); ok && r.Table.Database == v.db && v.tables[r.Table.Name] != nil {
			v.checkOriginalRows(r)
		}
	})
	from = v.s.position()
	for _, tb := range v.tables {
		v.insertCopies(tb)
	}
	v.s.writeEndMarker()
	readUntilEndMarker(v.t, v.s.open(v.t, from, 1001), func(e *event.Event) {
		if r, ok := e.Body.(*event.Rows); ok && r.Table.Database == v.db {
			v.checkCopiedRows(r)
		}
	})
}

// define supplies t with column definitions from information_schema.
func (v *valueChecker) define(t *event.Table) {
	defs := []event.Definition{}
	for _, row := range v.s.rows(
		"SELECT column_name, column_type, character_set_name FROM information_schema.columns WHERE table_schema = '" +
			t.Database +
			"' AND table_name = '" + t.Name + "' ORDER BY ordinal_position") {
		defs = append(defs, event.Definition{Name: row[0].String(), Type: row[1].String(), Charset: row[2].String()})
	}
	if err := t.Define(defs); err != nil {
		v.t.Error(err)
	}
}

// checkOriginalRows checks the events of the original statements.
func (v *valueChecker) checkOriginalRows(r *event.Rows) {
	tb := v.tables[r.Table.Name]
	if !v.full && r.Table.Columns[1].Name == "" || tb.define {
		v.define(r.Table)
	}
	for r.Next() {
		for _, row := range []*event.Row{r.Before(), r.After()} {
			if row != nil {
				v.compare(tb, r, row)
			}
		}
		tb.seen[r.Change]++
	}
	if err := r.Err(); err != nil {
		v.t.Fatal(err)
	}
}

func (v *valueChecker) compare(tb *table, r *event.Rows, row *event.Row) {
	t := v.t
	idText, err := row.AppendText(nil, 0)
	var id int
	if _, e := fmt.Sscan(string(idText), &id); e != nil || err != nil {
		t.Fatalf("%s: id %q, %v", tb.def, idText, err)
	}
	id %= 1000
	text, err := row.AppendText(nil, 1)
	if err != nil {
		t.Errorf("%s, %s: text: %v", tb.def, r.Change, err)
	}
	if want := tb.text[id]; row.IsNull(1) != want.IsNull() || string(text) != want.String() &&
		(v.full || !tb.encoded) && (!v.full || !tb.literalOnly) {
		t.Errorf("%s, %s: text %.100q (%.60x), SELECT returns %.100q (%.60x); raw %.60x",
			tb.def, r.Change, text, text, want, want, row.Raw(1))
	}
	sql, err := row.AppendLiteral(nil, 1)
	if err != nil {
		t.Errorf("%s, %s: literal: %v", tb.def, r.Change, err)
	}
	if r.Change == event.Insert {
		tb.raw, tb.sql = append(tb.raw, hex.EncodeToString(row.Raw(1))), append(tb.sql, string(sql))
	} else if hex.EncodeToString(row.Raw(1)) != tb.raw[id] {
		t.Errorf("%s: %s bytes differ from the insert: %.60x", tb.def, r.Change, row.Raw(1))
	}
}

// insertCopies inserts the generated literals on the same server and on a server of the other
// flavor.
func (v *valueChecker) insertCopies(tb *table) {
	generated := strings.Contains(tb.def, "GENERATED")
	if len(tb.sql) != len(tb.text) ||
		!generated && (tb.seen[event.Update] != len(tb.text) || tb.seen[event.Delete] != len(tb.text)) {
		v.t.Errorf("%s: received %v rows, want %d", tb.def, tb.seen, len(tb.text))
	}
	if generated {
		return
	}
	for i, sql := range tb.sql {
		stmt := fmt.Sprintf("INSERT INTO copy_%s (id, v) VALUES (%d, %s)", tb.name, i, sql)
		if _, err := v.s.conn.Exec(v.t.Context(), stmt); err != nil {
			v.t.Errorf("%s: %.200s: %v", tb.def, stmt, err)
		}
	}
	if tb.sameFlavorOnly || tb.flavor != "" && !strings.HasPrefix(tb.def, "JSON") || tb.flavor == onlyMariaDB {
		return
	}
	v.other.exec("CREATE TABLE " + tb.name + " (id INT PRIMARY KEY, v " + tb.def + ")")
	for i, sql := range tb.sql {
		stmt := fmt.Sprintf("INSERT INTO %s (id, v) VALUES (%d, %s)", tb.name, i, sql)
		if _, err := v.other.conn.Exec(v.t.Context(), stmt); err != nil {
			v.t.Errorf("%s in %s: %.200s: %v", tb.def, v.other.Flavor, stmt, err)
		}
	}
	for i, row := range v.other.rows("SELECT v FROM " + tb.name + " ORDER BY id") {
		if got, want := row[0], tb.text[i]; got.IsNull() != want.IsNull() || got.String() != want.String() {
			v.t.Errorf("%s: %.100s stores %.100q in %s, not %.100q", tb.def, tb.sql[i], got, v.other.Flavor, want)
		}
	}
}

// checkCopiedRows compares the binlog bytes of the copies with those of the originals.
func (v *valueChecker) checkCopiedRows(r *event.Rows) {
	tb := v.tables[strings.TrimPrefix(r.Table.Name, "copy_")]
	for r.Next() {
		row := r.After()
		id := 0
		if !v.full {
			v.define(r.Table)
		}
		for shift, b := range row.Raw(0) {
			id |= int(b) << (8 * shift)
		}
		if r.Table.Columns[1].Kind() == value.KindJSON {
			// The precision of decimals may differ, but their values must not.
			if sql, err := row.AppendLiteral(nil, 1); err != nil || string(sql) != tb.sql[id] {
				v.t.Errorf("%s: %.200s stores %.200s, %v", tb.def, tb.sql[id], sql, err)
			}
			continue
		}
		if got := hex.EncodeToString(row.Raw(1)); got != tb.raw[id] {
			v.t.Errorf("%s: %.200s stores %.100s, not %.100s", tb.def, tb.sql[id], got, tb.raw[id])
		}
	}
	if err := r.Err(); err != nil {
		v.t.Fatal(err)
	}
}
