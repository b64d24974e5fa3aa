package session

import (
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// commandCounts has the session's counters of SHOW STATUS that the gateway keeps itself.
type commandCounts struct {
	questions uint64
	// The commands on prepared statements.
	prepare, execute, fetch, sendLongData, reset, close uint64
}

// add counts a command. A COM_QUERY counts once for each of its statements.
func (c *commandCounts) add(command byte) {
	switch command {
	case wire.ComStmtPrepare:
		c.prepare++
	case wire.ComStmtClose:
		c.close++
	case wire.ComStmtReset:
		c.reset++
	case wire.ComPing, wire.ComStatistics: // like the three above, these are no questions
	case wire.ComStmtExecute, wire.ComStmtBulkExecute:
		c.execute++
		c.questions++
	case wire.ComStmtFetch:
		c.fetch++
		c.questions++
	case wire.ComStmtSendLongData:
		c.sendLongData++
		c.questions++
	default:
		c.questions++
	}
}

// statusOverrides returns the variables of SHOW STATUS that describe the client's connection
// instead of a server connection. Administrators read them to learn whether their application uses
// TLS, compression or prepared statements, and how many statements a request takes.
func (s *Session) statusOverrides(isGlobal bool) map[string]string {
	login := s.user.login
	status := map[string]string{"Ssl_cipher": login.TLSCipher, "Ssl_version": login.TLSVersion, "Compression": "OFF"}
	if login.Caps.Has(wire.ClientCompress) {
		status["Compression"] = "ON"
	}
	if s.show.HidesShardPositions() { // these are the values of a server without a binlog
		status["Binlog_snapshot_file"] = ""
		status["Binlog_snapshot_position"] = "0"
	}
	if isGlobal {
		return status
	}
	c := &s.counts
	for name, n := range map[string]uint64{
		"Questions": c.questions, "Com_stmt_prepare": c.prepare, "Com_stmt_execute": c.execute,
		"Com_stmt_fetch": c.fetch, "Com_stmt_send_long_data": c.sendLongData, "Com_stmt_reset": c.reset,
		"Com_stmt_close": c.close,
	} {
		status[name] = strconv.FormatUint(n, 10)
	}
	return status
}
