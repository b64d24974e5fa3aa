package stored

import (
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// A step has values where the code has the names of variables. A message that quotes a part of the
// step would therefore show the caller more than one server does. See docs/design/privileges.md.

const maskedText = "The message is not shown for another user's stored code; run the code as its definer to see it"

// safeNumbers has the conditions whose message quotes no expression. It has only the names of
// objects, or a value that one server reports too.
var safeNumbers = []uint16{
	// Constraints
	errno.DuplicateEntry, errno.BadNull, errno.NoDefault, errno.RowIsReferenced, errno.NoParentRow,
	errno.TableIsReferenced, errno.CascadeDuplicate, errno.CascadeTooDeep, errno.CheckViolated,
	errno.MariaDBCheckViolated, errno.NoPartitionForValue, errno.GeneratedValue, errno.MariaDBGeneratedValue,
	errno.AutoIncOutOfRange, errno.AutoIncReadFailed, errno.RowTooLarge,
	// Values
	errno.DataTooLong, errno.DataTruncated, errno.ColumnOutOfRange, errno.TruncatedValue, errno.IncorrectValue,
	errno.WrongValue, errno.WrongFunctionValue, errno.DivisionByZero, errno.DatetimeOverflow, errno.InvalidLogarithm,
	errno.GroupConcatCut, errno.ResultTooLarge, errno.WrongVariableValue, errno.WrongVariableType,
	errno.MixOfTwoCollations, errno.MixOfThreeCollations, errno.MixOfCollations, errno.JSONOutOfRange, errno.JSONCast,
	// Counts of rows and columns
	errno.NoData, errno.TooManyRows, errno.SubqueryRows, errno.ValueCount, errno.SelectColumnCount,
	errno.OperandColumns, errno.FetchVariableCount, errno.ArgumentCount, errno.UnsafeUpdate, errno.SelectTooBig,
	// Objects and privileges
	errno.NoSuchDatabase, errno.NoSuchTable, errno.NoSuchRoutine, errno.BadField, errno.AmbiguousName,
	errno.TableExists, errno.DropMissingTable, errno.UnknownTable, errno.InvalidView, errno.NotInsertable,
	errno.TargetTableRead, errno.TableDefinitionChanged, errno.NoSuchDefiner, errno.UnknownStatement,
	errno.DatabaseAccessDenied, errno.TableAccessDenied, errno.ColumnAccessDenied, errno.RoutineAccessDenied,
	errno.AccessDenied, errno.PrivilegeNeeded, errno.KillDenied, errno.NoSuchThread, errno.NotSupportedYet,
	// Locks, transactions and time limits
	errno.Deadlock, errno.LockWaitTimeout, errno.LockNoWait, errno.UserLockDeadlock, errno.RecordChanged,
	errno.TableNotLocked, errno.LockedTablesActive, errno.ReadOnlyTransaction, errno.TransactionInProgress,
	errno.OptionPrevents, errno.ReadOnlyMode, errno.Interrupted, errno.QueryTimeout, errno.MariaDBStatementTimeout,
	// Stored code
	errno.Signaled, errno.SignaledWarning, errno.SignaledNotFound, errno.ResignalWithoutCause, errno.CaseNotFound,
	errno.CursorAlreadyOpen, errno.CursorNotOpen, errno.EndedWithoutReturn, errno.ArgumentIsNoVariable,
	errno.RecursiveFunction, errno.RecursionLimit, errno.TableUsedByCaller, errno.CommitInFunction,
	errno.NotInFunction, errno.ResultSetInFunction, errno.ResultSetNotAllowed, errno.InvalidConditionNumber,
	errno.StackedWithoutHandler,
}

// runMasked is Session.RunStep, but in another user's code it replaces each message that is not
// known to be safe. That must precede the handlers, which often pass a message on to the caller.
func (r *Runner) runMasked(step Step) Outcome {
	out := r.session.RunStep(step)
	if _, isSignaled := errors.AsType[*signalError](out.Err); out.Err != nil && !isSignaled {
		out.Err = r.back.CheckDenial(out.Plan, out.Err)
	}
	// One server can use a temporary table in such a transaction, but a gather must create others.
	isGathered := out.Plan != nil && out.Plan.Fast == nil && r.back.Tx.HasCreatedTemporary()
	if isGathered && errno.Is(out.Err, errno.ReadOnlyTransaction) && !isGatewayCall(out.Plan) {
		out.Err = refuse("a statement across shards in a read-only transaction with temporary tables")
	}
	hasConditions := out.Err != nil || out.OK.Warnings > 0
	if r.userChanges == 0 || !hasConditions {
		return out
	}
	var original, shown backend.Warning
	if out.Err != nil {
		original = conditionOfError(out.Err)
		out.Err = r.maskError(out.Err)
		shown = conditionOfError(out.Err)
	}
	last := r.session.Last()
	for _, list := range [][]backend.Warning{last.Warnings, r.failed} {
		for i, w := range list {
			if w.Code == original.Code && w.Text == original.Text {
				list[i].Text = shown.Text
			} else if w.Text != shown.Text && !r.isSafe(w) {
				list[i].Text = maskedText
			}
		}
	}
	r.session.SetLast(last)
	return out
}

// isSafe reports whether the caller may see the message of a condition.
func (r *Runner) isSafe(w backend.Warning) bool {
	// A server does not mark the condition of a SIGNAL, but it sends no condition of its own with
	// this class or with such a number.
	const firstUnusedNumber = 20000
	isServersSignal := strings.HasPrefix(w.State, string(errno.ClassSignal)) || w.Code >= firstUnusedNumber
	isOwnSignal := slices.ContainsFunc(r.signals, func(s signaled) bool { return s.Code == w.Code && s.Text == w.Text })
	return isServersSignal || isOwnSignal || slices.Contains(safeNumbers, w.Code)
}

// maskError returns err if its message is safe, and otherwise an error with the same number,
// SQLSTATE and effect on handlers.
func (r *Runner) maskError(err error) error {
	if _, isSignaled := errors.AsType[*signalError](err); isSignaled {
		return err
	}
	w := conditionOfError(err)
	var masked error = &wire.MySQLError{Errno: w.Code, State: w.State, Message: maskedText}
	if e, isOwn := errcode.Of(err); isOwn {
		// These describe the cluster, and the session decides by their causes how to go on.
		isAboutCommit := hasLostTxn(e) || e.Code() == errcode.NotReplayable
		isAboutCluster := isOutage(e) || isAboutCommit || e.Retry()
		// These borrow a server's number, but no server would quote the sharding key.
		quotesKey := e.Code() == errcode.VindexValue || e.Code() == errcode.NoShardForValue
		if isAboutCluster || r.isSafe(w) && !quotesKey {
			return err
		}
		masked, _ = errcode.Restore(e.Code(), maskedText, nil) // the code is known
	} else if r.isSafe(w) || isFatal(err) { // a fatal one is about a connection or a server's state
		return err
	}
	if undone, isUndone := errors.AsType[*undoneError](err); isUndone {
		masked = &undoneError{masked, undone.what}
	}
	if isErrorInDoubt(err) {
		masked = &doubtfulError{masked}
	}
	if errors.Is(err, ErrSessionEnds) {
		masked = errors.Join(masked, ErrSessionEnds)
	}
	return masked
}
