package backend

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// pendingRead is a query that was sent, unless err is set or it is read in binary.
type pendingRead struct {
	client.Pending
	labeled []byte // the text that was sent, before textFor
	call    *definerCall
	err     error
}

// response is the part of client.Rows that a definerCall can provide too.
type response interface {
	exec.Rows
	NextResult() bool
	HadRow() bool
	HadResultSet() bool
	SplitLazily()
}

// send sends a statement on c. The caller must pass the result to receive. call may be nil.
func (r *Statement) send(
	ctx context.Context, c *pool.Conn, sh *discovery.Shard, q exec.Query, call *definerCall,
) (p pendingRead) {
	if !q.ChecksKey { // it reads no clock, and may be the only query on its shard
		p.err = r.setClock(ctx, c, q.Write)
	}
	if p.err == nil {
		p.err = r.b.pushState(c, r.plan, r.sealedSender(c, call))
	}
	if p.err == nil && r.mayChangeRoutine(sh) {
		var call string
		call, p.err = routineddl.Call(ctx, c.Conn, c.Pool().RecordKey(), string(q.SQL), &r.b.Mode)
		q.SQL = []byte(call)
	}
	// A binary read prepares the query first, so it cannot be sent ahead.
	if p.err != nil || r.preparesQuery(q) {
		return p
	}
	// If a procedure runs the statement, the server logs this text and not the call.
	p.labeled = r.Labeled(r.plan, sh, q)
	var text []byte
	p.call = call
	if call != nil {
		text, p.err = r.textOfCall(ctx, c, sh, q, call)
	} else {
		q.SQL = p.labeled
		text = r.b.textFor(c, sh, q)
	}
	if p.err == nil {
		p.Pending = c.Send(ctx, text)
	}
	return p
}

// mayChangeRoutine reports whether the statement may need routineddl.Call on sh. The session has
// checked the privileges of all DDL. The source of an import lacks the procedure.
func (r *Statement) mayChangeRoutine(sh *discovery.Shard) bool {
	isDDL := r.plan != nil && r.plan.Class == plan.DDL
	return isDDL && r.b.cfg.MariaDB && !sh.Keyspace.IsSource()
}

// receive reads the start of the response.
func (r *Statement) receive(
	ctx context.Context, c *pool.Conn, q exec.Query, p pendingRead,
) (rows response, err error) {
	switch {
	case p.err != nil:
		return nil, p.err
	case p.call != nil:
		rows, err = r.b.openCall(c, p.call, p.Pending)
	case r.preparesQuery(q):
		rows, err = c.QueryExactFloats(ctx, q.SQL)
	default:
		rows, err = p.Rows()
	}
	if err != nil {
		if !q.Internal {
			r.b.AddConditions(c, err)
		}
		// The query has no rows whose end would do this, and it may have assigned variables before
		// it failed.
		r.b.PullAfter(c, r.plan, err)
		return nil, err
	}
	return rows, nil
}

// preparesQuery reports whether q must run as a prepared statement. The rows of a lookup table do
// not reach the client.
func (r *Statement) preparesQuery(q exec.Query) bool { return q.Lookup == nil && r.readsBinary() }

// readsBinary reports whether the client expects binary rows that may contain a FLOAT, whose text
// has only six digits.
func (r *Statement) readsBinary() bool {
	isBinaryRead := r.binary && r.plan != nil && r.plan.Class == plan.Read
	return isBinaryRead && slices.ContainsFunc(r.plan.Tables, r.hasFloat)
}

func (r *Statement) hasFloat(table string) bool {
	database, name, _ := strings.Cut(table, ".")
	t := r.snap.Catalog.Table(database, name)
	return t != nil && slices.ContainsFunc(t.Columns, func(c catalog.Column) bool { return c.Kind == value.KindFloat })
}
