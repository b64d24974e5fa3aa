package backend

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Triggers and column defaults can store values that a replay would not repeat. That is harmless
// unless the client has read them, because other clients see only the rows that get committed. Each
// shard session therefore tracks the tables with such values, and becomes unsafe for replay when
// the transaction reads one of them.
//
// The first shard that a transaction writes to can be its coordinator, which is never replayed. On
// the others the gateway makes values repeatable where it can.

// mayBeReplayed reports whether a write on p belongs to a client's atomic transaction that has
// written to another shard.
func (b *Backend) mayBeReplayed(p *ShardSession) bool {
	t := &b.Tx
	if t.Mode != txn.Atomic || !t.explicit && t.Autocommit {
		return false
	}
	first := t.firstWriter
	return first != nil && first != p
}

// noteVolatile handles the volatile values of a write that was just added to the redo log.
func (b *Backend) noteVolatile(p *ShardSession, w *WriteRecord) {
	if b.Tx.implicit > 0 {
		return // the statement is the whole transaction
	}
	v := &w.Plan.Volatility
	if w.Plan.UsesClock && p.Conn.Clock() == 0 && !b.setsTimestamp() {
		p.markVolatile("the server's clock", v.Written...)
	}
	for table, cause := range v.Causes {
		if c := v.Capture; c == nil || c.Table != table || !b.mayBeReplayed(p) || !b.capture(p, c, w) {
			p.markVolatile(cause, table)
		}
	}
	if e := w.Plan.Effects; e != nil && len(e.Assigned) > 0 {
		p.markRead(v.Written)
	} else if w.Rows { // RETURNING
		p.markRead(w.Plan.Tables)
	}
}

// capture adds statements to the redo log that restore the volatile columns of an INSERT's rows.
func (b *Backend) capture(p *ShardSession, c *plan.Capture, w *WriteRecord) bool {
	query, n := c.Query(w.SQL, b.Mode, w.OK.InsertID)
	if query == "" {
		return false
	}
	_, rows, err := QueryAll(b.ctx, p.Conn, query, n+1)
	if err != nil || len(rows) != n {
		return false
	}
	for _, row := range rows {
		update := c.Restore(string(row[0]))
		if update == "" {
			return false
		}
		b.Tx.redoBytes += len(update)
		p.appendRedo(redo.Statement{SQL: []byte(update), Affected: -1})
	}
	return true
}

func (p *ShardSession) markVolatile(cause string, tables ...string) {
	for _, table := range tables {
		if p.volatile == nil {
			p.volatile = map[string]string{}
		}
		p.volatile[table] = cause
	}
}

// markRead records that the client may have seen the rows of the tables.
func (p *ShardSession) markRead(tables []string) {
	for table, cause := range p.volatile {
		if containsFold(tables, table) {
			p.markReplayUnsafe("reading " + table + ", which has values from " + cause)
		}
	}
}

func containsFold(list []string, name string) bool {
	return slices.ContainsFunc(list, func(s string) bool { return strings.EqualFold(s, name) })
}

// noteReads handles a statement that is about to run on a shard with volatile values.
func (b *Backend) noteReads(p *ShardSession, pl *plan.Plan) {
	if len(p.volatile) == 0 || pl == nil || pl.Class == plan.Show {
		return
	}
	tables, catalog := pl.Tables, b.cfg.Targets.Current().Catalog
	if pl.Uses&plan.CallsStored != 0 || slices.ContainsFunc(tables, func(name string) bool {
		keyspace, table, _ := strings.Cut(name, ".")
		t := catalog.Table(keyspace, table)
		return t != nil && t.View != nil
	}) {
		tables = slices.Collect(maps.Keys(p.volatile))
	}
	switch {
	case pl.Class != plan.Write, pl.Fast == nil && len(pl.Tables) > 1, pl.Uses&plan.SetsUserVars != 0:
		p.markRead(tables)
	case len(pl.Tables) > 1: // it may copy the values
		for table, cause := range p.volatile {
			if containsFold(tables, table) {
				p.markVolatile(cause, pl.Volatility.Written...)
			}
		}
	}
}
