package stored

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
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

// signalError is an error of SIGNAL, with the items that the protocol lacks.
type signalError struct {
	*wire.MySQLError
	items map[string]string
}

func (e *signalError) Unwrap() error { return e.MySQLError }

// caught is a condition that a handler is running for.
type caught struct {
	backend.Warning
	cause error // nil for a warning
	// area has the conditions and the row count at the start of the handler.
	area Last
}

func (c caught) items() map[string]string {
	if signaled, ok := errors.AsType[*signalError](c.cause); ok {
		return signaled.items
	}
	return nil
}

// ErrSessionEnds is in the chain of an Outcome.Err after which the session cannot go on.
var ErrSessionEnds = errors.New("the session has ended")

// isFatal reports whether no handler may catch an error. One server would have run the statement,
// so the code must not go on as if that had failed for a reason of its own.
func isFatal(err error) bool {
	if errors.Is(err, ErrSessionEnds) || errors.Is(err, errDefinitionChanged) {
		return true
	}
	if _, isSignaled := errors.AsType[*signalError](err); isSignaled {
		return false
	}
	e, isOwn := errcode.Of(err)
	if !isOwn {
		my, fromServer := errors.AsType[*wire.MySQLError](err)
		return !fromServer || route.IsReparentError(my)
	}
	isOutage := e.RPC() == errcode.Unavailable || e.RPC() == errcode.ResourceExhausted || e.Closes()
	isRefusal := e.Errno() == errno.NotSupportedYet || e.Errno() == errno.Unknown
	hasLostTxn := e.Code() == errcode.TxnRolledBack || e.Code() == errcode.OutcomeUnknown
	return isOutage || isRefusal || hasLostTxn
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
	hidden := len(f.hidden)
	f.raised = nil
	err = run()
	f.unhide(hidden)
	last := f.session.Last()
	var candidates []backend.Warning
	switch {
	case err != nil:
		my := backend.ToMySQLError(err)
		failure := backend.Warning{Level: "Error", Code: my.Errno, Text: my.Message, State: my.State}
		// A server has ended the statement at the warning that became the error.
		earlier := slices.DeleteFunc(f.raised, func(w backend.Warning) bool { return w.Code == my.Errno })
		last.Warnings, last.RowCount = append(earlier, failure), -1
		candidates = []backend.Warning{failure}
	// MariaDB keeps the conditions until a statement raises another or uses a table.
	case len(f.raised) > 0 || !f.mariaDB:
		last.Warnings, candidates = f.raised, f.raised
	}
	f.session.SetLast(last)
	if err != nil && f.endsProgram(err) {
		if _, handler := f.handlerFor(candidates[0]); handler != nil && f.within == "" {
			f.hasSkippedHandler = true
		}
		return jump{}, false, err
	}
	// Among several warnings, the last one that has a handler counts.
	for _, w := range slices.Backward(candidates) {
		if depth, handler := f.handlerFor(w); handler != nil {
			next, err = f.handle(depth, handler, caught{w, err, last})
			return next, true, err
		}
	}
	return jump{}, false, err
}

func (f *frame) endsProgram(err error) bool {
	// The invoking statement cannot go on once its transaction has been rolled back.
	hasLostTxn := f.within != "" && !f.back.Tx.Open() && errno.IsLockConflict(backend.ToMySQLError(err))
	return isFatal(err) || hasLostTxn || f.back.Interrupted() != nil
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
	f.raised = nil
	f.blocks, f.handling = blocks[:depth:depth], append(f.handling, c)
	next, err := f.exec(h.Body)
	f.blocks, f.handling = blocks, f.handling[:len(f.handling)-1]
	if err != nil {
		return jump{}, err
	}
	// The conditions have been dealt with, unless the handler has just raised them again.
	if last := f.session.Last(); slices.Equal(last.Warnings, c.area.Warnings) && len(f.raised) == 0 {
		last.Warnings = nil
		f.session.SetLast(last)
	}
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
			return c.cause
		}
	}
	w, items := c.Warning, maps.Collect(maps.All(c.items()))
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
			items[item.Name] = text
		}
	}
	if w.Level != "Error" {
		f.raised = append(f.raised, w)
		last := f.session.Last()
		last.RowCount = 0
		f.session.SetLast(last)
		return nil
	}
	f.hasSignaled = true
	return &signalError{&wire.MySQLError{Errno: w.Code, State: w.State, Message: w.Text}, items}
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

// getDiagnostics runs GET DIAGNOSTICS, which leaves the conditions as they are.
func (f *frame) getDiagnostics(x *program.GetDiagnostics) (jump, error) {
	fail := func(failure error) (jump, error) {
		next, _, err := f.instruction(func() error { return failure })
		return next, err
	}
	current := f.session.Last()
	area := current
	if x.Stacked {
		if len(f.handling) == 0 {
			return fail(raise(errno.StackedWithoutHandler, "GET STACKED DIAGNOSTICS when handler not active"))
		}
		area = f.handling[len(f.handling)-1].area
	}
	values, err := f.diagnostics(x, area)
	for i := 0; err == nil && i < len(x.Items); i++ {
		d, isKnown := values[x.Items[i].Name]
		if !isKnown {
			err = refuse("the item " + x.Items[i].Name + " of a condition that SIGNAL has not raised")
			break
		}
		err = f.assignTarget(x.Items[i].Target, d)
	}
	if err != nil && isFatal(err) {
		return fail(err)
	}
	// The statement succeeds, and adds its own error to the conditions.
	if err != nil && len(current.Warnings) < backend.MaxWarnings {
		my := backend.ToMySQLError(err)
		current.Warnings = append(current.Warnings,
			backend.Warning{Level: "Error", Code: my.Errno, Text: my.Message, State: my.State})
	}
	current.RowCount = 0
	f.raised = nil
	f.session.SetLast(current)
	return jump{}, nil
}

// diagnostics returns the items that x can read, by name.
func (f *frame) diagnostics(x *program.GetDiagnostics, area Last) (map[string]datum, error) {
	if x.Number == nil {
		count := int64(len(area.Warnings))
		return map[string]datum{"NUMBER": intDatum(count), "ROW_COUNT": intDatum(area.RowCount)}, nil
	}
	text, _, err := f.text(x.Number)
	if err != nil {
		return nil, err
	}
	n, _ := strconv.ParseFloat(text, 64) // 0 if it is no number
	i := int(math.Round(n)) - 1
	if i < 0 || i >= len(area.Warnings) {
		return nil, raise(errno.InvalidConditionNumber, "Invalid condition number")
	}
	w := area.Warnings[i]
	values := map[string]datum{
		"MYSQL_ERRNO": intDatum(int64(w.Code)), "MESSAGE_TEXT": textDatum(strings.ToValidUTF8(w.Text, "?")),
		"RETURNED_SQLSTATE": textDatum(cmp.Or(w.State, stateOf(w.Code))),
	}
	// A server leaves the other items empty unless SIGNAL has set them.
	var items map[string]string
	for _, c := range f.handling {
		if c.Warning == w {
			items = c.items()
		}
	}
	for _, name := range []string{
		"CONSTRAINT_CATALOG", "CONSTRAINT_SCHEMA", "CONSTRAINT_NAME", "CATALOG_NAME", "SCHEMA_NAME", "TABLE_NAME",
		"COLUMN_NAME", "CURSOR_NAME",
	} {
		values[name] = textDatum(items[name])
	}
	return values, nil
}
