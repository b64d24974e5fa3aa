package tailer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fileSource is a MySQL server without GTIDs, and a consumer of its binlog. The consumer has only
// the privileges of replication.
type fileSource struct {
	*servers.External
	t    *testing.T
	root *client.Conn
	hub  *dump.Hub
	ids  atomic.Uint32
	// at is the consumer's position, and rows the number of inserted rows that it has seen.
	at   gtid.Position
	rows int
}

func (s *fileSource) connect(ctx context.Context) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{Addr: s.Addr, User: "reader"})
}

func (s *fileSource) dial(user string) *client.Conn {
	s.t.Helper()
	c, err := client.Dial(s.t.Context(), client.Config{Addr: s.Addr, User: user})
	s.check(err)
	s.t.Cleanup(func() { c.Close() })
	return c
}

func (s *fileSource) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *fileSource) run(statements ...string) {
	s.t.Helper()
	s.check(s.root.ExecAll(s.t.Context(), statements...))
}

func (s *fileSource) value(query string) string {
	s.t.Helper()
	_, rows, err := s.root.QueryAll(s.t.Context(), query)
	s.check(err)
	return rows[0][0].String()
}

func (s *fileSource) position() gtid.Position {
	s.t.Helper()
	c := s.dial("reader")
	defer c.Close()
	p, err := tailer.Position(s.t.Context(), c)
	s.check(err)
	return p
}

func (s *fileSource) open(from gtid.Position) (*tailer.Tailer[int], error) {
	return tailer.Open(s.t.Context(), tailer.Config[int]{
		Dial: s.connect, From: from, ServerID: 100 + s.ids.Add(1), Hub: s.hub, ReadAhead: 64 << 10,
		Decode: func(n int, rows *event.Rows) (int, int, error) {
			for rows.Next() {
				n++
			}
			return n, 1, rows.Err()
		},
	})
}

// readTo consumes the binlog with a new tailer until its position is exactly want. Each row must be
// visible by the time that it is delivered.
func (s *fileSource) readTo(want func() gtid.Position) {
	s.t.Helper()
	tl, err := s.open(s.at)
	s.check(err)
	defer tl.Close()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	end := want()
	tl.StopOutside(end)
	tracker := tailer.NewTracker(s.at)
	for gtid.Compare(s.at, end) != gtid.Equal {
		txns, err := tl.Next(ctx)
		if err != nil {
			s.t.Fatalf("at %s, before %s: %v", tailer.Describe(s.at), tailer.Describe(end), err)
		}
		for _, txn := range txns {
			s.rows += txn.Rows
			if !txn.More {
				tracker.Add(txn.ID)
			}
		}
		s.at, err = tracker.Position()
		s.check(err)
		if s.value(fmt.Sprintf("SELECT COUNT(*) >= %d FROM shop.item", s.rows)) != "1" {
			s.t.Fatalf("%d rows were delivered, but fewer are visible", s.rows)
		}
	}
}

func (s *fileSource) wantAllRows() {
	s.t.Helper()
	s.readTo(s.position)
	if n := s.value("SELECT COUNT(*) FROM shop.item"); n != fmt.Sprint(s.rows) {
		s.t.Fatalf("%d rows were delivered, but the table has %s", s.rows, n)
	}
}

func (s *fileSource) wantFailure(from gtid.Position, want error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	tl, err := s.open(from)
	if err == nil {
		defer tl.Close()
	}
	for err == nil {
		_, err = tl.Next(ctx)
	}
	if !errors.Is(err, want) {
		s.t.Errorf("from %s: %v, want %v", tailer.Describe(from), err, want)
	}
}

// write starts sessions that insert rows until they fail or stop is called.
func (s *fileSource) write(sessions int) (stop func()) {
	var wg sync.WaitGroup
	var stopped atomic.Bool
	for range sessions {
		c := s.dial("root")
		wg.Go(func() {
			for err := error(nil); err == nil && !stopped.Load(); {
				_, err = c.Exec(s.t.Context(), "INSERT INTO shop.item VALUES (), ()")
			}
		})
	}
	stop = func() {
		stopped.Store(true)
		wg.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

func TestFilePositions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEachSource(t, func(t *testing.T, binary string) {
		if servers.FlavorOf(binary) == servers.MariaDB {
			return // it always has GTIDs
		}
		s := &fileSource{External: servers.StartExternal(t, binary, "--gtid-mode=OFF"), t: t}
		s.root = s.dial("root")
		s.run("CREATE USER reader", "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader",
			"CREATE DATABASE shop", "CREATE TABLE shop.item (id INT AUTO_INCREMENT PRIMARY KEY, pad TEXT)")
		first := s.position()
		s.at = first
		end, err := dump.End(t.Context(), s.root)
		s.check(err)
		want := fmt.Sprintf("*%s:%d", strings.TrimPrefix(end.File, "binlog"), end.Offset)
		if got := tailer.Describe(first); got != want {
			t.Errorf("the position is described as %s, want %s", got, want)
		}

		t.Log("an idle server, a transaction in parts, a compressed one and DDL")
		s.run("FLUSH BINARY LOGS", "FLUSH BINARY LOGS")
		s.wantAllRows()
		s.run("INSERT INTO shop.item (pad) VALUES (REPEAT('x', 9000))" + strings.Repeat(", (REPEAT('x', 9000))", 30))
		s.run("/*!80020 SET binlog_transaction_compression = ON */", "INSERT INTO shop.item VALUES (), ()",
			"CREATE TABLE shop.other (id INT)")
		s.wantAllRows()

		t.Log("commits that are in the binlog long before they are visible, with and without a hub")
		s.run("SET GLOBAL sync_binlog = 0, GLOBAL binlog_group_commit_sync_delay = 20000")
		stop := s.write(8)
		for round := range 20 {
			if round == 10 {
				s.hub = tailer.NewHub(s.connect, func() uint32 { return 100 + s.ids.Add(1) })
			}
			if round%7 == 6 {
				s.run("FLUSH BINARY LOGS")
			}
			// The end of the binlog is not visible yet, so only the tailer can hold it back.
			s.readTo(func() gtid.Position {
				files, end, err := dump.ReadFiles(t.Context(), s.root)
				s.check(err)
				p, err := files.Position(end)
				s.check(err)
				return p
			})
			end := s.position()
			visible := s.value("SELECT COUNT(*) FROM shop.item")
			s.readTo(func() gtid.Position { return end })
			if s.value(fmt.Sprint("SELECT ", visible, " >= ", s.rows)) != "1" {
				t.Fatalf("a position has %d rows, of which %s were visible", s.rows, visible)
			}
		}
		stop()
		s.wantAllRows()

		t.Log("a tailer that joins the hub at once")
		s.readTo(func() gtid.Position {
			s.run("INSERT INTO shop.item VALUES ()")
			return s.position()
		})

		t.Log("a crash under load")
		s.run("SET GLOBAL sync_binlog = 1, GLOBAL binlog_group_commit_sync_delay = 0")
		stop = s.write(4)
		for before := s.rows; s.rows < before+200; {
			s.readTo(s.position)
		}
		s.Crash()
		stop()
		s.Restart()
		s.root = s.dial("root")
		s.wantAllRows()

		t.Log("positions that the server does not have")
		place, _ := dump.PlaceOf(first)
		forge := func(sid gtid.SID, file, offset uint64) gtid.Position {
			p, err := gtid.Parse(gtid.MySQL, fmt.Sprintf("%s:1-%d", sid, file<<40|offset))
			s.check(err)
			return p
		}
		other := place.SID
		other.UUID[15]++
		s.wantFailure(forge(other, place.File, place.Offset), dump.ErrDiverged)
		s.wantFailure(forge(place.SID, 999, 4), dump.ErrDiverged)
		s.wantFailure(forge(place.SID, place.File, 1<<30), dump.ErrDiverged)
		end, err = dump.End(t.Context(), s.root)
		s.check(err)
		for s.value("SHOW BINARY LOGS") != end.File { // a dump thread that has yet to end keeps its file
			s.run("PURGE BINARY LOGS TO '" + end.File + "'")
		}
		s.wantFailure(first, dump.ErrPurged)

		t.Log("GTIDs are turned on, and off again")
		s.run("SET GLOBAL gtid_mode = OFF_PERMISSIVE")
		if _, err := tailer.Position(t.Context(), s.root); err == nil {
			t.Error("a server whose gtid_mode is changing has a position")
		}
		s.run("SET GLOBAL gtid_mode = ON_PERMISSIVE", "SET GLOBAL gtid_mode = ON")
		s.wantFailure(s.at, dump.ErrDiverged)
		s.run("INSERT INTO shop.item VALUES ()")
		s.wantFailure(s.at, dump.ErrDiverged)
		withGTIDs := s.position()
		s.run("SET GLOBAL gtid_mode = ON_PERMISSIVE", "SET GLOBAL gtid_mode = OFF_PERMISSIVE",
			"SET GLOBAL gtid_mode = OFF", "INSERT INTO shop.item VALUES ()")
		s.wantFailure(withGTIDs, dump.ErrDiverged)
	})
}
