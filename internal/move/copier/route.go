package copier

import (
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Table describes a table to copy.
type Table struct {
	*move.Table
	// Placement maps rows to keyspace IDs. If it is nil, every row goes to every target that
	// has the table.
	Placement *move.Placement
	// TargetName is the name of the table on the targets, if it differs.
	TargetName string
	// IsShadow is true if that table will replace this one, and so must get its cascades.
	IsShadow bool
	// ShardingColumns lists the sharding columns of source and target. DDL that changes one of them
	// is never applied.
	ShardingColumns []string
	// SingleSource is true if all rows of the table come from this source, even if the movement has
	// others.
	SingleSource bool
	// Owner is set if the targets also get rows of the table from other sources.
	Owner *Owner
	// OnlyOn, if set, is the index of the one target that has the table. Placement is then nil.
	OnlyOn *int
	// NoRows is true if the table's rows are all on another shard. The stream follows only its DDL.
	NoRows bool
}

// isOn reports whether a target has the table.
func (t Table) isOn(target int) bool { return t.OnlyOn == nil || *t.OnlyOn == target }

// fixedTarget returns the target of all rows of a table without a Placement.
func (t Table) fixedTarget() int {
	if t.OnlyOn != nil {
		return *t.OnlyOn
	}
	return allTargets
}

// Change is an encoded row change. From and To are the indexes of the targets that own the row
// before and after the change.
type Change struct {
	Table         int
	Before, After move.Row
	From, To      int
	// cascade is set instead of the rows for the unlogged effects of earlier changes.
	cascade *cascade
}

// changeOverheadBytes is the memory that a change uses in addition to its values: about 320 bytes
// while it is buffered and 280 in a batch.
const changeOverheadBytes = 600

// size estimates the memory that the change uses until it is written, in bytes.
func (c *Change) size() int { return changeOverheadBytes + c.Before.Size() + c.After.Size() }

// These are special target indexes. departing is for a row that is on its way to another shard.
const allTargets, noTarget, departing = -1, -2, -3

// ErrUnroutable indicates that a row is outside the key ranges of all targets.
var ErrUnroutable = errors.New("the row belongs to no target")

// Router assigns rows to targets. Decode is not safe for concurrent use.
type Router struct {
	tables []Table
	// byName maps the database and name of each table to its index.
	byName map[[2]string]int
	// encoders has a slot for each table, which is filled by its first change.
	encoders []*move.RowEncoder
	// ranges holds the key range of each target. A row outside all of them causes ErrUnroutable.
	ranges       []vindex.KeyRange
	tableIndexes map[*event.Table]int
	buffer       [64]byte
	// changes is scratch space for one event, so that the result slice grows only once.
	changes  []Change
	cascades *Cascades
}

// NewRouter creates a Router for targets with the given key ranges.
func NewRouter(tables []Table, ranges []vindex.KeyRange) *Router {
	r := &Router{tables: tables, ranges: ranges, tableIndexes: map[*event.Table]int{}}
	r.encoders = make([]*move.RowEncoder, len(tables))
	r.byName = make(map[[2]string]int, len(tables))
	for i, t := range tables {
		r.byName[[2]string{t.Database, t.Name}] = i
	}
	return r
}

// Decode implements tailer.Config.Decode. It appends the changes to the router's tables to decoded.
func (r *Router) Decode(decoded []Change, rows *event.Rows) (all []Change, size int, err error) {
	at, err := r.findTable(rows.Table)
	if err != nil {
		return decoded, 0, err
	}
	cascades := r.cascades.decoder(rows)
	if at < 0 {
		return cascades.decodeOnly(decoded, rows)
	}
	t, changes := r.tables[at], r.changes[:0]
	if r.encoders[at] == nil {
		r.encoders[at] = t.NewRowEncoder()
	}
	defer func() {
		clear(changes) // the scratch space must not keep rows alive
		r.changes = changes
	}()
	for rows.Next() {
		c := Change{Table: at}
		before := rows.Before()
		after := rows.After()
		if c.Before, c.After, err = r.encoders[at].EncodeChange(before, after); err != nil {
			return nil, 0, err
		}
		if c.From, c.To, err = r.routeChange(t, rows); err != nil {
			return nil, 0, err
		}
		if c.From != c.To || t.TargetName != "" { // a staging table may have triggers that rely on full rows
			c.After = c.After.WithoutEdit()
		}
		if err := cascades.add(before, after); err != nil {
			return nil, 0, err
		}
		changes, size = append(changes, c), size+c.size()
	}
	changes, size = cascades.appendTo(changes, size)
	return append(decoded, changes...), size, rows.Err()
}

// findTable returns the index of a table whose rows are copied, or -1. It adds column metadata from
// the table definition to t, so that keys from the binlog have the same literals as keys from
// queries.
func (r *Router) findTable(t *event.Table) (int, error) {
	at, ok := r.tableIndexes[t]
	if !ok {
		if at, ok = r.byName[[2]string{t.Database, t.Name}]; !ok || r.tables[at].NoRows {
			at = -1
		}
		if at >= 0 {
			if err := r.tables[at].Define(t); err != nil {
				return 0, &DDLError{error: fmt.Errorf("%w: %w", ErrAltered, err), CanApply: true}
			}
		}
		if len(r.tableIndexes) > 10_000 { // each DDL statement creates new table maps
			clear(r.tableIndexes)
		}
		r.tableIndexes[t] = at
	}
	return at, nil
}

// idOf returns the ID of the table that a row event changes.
func (r *Router) idOf(t *event.Table) string {
	if at, ok := r.byName[[2]string{t.Database, t.Name}]; ok {
		return r.tables[at].ID()
	}
	return t.Name
}

// routeRow returns the target index for a row.
func (r *Router) routeRow(t Table, row *event.Row) (int, error) {
	if t.Placement == nil {
		return t.fixedTarget(), nil
	}
	id, ok, err := t.Placement.KeyspaceIDFromEvent(row, r.buffer[:])
	if err != nil {
		return noTarget, err
	}
	return r.targetFor(t, id, ok)
}

// targetFor returns the index of the target whose key range contains id.
func (r *Router) targetFor(t Table, id []byte, ok bool) (int, error) {
	for i, keyRange := range r.ranges {
		if ok && keyRange.Contains(id) {
			return i, nil
		}
	}
	return noTarget, rowdata.Errorf("table %s, keyspace id %s: %w", t, rowdata.Valuef("%x", id), ErrUnroutable)
}
