package variables

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Value returns the SQL text of a value. Constants are returned unchanged, and a server evaluates
// other expressions.
func (v *Variables) Value(snap *discovery.Snapshot, e parse.Expr, sql []byte) (string, error) {
	if text, ok := ConstantText(e, sql); ok {
		return text, nil
	}
	return v.Evaluate(snap, e, sql)
}

// resultVariable receives the value of an expression on the server, which converts it as SET would.
const resultVariable = "pelorus.result"

// userValue returns the value to assign to a user variable. Text whose meaning depends on sql_mode
// or the character set is evaluated by a server immediately.
func (v *Variables) userValue(snap *discovery.Snapshot, e parse.Expr, sql []byte) (userValue, error) {
	_, word := e.(*parse.ColumnRef)
	special := func(r rune) bool { return r == '"' || r > '~' }
	text, ok := ConstantText(e, sql)
	// A variable does not keep the type of DATE'2024-01-31', and has the collation that an
	// introducer implies with another precedence than a literal.
	lit, _ := e.(*parse.Literal)
	changesType := lit != nil && (lit.Kind == parse.LitTemporal || lit.Introducer != "")
	isLiteral := ok && !word && text != ""
	if isLiteral && !changesType && !strings.ContainsFunc(text, special) {
		return userValue{literal: text}, nil
	}
	q := "SELECT " + v.textOf(e, sql)
	if v.analyze(q).uses&props.UsesLocks != 0 {
		text, err := v.Evaluate(snap, e, sql)
		return userValue{literal: text}, err
	}
	return v.selectValue(snap, q)
}

// selectValue returns what a user variable would get from q, which is SELECT with one expression.
func (v *Variables) selectValue(snap *discovery.Snapshot, q string) (userValue, error) {
	v.result = userValue{literal: "NULL"}
	defer func() { v.result = userValue{} }()
	err := v.session.Read(snap, []byte(q+" INTO @"+value.Ident(resultVariable)+" LIMIT 1"), &singleValueSink{})
	return v.result, err
}

// assignedValue returns the value of a user variable after SET has assigned e to it. The literal
// NULL has no type, so the variable keeps the one that it had.
func (v *Variables) assignedValue(snap *discovery.Snapshot, name string, e parse.Expr, sql []byte) (userValue, error) {
	if lit, ok := e.(*parse.Literal); !ok || lit.Kind != parse.LitNull {
		return v.userValue(snap, e, sql)
	}
	if old := v.load(name); old.literal == "NULL" {
		return old, nil
	}
	return v.selectValue(snap, "SELECT IF(TRUE, NULL, @"+value.Ident(name)+")")
}

// evaluateAll calls run, which evaluates the expressions of a statement one at a time. mayFailLater
// is true if the statement can fail after an expression has succeeded. A server then undoes what
// the stored functions in that expression have written.
func (v *Variables) evaluateAll(
	snap *discovery.Snapshot, st parse.Statement, mayFailLater bool, run func(*discovery.Snapshot) error,
) error {
	if !mayFailLater {
		return run(snap)
	}
	isRepeated := false
	return v.session.AsOneStatement(st, func() error {
		if isRepeated { // the shards may have changed
			snap = v.back.Route.Snapshot()
		}
		isRepeated = true
		return run(snap)
	})
}

// errOnlyListed undoes a DO that succeeds although one of its expressions has failed.
var errOnlyListed = errors.New("an expression of DO has failed")

// Do runs a DO statement. Each expression is a query of its own, so that a named lock or a subquery
// gets its shard.
func (v *Variables) Do(snap *discovery.Snapshot, st *parse.DoStmt, sql []byte) error {
	var listed []backend.Warning
	err := v.evaluateAll(snap, st, len(st.Exprs) > 1, func(snap *discovery.Snapshot) error {
		listed = nil
		for _, e := range st.Exprs {
			failure, err := v.doExpression(snap, e, sql)
			if err != nil {
				return err
			}
			listed = append(listed, failure...)
		}
		if listed != nil {
			return errOnlyListed
		}
		return nil
	})
	// If the undoing has failed too, that error wraps this one.
	if _, isGateways := errcode.Of(err); errors.Is(err, errOnlyListed) && !isGateways {
		v.session.AddWarnings(listed)
		return nil
	}
	return err
}

// doExpression evaluates an expression for its side effects and warnings. listed has its error if
// the statement must succeed nevertheless.
func (v *Variables) doExpression(
	snap *discovery.Snapshot, e parse.Expr, sql []byte,
) (listed []backend.Warning, _ error) {
	q := "SELECT " + v.textOf(e, sql) + " LIMIT 1"
	if v.analyze(q).uses&props.UsesLocks != 0 {
		_, err := v.Evaluate(snap, e, sql)
		return nil, err
	}
	err := v.session.Read(snap, []byte(q), &singleValueSink{})
	// MariaDB's DO only lists an error that occurs while it evaluates an expression. The gateway's
	// own errors, and those that end a transaction, must still reach the client.
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	_, fromGateway := errcode.Of(err)
	mustReport := !fromServer || fromGateway || errno.Is(err, errno.Deadlock, errno.Interrupted)
	if mustReport || !v.cfg.MariaDB {
		return nil, err
	}
	if _, invalid := v.describe(snap, e, sql); invalid != nil { // as for an unknown column
		return nil, err
	}
	return []backend.Warning{{Level: "Error", Code: my.Errno, Text: my.Message, State: my.State}}, nil
}

// describe returns the type of an expression without evaluating it.
func (v *Variables) describe(snap *discovery.Snapshot, e parse.Expr, sql []byte) (wire.Column, error) {
	var sink singleValueSink
	err := v.session.Read(snap, []byte("SELECT "+v.textOf(e, sql)+" LIMIT 0"), &sink)
	return sink.col, err
}

// Evaluate evaluates an expression on a server, with the session's variables substituted, and
// returns the result as a literal.
func (v *Variables) Evaluate(snap *discovery.Snapshot, e parse.Expr, sql []byte) (string, error) {
	sql = parse.WithoutCommentMarkers(sql, v.back.Mode)
	text, locks, err := rewrite.Expr(e, sql, v.back.Mode, v.session.Values())
	if err != nil {
		return "", err
	}
	q := "SELECT " + text + " LIMIT 1"
	a := v.analyze(q)
	// A pooled connection reaches only one shard, and any state that it gets is lost.
	needsSession := a.readsTables || a.uses.TaintsConnection() || a.uses&props.SetsLastInsertID != 0
	// Only a query with a plan can run as a definer on the session's connection.
	hidesLockName := locks != rewrite.NoLocks && v.back.MustHideText()
	if needsSession || hidesLockName {
		return v.evaluateRows(snap, "SELECT "+v.textOf(e, sql)+" LIMIT 1")
	}
	var out string
	query := func(ctx context.Context, c *pool.Conn) error {
		if err := v.back.ApplyFixedTime(ctx, c); err != nil {
			return err
		}
		cols, rows, err := backend.QueryAll(ctx, c, q, 2)
		if err != nil {
			return err
		}
		if len(rows) != 1 || len(rows[0]) != 1 {
			return errcode.New(errcode.BadVariableValue, "expression", text)
		}
		out = rewrite.Literal(cols[0], rows[0][0])
		return nil
	}
	if locks == rewrite.NoLocks {
		err = v.back.WithPooledConn(query)
	} else {
		err = v.onNamedLockShard(snap, q, locks, backend.LockNames(a.tree, []byte(q)), query)
	}
	return out, err
}

// analysis describes a query that evaluates an expression.
type analysis struct {
	tree        parse.Statement // nil after a syntax error
	readsTables bool
	uses        props.Uses
}

func (v *Variables) analyze(q string) analysis {
	tree, err := parse.Parse([]byte(q), v.back.Mode)
	if err != nil {
		return analysis{} // let the server report the syntax error
	}
	a := analysis{tree: tree, uses: props.UsesOf(tree, v.back.Mode)}
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			a.readsTables = a.readsTables || len(x.From) > 0
		case *parse.TableStmt:
			a.readsTables = true
		// Only a plan is checked before it goes to the source of an import.
		case *parse.FuncCall:
			a.readsTables = a.readsTables || props.Call(x).Is(props.Sequence|props.ServerFile)
		}
		return true
	})
	return a
}

// evaluateRows evaluates an expression that reads tables by planning and running it as a normal
// query.
func (v *Variables) evaluateRows(snap *discovery.Snapshot, q string) (string, error) {
	var one singleValueSink
	if err := v.session.Read(snap, []byte(q), &one); err != nil {
		return "", err
	}
	if one.rows != 1 {
		return "", errcode.New(errcode.BadVariableValue, "expression",
			fmt.Sprintf("a query that returns %d rows", one.rows))
	}
	return one.text, nil
}

// onNamedLockShard runs f, which executes q, on the shard that holds the named locks. If q acquires
// a lock, the connection stays reserved for the session.
func (v *Variables) onNamedLockShard(
	snap *discovery.Snapshot, q string, locks rewrite.Locks, names []string, f func(context.Context, *pool.Conn) error,
) error {
	lockShard, err := v.back.Route.NamedLockShard(snap)
	if err != nil {
		return err
	}
	if locks == rewrite.AcquiresLock {
		v.back.ReserveConn()
	}
	r := v.back.LockingStatement(snap, locks, names)
	_, err = r.WithConn(backend.Target{Shard: lockShard}, nil, exec.Query{SQL: []byte(q), Lock: true},
		nil, func(ctx context.Context, c *pool.Conn) (wire.OK, error) {
			err := f(ctx, c)
			return wire.OK{Status: c.Status()}, err
		})
	if err != nil {
		return v.back.HandleError(err)
	}
	return nil
}

// singleValueSink stores the first value of a result as a literal.
type singleValueSink struct {
	col  wire.Column
	text string
	rows int
}

// Columns keeps the first column's type.
func (o *singleValueSink) Columns(cols []wire.Column) error {
	if len(cols) > 0 {
		o.col = cols[0]
	}
	return nil
}

// Row keeps the first row.
func (o *singleValueSink) Row(values [][]byte) error {
	o.rows++
	if o.rows == 1 && len(values) > 0 {
		o.text = rewrite.Literal(o.col, values[0])
	}
	return nil
}

// RawRow decodes a text row and keeps it.
func (o *singleValueSink) RawRow(row []byte) error {
	values, err := wire.ParseTextRow(row, nil)
	if err != nil {
		return err
	}
	return o.Row(values)
}

// Parameter returns one value of EXECUTE ... USING.
func (v *Variables) Parameter(snap *discovery.Snapshot, e parse.Expr, sql []byte) (param.Value, error) {
	if x, ok := e.(*parse.Variable); ok && !x.System {
		return v.parameterOf(v.load(x.Name)), nil
	}
	if !v.cfg.MariaDB {
		return param.Value{}, errcode.New(errcode.SyntaxError, "EXECUTE ... USING takes only user variables")
	}
	if keyword, ok := param.FromKeyword(e, sql); ok {
		return keyword, nil
	}
	if a := v.analyze("SELECT " + v.textOf(e, sql)); a.uses&props.CallsStored != 0 {
		return param.Value{}, wire.Errorf(errno.MariaDBNoSubquery,
			"EXECUTE..USING does not support subqueries or stored functions")
	}
	// The value passes through a user variable, which turns a date or time into a string.
	var column wire.Column
	if !isPlainLiteral(e) {
		var err error
		if column, err = v.describe(snap, e, sql); err != nil {
			return param.Value{}, err
		}
	}
	value, err := v.userValue(snap, e, sql)
	if err != nil {
		return param.Value{}, err
	}
	return v.parameterOf(value).WithType(column.Type, column.Unsigned()), nil
}

// isPlainLiteral reports whether e is a literal that a user variable keeps as it is.
func isPlainLiteral(e parse.Expr) bool {
	lit, ok := e.(*parse.Literal)
	return ok && lit.Kind != parse.LitTemporal
}

// parameterOf converts the value of a user variable to a parameter.
func (v *Variables) parameterOf(value userValue) param.Value {
	return param.FromSQL(rewrite.VariableValue(value.literal), v.back.Mode).WithType(value.protocolType, value.unsigned)
}

// textOf returns an expression of the statement sql in a form that another statement can contain.
func (v *Variables) textOf(e parse.Expr, sql []byte) string {
	text := e.Range().Text(sql)
	// Most expressions have no comment, and need no further pass over the whole statement.
	if bytes.Contains(text, []byte("/*")) || bytes.Contains(text, []byte("*/")) {
		text = e.Range().Text(parse.WithoutCommentMarkers(sql, v.back.Mode))
	}
	return string(text)
}
