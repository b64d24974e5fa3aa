package shadow

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// entry is what a stream needs to know about one changed row.
type entry struct {
	// row is set for a row of the table itself.
	row rowChange
	// parent is set for a row of a parent. key then holds the referenced values: the old ones, or
	// the new ones if updated is true. cascadesUpdate is true if the children may have got the new
	// values.
	parent         *parent
	key            move.Key
	updated        bool
	cascadesUpdate bool
	// route is set for a row of a route's parent, whose referenced values are in key. startsCascade
	// is true for a delete that may have removed rows of another such table.
	route         *route
	startsCascade bool
	// bookkeeping is true for a row of move.StreamTable. drain is its epoch if it was inserted.
	bookkeeping bool
	drain       uint64
}

// entryBytes is the approximate memory of an entry without its literals.
const entryBytes = 192

// decoder implements tailer.Config.Decode.
type decoder struct {
	source  *move.Table
	key     []int
	parents []*parent
	routes  []*route
	// hasOtherShards is true if a row with original values can move to another shard.
	hasOtherShards bool
	// hasDeleted is true once the current statement has deleted a row of the table. leaving counts
	// those of its entries that are taken for moves to another shard.
	hasDeleted bool
	leaving    int
}

// openTailer starts a reader of the binlog that decodes the entries.
func (s *stream) openTailer(ctx context.Context, from gtid.Position, id uint32) (*tailer.Tailer[[]entry], error) {
	d := &decoder{}
	cfg := tailer.Config[[]entry]{
		Dial: s.DialBinlog, From: from, ServerID: id, Hub: s.Hub, RolledBack: s.RolledBack,
		PendingXA: s.progress.PendingXA, Decode: d.decode,
	}
	if p := s.plan; p != nil {
		*d = decoder{
			source: p.scan, key: positions(p.scan, p.scan.KeyColumns()), parents: s.parents, routes: s.ancestry.routes,
			hasOtherShards: p.keep && len(s.GetShards()) > 1,
		}
	}
	return tailer.Open(ctx, cfg)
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
			change, err := d.decodeRow(rows)
			if err != nil {
				return nil, 0, err
			}
			all = append(all, entry{row: change})
			if d.hasOtherShards {
				d.discardFalseMoves(all)
			}
		}
	default:
		if all, err = d.decodeParentRows(all, rows); err != nil {
			return nil, 0, err
		}
	}
	for _, e := range all[len(decoded):] {
		size += entryBytes + len(e.key.String()) + len(e.row.before.String()) + len(e.row.after.String())
	}
	if rows.Last {
		d.hasDeleted = false
		d.leaving = 0
	}
	return all, size, rows.Err()
}

// discardFalseMoves is called for each new entry of the table, which is the last in entries. A
// gateway moves a row with one statement that deletes it and another that inserts it. A statement
// that does both is a REPLACE, so its rows neither leave the shard nor return to it.
func (d *decoder) discardFalseMoves(entries []entry) {
	last := &entries[len(entries)-1].row
	if last.leaves {
		d.leaving++
	}
	d.hasDeleted = d.hasDeleted || last.after == nil
	if last.before != nil || !d.hasDeleted {
		return
	}
	last.image = 0
	// A delete in an earlier part of a large transaction stays a move, which refuses the revert.
	for i := len(entries) - 1; i >= 0 && d.leaving > 0; i-- {
		if entries[i].row.leaves {
			entries[i].row.leaves = false
			d.leaving--
		}
	}
	d.leaving = 0
}

// decodeRow returns the current change of an event of the table.
func (d *decoder) decodeRow(rows *event.Rows) (c rowChange, err error) {
	if c.before, c.after, err = keysOf(rows, d.key); err != nil {
		return c, err
	}
	if !d.hasOtherShards {
		return c, nil
	}
	// A gateway deletes a row that moves without foreign key checks, so that nothing cascades. The
	// rare client that does the same is taken for one.
	c.leaves = c.after == nil && rows.NoForeignKeyChecks
	c.image = hashImage(cmp.Or(rows.Before(), rows.After()))
	return c, nil
}

// hashImage returns a hash of all values of a row, which is not 0.
func hashImage(r *event.Row) uint64 {
	h := fnv.New64a()
	for i := range r.Len() {
		// The length separates the values. The hash never fails to write.
		_, _ = h.Write(binary.AppendUvarint(nil, uint64(len(r.Raw(i)))))
		_, _ = h.Write(r.Raw(i))
	}
	return h.Sum64() | 1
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
	// lineage tells which of the keys now belong to other rows.
	lineage *lineage
	// cascades is true if a delete may have cascaded through other tables.
	cascades bool
}

func newBatch() *batch { return &batch{seen: map[string]bool{}, lineage: newLineage()} }

// collectNext adds the available transactions to a batch, and returns them. It applies their
// statements at once.
func (s *stream) collectNext(ctx context.Context, b *batch) ([]tailer.Txn[[]entry], error) {
	txns, err := s.tailer.Next(ctx)
	if err != nil {
		return nil, err
	}
	for _, txn := range txns {
		for _, q := range txn.Statements {
			if err := s.applyStatement(ctx, q, b); err != nil {
				return nil, err
			}
		}
		for _, e := range txn.Rows {
			if err := s.collect(ctx, b, e); err != nil {
				return nil, err
			}
		}
		if !txn.More {
			b.lineage.endTransaction()
		}
		// Saving the position writes to the binlog. If that counted, an idle stream would save
		// forever.
		s.unsaved = s.unsaved || !slices.ContainsFunc(txn.Rows, func(e entry) bool { return e.bookkeeping })
	}
	return txns, s.collectCascades(ctx, b, txns)
}

func (s *stream) collect(ctx context.Context, b *batch, e entry) error {
	var keys []move.Key
	switch {
	case e.drain != 0:
		b.drains = append(b.drains, e.drain)
	case e.bookkeeping, e.route != nil:
	case e.parent != nil:
		children, err := s.queryKeys(ctx, s.conn, e.parent.childrenSQL(s.plan, e))
		if err != nil {
			return err
		}
		rekeyed, isCascade, err := s.rekeyedBy(ctx, e)
		if err != nil {
			return err
		}
		if isCascade {
			b.lineage.applyCascade(rekeyed)
		}
		keys = append(children, rekeyed...)
	default:
		b.lineage.apply(e.row)
		// An update of the key removes one row from the target and adds another.
		keys = []move.Key{e.row.before, e.row.after}
	}
	s.addKeys(b, keys)
	return nil
}

func (s *stream) addKeys(b *batch, keys []move.Key) {
	for _, k := range keys {
		if k == nil {
			continue
		}
		id := k.String()
		// A row that has changed since it was compared is expected to differ.
		delete(s.suspects, id)
		if !b.seen[id] {
			b.seen[id], b.keys = true, append(b.keys, k)
		}
	}
}

// rotates reports whether a statement adds or removes partitions or their rows.
func rotates(x *parse.DDLStmt) bool {
	c := ddl.PartitionClauseOf(x)
	return c != nil && slices.Contains([]string{"ADD", "DROP", "TRUNCATE", "REORGANIZE"}, c.Verb)
}

// applyStatement handles a statement from the binlog. It repeats TRUNCATE and partition rotation on
// the target. Any other change of the definition is an error, because a cutover would undo it.
// b has the earlier changes that are yet to be copied.
func (s *stream) applyStatement(ctx context.Context, q tailer.Statement, b *batch) error {
	if s.isOwnStatement(q.Text) {
		return nil
	}
	if s.plan != nil && s.plan.keep && s.changesReplaceTrigger(q) {
		return fmt.Errorf("%w: a trigger that a revert needs was removed: %.200s", ErrAltered,
			strings.ToValidUTF8(q.Text, "?"))
	}
	// The cutover reads the triggers itself, and moves those that the table has by then.
	if ddl.ScopeOf([]byte(q.Text), q.Mode()).Trigger {
		return nil
	}
	for _, x := range s.parents {
		if !copier.Affects(q, s.GetDatabase(), x.ParentTable) {
			continue
		}
		// The cutover checks for such a key too, but it may have been dropped again by then.
		_, cannotFollow := s.plan.findRoutes(addedKeys(q, x.ParentTable))
		// No server enforces a gained key yet, so its parent can be truncated or dropped.
		breaksGainedKey := !x.cascades && !x.survives(q)
		if cannotFollow != nil || breaksGainedKey {
			return fmt.Errorf("%w: DDL has changed table %s, the parent of foreign key %s", ErrAltered,
				x.ParentTable, x.Name)
		}
	}
	s.noteAncestorDDL(q)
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
		// A row may have left a partition that the target is about to lose.
		if s.plan != nil {
			if err := s.checkDepartures(ctx, b.lineage); err != nil {
				return err
			}
		}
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
