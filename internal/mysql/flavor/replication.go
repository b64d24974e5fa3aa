package flavor

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Source holds the connection settings of a replication source.
type Source struct {
	Host     string
	Port     int
	User     string
	Password string
	// Heartbeat is the heartbeat period of an idle source (default 500ms). ConnectRetry is the
	// receiver's delay between connection attempts (default 1s), rounded to whole seconds.
	Heartbeat    time.Duration
	ConnectRetry time.Duration
	// TLS encrypts the connection. MariaDB falls back to plaintext unless CAFile is set, which
	// makes both flavors verify the certificate and host name. Without TLS, the earlier settings
	// remain.
	TLS    bool
	CAFile string
	// First is true if the replica has no source yet, and so no earlier settings.
	First bool
}

// hasReplicaSyntax reports whether the server supports START REPLICA and related statements.
func (f *Flavor) hasReplicaSyntax() bool { return f.mysqlAtLeast(8, 0, 22) }

// replicaKeyword returns REPLICA or SLAVE.
func (f *Flavor) replicaKeyword() string {
	if f.hasReplicaSyntax() {
		return "REPLICA"
	}
	return "SLAVE"
}

// ChangeSource returns the statement that points a stopped replica at a source, with GTID
// auto-positioning and unlimited retries.
func (f *Flavor) ChangeSource(s Source) string {
	auto := "MASTER_USE_GTID=slave_pos"
	if !f.IsMariaDB() {
		auto = f.sourceKeyword() + "_AUTO_POSITION=1"
	}
	return f.changeReceiver(s) + ", " + auto
}

// RepointReceiver returns the statement that points a replica at a new source while its applier
// keeps running and its relay log is preserved. It requires KeepsRelayLog, auto-positioning and a
// stopped receiver. This is about ten times faster than stopping and restarting replication for
// ChangeSource.
func (f *Flavor) RepointReceiver(s Source) string { return f.changeReceiver(s) }

// sourceKeyword returns SOURCE or MASTER.
func (f *Flavor) sourceKeyword() string {
	if f.mysqlAtLeast(8, 0, 23) {
		return "SOURCE"
	}
	return "MASTER"
}

// changeReceiver returns a CHANGE REPLICATION SOURCE statement that sets only receiver options.
func (f *Flavor) changeReceiver(s Source) string {
	if s.Heartbeat == 0 {
		s.Heartbeat = 500 * time.Millisecond
	}
	if s.ConnectRetry == 0 {
		s.ConnectRetry = time.Second
	}
	keyword := f.sourceKeyword()
	var b strings.Builder
	b.WriteString(f.changeStatement())
	fmt.Fprintf(&b, "%[1]s_HOST=%[2]s, %[1]s_PORT=%[3]d, %[1]s_USER=%[4]s, %[1]s_PASSWORD=%[5]s", keyword,
		value.String(s.Host), s.Port, value.String(s.User), value.String(s.Password))
	if f.mysqlAtLeast(8, 0, 4) {
		fmt.Fprintf(&b, ", GET_%s_PUBLIC_KEY=1", keyword)
	}
	if !f.IsMariaDB() {
		fmt.Fprintf(&b, ", %s_RETRY_COUNT=0", keyword)
	}
	if s.TLS {
		fmt.Fprintf(&b, ", %[1]s_SSL=1, %[1]s_SSL_CA=%[2]s, %[1]s_SSL_VERIFY_SERVER_CERT=%[3]d",
			keyword, value.String(s.CAFile), min(len(s.CAFile), 1))
	} else if s.First && f.mariaDBAtLeast(11, 3, 0) {
		// These versions verify the source by default. They would refuse one that has no TLS, such
		// as a 10.11 primary during a server upgrade.
		b.WriteString(", MASTER_SSL_VERIFY_SERVER_CERT=0")
	}
	retry := max(1, int(s.ConnectRetry.Round(time.Second)/time.Second))
	fmt.Fprintf(&b, ", %[1]s_HEARTBEAT_PERIOD=%[2]s, %[1]s_CONNECT_RETRY=%[3]d", keyword, seconds(s.Heartbeat), retry)
	return b.String()
}

// seconds formats d in seconds with up to three decimals.
func seconds(d time.Duration) string {
	return strconv.FormatFloat(d.Round(time.Millisecond).Seconds(), 'f', -1, 64)
}

// StartReplication returns the statement that starts the receiver and the applier.
func (f *Flavor) StartReplication() string { return "START " + f.replicaKeyword() }

// StopReplication returns the statement that stops the receiver and the applier. Use it only when
// the applier is idle. It blocks while the applier waits for a row lock, and on MariaDB (no
// KeepsRelayLog) it discards unapplied relay log transactions.
func (f *Flavor) StopReplication() string { return "STOP " + f.replicaKeyword() }

// StartReceiver returns the statement that starts only the receiver.
func (f *Flavor) StartReceiver() string { return "START " + f.replicaKeyword() + " IO_THREAD" }

// StopReceiver returns the statement that stops only the receiver. It takes milliseconds and
// preserves the relay log.
func (f *Flavor) StopReceiver() string { return "STOP " + f.replicaKeyword() + " IO_THREAD" }

// StopApplier returns the statement that stops only the applier.
func (f *Flavor) StopApplier() string { return "STOP " + f.replicaKeyword() + " SQL_THREAD" }

// StartApplier returns the statement that starts only the applier.
func (f *Flavor) StartApplier() string { return "START " + f.replicaKeyword() + " SQL_THREAD" }

// ResetReplica returns the statement that removes the source configuration of a stopped replica.
func (f *Flavor) ResetReplica() string { return "RESET " + f.replicaKeyword() + " ALL" }

// ResetPositions returns the statement that irreversibly deletes all binlogs and the server's GTID
// state.
func (f *Flavor) ResetPositions() string {
	if f.mysqlAtLeast(8, 2, 0) {
		return "RESET BINARY LOGS AND GTIDS"
	}
	return "RESET MASTER"
}

// StartFrom returns the statements that set the GTID position of a stopped replica, for example
// after a restore. On MySQL, run ResetPositions first.
func (f *Flavor) StartFrom(position string) []string {
	if f.IsMariaDB() {
		return []string{"SET GLOBAL gtid_slave_pos=" + value.String(position)}
	}
	return []string{"SET GLOBAL gtid_purged=" + value.String(position)}
}

// InitFromClone returns the statements that initialize a server started on cloned data. Replication
// must be stopped. They remove the donor's source configuration and, on MariaDB, set the clone's
// GTID position and binlog state. On MySQL the position is part of the cloned data.
func (f *Flavor) InitFromClone(position, state string) []string {
	if !f.IsMariaDB() {
		return []string{f.ResetReplica()}
	}
	// The binlog state lists GTIDs that replicas may have even though no local binlog contains
	// them.
	return append([]string{f.ResetReplica(), f.ResetPositions(), "SET GLOBAL gtid_binlog_state=" + value.String(state)},
		f.StartFrom(position)...)
}

// AppliedQuery returns the MariaDB query for the applied replication position, which is stored in a
// table alongside the data.
func (f *Flavor) AppliedQuery() string { return "SELECT @@GLOBAL.gtid_slave_pos" }

// TablespacesQuery returns a query for the total size of the InnoDB tablespaces in bytes.
func (f *Flavor) TablespacesQuery() string {
	return "SELECT COALESCE(SUM(FILE_SIZE), 0) FROM information_schema." + f.pick("INNODB_TABLESPACES",
		"INNODB_SYS_TABLESPACES")
}

// ClonePlugin returns the statement that installs MySQL's clone plugin, and the error code that
// means it is already installed.
func (f *Flavor) ClonePlugin() (sql string, done uint16) {
	return "INSTALL PLUGIN clone SONAME 'mysql_clone.so'", errno.FunctionExists
}

// StartTimeQuery returns the query for the server's start time in Unix seconds. The result is
// stable even if the clock is adjusted later.
func (f *Flavor) StartTimeQuery() string {
	return "SELECT CAST(UNIX_TIMESTAMP() - VARIABLE_VALUE AS SIGNED) FROM " +
		f.pick("performance_schema", "information_schema") + ".global_status WHERE VARIABLE_NAME = 'UPTIME'"
}

// BinlogStateQuery returns the MariaDB query for the last GTID of each originating server in the
// binlog history.
func (f *Flavor) BinlogStateQuery() string { return "SELECT @@GLOBAL.gtid_binlog_state" }

// BecomeReplica returns the statements to run on a former primary, with replication stopped, before
// ChangeSource. MariaDB must add its own writes to gtid_slave_pos, because an empty position
// replicates from the beginning. Source-side semi-sync must already be off, or the applier's
// commits would wait for an ACK.
func (f *Flavor) BecomeReplica() []string {
	if f.IsMariaDB() {
		return []string{"SET GLOBAL gtid_slave_pos=@@GLOBAL.gtid_current_pos"}
	}
	return nil
}

// ReplicaStatusQuery returns the query for the replication status. It yields no row if no source is
// configured.
func (f *Flavor) ReplicaStatusQuery() string {
	switch {
	case f.IsMariaDB():
		return "SHOW ALL SLAVES STATUS"
	case f.hasReplicaSyntax():
		return "SHOW REPLICA STATUS"
	}
	return "SHOW SLAVE STATUS"
}

// ReplicasQuery returns a query for the replicas registered with a source.
func (f *Flavor) ReplicasQuery() string {
	if f.hasReplicaSyntax() {
		return "SHOW REPLICAS"
	}
	return "SHOW SLAVE HOSTS"
}

// BinlogStatusQuery returns a query for the current binlog coordinates, in the columns File and
// Position.
func (f *Flavor) BinlogStatusQuery() string {
	if f.mysqlAtLeast(8, 2, 0) {
		return "SHOW BINARY LOG STATUS"
	}
	return "SHOW MASTER STATUS"
}

// ReplicaStatus is the parsed output of SHOW REPLICA STATUS. A field is nil if the server did not
// report it.
type ReplicaStatus struct {
	SourceHost     *string
	SourcePort     *uint32
	SourceUUID     *string // MySQL
	SourceServerID *uint32
	Receiver       *string // Yes, No, Connecting (MariaDB also Preparing)
	Applier        *string // Yes, No
	LastIOErrno    *uint32
	LastIOError    *string
	LastSQLErrno   *uint32
	LastSQLError   *string
	Received       *string // nil if empty on MariaDB, where it is unknown after a restart
	Applied        *string
	ReadPosition   string // FILE:POSITION in the source's binlog, or ""; advances mid-transaction
	AutoPosition   *bool
	SecondsBehind  *uint64 // nil for NULL
	RelayLogBytes  *uint64
	Heartbeats     *uint64 // MariaDB: heartbeats received
	HeartbeatMS    *uint64 // MariaDB: heartbeat period
	Delay          *uint32 // configured replication delay in seconds
	TLS            bool    // the receiver is configured to use TLS
	VerifiedCA     string  // the CA file if the receiver verifies the source's host name, or ""
}

// ParseReplicaStatus parses a row of ReplicaStatusQuery, keyed by column name with NULL columns
// omitted. Values that cannot be parsed are left nil.
func (f *Flavor) ParseReplicaStatus(row map[string]string) ReplicaStatus {
	src, rep := "Source", "Replica"
	if !f.hasReplicaSyntax() {
		src, rep = "Master", "Slave"
	}
	r := statusRow(row)
	s := ReplicaStatus{
		SourceHost: r.text(src + "_Host"), SourcePort: r.uint32(src + "_Port"), SourceUUID: r.text(src + "_UUID"),
		SourceServerID: r.uint32(src + "_Server_Id"), Receiver: r.text(rep + "_IO_Running"),
		Applier:     r.text(rep + "_SQL_Running"),
		LastIOErrno: r.uint32("Last_IO_Errno"), LastIOError: r.text("Last_IO_Error"),
		LastSQLErrno: r.uint32("Last_SQL_Errno"), LastSQLError: r.text("Last_SQL_Error"),
		SecondsBehind: r.uint64("Seconds_Behind_" + src), Delay: r.uint32("SQL_Delay"),
		RelayLogBytes: r.uint64("Relay_Log_Space"),
	}
	if s.LastSQLError != nil {
		s.LastSQLError = new(ApplierError(row))
	}
	if s.TLS = row[src+"_SSL_Allowed"] == "Yes"; s.TLS && row[src+"_SSL_Verify_Server_Cert"] == "Yes" {
		s.VerifiedCA = row[src+"_SSL_CA_File"]
	}
	if pos, ok := row["Read_"+src+"_Log_Pos"]; ok {
		s.ReadPosition = row[src+"_Log_File"] + ":" + pos
	}
	if f.IsMariaDB() {
		// A restart discards unapplied relay log transactions, and START SLAVE resets Gtid_IO_Pos
		// to the applied position. Master_Server_Id is 0 until the receiver reconnects (observed on
		// 10.11.14).
		if s.SourceServerID == nil || *s.SourceServerID != 0 {
			s.Received = r.nonEmpty("Gtid_IO_Pos")
		}
		s.Applied = r.text("Gtid_Slave_Pos")
		if v := r.text("Using_Gtid"); v != nil {
			on := strings.EqualFold(*v, "Slave_Pos")
			s.AutoPosition = &on
		}
		s.Heartbeats = r.uint64("Slave_received_heartbeats")
		if v := r.text("Slave_heartbeat_period"); v != nil {
			if sec, err := strconv.ParseFloat(*v, 64); err == nil && sec >= 0 && sec < 1e9 {
				ms := uint64(sec * 1000)
				s.HeartbeatMS = &ms
			}
		}
		return s
	}
	s.Received = r.text("Retrieved_Gtid_Set")
	s.Applied = r.text("Executed_Gtid_Set")
	if v := r.text("Auto_Position"); v != nil {
		on := *v == "1"
		s.AutoPosition = &on
	}
	return s
}

// WaitPosition returns a query that waits until the server has applied a position. The timeout is
// rounded to milliseconds and is at least 1ms. On MariaDB it works only on replicas; a primary
// never reaches the position. Pass the result to ParseWaitResult.
func (f *Flavor) WaitPosition(position string, timeout time.Duration) string {
	fn := f.pick("WAIT_FOR_EXECUTED_GTID_SET", "MASTER_GTID_WAIT")
	return "SELECT " + fn + "(" + value.String(position) + ", " + seconds(max(timeout, time.Millisecond)) + ")"
}

// ParseWaitResult reports whether a WaitPosition query reached the position or timed out. Any other
// result, such as NULL, is an error.
func (f *Flavor) ParseWaitResult(result string) (reached bool, err error) {
	switch {
	case result == "0":
		return true, nil
	case result == f.pick("1", "-1"):
		return false, nil
	}
	return false, fmt.Errorf("wait for a position: unexpected result %q", result)
}

// statusRow maps column names to values. NULL columns are omitted.
type statusRow map[string]string

func (r statusRow) text(name string) *string {
	if v, ok := r[name]; ok {
		return &v
	}
	return nil
}

// nonEmpty is like text, but treats the empty string as unknown.
func (r statusRow) nonEmpty(name string) *string {
	if v := r[name]; v != "" {
		return &v
	}
	return nil
}

func (r statusRow) uint64(name string) *uint64 {
	if n, err := strconv.ParseUint(r[name], 10, 64); err == nil {
		return &n
	}
	return nil
}

func (r statusRow) uint32(name string) *uint32 {
	if n, err := strconv.ParseUint(r[name], 10, 32); err == nil {
		v := uint32(n)
		return &v
	}
	return nil
}

func (r statusRow) onOff(name string) *bool {
	on := true
	switch strings.ToUpper(r[name]) {
	case "ON", "1", "YES":
	case "OFF", "0", "NO":
		on = false
	default:
		return nil
	}
	return &on
}
