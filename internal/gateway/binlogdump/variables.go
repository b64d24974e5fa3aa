package binlogdump

import (
	"fmt"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
)

// Kind is the type of a system variable.
type Kind int

// The values of Kind. Executed and Purged are text, which the caller gets from Log.GTIDs.
const (
	Text     Kind = iota
	Unsigned      // also a decimal number
	Switch        // ON or OFF, which an expression reads as 1 or 0
	Executed      // the transactions up to the session's position
	Purged        // the transactions that have expired
)

// Variable is a system variable that describes a binlog.
type Variable struct {
	Kind  Kind
	Value string // as SHOW VARIABLES prints it
}

// Variable returns the log's value of a system variable with a lower-case name, in a flavor. ok is
// false if a shard's value is right. Whether it is does not depend on l, which may be empty.
func (l Log) Variable(name string, mariaDB bool) (v Variable, ok bool) {
	number := func(n uint32) Variable { return Variable{Unsigned, strconv.FormatUint(uint64(n), 10)} }
	retention := l.Record.GetRetention().AsDuration()
	switch name {
	case "server_id":
		return number(l.Record.GetServerId()), true
	case "log_bin":
		return Variable{Switch, "ON"}, true
	case "log_bin_basename":
		return Variable{Text, mergedlog.FileBase}, true
	case "log_bin_index":
		return Variable{Text, mergedlog.FileBase + ".index"}, true
	case "binlog_format":
		return Variable{Text, "ROW"}, true
	case "binlog_row_image", "binlog_row_metadata":
		return Variable{Text, "FULL"}, true
	case "binlog_checksum":
		return Variable{Text, "CRC32"}, true
	case "binlog_expire_logs_seconds":
		return number(uint32(retention.Seconds())), true
	// The shards' semi-sync is their own affair. No commit waits for a consumer.
	case "rpl_semi_sync_master_enabled", "rpl_semi_sync_slave_enabled":
		return Variable{Switch, "OFF"}, true

	case "server_uuid":
		return Variable{Text, l.Record.GetUuid()}, !mariaDB
	case "gtid_mode", "enforce_gtid_consistency":
		return Variable{Text, "ON"}, !mariaDB
	case "gtid_executed":
		return Variable{Kind: Executed}, !mariaDB
	case "gtid_purged":
		return Variable{Kind: Purged}, !mariaDB
	case "gtid_owned", "binlog_row_value_options":
		return Variable{Kind: Text}, !mariaDB
	case "rpl_semi_sync_source_enabled", "rpl_semi_sync_replica_enabled", "binlog_rows_query_log_events",
		"binlog_transaction_compression":
		return Variable{Switch, "OFF"}, !mariaDB

	case "gtid_domain_id":
		return number(l.Record.GetDomainId()), mariaDB
	case "gtid_binlog_pos", "gtid_current_pos", "gtid_binlog_state":
		return Variable{Kind: Executed}, mariaDB
	case "gtid_slave_pos":
		return Variable{Kind: Text}, mariaDB
	case "expire_logs_days":
		return Variable{Unsigned, fmt.Sprintf("%.6f", retention.Hours()/24)}, mariaDB
	case "binlog_annotate_row_events", "log_bin_compress":
		return Variable{Switch, "OFF"}, mariaDB
	}
	return Variable{}, false
}

// GTIDs returns GTIDPosition or GTIDSet, according to the flavor.
func (l Log) GTIDs(transactions uint64, mariaDB bool) string {
	if mariaDB {
		return l.GTIDPosition(transactions)
	}
	return l.GTIDSet(transactions)
}
