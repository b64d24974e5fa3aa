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
	err     error
}

// send sends a statement on c. The caller must pass the result to receive.
func (r *Statement) send(ctx context.Context, c *pool.Conn, sh *discovery.Shard, q exec.Query) (p pendingRead) {
	if !q.ChecksKey { // it reads no clock, and may be the only query on its shard
		p.err = r.setClock(ctx, c, q.Write)
	}
	if p.err == nil {
		p.err = r.b.PushState(c, r.plan)
	}
	if p.err == nil && r.mayChangeRoutine(sh) {
		var call string
		call, p.err = routineddl.Call(ctx, c.Conn, c.Pool().RecordKey(), string(q.SQL), &r.b.Mode)
		q.SQL = []byte(call)
	}
	// A binary read prepares the query first, so it cannot be sent ahead.
	if p.err == nil && !r.preparesQuery(q) {
		// If a procedure runs the statement, the server logs this text and not the call.
		q.SQL = r.Labeled(r.plan, sh, q)
		p.labeled = q.SQL
		p.Pending = c.Send(ctx, r.b.textFor(c, sh, q))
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
) (rows *client.Rows, err error) {
	switch {
	case p.err != nil:
		return nil, p.err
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
	}
	return rows, err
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
