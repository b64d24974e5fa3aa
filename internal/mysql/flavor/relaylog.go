package flavor

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// ReplayRelayLog returns the MariaDB statements that apply the existing relay log from a byte
// offset. Replication must be stopped, and file must have no directory part. The statements leave
// GTID mode, in which starting the applier would delete the log. The applier still records GTIDs.
func (f *Flavor) ReplayRelayLog(file string, offset int64) []string {
	return []string{
		fmt.Sprintf("CHANGE MASTER TO MASTER_USE_GTID=no, RELAY_LOG_FILE=%s, RELAY_LOG_POS=%d",
			value.String(file), offset),
		f.StartApplier(),
	}
}

// EndRelayLogReplay returns the MariaDB statements that undo ReplayRelayLog and delete the relay
// log. They also restore relay_log_purge, which RELAY_LOG_FILE turns off as a side effect.
func (f *Flavor) EndRelayLogReplay() []string {
	return []string{f.StopReplication(), "SET GLOBAL relay_log_purge=ON", "CHANGE MASTER TO MASTER_USE_GTID=slave_pos"}
}

// FirstRelayLog is the file that CreateRelayLog creates in a managed server's data directory.
const FirstRelayLog = "relay.000001"

// CreateRelayLog returns the statements that give a server without a source a relay log whose
// first file is closed. The caller can then replace that file with any binlog.
func (f *Flavor) CreateRelayLog() []string {
	return []string{f.changeStatement() + f.sourceKeyword() + "_HOST='archive.invalid'" +
		f.pick("", ", MASTER_USE_GTID=no"), "FLUSH RELAY LOGS"}
}

// ApplyFirstRelayLog returns the statements that start the applier at the beginning of
// FirstRelayLog.
func (f *Flavor) ApplyFirstRelayLog() []string {
	// MariaDB's parallel applier crashes without the name of a source binlog.
	return []string{f.changeStatement() + f.pick("", "MASTER_LOG_FILE='archive.000001', MASTER_LOG_POS=4, ") +
		"RELAY_LOG_FILE='" + FirstRelayLog + "', RELAY_LOG_POS=4", f.StartApplier()}
}

func (f *Flavor) changeStatement() string {
	if f.sourceKeyword() == "SOURCE" {
		return "CHANGE REPLICATION SOURCE TO "
	}
	return "CHANGE MASTER TO "
}
