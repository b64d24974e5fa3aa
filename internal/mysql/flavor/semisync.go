package flavor

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// SemiSync builds statements for one variant of the semi-sync variable names. MySQL 8.0.26 and
// later use source/replica. Older versions, MariaDB, and upgraded servers with the old plugins use
// master/slave.
type SemiSync struct {
	source, replica string
	hasAckCount     bool // the number of required ACKs is configurable
}

// Statement is a statement that may have been run already.
type Statement struct {
	SQL string
	// DoneErrno is the error code that means the statement has already been applied, or 0.
	DoneErrno uint16
}

// InstallSemiSync returns the statements that install the semi-sync plugins, or nil if semi-sync is
// built in. Run them only if DetectSemiSync returned nil. The server must still be writable,
// because a fenced MySQL server cannot install plugins.
func (f *Flavor) InstallSemiSync(variables map[string]string) []Statement {
	// One of the old master/slave plugins may already be installed, and the new plugins cannot be
	// loaded alongside it.
	_, master := variables["rpl_semi_sync_master_enabled"]
	_, slave := variables["rpl_semi_sync_slave_enabled"]
	switch {
	case f.IsMariaDB():
		return nil
	case f.mysqlAtLeast(8, 0, 26) && !master && !slave:
		return []Statement{
			{"INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'", errno.FunctionExists},
			{"INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'", errno.FunctionExists},
		}
	}
	return []Statement{
		{"INSTALL PLUGIN rpl_semi_sync_master SONAME 'semisync_master.so'", errno.FunctionExists},
		{"INSTALL PLUGIN rpl_semi_sync_slave SONAME 'semisync_slave.so'", errno.FunctionExists},
	}
}

// SemiSyncVariablesQuery returns a query for the name/value rows that DetectSemiSync and
// ParseSemiSync take. MySQL scans all variables for it; SemiSync.VariablesQuery is faster.
func (f *Flavor) SemiSyncVariablesQuery() string {
	return `SHOW GLOBAL VARIABLES LIKE 'rpl\_semi\_sync%'`
}

// SemiSyncStatusQuery returns a query for the status name/value rows that ParseSemiSync takes.
func (f *Flavor) SemiSyncStatusQuery() string { return `SHOW GLOBAL STATUS LIKE 'Rpl\_semi\_sync%'` }

// VariablesQuery returns a query for the variables that ParseSemiSync takes, as one row with a
// column per variable. It is about seven times faster than SemiSyncVariablesQuery, but fails if the
// plugins are uninstalled.
func (s *SemiSync) VariablesQuery() string {
	source, replica := "rpl_semi_sync_"+s.source+"_", "rpl_semi_sync_"+s.replica+"_"
	names := []string{
		source + "enabled", source + "wait_point", source + "timeout", source + "wait_no_" + s.replica,
		replica + "enabled",
	}
	if s.hasAckCount {
		names = append(names, source+"wait_for_"+s.replica+"_count")
	}
	for i, name := range names {
		names[i] = "@@GLOBAL." + name + " AS " + name
	}
	return "SELECT " + strings.Join(names, ", ")
}

// DetectSemiSync determines the naming variant from the server's variables. It returns nil unless
// both the source and replica plugins are loaded.
func (f *Flavor) DetectSemiSync(variables map[string]string) *SemiSync {
	for _, s := range []SemiSync{{"source", "replica", true}, {"master", "slave", !f.IsMariaDB()}} {
		_, a := variables["rpl_semi_sync_"+s.source+"_enabled"]
		_, b := variables["rpl_semi_sync_"+s.replica+"_enabled"]
		if a && b {
			return &s
		}
	}
	return nil
}

// AckTimeoutMS is the semi-sync timeout in milliseconds, after which the source falls back to
// asynchronous replication. To avoid any fallback it is 49.7 days, the maximum that older MySQL and
// MariaDB versions accept.
const AckTimeoutMS = 1<<32 - 1

// EnableSource returns the statements that enable lossless source-side semi-sync, without fallback,
// for subsequent commits. acks is the number of replicas that must acknowledge a transaction.
// MariaDB always waits for one.
func (s *SemiSync) EnableSource(acks int) []string {
	v := "SET GLOBAL rpl_semi_sync_" + s.source + "_"
	out := []string{
		v + "wait_point=AFTER_SYNC",
		v + "timeout=" + strconv.Itoa(AckTimeoutMS),
		v + "wait_no_" + s.replica + "=ON",
	}
	if s.hasAckCount {
		out = append(out, v+"wait_for_"+s.replica+"_count="+strconv.Itoa(max(1, acks)))
	}
	return append(out, v+"enabled=ON")
}

// DisableSource returns the statements that disable source-side semi-sync. Waiting commits then
// return OK without an ACK, so the caller must disconnect the clients first.
func (s *SemiSync) DisableSource() []string {
	return []string{"SET GLOBAL rpl_semi_sync_" + s.source + "_enabled=OFF"}
}

// SetReplica returns the statements that enable or disable replica-side semi-sync. The change takes
// effect when the receiver restarts.
func (s *SemiSync) SetReplica(on bool) []string {
	word := "OFF"
	if on {
		word = "ON"
	}
	return []string{"SET GLOBAL rpl_semi_sync_" + s.replica + "_enabled=" + word}
}

// SemiSyncStatus is the source-side and replica-side semi-sync state. A nil field is unknown.
type SemiSyncStatus struct {
	SourceEnabled  *bool
	ReplicaEnabled *bool
	ReplicaActive  *bool   // the replica is actually sending ACKs
	Clients        *uint32 // connected semi-sync replicas; lags by a second on MySQL
	WaitPoint      *string
	TimeoutMS      *uint64
	WaitNoReplica  *bool   // commits wait even when no replica is connected
	AckCount       *uint32 // nil on MariaDB: always one
	NoTx           *uint64 // unacknowledged commits; an increase means semi-sync is not lossless
	YesTx          *uint64
}

// ParseSemiSync parses system variables and status variables, both keyed by name.
func (s *SemiSync) ParseSemiSync(variables, status map[string]string) SemiSyncStatus {
	v, st := statusRow(variables), statusRow(status)
	src, rep := "rpl_semi_sync_"+s.source+"_", "rpl_semi_sync_"+s.replica+"_"
	stSrc, stRep := "Rpl_semi_sync_"+s.source+"_", "Rpl_semi_sync_"+s.replica+"_"
	return SemiSyncStatus{
		SourceEnabled: v.onOff(src + "enabled"), ReplicaEnabled: v.onOff(rep + "enabled"),
		ReplicaActive: st.onOff(stRep + "status"),
		Clients:       st.uint32(stSrc + "clients"), WaitPoint: v.text(src + "wait_point"),
		TimeoutMS:     v.uint64(src + "timeout"),
		WaitNoReplica: v.onOff(src + "wait_no_" + s.replica),
		AckCount:      v.uint32(src + "wait_for_" + s.replica + "_count"),
		NoTx:          st.uint64(stSrc + "no_tx"), YesTx: st.uint64(stSrc + "yes_tx"),
	}
}

// MinAckTimeoutMS is the shortest timeout that is treated as "never fall back". At 24 days it
// exceeds any timeout that is meant to expire.
const MinAckTimeoutMS = 1 << 31

// Lossless reports whether the source's settings guarantee that no commit returns before enough
// replicas have received it. Rpl_semi_sync_source_status=ON alone does not prove this. Whether a
// replica actually sends ACKs must be checked on that replica.
func (s SemiSyncStatus) Lossless() fact.Truth {
	t := fact.And(holds(s.SourceEnabled), is(s.WaitPoint, func(p string) bool { return p == "AFTER_SYNC" }),
		is(s.TimeoutMS, func(ms uint64) bool { return ms >= MinAckTimeoutMS }), holds(s.WaitNoReplica))
	return t
}

// HasAckers reports whether at least n semi-sync replicas are connected to the source.
func (s SemiSyncStatus) HasAckers(n uint32) fact.Truth {
	return is(s.Clients, func(c uint32) bool { return c >= n })
}

func holds(p *bool) fact.Truth { return is(p, func(b bool) bool { return b }) }

func is[T any](p *T, pred func(T) bool) fact.Truth {
	if p == nil {
		return fact.Unknown
	}
	return fact.Of(pred(*p))
}
