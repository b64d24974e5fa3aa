package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A statement that restores a row fires the table's triggers again. That is harmless if they are
// idle: they write nothing else, and leave that row as it is. Two common kinds often are. One sets
// a column to the current time, which the replay fixes, and the other fills a column that is empty.

// idleConditions returns the SQL conditions on a row of t under which the triggers for the event
// are idle. They must be evaluated at the time of the write. ok is false if none are known.
func idleConditions(t *catalog.Table, event string, mode parse.Mode) (conditions []string, ok bool) {
	for _, trigger := range t.Triggers {
		if trigger.Event != event {
			continue
		}
		body := tokensOf(trigger.Body, trigger.SQLMode, mode)
		if body.Is("BEGIN") && body.At(len(body)-1).Word == "END" {
			body = body[1 : len(body)-1]
		}
		if body.Empty() { // the server may have hidden it
			return nil, false
		}
		for !body.Empty() {
			var found []string
			switch {
			case body.Accept("SET"):
				for _, item := range body.Through(";").Items() {
					found = append(found, idleAssignment(t, item, []byte(trigger.Body)))
				}
			case body.Accept("IF"):
				found = append(found, idleIf(t, &body))
			}
			if found == nil || slices.Contains(found, "") {
				return nil, false
			}
			conditions = append(conditions, found...)
		}
	}
	return conditions, true
}

// idleAssignment returns the condition under which an item of SET changes nothing, or "". src is
// the text of the trigger.
func idleAssignment(t *catalog.Table, item parse.Cursor, src []byte) string {
	c := t.Column(assignedColumn(item))
	if c == nil {
		return ""
	}
	expr := item[4:]
	if isClockCall(expr) {
		// A string can be equal to a time without having its text.
		exactKinds := []value.Kind{value.KindDate, value.KindDateTime, value.KindTime, value.KindInt, value.KindUint}
		if !slices.Contains(exactKinds, c.Kind) {
			return ""
		}
		return value.Ident(c.Name) + " = " + expr.Text(src)
	}
	// For other types, the second argument could make the function convert the first.
	if !expr.Is("IFNULL", "COALESCE") || !isString(c) {
		return ""
	}
	expr.Next()
	arguments := expr.Group()
	if !expr.Empty() || !acceptNew(&arguments, c) || !arguments.Is(",") {
		return ""
	}
	return value.Ident(c.Name) + " IS NOT NULL"
}

// idleIf consumes the rest of a statement of the following form, and returns the condition under
// which it changes nothing. It returns "" for any other.
//
//	IF NEW.c IS NULL OR NEW.c = '' THEN SET NEW.c = ...; END IF
func idleIf(t *catalog.Table, body *parse.Cursor) string {
	test := body.Through("THEN")
	branch := body.Through(";")
	if !branch.Accept("SET") || len(branch.Items()) != 1 || !body.Accept("END", "IF") {
		return ""
	}
	body.Accept(";")
	c := t.Column(assignedColumn(branch))
	if c == nil {
		return ""
	}
	if inner := test; inner.Is("(") {
		group := inner.Group()
		if inner.Empty() {
			test = group
		}
	}
	var conditions []string
	for !test.Empty() {
		term := test.Through("OR")
		if !acceptNew(&term, c) || len(term) != 2 {
			return ""
		}
		isEmptyString := term[1].Kind == parse.LexString && term[1].Value == ""
		switch {
		case term.Starts("IS", "NULL"):
			conditions = append(conditions, value.Ident(c.Name)+" IS NOT NULL")
		case term.Is("=") && isEmptyString && isString(c):
			// The session may have PAD_CHAR_TO_FULL_LENGTH, and the trigger not.
			conditions = append(conditions, "RTRIM("+value.Ident(c.Name)+") <> ''")
		default:
			return ""
		}
	}
	return strings.Join(conditions, " AND ")
}

// acceptNew consumes three tokens, and reports whether they are NEW.c.
func acceptNew(code *parse.Cursor, c *catalog.Column) bool {
	reference := code.Take(3)
	return reference.Starts("NEW", ".") && strings.EqualFold(reference.At(2).Name, c.Name)
}

func isString(c *catalog.Column) bool { return c.Kind == value.KindString || c.Kind == value.KindBytes }

// isClockCall reports whether expr is just a call such as NOW(6) or CURRENT_TIMESTAMP.
func isClockCall(expr parse.Cursor) bool {
	if !Function(expr.Next().Word).Is(Clock) {
		return false
	}
	arguments := expr.Group()
	hasPrecision := len(arguments) == 1 && arguments[0].Kind == parse.LexNumber
	return expr.Empty() && (arguments.Empty() || hasPrecision)
}
