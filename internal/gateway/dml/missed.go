package dml

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// An update of another column of a foreign key's index, or of the primary key, moves a child's
// index record without locking its parent. Only gap locks keep that record from landing behind a
// search. See "Searches without gap locks" in docs/design/foreign-keys.md.

// maxRecounts limits how often children can evade lockMissed before the statement starts again.
const maxRecounts = 8

// mayMissChildren reports whether a locking search under key can lack gap locks.
func (r *run) mayMissChildren(key *vschema.ForeignKey) bool {
	database := key.Child.Database.Name
	if r.session.ReadsWithoutLocks(database) || r.session.MayReadUncommitted(database) {
		return true
	}
	// At any level, MySQL waits only for the record that it finds in a unique index. One in the
	// primary key cannot move while it keeps its value.
	isOther := func(part catalog.IndexPart) bool { return indexOfName(key.Columns, part.Column) < 0 }
	findsOneRecord := func(x catalog.Index) bool {
		return x.Unique && x.Name != "PRIMARY" && !slices.ContainsFunc(x.Parts, isOther)
	}
	def := r.env.Catalog.Table(database, key.Child.Name)
	return !r.session.MariaDB() && def != nil && slices.ContainsFunc(def.Indexes, findsOneRecord)
}

// lockMissed reports whether a shard still has children after a search. It locks all of them, so
// that the next search misses none. It can fail with a *ContendedError.
func (l *keyLookup) lockMissed(ctx context.Context, s childShard) (found bool, _ error) {
	// Under READ COMMITTED, a plain read has a new snapshot, with every child in exactly one place.
	// At a higher level, a record can pass only a search that waits.
	exactLock := ""
	if !l.session.ReadsWithoutLocks(l.table.Database.Name) {
		exactLock = l.shareMode() + " NOWAIT"
	}
	locked := 0
	for range maxRecounts {
		existing, err := l.countChildren(ctx, s, exactLock)
		hasUnlocked := existing > locked || errno.Is(err, errno.LockNoWait)
		if !hasUnlocked {
			return existing > 0, err
		}
		if locked, err = l.countChildren(ctx, s, l.shareMode()); err != nil {
			return false, err
		}
	}
	return false, &ContendedError{Key: l.table.String() + "." + l.key.Name}
}

// countChildren counts in the transaction. lock is a locking clause, or "".
func (l *keyLookup) countChildren(ctx context.Context, s childShard, lock string) (n int, _ error) {
	query := l.ownQuery(fmt.Appendf(nil, "SELECT COUNT(*) FROM %s%s WHERE %s LIMIT 1 %s",
		qualifiedName(l.table), l.hint, s.where, lock))
	query.Lock = true // even the plain read belongs to a locking search
	err := exec.ForEachRow(ctx, l.session, s.shard, query, func(values [][]byte) (err error) {
		n, err = labelOf(values)
		return err
	})
	if errno.Is(err, errno.NoSuchTable, errno.BadField) { // see probe
		return 0, nil
	}
	return n, err
}
