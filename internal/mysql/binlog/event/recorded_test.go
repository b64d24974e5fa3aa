package event_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// tenColumnTable is a typical application table. The benchmark also uses it.
const tenColumnTable = `CREATE TABLE ten (id BIGINT UNSIGNED PRIMARY KEY, account INT, name VARCHAR(40), mail VARCHAR(80), price DECIMAL(10,2), made DATETIME,
	changed TIMESTAMP(3) NULL, state ENUM('new','paid','sent'), gone TINYINT, score DOUBLE)`

// recordedStatements returns the statements that produced the recordings in testdata.
func recordedStatements(flavor string) []string {
	var rows []string
	for i := range 30 {
		rows = append(rows,
			fmt.Sprintf("(%d, %d, 'customer %d', 'customer%d@example.com', %d.%02d, '2024-02-%02d 12:34:%02d', "+
				"'2024-03-01 01:02:03.%03d', %d, 0, %d.5)",
				1<<40+i, i*1000, i, i, i*37, i, 1+i%28, i, i, 1+i%3, i))
	}
	out := []string{
		"SET time_zone='+00:00', sql_mode='', GLOBAL binlog_row_metadata=FULL",
		"CREATE DATABASE d CHARACTER SET utf8mb4", "USE d", tenColumnTable,
		"INSERT INTO ten VALUES " + strings.Join(rows, ", "),
		`CREATE TABLE types (id INT PRIMARY KEY, a VARCHAR(300) CHARACTER SET latin1, b BINARY(5), c CHAR(20), d DECIMAL(30,10), f FLOAT, t TIME(3), da DATE, y YEAR, s SET('a','b'), bits BIT(11),
			g GEOMETRY, j JSON, bl BLOB, u MEDIUMINT UNSIGNED, KEY (u))`,
		`INSERT INTO types VALUES (1, 'ä''\\', x'0100', ' x ', -12345.678, 1.5, '-12:34:56.789', '0000-00-00', 2024, 'a,b', 1025, ST_GeomFromText('POINT(1 2)'),
			'{"a": [1, -2.5, "x\\n", null, true], "b": {"c": 18446744073709551615}}', x'00ff', 16777215), (2, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)`,
		"UPDATE types SET u = 7, a = 'changed' WHERE id = 1", "DELETE FROM types WHERE id = 2",
		"XA START 'g','b'", "DELETE FROM types", "XA END 'g','b'", "XA PREPARE 'g','b'", "XA ROLLBACK 'g','b'",
	}
	if flavor == servers.MariaDB {
		return append(out, "CREATE TABLE own (id UUID, a INET6, z TEXT COMPRESSED)",
			"INSERT INTO own VALUES (UUID(), '::1', REPEAT('compressed ', 20))",
			"SET GLOBAL log_bin_compress=ON, GLOBAL log_bin_compress_min_len=10",
			"INSERT INTO own VALUES (NULL, NULL, REPEAT('again ', 20))")
	}
	return append(out, "INSERT INTO types (id, j) VALUES (3, JSON_ARRAY(CAST('2024-02-29' AS DATE), 1.50, x'00ff'))",
		"SET gtid_next='AUTOMATIC:tag'", "INSERT INTO types (id) VALUES (4)", "SET gtid_next=AUTOMATIC",
		"SET binlog_transaction_compression=ON, binlog_rows_query_log_events=ON",
		"INSERT INTO types (id, a) VALUES (5, REPEAT('compressed ', 20))")
}

// record runs the statements on a server and writes the resulting events to file, one per line.
func record(t *testing.T, flavor, file string) {
	s := servers.Start(t, flavor)
	dial := func() *client.Conn {
		c, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	c := dial()
	for _, sql := range recordedStatements(flavor) {
		if _, err := c.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%.200s: %v", sql, err)
		}
	}
	_, logs, err := c.QueryAll(t.Context(), "SHOW BINARY LOGS")
	if err != nil {
		t.Fatal(err)
	}
	c = dial()
	if _, err := c.Exec(t.Context(),
		"SET @master_binlog_checksum=@@global.binlog_checksum, @source_binlog_checksum=@@global.binlog_checksum, "+
			"@mariadb_slave_capability=4"); err != nil {
		t.Fatal(err)
	}
	// Start at the first event, with flag 1 (stop at the end of the binlog) and server ID 9.
	p, err := c.Stream(t.Context(), wire.ComBinlogDump, []byte{4, 0, 0, 0, 1, 0, 9, 0, 0, 0},
		[]byte(logs[len(logs)-1][0].String()))
	if err != nil {
		t.Fatal(err)
	}
	var out []byte
	for {
		b, err := p.Next()
		if err != nil {
			t.Fatal(err)
		}
		if b[0] != 0 {
			break
		}
		out = append(hex.AppendEncode(out, b[1:]), '\n')
	}
	if err := os.WriteFile(file, out, 0o644); err != nil {
		t.Fatal(err)
	}
}

// load reads recorded events.
func load(t testing.TB, flavor string) [][]byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", flavor+".hex"))
	if err != nil {
		t.Fatal(err)
	}
	var out [][]byte
	for line := range bytes.Lines(text) {
		b, err := hex.DecodeString(string(bytes.TrimSpace(line)))
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, b)
	}
	return out
}

// describe prints an event and its rows in a form that is easy to diff.
func describe(w *bufio.Writer, e *event.Event) {
	fmt.Fprintf(w, "%d %d ", e.Type, e.Flags)
	switch b := e.Body.(type) {
	case *event.TableMap:
		fmt.Fprintf(w, "table %s.%s", b.Table.Database, b.Table.Name)
		for _, c := range b.Table.Columns {
			fmt.Fprintf(w, " %s:%d", c.Name, c.Kind())
		}
		fmt.Fprintln(w, "", b.Table.PrimaryKey)
	case *event.Rows:
		fmt.Fprintf(w, "%s %s last %v\n", b.Change, b.Table.Name, b.Last)
		for b.Next() {
			for _, row := range []*event.Row{b.Before(), b.After()} {
				if row == nil {
					continue
				}
				for i := range row.Len() {
					text, err := row.AppendText(nil, i)
					sql, err2 := row.AppendLiteral(nil, i)
					fmt.Fprintf(w, "\t%q %.200s", text, sql)
					if err2 == nil && !packed.IsLiteral(sql) {
						fmt.Fprint(w, " is no literal")
					}
					if err != nil || err2 != nil {
						fmt.Fprintf(w, " %v %v", err, err2)
					}
				}
				fmt.Fprintln(w)
			}
		}
		if b.Err() != nil {
			fmt.Fprintln(w, b.Err())
		}
	case *event.Query:
		fmt.Fprintf(w, "%s: %.60q mode %d charsets %d %d %d zone %s\n",
			b.Database, b.Text, b.SQLMode, b.Client, b.Connection, b.Server, b.TimeZone)
	case *event.Annotation:
		fmt.Fprintf(w, "text %.60q\n", b.Text)
	default:
		fmt.Fprintf(w, "%T %+v\n", b, b)
	}
}

// TestRecorded decodes streams recorded from real servers and compares the result with golden
// files.
func TestRecorded(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if golden.Rewriting() {
				record(t, flavor, filepath.Join("testdata", flavor+".hex"))
			}
			var got bytes.Buffer
			w := bufio.NewWriter(&got)
			d := event.NewDecoder()
			for _, payload := range load(t, flavor) {
				d.Feed(payload)
				for {
					e, err := d.Next()
					if err != nil {
						t.Fatal(err)
					}
					if e == nil {
						break
					}
					describe(w, e)
				}
			}
			w.Flush()
			golden.Check(t, filepath.Join("testdata", flavor+".txt"), got.String())
		})
	}
}

// TestChecksumDetectsCorruption flips a bit in one byte of an event at a time and expects
// ErrFormat.
func TestChecksumDetectsCorruption(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		events := load(t, flavor)
		for i, payload := range events[2:] {
			for at := range payload {
				d := event.NewDecoder()
				for _, before := range events[1 : i+2] {
					d.Feed(before)
					if _, err := d.Next(); err != nil {
						t.Fatal(err)
					}
				}
				b := bytes.Clone(payload)
				b[at] ^= 0x10
				d.Feed(b)
				if _, err := d.Next(); !errors.Is(err, event.ErrFormat) {
					t.Fatalf("%s: event %d of type %d with byte %d changed: %v", flavor, i+2, payload[4], at, err)
				}
				if at > 200 {
					break
				}
			}
		}
	}
}

// TestDefineRejectsAlteredTable passes definitions that do not match the table map.
func TestDefineRejectsAlteredTable(t *testing.T) {
	d := event.NewDecoder()
	var table *event.Table
	for _, payload := range load(t, servers.MySQL) {
		d.Feed(payload)
		e, err := d.Next()
		if err != nil {
			t.Fatal(err)
		}
		if m, ok := e.Body.(*event.TableMap); ok {
			table = m.Table
			break
		}
	}
	validDefs := func() []event.Definition {
		return []event.Definition{
			{"id", "bigint unsigned", ""}, {"account", "int", ""}, {"name", "varchar(40)", "utf8mb4"},
			{"mail", "varchar(80)", "utf8mb4"}, {"price", "decimal(10,2)", ""},
			{"made", "datetime", ""}, {"changed", "timestamp(3)", ""},
			{"state", "enum('new','paid','sent')", "utf8mb4"}, {"gone", "tinyint", ""}, {"score", "double", ""},
		}
	}
	if err := table.Define(validDefs()); err != nil {
		t.Error(err)
	}
	for i, wrong := range map[int]event.Definition{
		0: {"id", "bigint", ""}, 1: {"account", "bigint", ""}, 2: {"name", "int", ""},
		3: {"email", "varchar(80)", "utf8mb4"},
	} {
		defs := validDefs()
		defs[i] = wrong
		if err := table.Define(defs); err == nil {
			t.Errorf("%+v is accepted for column %d", wrong, i)
		}
	}
	if err := table.Define(validDefs()[1:]); err == nil {
		t.Error("nine definitions are accepted for ten columns")
	}
}

// frames encodes events as fuzzer input: length (4 bytes), type and body. It disables checksums in
// the format description so that mutated bytes reach the parsers.
func frames(payloads ...[]byte) []byte {
	const header, sum = 19, 4
	var out []byte
	for _, p := range payloads {
		body := bytes.Clone(p[header : len(p)-sum])
		if p[4] == 15 {
			body[len(body)-1] = 0
			body = append(body, 0, 0, 0, 0)
		}
		out = binary.LittleEndian.AppendUint32(out, uint32(len(body)))
		out = append(append(out, p[4]), body...)
	}
	return out
}

func FuzzDecode(f *testing.F) {
	for _, flavor := range servers.Flavors() {
		events := load(f, flavor)
		for i, p := range events[2:] {
			if p[4] == 19 {
				f.Add(frames(events[1], p, events[i+3]))
			} else {
				f.Add(frames(events[1], p))
			}
		}
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		d, l := event.NewDecoder(), event.NewLocator()
		var buf []byte
		for len(in) >= 5 {
			n := min(int(binary.LittleEndian.Uint32(in)), len(in)-5)
			p := make([]byte, 19, 19+n)
			p[0], p[4] = 1, in[4]
			binary.LittleEndian.PutUint32(p[9:], uint32(19+n))
			p = append(p, in[5:5+n]...)
			in = in[5+n:]
			if _, err := l.Advance(p); err != nil {
				requireSentinelError(t, err)
			}
			d.Feed(p)
			for {
				e, err := d.Next()
				if err != nil {
					requireSentinelError(t, err)
					return
				}
				if e == nil {
					break
				}
				if r, ok := e.Body.(*event.Rows); ok {
					buf = formatAllValues(t, r, buf)
				}
			}
		}
	})
}

// formatAllValues formats every value of every row as text and as a literal.
func formatAllValues(t *testing.T, r *event.Rows, buf []byte) []byte {
	for r.Next() {
		for _, row := range []*event.Row{r.Before(), r.After()} {
			if row == nil {
				continue
			}
			for i := range row.Len() {
				var err error
				buf, err = row.AppendText(buf[:0], i)
				requireSentinelError(t, err)
				buf, err = row.AppendLiteral(buf[:0], i)
				requireSentinelError(t, err)
			}
		}
	}
	requireSentinelError(t, r.Err())
	return buf
}

// requireSentinelError fails the test unless err is nil or wraps one of the package's sentinel
// errors.
func requireSentinelError(t *testing.T, err error) {
	if err != nil && !errors.Is(err, event.ErrFormat) && !errors.Is(err, event.ErrPartial) &&
		!errors.Is(err, event.ErrUndefined) {
		t.Fatal(err)
	}
}

// BenchmarkRows decodes ten-column rows in three modes: locating the values, formatting text and
// formatting literals.
func BenchmarkRows(b *testing.B) {
	for _, flavor := range servers.Flavors() {
		events := load(b, flavor)
		var table, rows []byte
		for i, p := range events {
			if p[4] == 19 && table == nil {
				table, rows = p, events[i+1]
			}
		}
		for _, mode := range []string{"find", "text", "literal"} {
			b.Run(flavor+"/"+mode, func(b *testing.B) {
				d := event.NewDecoder()
				d.Feed(events[1])
				if _, err := d.Next(); err != nil {
					b.Fatal(err)
				}
				b.ReportAllocs()
				n := 0
				var buf []byte
				for b.Loop() {
					for _, p := range [][]byte{table, rows} {
						d.Feed(p)
						e, err := d.Next()
						if err != nil {
							b.Fatal(err)
						}
						r, ok := e.Body.(*event.Rows)
						for ok && r.Next() {
							n++
							row := r.After()
							buf = buf[:0]
							for i := 0; i < row.Len() && mode != "find"; i++ {
								if mode == "text" {
									buf, err = row.AppendText(buf, i)
								} else {
									buf, err = row.AppendLiteral(buf, i)
								}
								if err != nil {
									b.Fatal(err)
								}
							}
						}
					}
				}
				b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "rows/s")
			})
		}
	}
}
