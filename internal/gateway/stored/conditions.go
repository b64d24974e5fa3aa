package stored

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// stateOf returns the SQLSTATE of an error number. SHOW WARNINGS does not have it.
func stateOf(number uint16) string {
	switch number {
	case errno.NoData, errno.SignaledNotFound:
		return "02000"
	case errno.SignaledWarning:
		return "01000"
	case errno.ResultSetNotAllowed, errno.ResultSetInFunction, errno.NotInFunction:
		return "0A000"
	case errno.ResignalWithoutCause:
		return "0K000"
	case errno.StackedWithoutHandler:
		return "0Z002"
	case errno.CaseNotFound:
		return "20000"
	case errno.SelectColumnCount, errno.OperandColumns:
		return "21000"
	case errno.DataTooLong:
		return "22001"
	case errno.BadNull:
		return "23000"
	case errno.CursorAlreadyOpen, errno.CursorNotOpen:
		return "24000"
	case errno.EndedWithoutReturn:
		return "2F005"
	case errno.TooManyRows, errno.ArgumentCount, errno.ArgumentIsNoVariable, errno.RoutineAccessDenied:
		return "42000"
	case errno.DropMissingTable:
		return "42S02"
	}
	return errno.State(number)
}

// raise returns an error with which a server would end a statement of stored code.
func raise(number uint16, format string, args ...any) error {
	return &wire.MySQLError{Errno: number, State: stateOf(number), Message: fmt.Sprintf(format, args...)}
}

// signalError is an error of SIGNAL. A handler can catch it whatever its number.
type signalError struct{ *wire.MySQLError }

func (e *signalError) Unwrap() error { return e.MySQLError }

// caught is a condition that a handler is running for.
type caught struct {
	backend.Warning
	cause error // nil for a warning
	// area has the conditions and the row count at the start of the handler.
	area Last
}

// ErrSessionEnds is in the chain of an Outcome.Err after which the session cannot go on.
var ErrSessionEnds = errors.New("the session has ended")

// isFatal reports whether no handler may catch an error. One server would have run the statement,
// so the code must not go on as if that had failed for a reason of its own.
func isFatal(err error) bool {
	_, isDenied := errors.AsType[*backend.DeniedCallError](err)
	_, isMiswritten := errors.AsType[*miswrittenError](err)
	if isDenied || isMiswritten {
		return true
	}
	if errors.Is(err, ErrSessionEnds) || errors.Is(err, errDefinitionChanged) {
		return true
	}
	if _, isSignaled := errors.AsType[*signalError](err); isSignaled {
		return false
	}
	e, isOwn := errcode.Of(err)
	if !isOwn {
		my, fromServer := errors.AsType[*wire.MySQLError](err)
		return !fromServer || route.IsReparentError(my) || mayComeFromRewriting(my)
	}
	isRefusal := e.Errno() == errno.NotSupportedYet || e.Errno() == errno.Unknown
	return isOutage(e) || isRefusal || hasLostTxn(e)
}

// mayComeFromRewriting reports whether a server has rejected names that the gateway may have added
// or changed. Correct code never has these errors, so it does not rely on a handler for them.
func mayComeFromRewriting(err *wire.MySQLError) bool {
	return errno.Is(err, errno.AmbiguousName, errno.NonUniqueTable, errno.UnresolvedTableLock, errno.DuplicateTableLock)
}

// miswrittenError is a syntax error in a step. A server has accepted the code when it was created,
// so the gateway has caused that error by putting values into the text.
type miswrittenError struct{ error }

func (e *miswrittenError) Unwrap() error { return e.error }

// markMiswritten returns the error of a step, as a *miswrittenError if it is one.
func markMiswritten(err error, sql []byte, mode parse.Mode) error {
	_, isSignaled := errors.AsType[*signalError](err)
	if err == nil || isSignaled {
		return err
	}
	// A SIGNAL in code that a server runs can have this number too, but hardly its state.
	if e := backend.ToMySQLError(err); e.Errno != errno.Syntax || e.State != stateOf(errno.Syntax) {
		return err
	}
	// In these, a server parses text that the code has computed.
	parsesValue := func(n parse.Node) bool {
		switch n.(type) {
		case *parse.PrepareStmt, *parse.ExecuteStmt, *parse.CallStmt, *parse.OtherStmt, *parse.Match:
			return true
		}
		return false
	}
	if tree, parseErr := parse.Parse(sql, mode); parseErr == nil && contains(tree, parsesValue) {
		return err
	}
	return &miswrittenError{err}
}

func isOutage(e *errcode.Error) bool {
	return e.RPC() == errcode.Unavailable || e.RPC() == errcode.ResourceExhausted || e.Closes()
}

func hasLostTxn(e *errcode.Error) bool {
	return e.Code() == errcode.TxnRolledBack || e.Code() == errcode.OutcomeUnknown
}

// numberOf returns the number with which a client would get an error.
func numberOf(err error) uint16 { return backend.ToMySQLError(err).Errno }

// isAboutRows reports whether a statement has failed because of its values, so that the transaction
// is as it was before.
func isAboutRows(err error) bool {
	return !isFatal(err) && !errno.IsTransient(backend.ToMySQLError(err))
}

// instruction runs what a server runs as one instruction, and then the handler for its error or
// warnings. wasHandled is true if there was one. An error is one that no handler has caught.
func (f *frame) instruction(run func() error) (next jump, wasHandled bool, err error) {
	if err := f.pace(); err != nil {
		return jump{}, false, err
	}
	hidden, earlier := len(f.hidden), f.session.Last().Warnings
	f.raised, f.change = nil, replacesIfRaised
	err = f.runWithDoubts(run)
	f.unhide(hidden)
	// MySQL warns of an invalid time before it rejects that. A strict write ends at the warning.
	if f.isInStrictWrite && errno.Is(err, errno.WrongValue) {
		err = cmp.Or(f.strictError(f.raised), err)
	}
	last := f.recordConditions(earlier, err)
	var candidates []backend.Warning
	if err != nil {
		candidates = []backend.Warning{conditionOfError(err)}
	} else if len(f.raised) > 0 {
		// The list has an error if RESIGNAL has answered that with a warning.
		candidates = slices.DeleteFunc(slices.Clone(last.Warnings), isError)
	}
	if err != nil && f.endsProgram(err) {
		if _, handler := f.handlerFor(candidates[0]); handler != nil && f.within == "" {
			f.hasSkippedHandler = true
		}
		return jump{}, false, err
	}
	if f.orderChoosesHandler(candidates) {
		f.hasSkippedHandler = f.hasSkippedHandler || f.within == ""
		return jump{}, false, refuse("a statement on several shards whose warnings have different handlers")
	}
	// Among several warnings, the last one that has a handler counts.
	for _, w := range slices.Backward(candidates) {
		if depth, handler := f.handlerFor(w); handler != nil {
			if w.IsInDoubt {
				f.hasSkippedHandler = f.hasSkippedHandler || f.within == ""
				return jump{}, false, refuseDoubtful("a handler", w)
			}
			if undone, ok := errors.AsType[*undoneError](err); ok && f.within != "" {
				return jump{}, false, refuse("a handler in a " + f.within + " for the failure of " + undone.what)
			}
			next, err = f.handle(depth, handler, caught{w, err, last})
			return next, true, err
		}
	}
	return jump{}, false, err
}

func (f *frame) endsProgram(err error) bool {
	// The invoking statement cannot go on once its transaction has been rolled back.
	hasLostTxn := f.within != "" && !f.back.Tx.Open() && errno.IsLockConflict(backend.ToMySQLError(err))
	isGatewaysFailure := isFatal(err) || isOnlyGateways(err)
	return isGatewaysFailure || hasLostTxn || f.back.Interrupted() != nil
}

// handlerFor returns the handler for a condition, and the position of its block in f.blocks.
func (f *frame) handlerFor(w backend.Warning) (depth int, _ *program.Handler) {
	for depth, b := range slices.Backward(f.blocks) {
		if h := b.HandlerFor(program.Raised{Errno: w.Code, State: w.State, Level: w.Level}); h != nil {
			if !b.isDeclared { // a server then does not look further out
				break
			}
			return depth, h
		}
	}
	return 0, nil
}

func (f *frame) handle(depth int, h *program.Handler, c caught) (jump, error) {
	// The failed query may have sent some of its rows.
	if f.results != nil && f.results.Started() {
		if err := f.results.NextResult(wire.OK{}); err != nil {
			return jump{}, err
		}
	}
	// The handlers of its own block do not apply inside a handler.
	blocks := f.blocks
	f.raised, f.handled = nil, len(c.area.Warnings)
	f.blocks, f.handling = blocks[:depth:depth], append(f.handling, c)
	next, err := f.exec(h.Body)
	f.blocks, f.handling = blocks, f.handling[:len(f.handling)-1]
	if err != nil {
		return jump{}, err
	}
	f.dropHandled()
	if h.Exits && next == (jump{}) {
		next.target = blocks[depth].Block
	}
	return next, nil
}

// signal runs SIGNAL and RESIGNAL.
func (f *frame) signal(x *program.Signal) error {
	var c caught
	if x.Resignals {
		if len(f.handling) == 0 {
			return raise(errno.ResignalWithoutCause, "RESIGNAL when handler not active")
		}
		c = f.handling[len(f.handling)-1]
		// The session decides by the original error whether to repeat a statement.
		if x.State == "" && len(x.Items) == 0 && c.cause != nil {
			f.keepResignaled(x, c)
			f.raised = append(f.raised, c.Warning)
			if f.mariaDB {
				f.noteSignal(c.Warning, map[string]string{})
			}
			return c.cause
		}
	}
	w, items := c.Warning, map[string]string{}
	if x.Resignals && !f.mariaDB { // MariaDB keeps only the text
		items = maps.Clone(f.itemsOf(w))
		if x.State != "" {
			items = originsOf(w.State)
		}
	}
	if x.State != "" {
		own := conditionOf(x.State)
		own.Text = cmp.Or(w.Text, own.Text) // RESIGNAL keeps the text, but not the number
		w = own
	}
	for _, item := range x.Items {
		text, err := f.itemValue(item)
		if err != nil {
			return err
		}
		switch item.Name {
		case "MYSQL_ERRNO":
			number, err := strconv.ParseUint(text, 10, 16)
			if err != nil || number == 0 {
				return raise(errno.WrongVariableValue, "Variable 'MYSQL_ERRNO' can't be set to the value of '%s'", text)
			}
			w.Code = uint16(number)
		case "MESSAGE_TEXT":
			w.Text = text
		default:
			if items == nil {
				return refuse("RESIGNAL with " + item.Name + " after a SIGNAL in code that a server has run")
			}
			items[item.Name] = text
		}
	}
	if x.Resignals {
		f.keepResignaled(x, c)
	}
	f.raised = append(f.raised, w)
	f.noteSignal(w, items)
	if !isError(w) {
		last := f.session.Last()
		last.RowCount = 0
		f.session.SetLast(last)
		return nil
	}
	f.hasSignaled = true
	return &signalError{&wire.MySQLError{Errno: w.Code, State: w.State, Message: w.Text}}
}

// conditionOf returns the condition of a SIGNAL without items.
func conditionOf(state string) backend.Warning {
	w := backend.Warning{Level: "Error", Code: errno.Signaled, State: state, Text: "exception"}
	switch state[:2] {
	case "01":
		w.Level, w.Code, w.Text = "Warning", errno.SignaledWarning, "warning"
	case "02":
		w.Code, w.Text = errno.SignaledNotFound, "not found"
	}
	w.Text = "Unhandled user-defined " + w.Text + " condition"
	return w
}

func (f *frame) itemValue(item program.SignalItem) (string, error) {
	text, ok, err := f.text(item.Value)
	if err != nil {
		return "", err
	}
	if !ok {
		return "", raise(errno.WrongVariableValue, "Variable '%s' can't be set to the value of 'NULL'", item.Name)
	}
	limit := 64
	switch {
	case item.Name == "MESSAGE_TEXT" && f.mariaDB:
		limit = 512
	case item.Name == "MESSAGE_TEXT":
		limit = 128
	}
	if utf8.RuneCountInString(text) <= limit {
		return text, nil
	}
	const itemTruncated, itemTooLong = 1647, 1648
	if dialect, err := f.vars.Dialect(); err != nil || dialect.IsStrict() {
		return "", cmp.Or(err, raise(itemTooLong, "Data too long for condition item '%s'", item.Name))
	}
	f.warn(backend.Warning{
		Level: "Warning", Code: itemTruncated, Text: "Data truncated for condition item '" + item.Name + "'",
	})
	return string([]rune(text)[:limit]), nil
}
