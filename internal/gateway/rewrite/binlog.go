package rewrite

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Binlog supplies the values that describe a session's merged binlog. They are SQL expressions, or
// "" where the session gets what it would in a cluster without such a log.
type Binlog interface {
	// Variable returns false if the system variable is not about a binlog.
	Variable(name string) (sql string, ok bool, err error)
	// GTIDPosition returns the result of BINLOG_GTID_POS. An argument is nil if it is not constant.
	GTIDPosition(file, offset *string) (sql string, err error)
}

// binlogValue is value for the nodes that describe a binlog.
func (w *rewriter) binlogValue(n parse.Node) (text string, ok bool) {
	var err error
	switch x := n.(type) {
	case *parse.Variable:
		if x.System {
			text, ok, err = w.v.Binlog.Variable(x.Name)
		}
		if ok && text == "" {
			text, _ = w.systemVariable(x)
		}
	case *parse.FuncCall:
		isBuiltIn := w.mariaDB && x.Schema.Name == ""
		ok = isBuiltIn && x.Name == "BINLOG_GTID_POS" && len(x.Args) == 2
		// An execution has literals in the place of a prepared statement's placeholders.
		isPlaceholder := func(e parse.Expr) bool { _, is := e.(*parse.Param); return is }
		if ok && !slices.ContainsFunc(x.Args, isPlaceholder) {
			text, err = w.v.Binlog.GTIDPosition(w.constant(x.Args[0]), w.constant(x.Args[1]))
		}
	}
	if !ok {
		return "", false
	}
	w.out.Err = cmp.Or(w.out.Err, err)
	// Even a node that stays is reported as replaced. Its plan would otherwise be cached, and give
	// a shard's value to the sessions that have a log.
	return cmp.Or(text, string(n.Range().Text(w.sql))), true
}

// constant returns the text of a literal or a user variable, and nil for any other expression.
func (w *rewriter) constant(e parse.Expr) *string {
	var literal string
	switch x := e.(type) {
	case *parse.Paren:
		return w.constant(x.Expr)
	case *parse.FuncCall:
		// An unsigned parameter of a prepared statement has this form.
		if x.Name != "CAST" || len(x.Args) != 1 {
			return nil
		}
		return w.constant(x.Args[0])
	case *parse.Literal:
		literal = string(x.Text(w.sql))
	case *parse.Variable:
		if x.System {
			return nil
		}
		literal = w.v.UserVars[strings.ToLower(x.Name)]
	default:
		return nil
	}
	text, isSet := LiteralText(literal, w.mode)
	if !isSet {
		text = "NULL" // neither a file nor an offset
	}
	return &text
}

// LiteralText returns the value of a string or a number as text. It returns false for NULL, and for
// the empty literal of a variable that was never set.
func LiteralText(literal string, mode parse.Mode) (string, bool) {
	if literal == "" || strings.EqualFold(literal, "NULL") {
		return "", false
	}
	// A string can have an introducer and a collation.
	first, last := strings.IndexAny(literal, `'"`), strings.LastIndexAny(literal, `'"`)
	if first == last {
		return literal, true
	}
	if first > 0 && literal[first-1] == 'x' {
		first--
	}
	return Unquote(literal[first:last+1], mode), true
}
