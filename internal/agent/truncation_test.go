package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestTruncatedCommitSavedAfterRepromotion restarts a former MariaDB primary as a replica, which
// truncates an unacknowledged commit from its binlog. The server is promoted again before the
// binlog is compared with a primary, so it reuses the commit's GTID. The commit must still be saved
// to a file.
func TestTruncatedCommitSavedAfterRepromotion(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s, a := startShardWithPrimary(t, servers.MariaDB, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	b, c := s.tablets[1], s.tablets[2]
	for _, m := range []*member{b, c} {
		if _, err := m.client.StopReceiver(t.Context(),
			connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)})); err != nil {
			t.Fatal(err)
		}
	}
	conn, err := s.app(a, "shop")
	if err != nil {
		t.Fatal(err)
	}
	commitErr := make(chan error, 1)
	go func() {
		defer conn.Close()
		commitErr <- exec(context.WithoutCancel(t.Context()), conn, "INSERT INTO t VALUES (2)")
	}()
	a.wait("the commit to wait", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetStuckCommits() > 0 })
	for _, m := range s.tablets {
		m.kill()
		if err := m.server().Kill(); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-commitErr; err == nil {
		t.Error("a commit succeeded without a semi-sync ACK")
	}
	s.setPrimary(2, b.cfg.Alias)
	a.start()
	a.wait("the server to restart and fail to reach its primary", func(st *tabletv1.FullStatus) bool {
		return st.GetServer().GetResponding() && st.GetPrimaryAlias() == b.cfg.Alias &&
			st.GetServer().GetLastError() != ""
	})
	s.setPrimary(3, a.cfg.Alias)
	a.wait("the server to become primary again", writable)
	if n := s.count(a); n != "1" {
		t.Errorf("it has %s rows", n)
	}
	a.wait("the truncated transactions to be saved", func(st *tabletv1.FullStatus) bool {
		return st.GetErrant().GetFiles() == 1
	})
	r, err := a.client.ListErrant(t.Context(), connect.NewRequest(&tabletv1.ListErrantRequest{}))
	if err != nil || len(r.Msg.GetFiles()) != 1 {
		t.Fatalf("the files: %v, %v", r, err)
	}
	checkSavedInsert(a, r.Msg.GetFiles()[0], "2")
}

// TestStalledBinlogComparisonDoesNotBlockOperations verifies that operations on a replica proceed
// while a read of its preserved binlog copies hangs.
func TestStalledBinlogComparisonDoesNotBlockOperations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := startShard(t, servers.MariaDB, 2)
	a, b := s.tablets[0], s.tablets[1]
	s.setPrimary(1, a.cfg.Alias)
	b.wait("replication", func(st *tabletv1.FullStatus) bool { return st.GetReplication().GetReceiver() == "Yes" })
	b.kill()
	kept, hung := createStalledBinlogCopies(t, b)
	b.start()
	var disk *os.File
	b.wait("the copies to be read", func(*tabletv1.FullStatus) (reads bool) {
		var err error
		disk, err = os.OpenFile(hung, os.O_WRONLY|unix.O_NONBLOCK, 0) // fails until the FIFO has a reader
		return err == nil
	})
	unblock := sync.OnceFunc(func() {
		if err := errors.Join(os.Remove(hung), disk.Close()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(unblock)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := b.client.StopReceiver(ctx,
		connect.NewRequest(&tabletv1.StopReceiverRequest{Term: proto.Uint64(1)})); err != nil {
		t.Errorf("operation during a stalled comparison: %v", err)
	}
	unblock()
	b.wait("the comparison to end", func(*tabletv1.FullStatus) bool {
		_, err := os.Stat(kept)
		return errors.Is(err, fs.ErrNotExist)
	})
}

// createStalledBinlogCopies creates two binlog copies that await comparison. One is longer than the
// server's binlog. The other is a FIFO, so reading it blocks.
func createStalledBinlogCopies(t *testing.T, m *member) (dir, hung string) {
	t.Helper()
	dir = filepath.Join(m.cfg.Dir, "errant", "recovering-20261121T150405.000000")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	log, err := os.ReadFile(filepath.Join(m.server().DataDir(), "binlog.000001"))
	if err != nil {
		t.Fatal(err)
	}
	unfinished := make([]byte, 1<<20) // an incomplete event, longer than the server's binlog will grow
	unfinished[4], unfinished[12] = 16, 1
	log = append(log, unfinished...)
	if err := os.WriteFile(filepath.Join(dir, "binlog.000001"), log, 0o600); err != nil {
		t.Fatal(err)
	}
	hung = filepath.Join(dir, "binlog.999999")
	if err := unix.Mkfifo(hung, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir, hung
}
