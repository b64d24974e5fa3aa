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
