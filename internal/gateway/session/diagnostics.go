package session

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// keepsWarnings reports whether a statement without warnings leaves the previous ones in place.
// MariaDB clears them only if the statement uses a table.
func (s *Session) keepsWarnings(p *plan.Plan) bool {
	return s.shared.MariaDB && p != nil && p.Class == plan.Read && p.Uses&(props.UsesTables|props.CallsStored) == 0
}

// showConditions runs SHOW WARNINGS and SHOW ERRORS, which do not change FOUND_ROWS().
func (s *Session) showConditions(st *parse.ShowStmt, sql []byte, more bool) error {
	t := localShow(st, &showContext{Warnings: s.warnings})
	count := func(e parse.Expr) uint64 { return min(parseUint(e.Range().Text(sql)), uint64(len(t.Rows))) }
	if st.Limit != nil && st.Limit.Offset != nil {
		t.Rows = t.Rows[count(st.Limit.Offset):]
	}
	if st.Limit != nil && st.Limit.Count != nil {
		t.Rows = t.Rows[:count(st.Limit.Count)]
	}
	s.rowCount, t.Numeric = -1, []int{1}
	return s.resp.textResult(t, s.binary, more)
}

// getDiagnostics runs GET DIAGNOSTICS. A pooled connection would report another client's statement.
func (s *Session) getDiagnostics(sql []byte, more bool) error {
	tokens := parse.Lexemes(sql, s.back.Mode)
	accept := func(word string) bool {
		found := len(tokens) > 1 && tokens[0].Word == word
		if found {
			tokens = tokens[1:]
		}
		return found
	}
	accept("GET")
	accept("CURRENT")
	valid := accept("DIAGNOSTICS")
	items := map[string]string{"NUMBER": strconv.Itoa(len(s.warnings)), "ROW_COUNT": strconv.FormatInt(s.rowCount, 10)}
	if valid && accept("CONDITION") {
		number := string(tokens[0].Text(sql))
		if name := tokens[0].Variable; name != "" {
			number = s.vars.User()[strings.ToLower(name)]
		}
		n, err := strconv.Atoi(strings.Trim(number, `'"`))
		if err != nil || n < 1 || n > len(s.warnings) {
			s.warnings = append(s.warnings[:min(len(s.warnings), backend.MaxWarnings-1)],
				backend.Warning{
					Level: "Error", Code: errno.InvalidConditionNumber, Text: "Invalid condition number",
					State: errno.State(errno.InvalidConditionNumber),
				})
			return s.resp.OK(wire.OK{Warnings: 1}, more)
		}
		w := s.warnings[n-1]
		items = map[string]string{"MYSQL_ERRNO": strconv.Itoa(int(w.Code)), "MESSAGE_TEXT": rewrite.String(w.Text)}
		tokens = tokens[1:]
		if w.State != "" {
			items["RETURNED_SQLSTATE"] = rewrite.String(w.State)
		}
	}
	for ; valid && len(tokens) >= 3 && tokens[0].Variable != "" && tokens[1].Word == "="; valid = accept(",") {
		literal, ok := items[tokens[2].Word]
		if !ok {
			return s.fail(errcode.New(errcode.Unsupported, "GET DIAGNOSTICS of "+tokens[2].Word+" outside stored code",
				"use MYSQL_ERRNO and MESSAGE_TEXT"))
		}
		if err := s.vars.SetUser(tokens[0].Variable, literal); err != nil {
			return s.fail(err)
		}
		if tokens = tokens[3:]; len(tokens) == 0 {
			s.rowCount = 0
			return s.resp.OK(wire.OK{}, more)
		}
	}
	return s.fail(errcode.New(errcode.SyntaxError, "expected GET DIAGNOSTICS [CONDITION n] @variable = item, ..."))
}

// runReturning runs an INSERT whose RETURNING clause can fail. MariaDB 10.11 can keep the row and
// list such an error only among the warnings.
func (s *Session) runReturning(
	r *backend.Statement, p *plan.Plan, sql []byte, slots []parse.Slot, out *rowWriter,
) (wire.OK, error) {
	leave, err := r.EnterTxn(s.ctx)
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := s.runPlan(r, p, sql, slots, out)
	if failed := onlyErrors(r.Warnings); err == nil && len(failed) > 0 {
		err = wire.Errorf(failed[0].Code, "%s", failed[0].Text)
	}
	return ok, leave(err)
}
