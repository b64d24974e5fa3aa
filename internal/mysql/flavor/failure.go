package flavor

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// Failure classifies the error of a replication thread.
type Failure uint8

// Classes of replication errors.
const (
	NoFailure   Failure = iota
	Refused             // the source's host refused the connection
	Unreachable         // the source does not respond, or the connection broke
	Denied              // the source is up but rejects the replica's login
	Purged              // the source no longer has the transactions that the replica needs
	Diverged            // the replica has errant transactions or conflicting rows
	Transient           // retryable: lock timeout, deadlock, busy workers, semi-sync toggled while connecting
	OtherFailure
	failureCount
)

var failureNames = [failureCount]string{
	"none", "refused", "unreachable", "denied", "purged", "diverged", "passing", "other",
}

// String returns the name of the class.
func (f Failure) String() string {
	if f < failureCount {
		return failureNames[f]
	}
	return "other"
}

// isConnectionRefused reports whether the text of error 2003 contains Linux's ECONNREFUSED, in
// MySQL or MariaDB format.
func isConnectionRefused(text string) bool {
	return strings.Contains(text, "(111)") || strings.Contains(text, "(111 ")
}

func mentions(text string, phrases ...string) bool {
	return slices.ContainsFunc(phrases, func(phrase string) bool { return strings.Contains(text, phrase) })
}

// ReceiverFailure classifies Last_IO_Errno and Last_IO_Error.
func ReceiverFailure(number uint32, text string) Failure {
	switch number {
	case 0:
		return NoFailure
	case errno.ConnectFailed, errno.SocketFailed, errno.UnknownHost, errno.ServerGone, errno.ConnectionLost,
		errno.NetReadTimeout, errno.NetWriteFailed, errno.NetWriteTimeout:
		if number == errno.ConnectFailed && isConnectionRefused(text) {
			return Refused
		}
		return Unreachable
	case errno.TooManyConnections, errno.AccessDenied, errno.HostBlocked, errno.HostNotAllowed,
		errno.TooManyUserConnections, errno.UserLimitReached, errno.PrivilegeNeeded, errno.AuthModeUnsupported,
		errno.AccessDeniedNoPassword, errno.PasswordExpired, errno.TLSFailed, errno.AuthPluginLoad,
		errno.AuthPluginFailed, errno.OfflineMode, errno.TLSRequired, errno.AccountBlocked,
		errno.MariaDBAccountBlocked, errno.AccountLocked, errno.MariaDBAccountLocked,
		errno.PluginNotLoaded, errno.OldPasswordFormat: // see errno.DeniesLogin
		return Denied
	case errno.BinlogReadFailed, errno.ReplicaBinlogReadFailed:
		// One number covers every reason why the source cannot send its binlog. Only the text
		// differs.
		if mentions(text, "diverged", "not in the master's binlog", "has more GTIDs than", "out-of-order") {
			return Diverged
		}
		if mentions(text, "purged", "Could not find", "could not find") {
			return Purged
		}
	case errno.ReplicaFatal, errno.ReplicaFatalLogged:
		// If replica-side semi-sync is disabled while the receiver connects, the receiver expects a
		// semi-sync header that it did not request, and stops. The server does not restart it.
		if strings.Contains(text, "Failed to run '") {
			return Transient
		}
	}
	return OtherFailure
}

// SkipsOnRestart reports whether restarting the applier after this error could skip a transaction,
// so that it must stay stopped. MariaDB's parallel workers may already have applied transactions
// after the failed one (observed in 1 of 89 runs). The applier would silently resume after them.
func SkipsOnRestart(number uint32) bool { return number == errno.MariaDBGTIDOutOfOrder }

// ApplierFailure classifies Last_SQL_Errno.
func ApplierFailure(number uint32) Failure {
	switch number {
	case 0:
		return NoFailure
	case errno.LockWaitTimeout, errno.Deadlock, errno.TableDefinitionChanged, errno.UserLockDeadlock,
		errno.NetReadFailed, errno.NetReadTimeout:
		return Transient
	case errno.KeyNotFound, errno.DuplicateEntry, errno.MariaDBGTIDOutOfOrder, errno.UnknownXID,
		errno.GTIDNextConsumed:
		return Diverged
	}
	return OtherFailure
}

// ApplierErrorsQuery returns a query whose column Last_SQL_Error quotes the statement at which the
// applier stopped. MySQL's replica status omits it if a parallel worker failed. Its replication
// tables work even if the performance schema is off.
func (f *Flavor) ApplierErrorsQuery() string {
	if !f.mysqlAtLeast(8, 0, 0) {
		return f.ReplicaStatusQuery()
	}
	return "SELECT LAST_ERROR_MESSAGE AS Last_SQL_Error FROM performance_schema.replication_applier_status_by_worker"
}

// ApplierError returns Last_SQL_Error of a row of the replica status, unless it may quote the row
// that the applier could not write.
func ApplierError(row map[string]string) string {
	text := row["Last_SQL_Error"]
	number, err := strconv.ParseUint(row["Last_SQL_Errno"], 10, 32)
	if text == "" || err == nil && !errno.MayQuoteRows(uint32(number)) {
		return text
	}
	return "the message of error " + row["Last_SQL_Errno"] + " may quote a row; see the server's error log"
}
