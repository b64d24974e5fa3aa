package session

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// diagnostics is what a statement can read about the earlier ones. The session keeps it, because
// those may have run on other connections.
type diagnostics struct {
	insertID  uint64 // LAST_INSERT_ID()
	rowCount  int64  // ROW_COUNT(); -1 after a result set or an error
	foundRows uint64 // FOUND_ROWS()
	warnings  []backend.Warning
}

// setWarnings replaces the warnings, reusing their memory.
func (d *diagnostics) setWarnings(list ...backend.Warning) {
	d.warnings = append(d.warnings[:0], list...)
}

// addWarnings adds the gateway's warnings to those of a response that has count of its own, and
// returns the new count.
func (d *diagnostics) addWarnings(count uint16, added []error) uint16 {
	if len(added) == 0 {
		return count
	}
	if count == 0 { // the list may still be that of an earlier statement
		d.setWarnings()
	}
	d.warnings = append(d.warnings, backend.Conditions("Warning", added...)...)
	return uint16(min(int(count)+len(added), math.MaxUint16))
}

// setFailure records the error that the client has received. conditions is the list of the server
// that raised it, which includes the error itself, or nil.
func (d *diagnostics) setFailure(my *wire.MySQLError, conditions []wire.Condition, hidesRows bool) {
	failure := backend.Warning{Level: "Error", Code: my.Errno, Text: my.Message, State: my.State}
	d.setWarnings()
	for _, c := range conditions {
		text := show.WithoutCheckMark(c.Code, c.Text)
		d.warnings = append(d.warnings, backend.Warning{Level: c.Level, Code: c.Code, Text: text})
	}
	if hidesRows {
		backend.HideRowValues(d.warnings)
	}
	// The error that ended the statement is the last condition with its number. The client's
	// version replaces it, because the gateway may have edited the message, and the list lacks the
	// SQLSTATE.
	for i, w := range slices.Backward(d.warnings) {
		if w.Code == failure.Code {
			d.warnings[i] = failure
			return
		}
	}
	// The gateway has reported an error of its own instead.
	d.setWarnings(failure)
}

// setResultSet records a statement that has returned n rows.
func (d *diagnostics) setResultSet(n uint64) { d.rowCount, d.foundRows = -1, n }

// keepsWarnings reports whether a statement without warnings leaves the previous ones in place.
// MariaDB clears them only if the statement uses a table.
func (s *Session) keepsWarnings(p *plan.Plan) bool {
	if !s.shared.MariaDB || p == nil {
		return false
	}
	return p.Class == plan.Read && p.Uses&(props.UsesTables|props.CallsStored) == 0
}

// showConditions runs SHOW WARNINGS and SHOW ERRORS, which do not change FOUND_ROWS().
func (s *Session) showConditions(st *parse.ShowStmt, sql []byte) error {
	t := s.show.Local(s.stmt.snap, st, s.last.warnings)
	count := func(e parse.Expr) uint64 { return min(parseUint(e.Range().Text(sql)), uint64(len(t.Rows))) }
	if st.Limit != nil && st.Limit.Offset != nil {
		t.Rows = t.Rows[count(st.Limit.Offset):]
	}
	if st.Limit != nil && st.Limit.Count != nil {
		t.Rows = t.Rows[:count(st.Limit.Count)]
	}
	s.last.rowCount = -1
	t.Numeric = []int{1} // the column Code
	return s.resp.Text(t, s.stmt.binary, s.stmt.more)
}

// getDiagnostics runs GET DIAGNOSTICS. A pooled connection would report another client's statement.
func (s *Session) getDiagnostics(sql []byte) error {
	syntaxErr := errcode.New(errcode.SyntaxError, "expected GET DIAGNOSTICS [CONDITION n] @variable = item, ...")
	tokens := parse.Cursor(parse.Lexemes(sql, s.back.Mode))
	if !tokens.Accept("GET", "DIAGNOSTICS") && !tokens.Accept("GET", "CURRENT", "DIAGNOSTICS") {
		return s.fail(syntaxErr)
	}
	// items has the SQL literal of each item that can be read.
	items := map[string]string{
		"NUMBER": strconv.Itoa(len(s.last.warnings)), "ROW_COUNT": strconv.FormatInt(s.last.rowCount, 10),
	}
	if len(tokens) > 1 && tokens.Accept("CONDITION") {
		token := tokens.Next()
		number := string(token.Text(sql))
		if name := token.Variable; name != "" {
			number = s.vars.User()[strings.ToLower(name)]
		}
		n, err := strconv.Atoi(strings.Trim(number, `'"`))
		if err != nil || n < 1 || n > len(s.last.warnings) {
			// As on a server, the statement succeeds and adds the error to the conditions.
			s.last.warnings = append(s.last.warnings[:min(len(s.last.warnings), backend.MaxWarnings-1)],
				backend.Warning{
					Level: "Error", Code: errno.InvalidConditionNumber, Text: "Invalid condition number",
					State: errno.State(errno.InvalidConditionNumber),
				})
			return s.resp.OK(wire.OK{Warnings: 1}, s.stmt.more)
		}
		w := s.last.warnings[n-1]
		items = map[string]string{"MYSQL_ERRNO": strconv.Itoa(int(w.Code)), "MESSAGE_TEXT": rewrite.String(w.Text)}
		// SHOW WARNINGS lacks the SQLSTATE, so it is known only for an error that ended a
		// statement.
		if w.State != "" {
			items["RETURNED_SQLSTATE"] = rewrite.String(w.State)
		}
	}
	for {
		variable, equals, item := tokens.Next(), tokens.Next(), tokens.At(0)
		if variable.Variable == "" || equals.Word != "=" || tokens.Empty() {
			return s.fail(syntaxErr)
		}
		tokens.Next()
		literal, ok := items[item.Word]
		if !ok {
			return s.fail(errcode.New(errcode.Unsupported, "GET DIAGNOSTICS of "+item.Word+" outside stored code",
				"use MYSQL_ERRNO and MESSAGE_TEXT"))
		}
		if err := s.vars.SetUser(variable.Variable, literal); err != nil {
			return s.fail(err)
		}
		if tokens.Empty() {
			// Unlike sendOK, this keeps the conditions for the next GET DIAGNOSTICS.
			s.last.rowCount = 0
			return s.resp.OK(wire.OK{}, s.stmt.more)
		}
		if !tokens.Accept(",") {
			return s.fail(syntaxErr)
		}
	}
}

// runReturning runs an INSERT whose RETURNING clause can fail. MariaDB 10.11 can keep the row and
// list such an error only among the warnings.
func (s *Session) runReturning(r *backend.Statement, q *query, out *rowWriter) (wire.OK, error) {
	// The transaction or savepoint lets the gateway undo the row.
	leave, err := r.EnterTxn(s.ctx)
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := s.runPlan(r, q, out)
	if failed := show.OnlyErrors(r.Warnings); err == nil && len(failed) > 0 {
		err = wire.Errorf(failed[0].Code, "%s", failed[0].Text)
	}
	return ok, leave(err)
}
