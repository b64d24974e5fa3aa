package tailer_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSnapshotsAcrossRotations checks the positions of snapshots on a MariaDB server whose binlog
// rotates every few transactions.
func TestSnapshotsAcrossRotations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := start(t, servers.StartWith(t, servers.MariaDB, servers.Options{Extra: []string{"max_binlog_size = 4096"}}))
	s.run("CREATE TABLE shop.note (id BIGINT AUTO_INCREMENT PRIMARY KEY, body TEXT)")
	before := s.lastSequenceNumber(s.conn, "@@GLOBAL.gtid_binlog_pos")
	// Every later transaction inserts one row, so a position determines the number of rows.
	rowsAt := func(conn *client.Conn, at event.Coordinates) int {
		return s.lastSequenceNumber(conn, fmt.Sprintf("BINLOG_GTID_POS('%s', %d)", at.File, at.Offset)) - before
	}
	rowsSeen := func(conn *client.Conn) int { return s.number(conn, "SELECT COUNT(*) FROM shop.note") }

	t.Log("a commit rotates the binlog and then waits for its ACK")
	s.run("SET GLOBAL rpl_semi_sync_master_wait_point=AFTER_SYNC, rpl_semi_sync_master_timeout=1000000000",
		"SET GLOBAL rpl_semi_sync_master_wait_no_slave=ON, rpl_semi_sync_master_enabled=ON")
	writer, written := s.dial(), make(chan error, 1)
	go func() {
		_, err := writer.Exec(context.Background(), "INSERT INTO shop.note (body) VALUES (REPEAT('x', 5000))")
		written <- err
	}()
	s.await("the commit waits", func() bool {
		return s.number(s.conn, "SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS "+
			"WHERE VARIABLE_NAME = 'Rpl_semi_sync_master_wait_sessions'") == 1
	})
	snapshots := tailer.NewSnapshots(s.conn)
	var trusting *tailer.AckCheck
	mark, err := trusting.Mark(t.Context(), snapshots)
	if err != nil {
		t.Fatal(err)
	}
	if got := rowsAt(s.conn, mark); got > 0 {
		t.Errorf("the mark %v lies after a transaction that is not committed", mark)
	}
	s.run("SET GLOBAL rpl_semi_sync_master_enabled=OFF")
	if err := <-written; err != nil {
		t.Fatal(err)
	}

	check := func() {
		at, err := snapshots.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if seen, logged := rowsSeen(s.conn), rowsAt(s.conn, at); seen != logged {
			t.Errorf("the snapshot sees %d rows, but %d were inserted before its position %v", seen, logged, at)
		}
		s.run("COMMIT")
	}
	check()

	t.Log("concurrent commits of random sizes")
	s.run("SET GLOBAL max_binlog_size = 32768")
	random := testenv.Rand(t)
	var writers sync.WaitGroup
	for range 4 {
		conn, sizes := s.dial(), random.Perm(300)
		writers.Go(func() {
			for _, size := range sizes {
				insert := fmt.Sprintf("INSERT INTO shop.note (body) VALUES (REPEAT('x', %d))", 20*size)
				if _, err := conn.Exec(t.Context(), insert); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	finished := make(chan struct{})
	go func() {
		writers.Wait()
		close(finished)
	}()
	defer func() { <-finished }()
	for isBusy := true; isBusy; check() {
		select {
		case <-finished:
			isBusy = false
		default:
		}
	}
}

// number returns the result of a query that selects one integer.
func (s *source) number(conn *client.Conn, query string) int {
	s.t.Helper()
	_, rows, err := conn.QueryAll(s.t.Context(), query)
	if err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	n, err := strconv.Atoi(rows[0][0].String())
	if err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	return n
}

// lastSequenceNumber evaluates an expression that gives a MariaDB position with at most one domain.
func (s *source) lastSequenceNumber(conn *client.Conn, position string) int {
	s.t.Helper()
	return s.number(conn, "SELECT SUBSTRING_INDEX(CONCAT('0-0-0', "+position+"), '-', -1)")
}
