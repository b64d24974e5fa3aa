package stored

import (
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// serversErrors has the errors that a gateway raises in place of a server, for a statement that one
// server would reject too. A handler can catch these. Any other code, including each new one, says
// something about the cluster, and a handler that caught it would skip a statement that one server
// runs.
var serversErrors = []errcode.Code{
	// The statement's text and names
	errcode.SyntaxError, errcode.EmptyQuery, errcode.BadParameterCount, errcode.ColumnCount,
	errcode.MultiStatementsOff, errcode.DuplicateColumn, errcode.InsertUnknownColumn, errcode.InsertAmbiguousColumn,
	errcode.InsertReadsTarget, errcode.NotInsertable, errcode.UnsafeUpdate, errcode.BadVariableValue,
	// Objects
	errcode.NoSuchDatabase, errcode.NoDatabase, errcode.NoSuchTable, errcode.MissingTable, errcode.NoSuchProcedure,
	errcode.UnknownStatement, errcode.NoSuchThread, errcode.BadDatabaseName, errcode.DatabaseExists,
	errcode.DatabaseMissing, errcode.DatabaseReferenced,
	// Rows
	errcode.CrossShardDuplicate, errcode.SequenceExhausted, errcode.RowDoesNotFit,
	// Transactions, locks and time limits
	errcode.NoSuchSavepoint, errcode.TxnStateChange, errcode.SplitTxnOnlyReads, errcode.NotOnReplica,
	errcode.Deadlock, errcode.HotRowTimeout, errcode.KeyWaitTimeout, errcode.TimeLimit, errcode.Killed,
	// Privileges; see also markDoubtfulDenial
	errcode.DatabaseDenied, errcode.TableDenied, errcode.ColumnDenied, errcode.RoutineDenied,
	errcode.PrivilegeNeeded, errcode.NotThreadOwner, errcode.DefinerRefused, errcode.AccountDenied,
	// Accounts
	errcode.AccountOperation, errcode.NoSuchGrant, errcode.NoSuchTableGrant, errcode.NoSuchRoutineGrant,
	errcode.GrantToUnknown, errcode.NoSuchAccount, errcode.TablePrivilege, errcode.GlobalPrivilege,
	errcode.BadPasswordHash, errcode.WrongOldPassword, errcode.NothingToRetain, errcode.RetainOtherPlugin,
	errcode.RetainBesideEmpty, errcode.UnknownRole, errcode.RoleNotGranted,
}

// isOnlyGateways reports whether err is an error of Pelorus that one server might not have raised.
func isOnlyGateways(err error) bool {
	_, isSignaled := errors.AsType[*signalError](err)
	e, isOwn := errcode.Of(err)
	return isOwn && !isSignaled && !slices.Contains(serversErrors, e.Code())
}
