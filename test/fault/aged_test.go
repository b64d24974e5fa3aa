package fault

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// age is how much a cluster has been used.
type age struct {
	// dataMB is the size of the data, and binlogMB that of the changes that follow it.
	dataMB, binlogMB int
	tables           int
	// fillRowBytes is the padding of the one-row transactions that fill the current binlog file.
	// The smallest ones cost a source the most to search, and the test the most to write.
	fillRowBytes int
}

// selectedAge returns the age for this run. Only `make table` defaults to the full size.
func selectedAge(t *testing.T) age {
	t.Helper()
	a := age{dataMB: 20, binlogMB: 40, fillRowBytes: 20_000}
	if measuring() {
		a = age{dataMB: 2000, binlogMB: 900}
	}
	for name, setting := range map[string]*int{
		"PELORUS_AGED_DATA_MB": &a.dataMB, "PELORUS_AGED_BINLOG_MB": &a.binlogMB, "PELORUS_AGED_TABLES": &a.tables,
	} {
		text := os.Getenv(name)
		if text == "" {
			continue
		}
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 {
			t.Fatalf("%s is %q, want a number", name, text)
		}
		*setting = n
	}
	return a
}

const (
	// maxAgedRounds limits the rounds, because each fills a binlog file with small transactions.
	maxAgedRounds = 10
	// bulkMB is the size of one transaction that ages a cluster. It consists of 1 MB rows.
	bulkMB = 4
	// fillWriters is the number of sessions that fill a binlog file. They share flushes and ACKs.
	fillWriters = 16
)

// runAged kills the primary of a new cluster, ages that cluster, and then kills its primary while
// the binlog files are nearly full and readers block both appliers. It adds two rows to the table.
func runAged(t *testing.T, o site.Options) {
	lan.SkipIfUnsupported(t)
	a := selectedAge(t)
	o.ProductionTimeouts = long()
	// This is the servers' own default. The agents must not depend on their option file.
	o.ServerOptions = []string{"max_binlog_size = 1G"}
	s := newSiteFixture(t, o)
	crash := fault{
		name: "new: both_killed", inject: killAgentAndServer, wantNewPrimary: true, maxUnknown: 1, target: "2 s, 4 s",
		maxRounds: maxAgedRounds,
	}
	whenNew := s.runFault(crash)
	if t.Failed() {
		return
	}
	began := time.Now()
	s.waitBinlogLimit()
	s.grow(a)
	t.Logf("%s: aged after %.0f s", o.Flavor, time.Since(began).Seconds())
	crash.name = fmt.Sprintf("aged (%d MB of data, %d MB of changes, %d more tables): both_killed",
		a.dataMB, a.binlogMB, a.tables)
	crash.target = fmt.Sprintf("twice the median when new: %.2f s", 2*whenNew.Seconds())
	crash.prepare = func(s *siteFixture) (release func()) {
		s.fillBinlogs(a.fillRowBytes)
		return s.blockAppliers()
	}
	s.runFault(crash)
}

// mustExec runs a statement or fails the test.
func (s *siteFixture) mustExec(db *sql.DB, format string, args ...any) {
	s.t.Helper()
	if _, err := db.Exec(fmt.Sprintf(format, args...)); err != nil {
		s.t.Fatalf("%.100s: %v", format, err)
	}
}

// grow ages the cluster. It writes large rows directly to the primary, which costs little CPU.
func (s *siteFixture) grow(a age) {
	s.t.Helper()
	primary := s.AsApplication(s.Primary(s.shard()))
	for _, table := range []string{"aged_bulk", "aged_fill", "aged_read"} {
		s.mustExec(primary, "CREATE TABLE %s (id INT AUTO_INCREMENT PRIMARY KEY, pad MEDIUMBLOB)", table)
	}
	for i := range a.tables {
		s.mustExec(primary, "CREATE TABLE aged_%d (id INT PRIMARY KEY)", i)
	}
	// The replicas must keep up, or their relay logs would take as much space as the binlogs.
	const pauseEveryMB = 50 * bulkMB
	rows := strings.Repeat(", (REPEAT('x', 1000000))", bulkMB)[1:]
	for written := 0; written < max(a.dataMB, 1); written += bulkMB {
		s.mustExec(primary, "INSERT INTO aged_bulk (pad) VALUES %s", rows)
		if written%pauseEveryMB == 0 {
			s.waitHealthy()
		}
	}
	// An update logs each row twice.
	for written := 0; written < a.binlogMB; written += bulkMB {
		s.mustExec(primary, "UPDATE aged_bulk SET pad = REPEAT('%04d', 250000) ORDER BY id LIMIT %d",
			written%10_000, bulkMB/2)
		if written%pauseEveryMB == 0 {
			s.waitHealthy()
		}
	}
	s.waitHealthy()
}

// binlogSizes returns the sizes of a server's binlog files, oldest first.
func (s *siteFixture) binlogSizes(db *sql.DB) (sizes []int64) {
	s.t.Helper()
	rows, err := db.Query("SHOW BINARY LOGS")
	if err != nil {
		s.t.Fatal(err)
	}
	defer rows.Close()
	columns, err := rows.Columns()
	for err == nil && rows.Next() {
		var size int64
		// MariaDB lacks the third column.
		err = rows.Scan([]any{new(string), &size, new(string)}[:len(columns)]...)
		sizes = append(sizes, size)
	}
	if err := errors.Join(err, rows.Err()); err != nil {
		s.t.Fatal(err)
	}
	return sizes
}

// fillBinlogs writes one-row transactions until they take up most of a binlog file of the default
// size, which is the worst case for a source that searches it.
func (s *siteFixture) fillBinlogs(rowBytes int) {
	s.t.Helper()
	s.waitBinlogLimit()
	s.checkBinlogSizes()
	// Every server must be near the end of its file, because any replica may be promoted.
	for _, alias := range s.Tablets(s.shard()) {
		s.mustExec(s.Server(alias), "FLUSH LOCAL BINARY LOGS")
	}
	alias := s.Primary(s.shard())
	admin := s.Server(alias)
	primary := s.AsApplication(alias)
	primary.SetMaxIdleConns(fillWriters)
	defer primary.Close()
	// The rest is left to the workload. A batch is far smaller than that.
	const goal = binlogs.DefaultFileBytes * 9 / 10
	const batchBytes, eventBytes = goal / 50, 400
	perWriter := max(1, batchBytes/fillWriters/(eventBytes+rowBytes))
	insert := fmt.Sprintf("INSERT INTO aged_fill (pad) VALUES (REPEAT('x', %d))", rowBytes)
	for sizes := s.binlogSizes(admin); sizes[len(sizes)-1] < goal; sizes = s.binlogSizes(admin) {
		errs := make([]error, fillWriters)
		var writers sync.WaitGroup
		for i := range errs {
			writers.Go(func() {
				for n := 0; n < perWriter && errs[i] == nil; n++ {
					_, errs[i] = primary.Exec(insert)
				}
			})
		}
		writers.Wait()
		if err := errors.Join(errs...); err != nil {
			s.t.Fatal(err)
		}
	}
	s.waitHealthy()
}

// waitBinlogLimit waits until the agents have lowered max_binlog_size. A restarted server has the
// setting of its option file again.
func (s *siteFixture) waitBinlogLimit() {
	s.t.Helper()
	for _, alias := range s.Tablets(s.shard()) {
		server := s.Server(alias)
		s.WaitFor("the agent to limit the binlog size", func() error {
			var limit int64
			err := server.QueryRow("SELECT @@GLOBAL.max_binlog_size").Scan(&limit)
			if err == nil && limit > binlogs.DefaultFileBytes {
				err = fmt.Errorf("max_binlog_size is %d on %s", limit, alias)
			}
			return err
		})
	}
}

// checkBinlogSizes verifies that no server would have to search a large file.
func (s *siteFixture) checkBinlogSizes() {
	s.t.Helper()
	// A file ends with the transaction that takes it past the limit.
	const largest = binlogs.DefaultFileBytes + 2*bulkMB<<20
	for _, alias := range s.Tablets(s.shard()) {
		if size := slices.Max(s.binlogSizes(s.Server(alias))); size > largest {
			s.t.Errorf("%s has a binlog file of %d bytes, want at most %d", alias, size, largest)
		}
	}
}

// blockAppliers leaves a transaction open on each replica, and alters the table that it has read.
func (s *siteFixture) blockAppliers() (release func()) {
	s.t.Helper()
	primary := s.Primary(s.shard())
	replicas := slices.DeleteFunc(slices.Clone(s.Tablets(s.shard())), func(a string) bool { return a == primary })
	var readers []*sql.Tx
	for _, alias := range replicas {
		reader, err := s.AsApplication(alias).Begin()
		if err == nil {
			err = reader.QueryRow("SELECT COUNT(*) FROM aged_read").Scan(new(int))
		}
		if err != nil {
			s.t.Fatalf("read on %s: %v", alias, err)
		}
		readers = append(readers, reader)
	}
	s.mustExec(s.AsApplication(primary), "ALTER TABLE aged_read ADD c%d INT", *s.marks)
	for i, alias := range replicas {
		server := s.Server(alias)
		s.WaitFor("the applier of "+alias+" to wait for the reader", func() error {
			err := server.QueryRow("SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = 'system user' " +
				"AND STATE = 'Waiting for table metadata lock'").Scan(new(int))
			if _, ended := readers[i].Exec("DO 1"); ended != nil {
				s.t.Logf("the agent of %s has ended the reader before the crash", alias)
				return nil
			}
			return err
		})
	}
	return func() {
		for _, reader := range readers {
			_ = reader.Rollback() // the failover has disconnected it
		}
	}
}

// largeWriteRows is how many rows a statement has inserted when a reparent interrupts it. Rolling
// them back takes many seconds.
const largeWriteRows = 1_000_000

// startLargeWrite starts a statement on the primary that would run for hours, and waits until it
// has changed largeWriteRows rows.
func startLargeWrite(s *siteFixture) (release func()) {
	alias := s.Primary(s.shard())
	db := s.AsApplication(alias)
	ended := make(chan error, 1)
	go func() {
		_, err := db.ExecContext(s.t.Context(), "INSERT INTO heavy (id, pad) WITH RECURSIVE s AS (SELECT 0 AS n "+
			"UNION ALL SELECT n + 1 FROM s WHERE n < 999) SELECT (a.n * 1000 + b.n) * 1000 + c.n + (1 << 40), '' "+
			"FROM s a, s b, s c")
		ended <- err
	}()
	server := s.Server(alias)
	s.WaitFor("the large write", func() error {
		_ = retry.Sleep(s.t.Context(), 200*time.Millisecond) // more frequent reads would never refresh the table
		return server.QueryRow("SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_rows_modified >= " +
			strconv.Itoa(largeWriteRows)).Scan(new(int))
	})
	return func() {
		if err := <-ended; err == nil {
			s.t.Error("the large write succeeded")
		}
	}
}

func emergencyReparent(s *siteFixture) (restore func()) {
	s.Pelorus("reparent", "emergency", site.Keyspace+"/"+s.shard())
	return func() {}
}
