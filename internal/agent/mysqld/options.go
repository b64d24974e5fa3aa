package mysqld

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Default sizes, chosen so that six servers fit in 2 GB of memory.
const (
	defaultBufferPool     = 128 << 20
	defaultRedoLog        = 100 << 20
	defaultMaxConnections = 1000
	binlogExpireSeconds   = 7 * 24 * 3600
	// maxAllowedPacket is the largest value that servers accept. Streams write whole rows, which
	// can be larger than the statement that changed one column.
	maxAllowedPacket = 1 << 30
	// maxPreparedStatements is the largest value that MySQL 5.7 accepts. A gateway may keep 50
	// statements on each of 300 connections, so the default of 16,382 is too low for two gateways.
	maxPreparedStatements = 1 << 20
	// netTimeout is replica_net_timeout in seconds. The source sends heartbeats twice a second.
	netTimeout = 4
	// applierThreads is the number of parallel applier workers, each of which uses 11 MB. MySQL's
	// coordinator spins when no worker is free: with four workers it used a third of a small
	// machine at 200 commits per second.
	applierThreads = 8
	// fillFactor is innodb_fill_factor in percent. It leaves 1/16 of each page free in a newly
	// built index, as InnoDB does for clustered indexes. Full pages split on the first write into
	// halves too large to merge, and InnoDB retries that merge for every purged entry. That makes
	// updates of an indexed column about a sixth more expensive on both flavors.
	fillFactor = 93
	// logWriterCPUs is the number of processors from which InnoDB's dedicated log writer threads
	// pay for their context switches. It is the threshold of MySQL 9.5 for a server with a binlog.
	logWriterCPUs = 32
)

// optionLines renders the option file. Version-specific options have the "loose" prefix so that
// other versions ignore them.
func (s *Server) optionLines(uid int) []string {
	c, f := s.cfg, s.Binary().Flavor
	l := []string{
		"# written by pelorus at each start of the server; changes here are lost",
		"[mysqld]",
		"datadir = " + s.DataDir(),
		"tmpdir = " + s.tmpDir(),
		// An index build keeps the concurrent writes in a file there, by default only 128 MiB.
		"innodb-online-alter-log-max-size = 4G",
		"socket = " + s.Socket(),
		"pid-file = " + s.pidFile(),
		"log-error = " + s.ErrorLog(),
		fmt.Sprintf("port = %d", c.Port),
		"bind-address = " + c.Bind,
		fmt.Sprintf("server-id = %d", s.ID()),
		fmt.Sprintf("report-port = %d", c.Port),
		"skip-name-resolve = ON",
		"local-infile = ON",
		// Only the agent grants privileges.
		"automatic-sp-privileges = OFF",
		fmt.Sprintf("max-allowed-packet = %d", maxAllowedPacket),
		fmt.Sprintf("max-prepared-stmt-count = %d", maxPreparedStatements),
		"character-set-server = utf8mb4",
		fmt.Sprintf("max-connections = %d", orDefault(int64(c.MaxConnections), defaultMaxConnections)),
		fmt.Sprintf("innodb-buffer-pool-size = %d", orDefault(c.BufferPoolBytes, defaultBufferPool)),
		// Lets a cutover find the transactions that write to a table without the Performance
		// Schema.
		"innodb-status-output-locks = ON",
		"default-storage-engine = InnoDB",
		// This is MySQL's default. MariaDB's would let only one session at a time copy rows into a
		// table with an AUTO_INCREMENT column.
		"innodb-autoinc-lock-mode = 2",
		// Enough for commits of ordinary size; newer releases of MySQL would take 64 MB.
		"innodb-log-buffer-size = 16777216",
		fmt.Sprintf("innodb-fill-factor = %d", fillFactor),
		// Replicas, streams and restores all depend on the binlog.
		"log-bin = binlog",
		"relay-log = relay",
		fmt.Sprintf("binlog-expire-logs-seconds = %d", binlogExpireSeconds),
		fmt.Sprintf("%s = %d", f.Option("replica_net_timeout"), netTimeout),
		// If the source hangs during login, stopping the receiver interrupts its read every two
		// seconds, and the read is retried net_retry_count times. By default that delays a failover
		// by 42 s on MySQL and 23 s on MariaDB. The minimum value reduces it to 6 s.
		"net-retry-count = 1",
	}
	l = append(l, performanceSchemaOptions(f, c.PerformanceSchema)...)
	l = append(l, f.ReplicationOptions(applierThreads)...)
	if c.MaxBinlogBytes > 0 {
		l = append(l, fmt.Sprintf("max-binlog-size = %d", c.MaxBinlogBytes))
	}
	// The relay log of a stopped or slow applier would grow until the disk is full, which crashes
	// MariaDB. At this limit the receiver pauses instead.
	var disk unix.Statfs_t
	if unix.Statfs(c.Dir, &disk) == nil {
		block := uint64(disk.Bsize)
		l = append(l, fmt.Sprintf("relay-log-space-limit = %d", relayLogSpace(disk.Bavail*block, disk.Blocks*block)))
	}
	if c.ReportHost != "" {
		l = append(l, "report-host = "+c.ReportHost)
	}
	if uid == 0 {
		l = append(l, "user = root")
	}
	if c.RelaxedSync {
		l = append(l, "sync-binlog = 0", "innodb-flush-log-at-trx-commit = 0", "innodb-doublewrite = OFF")
	}
	redo := orDefault(c.RedoLogBytes, redoLogFor(c.bufferPool(), disk.Blocks*uint64(disk.Bsize)))
	if s.Binary().FlavorName == FlavorMariaDB {
		// With relay-log-recovery the server ignores its old relay log files but keeps them. The
		// agent scans them after a restart, and small files hold less that was already applied.
		// Stopping a semi-sync receiver connects to the
		// source to kill its dump thread, which by default takes over two seconds if the source is
		// unresponsive. Since 11.4, a server without replicas does not purge binlogs by default,
		// and most servers in a shard have none.
		l = append(l, "relay-log-recovery = ON", "max-relay-log-size = 16M", "gtid-domain-id = 0",
			"loose-feedback = OFF",
			// Shows which session blocks an applier. It does no work until it is queried, and a
			// server that lacks the library starts without it.
			"plugin-load-add = metadata_lock_info",
			"symbolic-links = OFF", // DATA DIRECTORY needs no privilege
			"loose-rpl-semi-sync-slave-kill-conn-timeout = 1", "loose-slave-connections-needed-for-purge = 0")
		// Gateways take this for the number of processors. Unlike the server's default, GOMAXPROCS
		// follows the quota of a container.
		l = append(l, fmt.Sprintf("loose-thread-pool-size = %d", runtime.GOMAXPROCS(0)))
		if c.OnlyInnoDB {
			// This is the default sql_mode without NO_ENGINE_SUBSTITUTION. With that, a routine
			// could not name MEMORY even for a temporary table.
			l = append(l, "enforce-storage-engine = InnoDB",
				"sql-mode = STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER")
		}
	} else {
		// Disable the change buffer, as MySQL 8.4 and MariaDB do. It adds 10% CPU time to updates
		// of an indexed column, even for cached pages.
		l = append(l, "mysqlx = OFF", "loose-innodb-change-buffering = none")
		// Earlier releases always start these threads, which took a tenth of a busy two-core host.
		if runtime.NumCPU() < logWriterCPUs {
			l = append(l, "loose-innodb-log-writer-threads = OFF")
		}
		if f.Option("innodb_redo_log_capacity") == "innodb_log_file_size" {
			redo /= 2 // there are two files
		}
	}
	l = append(l, fmt.Sprintf("%s = %d", f.Option("innodb_redo_log_capacity"), redo))
	// The agent starts the event scheduler once the server is primary. Only DISABLED overrides
	// this.
	l = append(l, "event-scheduler = OFF")
	l = append(l, slices.DeleteFunc(slices.Clone(c.Extra), func(line string) bool {
		return startsScheduler.MatchString(line) || setsKeyringDir(line)
	})...)
	// The last line for an option wins, however an operator has spelled an earlier one.
	return slices.Concat(l, s.encryptionOptions(), f.RequiredOptions())
}

// relayLogSpace returns relay_log_space_limit for a disk with the given free and total bytes. It is
// half of the free space, which leaves room for applying the log. The setting is fixed until the
// next start, so it is at least a tenth of the disk even if that is nearly full now.
func relayLogSpace(free, total uint64) uint64 { return max(free/2, total/10) }

// performanceSchemaOptions turns the Performance Schema on or off. MySQL reports lock waits only
// there. Gateways need those for row locks to detect deadlocks, and the agent those for metadata
// locks to find the session that blocks an applier. It is therefore left on with only that
// instrument, and without the buffers that take its memory.
func performanceSchemaOptions(f *flavor.Flavor, on bool) []string {
	if on || f.LockWaitsTable() == "" {
		return []string{"performance-schema = " + onOff(on)}
	}
	l := []string{
		"performance-schema = ON", "performance-schema-instrument = %=OFF",
		"performance-schema-instrument = wait/lock/metadata/sql/mdl=ON",
		"performance-schema-consumer-thread-instrumentation = OFF",
	}
	for name := range strings.FieldsSeq(`accounts-size hosts-size users-size digests-size error-size
		events-stages-history-long-size events-stages-history-size events-statements-history-long-size
		events-statements-history-size events-transactions-history-long-size events-transactions-history-size
		events-waits-history-long-size events-waits-history-size session-connect-attrs-size setup-actors-size
		setup-objects-size max-cond-classes max-cond-instances max-digest-length max-file-classes max-file-handles
		max-file-instances max-index-stat max-memory-classes max-mutex-classes
		max-mutex-instances max-prepared-statements-instances max-program-instances max-rwlock-classes
		max-rwlock-instances max-socket-classes max-socket-instances max-sql-text-length max-stage-classes
		max-statement-classes max-table-handles max-table-instances max-table-lock-stat`) {
		l = append(l, "loose-performance-schema-"+name+" = 0")
	}
	return l
}

// AllowsOtherEngines reports whether an operator's options turn off the rule that all tables use
// InnoDB. MySQL ignores the option, which therefore needs the prefix "loose" there.
func AllowsOtherEngines(options []string) bool {
	return slices.ContainsFunc(options, enforcesNoEngine.MatchString)
}

var enforcesNoEngine = regexp.MustCompile(`(?i)^\s*(loose[-_])?enforce[-_]storage[-_]engine\s*=\s*(""|'')?\s*$`)

// startsScheduler matches an option line that starts the event scheduler with the server.
var startsScheduler = regexp.MustCompile(`(?i)^\s*(loose[-_])?event[-_]scheduler\s*(=\s*["']?(on|1|true)["']?)?\s*$`)

func (s *Server) writeOptions() error {
	text := strings.Join(s.optionLines(os.Geteuid()), "\n") + "\n"
	tmp := s.optionsFile() + ".new"
	if err := os.WriteFile(tmp, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the server's option file: %w", err)
	}
	if err := os.Rename(tmp, s.optionsFile()); err != nil {
		return fmt.Errorf("write the server's option file: %w", err)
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
