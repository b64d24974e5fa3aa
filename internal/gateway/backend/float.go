package backend

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// read sends a statement on c. The text of a FLOAT has only six digits, so a query whose client
// expects binary rows is read in binary if it may return one.
func (r *Statement) read(ctx context.Context, c *pool.Conn, q exec.Query) (_ *client.Rows, err error) {
	if err := r.setClock(ctx, c, q.Write); err != nil {
		return nil, err
	}
	if err := r.b.PushState(c, r.plan); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			r.b.PullAfter(c, r.plan, err)
		}
	}()
	if r.binary && r.plan != nil && r.plan.Class == plan.Read && slices.ContainsFunc(r.plan.Tables, r.hasFloat) {
		return c.QueryExactFloats(ctx, q.SQL)
	}
	return c.QueryBytes(ctx, q.SQL)
}

func (r *Statement) hasFloat(table string) bool {
	keyspace, name, _ := strings.Cut(table, ".")
	t := r.snap.Catalog.Table(keyspace, name)
	return t != nil && slices.ContainsFunc(t.Columns, func(c catalog.Column) bool { return c.Kind == value.KindFloat })
}
