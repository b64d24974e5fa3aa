package mysqld

import (
	"fmt"
	"os"
	"strings"
)

// Defaults of sizes; chosen so that six servers fit in 2 GB of memory.
const (
	defaultBufferPool     = 128 << 20
	defaultRedoLog        = 100 << 20
	defaultMaxConnections = 1000
	binlogExpireSeconds   = 7 * 24 * 3600
	// maxAllowedPacket is the most that servers take. Whoever moves rows writes each whole, with all its columns: more than the statement had that changed one of them.
	maxAllowedPacket = 1 << 30
	// maxPreparedStatements is the most that MySQL 5.7 takes. A gateway may keep 50 on each of 300 connections, and the default of 16,382 is too few for two.
	maxPreparedStatements = 1 << 20
	// netTimeout is after how many seconds of silence a receiver gives its source up; heartbeats come twice a second.
	netTimeout = 4
	// applierThreads is how many transactions a replica applies at once. Where none is free, MySQL's coordinator asks over and over and takes a
	// processor for itself: with four, a third of a small machine at 200 commits per second. Each takes 11 MB.
	applierThreads = 8
	// fillFactor is how full the pages of an index are made when it is built, in percent: the sixteenth that InnoDB leaves free in a table's own pages. Full ones split at the first write,
	// into halves that do not fit together again, which InnoDB then tries for each entry that it purges: that makes updates of an indexed column about a sixth dearer, on both families.
	fillFactor = 93
)

// optionLines renders the options file. What only some releases know is marked "loose", so that others ignore it.
func (s *Server) optionLines(uid int) []string {
	c, f := s.cfg, s.Binary().Flavor
	l := []string{
		"# written by pelorus at each start of the server; changes here are lost",
		"[mysqld]",
		"datadir = " + s.DataDir(),
		"tmpdir = " + s.tmpDir(),
		"socket = " + s.Socket(),
		"pid-file = " + s.pidFile(),
		"log-error = " + s.ErrorLog(),
		fmt.Sprintf("port = %d", c.Port),
		"bind-address = " + c.Bind,
		fmt.Sprintf("server-id = %d", s.ID()),
		fmt.Sprintf("report-port = %d", c.Port),
		"skip-name-resolve = ON",
		"local-infile = ON",
		fmt.Sprintf("max-allowed-packet = %d", maxAllowedPacket),
		fmt.Sprintf("max-prepared-stmt-count = %d", maxPreparedStatements),
		"character-set-server = utf8mb4",
		fmt.Sprintf("max-connections = %d", orDefault(int64(c.MaxConnections), defaultMaxConnections)),
		fmt.Sprintf("innodb-buffer-pool-size = %d", orDefault(c.BufferPoolBytes, defaultBufferPool)),
		"performance-schema = " + onOff(c.PerformanceSchema),
		"default-storage-engine = InnoDB",
		// Enough for commits of ordinary size; newer releases of MySQL would take 64 MB.
		"innodb-log-buffer-size = 16777216",
		fmt.Sprintf("innodb-fill-factor = %d", fillFactor),
		// The binary log is the truth that replicas, streams and restores live on.
		"log-bin = binlog",
		"relay-log = relay",
		fmt.Sprintf("binlog-expire-logs-seconds = %d", binlogExpireSeconds),
		fmt.Sprintf("%s = %d", f.Option("replica_net_timeout"), netTimeout),
		// A receiver whose source falls silent in the middle of the login is told to stop by a signal each two seconds, and reads again so
		// often. By default that takes 42 s on MySQL and 23 s on MariaDB, for which a failover has to wait; with the least there is, 6 s.
		"net-retry-count = 1",
	}
	l = append(l, f.ReplicationOptions(applierThreads)...)
	if c.ReportHost != "" {
		l = append(l, "report-host = "+c.ReportHost)
	}
	if uid == 0 {
		l = append(l, "user = root")
	}
	if c.RelaxedSync {
		l = append(l, "sync-binlog = 0", "innodb-flush-log-at-trx-commit = 0", "innodb-doublewrite = OFF")
	}
	redo := orDefault(c.RedoLogBytes, defaultRedoLog)
	if s.Binary().Family == FamilyMariaDB {
		// In GTID mode the relay log is thrown away at a restart in any case; this way its remains cannot confuse.
		// Stopping a receiver whose source is silent waits for a last word to that source: by default two seconds and more.
		// From 11.4 on a server without replicas purges no binary logs by default, and most of a shard's have none.
		l = append(l, "relay-log-recovery = ON", "gtid-domain-id = 0", "loose-feedback = OFF", "loose-rpl-semi-sync-slave-kill-conn-timeout = 1", "loose-slave-connections-needed-for-purge = 0")
	} else {
		// No change buffer, as in 8.4 and MariaDB: with it updates of an indexed column take a tenth more processor time, also of pages that are in memory.
		l = append(l, "mysqlx = OFF", "loose-innodb-change-buffering = none")
		if f.Option("innodb_redo_log_capacity") == "innodb_log_file_size" {
			redo /= 2 // there are two files
		}
	}
	l = append(l, fmt.Sprintf("%s = %d", f.Option("innodb_redo_log_capacity"), redo))
	return append(l, c.Extra...)
}

func (s *Server) writeOptions() error {
	text := strings.Join(s.optionLines(os.Geteuid()), "\n") + "\n"
	tmp := s.optionsFile() + ".new"
	if err := os.WriteFile(tmp, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write options of the server: %w", err)
	}
	if err := os.Rename(tmp, s.optionsFile()); err != nil {
		return fmt.Errorf("write options of the server: %w", err)
	}
	return nil
}

func orDefault(v, def int64) int64 {
	if v == 0 {
		return def
	}
	return v
}

func onOff(b bool) string {
	if b {
		return "ON"
	}
	return "OFF"
}
