package schematrack

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// A write in an open transaction waits for a blocking copy, as it does for ALTER TABLE on a server.
// It must not if the transaction holds a metadata lock that the swap needs. Blocking the table has
// waited for the locks from before the copy, so only later statements count.

// ErrCopying is Admit's error for a statement that must call AwaitCopy.
var ErrCopying = errors.New("the table is being copied")

// blockingCopy has the objects through which a statement gets a lock that the swap needs. It is
// immutable.
type blockingCopy struct {
	// onRead has the table, its parents and its children.
	onRead *dependents
	// onWrite has all tables that foreign keys connect with it. A write also locks the tables that
	// it may check or cascade to.
	onWrite *dependents
}

// newBlockingCopy takes the names of a table and of its parents. db may be nil.
func newBlockingCopy(db *catalog.Database, names []string) *blockingCopy {
	adjacent := slices.Concat(names, neighbors(db, names[0]))
	connected := slices.Clone(adjacent)
	for i := 0; i < len(connected); i++ {
		for _, name := range neighbors(db, connected[i]) {
			if !slices.Contains(connected, name) {
				connected = append(connected, name)
			}
		}
	}
	return &blockingCopy{onRead: dependentsOf(db, adjacent...), onWrite: dependentsOf(db, connected...)}
}

// neighbors returns the parents and children that a table has on the servers.
func neighbors(db *catalog.Database, table string) (names []string) {
	for _, child := range db.Children(table) {
		names = append(names, child.Table)
	}
	if t := db.Table(table); t != nil {
		for _, key := range t.ForeignKeys {
			if key.ParentDatabase == "" {
				names = append(names, key.ParentTable)
			}
		}
	}
	return names
}

// noteLocks records whether an admitted statement gets a lock that the swap of a copy needs.
func (o *Observer) noteLocks(uses Uses) {
	writes := uses
	writes.Tables = uses.Written
	for table, x := range o.state.tables {
		if x.copy == nil {
			continue
		}
		if x.copy.onRead.reachedBy(uses, table.Database) || x.copy.onWrite.reachedBy(writes, table.Database) {
			o.blocksSwap = true
		}
	}
}

// AwaitCopy waits until the copy for which Admit has returned ErrCopying ends, or ctx is done.
func (o *Observer) AwaitCopy(ctx context.Context) error {
	select {
	case <-o.state.tables[o.awaited].released:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// snapshotUses returns uses without a table that the statement only writes. A write finds the
// current rows, whatever the transaction's snapshot has. The table's triggers still count.
func snapshotUses(uses Uses, table Name) Uses {
	if uses.IsPlainWrite && slices.Contains(uses.Written, table) {
		uses.Tables = slices.DeleteFunc(slices.Clone(uses.Tables), func(n Name) bool { return n == table })
	}
	return uses
}
