package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// ErrRejected wraps a server's refusal of the submitted statement.
var ErrRejected = errors.New("the server rejects the statement")

// isRejection reports whether a server has refused a statement for a reason that lasts.
func isRejection(err error) bool {
	_, fromServer := errors.AsType[*wire.MySQLError](err)
	return fromServer && !errno.IsTransient(err)
}

// rejection wraps a server's error in ErrRejected, unless a retry may succeed. names has pairs of a
// temporary name in the message and its replacement.
func (c Change) rejection(err error, names ...string) error {
	if !isRejection(err) {
		return err
	}
	e, _ := errors.AsType[*wire.MySQLError](err)
	text := strings.NewReplacer(append(names, c.helper(newSide), c.GetTable())...).Replace(e.Message)
	return fmt.Errorf("%w: %w", ErrRejected, &rewordedError{cause: e, text: text})
}

// reword returns a server's error about a copied row in terms of the application's table.
func (c Change) reword(err error) error {
	e, _ := errors.AsType[*wire.MySQLError](err)
	text := strings.ReplaceAll(e.Message, c.Target(), c.GetTable())
	if !c.GetPlain() { // the caller names the row
		text = strings.TrimSuffix(text, " at row 1")
	}
	return &rewordedError{cause: e, text: strings.ToValidUTF8(text, "?")}
}

// rewordedError is a server's error with a text that names the application's table, where the
// server names a helper table.
type rewordedError struct {
	cause *wire.MySQLError
	text  string
	// bare is true if this is the result of a plain statement. Its text is then only the message.
	bare bool
}

func (e *rewordedError) Error() string { return e.Quote(rowdata.Hide) }
func (e *rewordedError) Unwrap() error { return e.cause }

func (e *rewordedError) Quote(style rowdata.Style) string {
	if e.bare {
		return e.message().Quote(style)
	}
	return fmt.Sprintf("%s (error %d)", e.message().Quote(style), e.cause.Errno)
}

func (e *rewordedError) message() rowdata.Text {
	reworded := wire.MySQLError{Errno: e.cause.Errno, Message: e.text}
	return reworded.Text()
}

// ServerMessage returns the message with which a server has refused the statement or a row, as
// ALTER TABLE would report it. ok is false if err has another cause.
func ServerMessage(err error) (text rowdata.Text, ok bool) {
	if e, ok := errors.AsType[*rewordedError](err); ok {
		return e.message(), true
	}
	return text, false
}

// explain returns the reason why a server has rejected one of the source rows that satisfy a
// condition: a guard, or a rewordedError. It returns any other error if it cannot tell.
func (p *plan) explain(ctx context.Context, conn *client.Conn, c Change, selected string, cause error) error {
	// insertSQL turns every guard into this error, which does not tell which one has held.
	if !errno.Is(cause, errno.ValueOutOfRange) {
		return c.reword(cause)
	}
	for _, g := range p.rowGuards() {
		g.condition = selected + " AND " + g.condition
		_, rows, err := conn.QueryAll(ctx, "SELECT 1"+p.fromSource()+" WHERE "+g.condition+" LIMIT 1")
		if err != nil {
			return err
		}
		if len(rows) > 0 {
			return g
		}
	}
	return c.reword(cause)
}

// asPlain converts an error that wraps a result of explain into the outcome of a plain ALTER TABLE.
// That is the server's own error, or errcode.NotOnline if the server would alter the value instead.
// The session must not be in a transaction.
func (p *plan) asPlain(ctx context.Context, conn *client.Conn, c Change, err error) error {
	if g, ok := errors.AsType[guard](err); ok {
		return p.replay(ctx, conn, c, g)
	}
	e, ok := errors.AsType[*rewordedError](err)
	if !ok {
		return err
	}
	// The copy is always strict. Only these errors do not depend on that.
	violatesKey := errno.InClass(e, errno.ClassConstraint) && !errno.Is(e, errno.BadNull)
	inAnyMode := violatesKey || errno.Is(e, errno.CheckViolated)
	if !inAnyMode && !strings.Contains(c.GetSqlMode(), "STRICT_") {
		return ddl.Refuse("a value does not fit, and a copy does not adjust it as a lenient sql_mode does")
	}
	return &rewordedError{cause: e.cause, text: e.text, bare: true}
}

// replay has the server convert a value for which a guard holds. Its error depends on both types
// and on its version: a long VARCHAR gives error 1265, but a long TEXT 1406.
func (p *plan) replay(ctx context.Context, conn *client.Conn, c Change, g guard) error {
	refusal := ddl.Refuse("only ALTER TABLE itself can convert a row in which " + g.cause)
	if g.kind == numberGuard {
		return refusal
	}
	const replayTable = "_plr_replay"
	trial := p.temporary(replayTable)
	if err := conn.ExecAll(ctx, "DROP TEMPORARY TABLE IF EXISTS "+trial,
		"CREATE TEMPORARY TABLE "+trial+" ENGINE = InnoDB SELECT "+g.from.in(sourceAlias)+p.fromSource()+
			" WHERE "+g.condition+" LIMIT 1"); isRejection(err) {
		return refusal
	} else if err != nil {
		return err
	}
	definition := g.to.Definition() + " NOT NULL"
	if g.to.Nullable {
		definition = g.to.Definition() + " NULL"
	}
	err := runStatement(ctx, conn, c, "ALTER TABLE "+trial+" ",
		"CHANGE "+value.Ident(g.from.Name)+" "+value.Ident(g.to.Name)+" "+definition)
	if err == nil || isRejection(err) && !isDataError(err) {
		return refusal
	}
	e, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || !isDataError(err) {
		return err
	}
	// A temporary table is always copied. MySQL alters a real one in place unless a type changes,
	// and then has another error for NULL.
	keepsTypes := !slices.ContainsFunc(p.copied, func(x pair) bool { return !x.from.sameType(x.to) })
	if g.kind == nullGuard && keepsTypes && !conn.IsMariaDB() {
		e = &wire.MySQLError{Errno: errno.InvalidUseOfNull, State: "22004", Message: "Invalid use of NULL value"}
	}
	return &rewordedError{cause: e, text: strings.ReplaceAll(e.Message, replayTable, c.GetTable()), bare: true}
}
