package store

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func statement(text string) *changev1.Statement {
	return &changev1.Statement{Database: new("shop"), Text: []byte(text)}
}

func TestEvents(t *testing.T) {
	eachFlavor(t, func(fx *fixture) {
		ctx, l := fx.t.Context(), fx.open()
		fx.must(l.AppendStatement(ctx, committed, statement("CREATE TABLE a (id INT)")))
		fx.must(l.AppendRows(ctx, committed, rowsOf()))
		fx.must(l.AppendRows(ctx, committed, rowsOf(fx.insert("a", 0))))
		fx.must(l.AppendRows(ctx, committed, rowsOf(fx.insert("a", 7, 1, 2, 3), fx.insert("b", 8, 1))))
		if _, isVisible := l.Summary(); isVisible || l.Buffered() == 0 {
			fx.t.Fatalf("before the flush, visible is %v and %d bytes are buffered", isVisible, l.Buffered())
		}
		_, err := l.Flush(ctx, checkpointAt(2))
		fx.must(err)
		if got := fx.decode(l).contents; !slices.Equal(got, []string{"CREATE TABLE a (id INT)", "a:7"}) {
			fx.t.Errorf("the log has %q", got)
		}
	})
}

// TestTransactionLength passes each length at which the GTID event needs more bytes for it.
func TestTransactionLength(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	l := fx.open()
	for size := 130; size < 160; size++ {
		fx.must(l.AppendStatement(t.Context(), committed, statement(strings.Repeat("x", size))))
	}
	fx.mustCommit(l, 0)
	d := fx.decode(l)
	overhead := int(d.gtids[len(d.gtids)-1].offset)
	summary, _ := l.Summary()
	overhead = int(summary.End.GetOffset()) - overhead
	for _, length := range []int{1 << 16, longLength} {
		for size := length - overhead - 4; size <= length-overhead; size++ {
			fx.mustCommit(l, size)
		}
	}
	fx.mustCommit(l, longLength, 1) // its offsets are set before its length is known
	fx.decode(l)
}

func TestServerVersion(t *testing.T) {
	fx := newFixture(t, "8.0.33")
	l := fx.open()
	for _, version := range []string{"8.0.33", "", "8.4.3", "8.4.3"} {
		fx.change(func(s *Settings) { s.ServerVersion = version })
		fx.mustCommit(l, 1)
	}
	if got := fx.wantNumbered(l).versions; !slices.Equal(got, []string{"8.0.33", "8.4.3"}) {
		t.Errorf("the files have the versions %q", got)
	}
	fx.change(func(s *Settings) { s.ServerVersion = mariaDBVersion })
	if err := l.Maintain(t.Context()); !errcode.Has(err, errcode.RefusedByState) {
		t.Errorf("another flavor gives %v", err)
	}
}

func TestTableIDs(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	l := fx.open()
	l.w.lastTableID = reservedTableBits - 2
	for _, table := range []string{"a", "b", "", "c", "a", "", "b"} {
		if table == "" {
			l = fx.open()
			continue
		}
		_, err := fx.commit(t.Context(), l, table, 1)
		fx.must(err)
	}
	fx.wantNumbered(l) // the decoder would skip the rows of a reserved ID
}

// TestServerTools has the flavor's own tool verify the files, and a real server apply its output.
func TestServerTools(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		fx := newFixture(t, s.Version)
		fx.change(func(s *Settings) { s.MaxBytes = 100 << 20 })
		l := fx.open()
		for _, text := range []string{"CREATE DATABASE shop", "CREATE TABLE t (id INT NOT NULL, v LONGBLOB NOT NULL)"} {
			fx.must(l.AppendStatement(t.Context(), committed, statement(text)))
		}
		fx.mustCommit(l, 10, 20)
		fx.mustCommit(l, slices.Repeat([]int{1 << 20}, 20)...)
		fx.mustCommit(l, 30)
		args := []string{"--no-defaults", "--verify-binlog-checksum"}
		for i, events := range fx.decode(l).files {
			path := filepath.Join(t.TempDir(), mergedlog.FileName(uint32(i+1)))
			fx.must(os.WriteFile(path, append([]byte("\xfebin"), events...), 0o600))
			args = append(args, path)
		}

		names, position := []string{"mysqlbinlog", "mysql"}, "gtid_executed"
		if s.Flavor == servers.MariaDB {
			names, position = []string{"mariadb-binlog", "mariadb"}, "gtid_binlog_pos"
		}
		run := func(name string, input []byte, args ...string) []byte {
			path, err := s.Binary().Tool(name)
			fx.must(err)
			var complaints bytes.Buffer
			cmd := exec.CommandContext(t.Context(), path, args...)
			cmd.Stdin = bytes.NewReader(input)
			cmd.Stderr = &complaints
			out, err := cmd.Output()
			if err != nil || complaints.Len() > 0 {
				t.Fatalf("%s: %v: %.500s", name, err, &complaints)
			}
			return out
		}
		client := []string{"--no-defaults", "-uroot", "-N", "--max-allowed-packet=1G", "--socket=" + s.Socket}
		run(names[1], run(names[0], nil, args...), client...)
		query := "SELECT COUNT(*), SUM(LENGTH(v)), @@GLOBAL." + position + " FROM shop.t"
		got := string(run(names[1], []byte(query), client...))
		summary, _ := l.Summary()
		hasRows := strings.HasPrefix(got, fmt.Sprint("23\t", 20<<20+60, "\t"))
		if !hasRows || !strings.Contains(got, summary.GTIDs) || len(summary.Files) != 2 {
			t.Errorf("after %d files up to %s, the server has %q", len(summary.Files), summary.GTIDs, got)
		}
	})
}

func TestStatusVariables(t *testing.T) {
	const mode = "\x01\x01\x02\x03\x04\x05\x06\x07\x08"
	const invoker, xid = "\x0b\x03ann\x01%", "\x2a\x00\x00\x00\x00\x00\x00\x00"
	for _, tt := range []struct{ name, given, want string }{
		{"none", "", ""},
		{"MySQL", mode + invoker + "\x0c\x02db_1\x00db_2\x00\x11shardxid\x12\xff\x00",
			mode + invoker + "\x0c\xfe\x11" + xid + "\x12\xff\x00"},
		{"MariaDB", mode + "\x81shardxid\x83\x01abcd", mode + "\x81" + xid + "\x83\x01abcd"},
		{"unknown code", mode + "\x63\x11shardxid", mode + "\x63\x11shardxid"},
		{"truncated", mode + "\x11shard", mode + "\x11shard"},
	} {
		if got := string(logVariables(t, []byte(tt.given))); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

// logVariables returns the status variables that a statement has as transaction 42.
func logVariables(t *testing.T, variables []byte) []byte {
	e, err := newEncoder(&topov1.MergedBinlog{Uuid: new(testUUID)}, mysqlVersion)
	if err != nil {
		t.Fatal(err)
	}
	query, err := e.statementEvent(&changev1.Statement{Text: []byte("text"), StatusVariables: variables}, 42)
	if err != nil {
		t.Fatal(err)
	}
	body, err := event.ParseBody(event.Header{Type: query.kind}, slices.Concat(query.head, query.tail))
	if err != nil || string(body.(*event.Query).Text) != "text" {
		t.Fatalf("the event has %v, %v", body, err)
	}
	return body.(*event.Query).StatusVariables
}

func FuzzStatusVariables(f *testing.F) {
	f.Add([]byte("\x01\x01\x02\x03\x04\x05\x06\x07\x08\x0b\x03ann\x01%\x0c\x01db\x00\x11shardxid\x83\x01abcd"))
	f.Fuzz(func(t *testing.T, variables []byte) {
		variables = variables[:min(len(variables), math.MaxUint16)]
		given, logged := event.ParseSettings(variables), event.ParseSettings(logVariables(t, variables))
		if logged.SQLMode != given.SQLMode || !bytes.Equal(logged.TimeZone, given.TimeZone) {
			t.Fatalf("%+v has become %+v", given, logged)
		}
	})
}
