package binlogs_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// limit is the max_binlog_size of these tests.
const limit = 64 << 10

type fixture struct {
	t  *testing.T
	db *dba.DB
	fl *flavor.Flavor
	// copies is what the manager knows about the other holders of the transactions.
	copies  map[string]gtid.Position
	manager *binlogs.Manager
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// write commits a transaction of about the given size.
func (f *fixture) write(bytes int) {
	f.t.Helper()
	f.must(f.db.Exec(f.t.Context(), fmt.Sprintf("INSERT INTO d.t (pad) VALUES (REPEAT('x', %d))", bytes)))
}

func (f *fixture) files() []string {
	f.t.Helper()
	files, err := binlogs.List(f.t.Context(), f.db)
	f.must(err)
	return files.Paths
}

// currentSize returns the bytes that the server must read to find its own position.
func (f *fixture) currentSize() int64 {
	f.t.Helper()
	files := f.files()
	info, err := os.Stat(files[len(files)-1])
	f.must(err)
	return info.Size()
}

func (f *fixture) position() gtid.Position {
	f.t.Helper()
	state, err := repl.ReadState(f.t.Context(), f.db, f.fl)
	f.must(err)
	position, err := gtid.Parse(f.fl.Kind(), *state.Executed)
	f.must(err)
	return position
}

func TestManager(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, name := range servers.Flavors() {
		t.Run(name, func(t *testing.T) {
			server := servers.StartWith(t, name, servers.Options{ServerID: 1})
			f := &fixture{t: t, db: dba.Open(dba.Config{Network: "unix", Addr: server.Socket, User: "root"})}
			defer f.db.Close()
			var err error
			f.fl, _, err = flavor.Detect(server.Version)
			f.must(err)
			f.manager = binlogs.New(binlogs.Config{
				DB: f.db, Log: slog.New(slog.DiscardHandler),
				Copies: func(context.Context) (map[string]gtid.Position, error) { return f.copies, nil },
			})
			f.must(f.db.Exec(t.Context(), "CREATE DATABASE d",
				"CREATE TABLE d.t (id INT AUTO_INCREMENT PRIMARY KEY, pad LONGBLOB)"))
			checkFileSize(f)
			checkFreeSpace(f)
		})
	}
}

// checkFileSize verifies that neither an old large file nor a huge transaction leaves a source much
// to search.
func checkFileSize(f *fixture) {
	f.write(20 * limit)
	if size := f.currentSize(); size < 20*limit {
		f.t.Fatalf("the file has only %d bytes before the limit is set", size)
	}
	f.must(f.manager.LimitFileSize(f.t.Context(), limit))
	for _, bytes := range []int{1, 20 * limit} {
		f.write(bytes)
		if size := f.currentSize(); size >= limit {
			f.t.Errorf("after a transaction of %d bytes, the current file has %d", bytes, size)
		}
	}
	f.must(f.manager.LimitFileSize(f.t.Context(), 2*limit))
	res, err := f.db.Query(f.t.Context(), "SELECT @@GLOBAL.max_binlog_size")
	f.must(err)
	if got := res.Text(0, 0); got != fmt.Sprint(limit) {
		f.t.Errorf("a lower max_binlog_size was raised to %s", got)
	}
}

// checkFreeSpace verifies that only binlogs with a copy everywhere are purged, and no more than
// needed.
func checkFreeSpace(f *fixture) {
	needed := len(f.files()) // the lagging tablet lacks the current file and the later ones
	lagging := f.position()
	for range 10 {
		f.write(limit)
	}
	all := len(f.files())
	const everything = 1 << 40
	for _, step := range []struct {
		name     string
		other    gtid.Position
		missing  int64
		left     int
		obstacle string
	}{
		{"unknown position", gtid.Position{}, everything, all, "tablet b"},
		{"lagging tablet", lagging, everything, all - needed + 1, "tablet b"},
		{"little missing", f.position(), limit + limit/2, all - needed - 1, ""},
		{"all copied", f.position(), everything, 4, "only the newest"},
	} {
		f.copies = map[string]gtid.Position{"tablet a": f.position(), "tablet b": step.other}
		var err error
		// MariaDB keeps a file until InnoDB has flushed its transactions.
		f.must(retry.Poll(f.t.Context(), 100*time.Millisecond, func() (bool, error) {
			err = f.manager.FreeSpace(f.t.Context(), step.missing)
			return !strings.Contains(fmt.Sprint(err), "still using"), nil
		}))
		if (err == nil) != (step.obstacle == "") || !strings.Contains(fmt.Sprint(err), step.obstacle) {
			f.t.Errorf("%s: got %v, want the obstacle %q", step.name, err, step.obstacle)
		}
		if left := len(f.files()); left != step.left {
			f.t.Errorf("%s: %d of %d files are left, want %d", step.name, left, all, step.left)
		}
	}
}
