package shadow

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/rowdata"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// entry is what a stream needs to know about one changed row.
type entry struct {
	// key identifies a changed row of the table. If parent is set, it holds the referenced values
	// of a changed parent row instead: the old ones, or the new ones if updated is true.
	key     move.Key
	parent  *parent
	updated bool
	// departs is true if the row, or the parent row, lives on under another key or on another
	// shard. newKey is that key, if the row is the table's own and has stayed on the shard.
	departs bool
	newKey  move.Key
	// exists is true if the table has a row with the key after the change.
	exists bool
	// bookkeeping is true for a row of move.StreamTable. drain is its epoch if it was inserted.
	bookkeeping bool
	drain       uint64
}

// entryBytes is the approximate memory of an entry without its literals.
const entryBytes = 128

// decoder implements tailer.Config.Decode.
type decoder struct {
	source  *move.Table
	key     []int
	parents []*parent
	// hasOtherShards is true if a row can move to another shard.
	hasOtherShards bool
}

func (s *stream) newDecoder() *decoder {
	if s.plan == nil {
		return &decoder{}
	}
	return &decoder{
		source: s.plan.scan, key: positions(s.plan.scan, s.plan.scan.KeyColumns()), parents: s.parents,
		hasOtherShards: len(s.GetShards()) > 1,
	}
}

func positions(t *move.Table, names []string) (out []int) {
	for _, name := range names {
		out = append(out,
			slices.IndexFunc(t.Columns, func(c move.Column) bool { return strings.EqualFold(c.Name, name) }))
	}
	return out
}

func isTable(t *move.Table, logged *event.Table) bool {
	return t != nil && t.Name == logged.Name && t.Database == logged.Database
}

func (d *decoder) decode(decoded []entry, rows *event.Rows) (all []entry, size int, err error) {
	all = decoded
	switch {
	case rows.Table.Database+"."+rows.Table.Name == move.StreamTable:
		for rows.Next() {
			e := entry{bookkeeping: true}
			if rows.Change == event.Insert && len(rows.After().Raw(1)) == 8 {
				e.drain = binary.LittleEndian.Uint64(rows.After().Raw(1))
			}
			all = append(all, e)
		}
	case isTable(d.source, rows.Table):
		if err := d.source.Define(rows.Table); err != nil {
			return nil, 0, fmt.Errorf("%w: %w", ErrAltered, err)
		}
		for rows.Next() {
			before, after, err := keysOf(rows, d.key)
			if err != nil {
				return nil, 0, err
			}
			// An update of the key removes one row from the target and adds another.
			if before != nil && !slices.Equal(before, after) {
				// A gateway deletes a row that moves without foreign key checks, so that nothing
				// cascades. The rare client that does the same is taken for one.
				mayMove := d.hasOtherShards && rows.NoForeignKeyChecks
				all = append(all, entry{key: before, departs: after != nil || mayMove, newKey: after})
			}
			if after != nil {
				all = append(all, entry{key: after, exists: true})
			}
		}
	// A new parent row has no children yet, so an insert cannot cascade.
	case rows.Change != event.Insert:
		if all, err = decodeParentRows(all, d.parents, rows); err != nil {
			return nil, 0, err
		}
	}
	for _, e := range all[len(decoded):] {
		size += entryBytes + len(e.key.String()) + len(e.newKey.String())
	}
	return all, size, rows.Err()
}

// keysOf returns the literals of some columns before and after the current change. A column that
// the after image omits is unchanged.
func keysOf(rows *event.Rows, columns []int) (before, after move.Key, _ error) {
	literals := func(r *event.Row, unchanged move.Key) (key move.Key, _ error) {
		for i, at := range columns {
			switch {
			case r == nil:
			case r.Has(at):
				literal, err := r.AppendLiteral(nil, at)
				if err != nil {
					return nil, err
				}
				key = append(key, string(literal))
			case unchanged != nil:
				key = append(key, unchanged[i])
			default:
				return nil, fmt.Errorf("%w: a key column of table %s is missing: binlog_row_image must be FULL",
					event.ErrFormat, r.Table().Name)
			}
		}
		return key, nil
	}
	before, err := literals(rows.Before(), nil)
	if err != nil {
		return nil, nil, err
	}
	after, err = literals(rows.After(), before)
	return before, after, err
}

// batch collects the work that some transactions cause.
type batch struct {
	keys   []move.Key
	seen   map[string]bool
	drains []uint64
	// departed is filled only if the target has values of its own.
	departed departures
	// exists has entry.exists of each key's last change.
	exists map[string]bool
}

func (s *stream) collect(ctx context.Context, b *batch, e entry) (err error) {
	var keys []move.Key
	switch {
	case e.drain != 0:
		b.drains = append(b.drains, e.drain)
	case e.parent != nil:
		keys, err = s.queryKeys(ctx, s.conn, e.parent.childrenSQL(s.plan, e))
	case e.key != nil:
		keys = []move.Key{e.key}
	}
	departs := e.departs && s.plan.keep
	if departs && e.parent != nil {
		departs = e.parent.changesKey(s.plan.key)
	}
	for _, k := range keys {
		if departs {
			b.departed.add(k, e.newKey)
		}
		id := k.String()
		// A row that has changed since it was compared is expected to differ.
		delete(s.suspects, id)
		if !b.seen[id] {
			if b.seen == nil {
				b.seen, b.exists = map[string]bool{}, map[string]bool{}
			}
			b.seen[id], b.keys = true, append(b.keys, k)
		}
		b.exists[id] = e.exists
	}
	return err
}

// rotates reports whether a statement adds or removes partitions or their rows.
func rotates(x *parse.DDLStmt) bool {
	c := ddl.PartitionClauseOf(x)
	return c != nil && slices.Contains([]string{"ADD", "DROP", "TRUNCATE", "REORGANIZE"}, c.Verb)
}

// applyStatement handles a statement from the binlog. It repeats TRUNCATE and partition rotation on
// the target. Any other change of the definition is an error, because a cutover would undo it.
func (s *stream) applyStatement(ctx context.Context, q tailer.Statement) error {
	if s.isOwnStatement(q.Text) {
		return nil
	}
	// The cutover reads the triggers itself, and moves those that the table has by then.
	if ddl.ScopeOf([]byte(q.Text), q.Mode()).Trigger {
		return nil
	}
	// No server enforces a gained key yet, so its parent can be truncated or dropped.
	for _, x := range s.parents {
		if !x.cascades && copier.Affects(q, s.GetDatabase(), x.ParentTable) {
			return fmt.Errorf("%w: DDL has changed table %s, the parent of foreign key %s", ErrAltered,
				x.ParentTable, x.Name)
		}
	}
	if !copier.Affects(q, s.GetDatabase(), s.GetTable()) {
		return nil
	}
	stmt, _ := parse.Parse([]byte(q.Text), q.Mode())
	switch x, _ := stmt.(*parse.DDLStmt); {
	case x == nil: // such as a write in statement format
		return rowdata.Errorf("%w: %s", ErrAltered, rowdata.Statement(q.Text, 200))
	case len(x.Tables) != 1:
	// A write block does not stop DDL, and the rows may have been copied already.
	case s.GetBlocking():
	// In standby the helper table has no rows.
	case x.Verb == "TRUNCATE" && s.progress.Phase == Standby:
		return nil
	case x.Verb == "TRUNCATE":
		return s.restart(ctx)
	case rotates(x) && s.keepsPartitions():
		// The staging table has no partitions, so it loses their rows only in another pass.
		s.progress.Staged = false
		if s.progress.Phase == Stage {
			s.progress.enter(Stage)
		}
		s.stageIfNeeded()
		// A run that crashed may have done this already.
		_, err := s.conn.Exec(ctx, s.tag()+"ALTER TABLE "+s.qualified(s.Target())+" "+q.Text[x.Tables[0].End:])
		if errno.Is(err, errno.DropMissingPartition, errno.DuplicatePartition, errno.RangeNotIncreasing,
			errno.DropLastPartition) {
			return nil
		}
		return err
	}
	return fmt.Errorf("%w: %.200s", ErrAltered, strings.ToValidUTF8(q.Text, "?"))
}

// keepsPartitions reports whether the target exists and has the same partitions as the source.
func (s *stream) keepsPartitions() bool {
	targetExists := s.progress.Phase != Standby || s.GetGeneration() > 1
	statement, err := s.statement(s.conn)
	return targetExists && err == nil && !statement.Repartitions
}
