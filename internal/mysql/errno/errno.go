// Package errno names the error numbers of MySQL and MariaDB servers, and classifies errors by
// them. No other package spells out such a number.
//
//	if errno.Is(err, errno.NoSuchTable, errno.NoSuchDatabase) { ... }
//
// Only an error that a server sent has a number here. The errors of package errcode also carry a
// number for the gateway's clients, but they never match: a deadlock that the gateway detected does
// not mean that a server has rolled back.
package errno

import (
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// ServerError is an error that a server sent, such as *wire.MySQLError.
type ServerError interface {
	error
	// ServerErrno returns the error number.
	ServerErrno() uint16
	// ServerState returns the SQLSTATE, or "" if the server sent none.
	ServerState() string
}

// Of returns the number of the first server error in err's chain, or 0 if there is none.
func Of(err error) uint16 {
	if e, ok := errors.AsType[ServerError](err); ok {
		return e.ServerErrno()
	}
	return 0
}

// StateOf returns the SQLSTATE of the first server error in err's chain, or "".
func StateOf(err error) string {
	if e, ok := errors.AsType[ServerError](err); ok {
		return e.ServerState()
	}
	return ""
}

// Is reports whether err is or wraps a server error with one of the numbers.
func Is(err error, numbers ...uint16) bool {
	n := Of(err)
	return n != 0 && slices.Contains(numbers, n)
}

// Class is the first two characters of a SQLSTATE, which ISO/IEC 9075 defines.
type Class string

// The classes that Pelorus distinguishes.
const (
	ClassWarning        Class = "01" // an error of this class is a truncation in strict mode
	ClassCardinality    Class = "21"
	ClassData           Class = "22"
	ClassConstraint     Class = "23"
	ClassSyntaxOrAccess Class = "42"
	ClassSignal         Class = "45" // raised by SIGNAL in stored code
)

// InClass reports whether err is or wraps a server error whose SQLSTATE is in one of the classes.
func InClass(err error, classes ...Class) bool {
	state := StateOf(err)
	return len(state) >= 2 && slices.Contains(classes, Class(state[:2]))
}

// IsLockConflict reports whether a statement failed because another transaction holds a lock. A
// deadlock rolls back the whole transaction; the other errors only the statement.
func IsLockConflict(err error) bool { return Is(err, LockWaitTimeout, Deadlock, LockNoWait) }

// IsTransient reports whether a statement failed because of the server's state and not because of
// what it says: it met a lock, the server is read-only or shutting down, or it was killed.
func IsTransient(err error) bool {
	return IsLockConflict(err) ||
		Is(err, OptionPrevents, ReadOnlyMode, ServerShutdown, Interrupted, MariaDBConnectionKilled)
}

// IsMissingTable reports whether a table, or its whole database, does not exist.
func IsMissingTable(err error) bool { return Is(err, NoSuchTable, NoSuchDatabase) }

// IsAccountLocked reports whether a login failed because the account is locked.
func IsAccountLocked(err error) bool { return Is(err, AccountLocked, MariaDBAccountLocked) }

// IsLoginDenied reports whether a login failed because the account is missing, has another or an
// expired password, or may not use the database.
func IsLoginDenied(err error) bool { return DeniesLogin(uint32(Of(err))) }

// DeniesLogin is IsLoginDenied for an error number, such as a replica's Last_IO_Errno.
func DeniesLogin(number uint32) bool {
	switch number {
	case DatabaseAccessDenied, AccessDenied, AccessDeniedNoPassword, MustChangePassword, PasswordExpired:
		return true
	case AuthModeUnsupported, OldPasswordFormat, PluginNotLoaded:
		// For an unknown account, a server imitates a random authentication plugin, which may be
		// disabled, as mysql_native_password is in MySQL 8.4.
		return true
	}
	return false
}

// NamesKey reports whether err is a DuplicateEntry for the index with the given name. Only the text
// tells: it ends with "for key 'name'" in MariaDB and with "for key 'table.name'" in MySQL.
func NamesKey(err error, name string) bool {
	if !Is(err, DuplicateEntry) {
		return false
	}
	text := rowdata.Reveal(err)
	return strings.HasSuffix(text, "'"+name+"'") || strings.HasSuffix(text, "."+name+"'")
}
