package flavor

import (
	"strconv"
	"time"
)

// NoBinlog returns the statement that keeps a session's writes out of the binlog and the GTID
// position.
func (f *Flavor) NoBinlog() string { return "SET SESSION sql_log_bin=0" }

// TrackGTID returns the statement that makes a session report each commit's GTID in the OK packet.
// MySQL sends a GTID entry, and MariaDB the variable last_gtid. variables is a comma-separated list
// of other session variables to track. Resetting the connection disables tracking.
func (f *Flavor) TrackGTID(variables string) string {
	if f.IsMariaDB() {
		if variables != "" {
			variables += ","
		}
		return "SET SESSION session_track_system_variables='" + variables + "last_gtid'"
	}
	return "SET SESSION session_track_gtids=OWN_GTID, SESSION session_track_system_variables='" + variables + "'"
}

// StatementTimeout returns the statement that limits execution time in the session, with
// millisecond precision. Zero means no limit. On MySQL the limit applies only to SELECT.
func (f *Flavor) StatementTimeout(d time.Duration) string {
	if f.IsMariaDB() {
		return "SET SESSION max_statement_time=" + seconds(d)
	}
	return "SET SESSION max_execution_time=" + strconv.FormatInt(d.Milliseconds(), 10)
}
