package binlog_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRealFiles checks that the metadata read from real binlog files matches what the servers
// report.
func TestRealFiles(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx := t.Context()
		conn, err := client.Dial(ctx, client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		query := func(sql string) string {
			_, rows, err := conn.QueryAll(ctx, sql)
			if err != nil {
				t.Fatal(err)
			}
			return rows[0][0].String()
		}
		for _, sql := range []string{
			"CREATE DATABASE d", "CREATE TABLE d.t (a INT PRIMARY KEY, b LONGTEXT)",
			"INSERT INTO d.t VALUES (1, REPEAT('x', 200000))", "FLUSH BINARY LOGS",
			"INSERT INTO d.t VALUES (2, 'y'), (3, 'z')", "DELETE FROM d.t",
		} {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		first, second := head(t, s.DataDir(), "binlog.000001"), head(t, s.DataDir(), "binlog.000002")
		if first.InUse || !second.InUse {
			t.Errorf("in use: %v and %v", first.InUse, second.InUse)
		}
		if s.Flavor == servers.MySQL {
			executed, err := gtid.ParseSet(query("SELECT @@GLOBAL.gtid_executed"))
			if err != nil || !first.Before.Empty() || second.Before.Count() != executed.Count()-2 ||
				!executed.Contains(second.Before) {
				t.Errorf("before: %v and %v of %v (%v)", first.Before, second.Before, executed, err)
			}
			return
		}
		state, err := gtid.ParseTriples(query("SELECT @@GLOBAL.gtid_binlog_state"))
		if err != nil || len(state) != 1 || len(first.State) != 0 || len(second.State) != 1 ||
			second.State[0].Seq != state[0].Seq-2 {
			t.Fatalf("before: %v and %v of %v (%v)", first.State, second.State, state, err)
		}
		content, err := os.ReadFile(filepath.Join(s.DataDir(), "binlog.000002"))
		if err != nil {
			t.Fatal(err)
		}
		list, err := binlog.Transactions(bytes.NewReader(content), 0)
		if err != nil || len(list) != 2 || list[1].GTID != state[0] || list[0].End != list[1].Start ||
			list[1].End != int64(len(content)) {
			t.Errorf("transactions: %v, %v; the file has %d bytes", list, err, len(content))
		}
		later, err := binlog.Transactions(bytes.NewReader(content), list[0].Start+1)
		if err != nil || len(later) != 1 || later[0] != list[1] {
			t.Errorf("transactions after the first: %v, %v", later, err)
		}
		// A crash can truncate the file at any offset. Most of this file is a single row, so
		// offsets in the middle are only sampled.
		const every, stride = 1 << 10, 997
		for n := 0; n < len(content); n++ {
			if n > every && n+stride < len(content)-every {
				n += stride
			}
			short, err := binlog.Transactions(bytes.NewReader(content[:n]), 0)
			if n >= 4 && err != nil {
				t.Fatalf("the first %d bytes: %v", n, err)
			}
			for i, tr := range short {
				if tr.GTID != list[i].GTID || tr.Start != list[i].Start || tr.End > int64(n) {
					t.Fatalf("the first %d bytes: %v", n, short)
				}
			}
		}
	})
}

func head(t *testing.T, dir, name string) binlog.Head {
	t.Helper()
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	h, err := binlog.ReadHead(f)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// event builds an event without a checksum.
func event(kind byte, body ...byte) []byte {
	b := make([]byte, 19, 19+len(body))
	b[4] = kind
	binary.LittleEndian.PutUint32(b[9:], uint32(19+len(body)))
	return append(b, body...)
}

// format builds a format description event with checksums disabled.
func format() []byte { return event(15, make([]byte, 5)...) }

func TestBadFiles(t *testing.T) {
	join := func(parts ...[]byte) []byte { return bytes.Join(parts, nil) }
	magic := []byte("\xfebin")
	for name, tt := range map[string]struct {
		file []byte
		want error
	}{
		"empty":                     {nil, binlog.ErrFormat},
		"not a binlog":              {[]byte("PK\x03\x04 and more"), binlog.ErrFormat},
		"magic number only":         {magic, binlog.ErrFormat},
		"encrypted by MySQL":        {[]byte("\xfdbin"), binlog.ErrEncrypted},
		"encrypted by MariaDB":      {join(magic, format(), event(164)), binlog.ErrEncrypted},
		"wrong first event":         {join(magic, event(2)), binlog.ErrFormat},
		"zero event size":           {join(magic, format(), make([]byte, 19)), binlog.ErrFormat},
		"short format description":  {join(magic, event(15, 0)), binlog.ErrFormat},
		"GTID list without a count": {join(magic, format(), event(163, 1)), binlog.ErrFormat},
		"truncated GTID list":       {join(magic, format(), event(163, 2, 0, 0, 0, 9)), binlog.ErrFormat},
		"invalid GTID set":          {join(magic, format(), event(35, 9)), gtid.ErrSyntax},
	} {
		if h, err := binlog.ReadHead(bytes.NewReader(tt.file)); !errors.Is(err, tt.want) {
			t.Errorf("%s: %+v, error %v, want %v", name, h, err, tt.want)
		}
	}
}

func FuzzTransactions(f *testing.F) {
	f.Add([]byte("\xfebin"))
	f.Add(bytes.Join([][]byte{
		[]byte("\xfebin"), format(), event(162, make([]byte, 13)...), event(16, make([]byte, 8)...), event(3),
	}, nil))
	f.Fuzz(func(t *testing.T, file []byte) {
		_, _ = binlog.ReadHead(bytes.NewReader(file)) // must not panic or hang
		list, _ := binlog.Transactions(bytes.NewReader(file), 0)
		for i, tr := range list {
			if tr.Start >= tr.End || tr.End > int64(len(file)) || i > 0 && tr.Start < list[i-1].End {
				t.Fatalf("transactions %v of %d bytes", list, len(file))
			}
		}
	})
}
