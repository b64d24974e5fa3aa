package dml

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file keeps global indexes complete. A writer writes its row, claims the row's entry, and
// only then looks for duplicates. See docs/design/global-indexes.md.

// changeFilter reports whether the nth row is new on its shard, or has a new value in one of the
// columns.
type changeFilter func(n int, columns []int) bool

// allChanged is the changeFilter for rows that were inserted or moved.
func allChanged(int, []int) bool { return true }

// claimAndCheck claims the entries of written rows in t.indexes, and then runs the uniqueness check
// for those of keys that span shards. It must run in the rows' transaction, which a failure undoes.
func (t *storedTable) claimAndCheck(
	ctx context.Context, keys []plan.UniqueKey, rows []storedRow, changed changeFilter,
) error {
	var searches []*keySearch
	for i := range keys {
		if keys[i].Scope == plan.GlobalKey && len(t.shards) > 1 {
			searches = append(searches, t.keySearch(&keys[i]))
		}
	}
	claims := make([]exec.Claim, len(t.indexes))
	values := make([][]globalindex.Value, len(t.indexes))
	for i, x := range t.indexes {
		var err error
		claims[i], values[i], err = t.claimOf(ctx, x, rows, changed)
		if err != nil {
			return err
		}
		claims[i].Read = slices.ContainsFunc(searches, func(k *keySearch) bool { return k.index == x })
	}
	awaitProof := func() {}
	if t.provesWithClaims {
		awaitProof = t.session.ProveKeyChecks()
	}
	// Even a check of all shards must follow the claims. A racing writer whose gateway already
	// reads the index could otherwise write and read in between, and neither would see the other.
	entries, err := t.executor.ClaimEntries(ctx, claims)
	awaitProof()
	if err != nil {
		return err
	}

	for _, search := range searches {
		at := slices.Index(t.indexes, search.index)
		if search.index != nil {
			search.entries = entries[at]
		}
		var toCheck []storedRow
		for n, row := range rows {
			// A value that the row already had on this shard is known to be unique.
			if !changed(n, search.Columns) {
				continue
			}
			if search.index != nil {
				row.indexed = values[at][n]
			}
			toCheck = append(toCheck, row)
		}
		if err := t.checkShards(ctx, search, toCheck); err != nil {
			return err
		}
	}
	return nil
}

// claimChanged is claimAndCheck for updated rows.
func (t *storedTable) claimChanged(ctx context.Context, keys []plan.UniqueKey, changes []rowChange) error {
	newRows := make([]storedRow, len(changes))
	for i, change := range changes {
		newRows[i] = *change.after
	}
	return t.claimAndCheck(ctx, keys, newRows, func(n int, columns []int) bool {
		before, after := changes[n].before, changes[n].after
		sameValues := slices.EqualFunc(pick(before.values, columns), pick(after.values, columns), sameValue)
		return before.shard != after.shard || !sameValues
	})
}

// claimOf returns the entries that the changed rows need in x, and the value of each row. That is
// zero for a row that needs none.
func (t *storedTable) claimOf(
	ctx context.Context, x *globalindex.Index, rows []storedRow, changed changeFilter,
) (exec.Claim, []globalindex.Value, error) {
	var numbers []int
	for n := range rows {
		if changed(n, x.Watched) {
			numbers = append(numbers, n)
		}
	}
	claim := exec.Claim{Index: x}
	hashed, err := t.hashRows(ctx, x, pick(rows, numbers))
	if err != nil {
		return claim, nil, err
	}
	values := make([]globalindex.Value, len(rows))
	for i, n := range numbers {
		values[n] = hashed[i]
		claim.Entries = append(claim.Entries, globalindex.Entry{Value: hashed[i], KeyspaceID: t.placeOf(x, &rows[n])})
	}
	return claim, values, nil
}

func (t *storedTable) hashRows(
	ctx context.Context, x *globalindex.Index, rows []storedRow,
) ([]globalindex.Value, error) {
	if len(rows) == 0 {
		return nil, nil
	}
	values := make([][][]byte, len(rows))
	for i := range rows {
		values[i] = rows[i].values
	}
	// The statement depends on the shard of its row anyway.
	return t.executor.Hasher(rows[0].shard).Rows(ctx, x, values)
}

// placeOf returns the keyspace ID for the entry of a row.
func (t *storedTable) placeOf(x *globalindex.Index, row *storedRow) []byte {
	var id []byte
	if !placedByLookup(t.table) {
		// A row that was written directly to its shard can have a key that the vindex rejects.
		// Place then names the shard.
		id, _ = t.computeKeyspaceID(t.table.Primary(), t.shardingKey(row))
	}
	return x.Place(id, t.shards[t.positionOf(row.shard)].Range)
}

// needsEntry reports whether a new row can have an entry in one of t.indexes.
func (t *storedTable) needsEntry(row *storedRow) bool {
	isNull := func(p globalindex.Part) bool { return p.Column >= 0 && row.values[p.Column] == nil }
	return slices.ContainsFunc(t.indexes, func(x *globalindex.Index) bool {
		return !slices.ContainsFunc(x.Parts, isNull)
	})
}

// consultIndex narrows a search for the values of rows that are not written. It sets their
// storedRow.indexed.
func (t *storedTable) consultIndex(ctx context.Context, search *keySearch, rows []storedRow) error {
	// These have only one shard to ask.
	if search.index == nil || search.Scope == plan.LocalKey || len(t.shards) == 1 {
		return nil
	}
	values, err := t.hashRows(ctx, search.index, rows)
	if err != nil {
		return err
	}
	hashes := make([][]byte, len(rows))
	for i := range rows {
		rows[i].indexed = values[i]
		hashes[i] = values[i].Hash
	}
	search.entries, err = t.executor.ReadEntries(ctx, search.index, hashes, globalindex.Current, false)
	return err
}

// releaseOrphans releases the entries that have sent a check to a shard in vain, so that the next
// writer of the value need not go there.
func (t *storedTable) releaseOrphans(ctx context.Context, search *keySearch) error {
	// Under LOCK TABLES the check ran in the session's transaction. It did not see a row that this
	// transaction has deleted, and that a rollback would bring back.
	if search.entries == nil || t.session.TablesLocked() {
		return nil
	}
	confirmed := make([][]globalindex.Entry, len(search.absences)) // one element for each goroutine
	err := inParallel(len(search.absences), func(i int) (err error) {
		confirmed[i], err = t.confirmOrphans(ctx, search, search.absences[i])
		return err
	})
	if orphans := slices.Concat(confirmed...); err == nil && len(orphans) > 0 {
		_ = t.executor.ReleaseEntries(ctx, search.index, orphans) // an orphan costs only a query
	}
	return cmp.Or(t.session.Interrupted(), err)
}

// confirmOrphans returns the entries that an absence shows to be orphans. In any doubt it returns
// none, because releasing the entry of a row would hide that row from all later statements.
func (t *storedTable) confirmOrphans(
	ctx context.Context, search *keySearch, absent absence,
) (orphans []globalindex.Entry, err error) {
	keyRange := t.shards[t.positionOf(absent.shard)].Range
	for _, row := range absent.rows {
		for _, entry := range search.entries.Of(row.indexed.Hash) {
			// Another value with the same hash may well be there.
			if bytes.Equal(entry.Digest, row.indexed.Digest) && keyRange.Contains(entry.KeyspaceID) {
				orphans = append(orphans, entry)
			}
		}
	}
	// A committed row has neither a version nor a lock on a superseded primary, or while its lost
	// transaction awaits a replay.
	if len(orphans) == 0 || !t.session.HasAllCommits(ctx, absent.shard) {
		return nil, nil
	}
	// Such a replay may have ended since the check.
	found, peekErr := search.peek(ctx, absent.shard, absent.rows, PeekSettled)
	if found {
		return nil, search.contended(absent.shard, absent.rows) // the next attempt meets the row
	}
	if peekErr != nil {
		orphans = nil
	}
	return orphans, nil
}

// claimMoved is claimAndCheck for rows of a table that the statement does not name, which have
// followed another row to a new shard.
func (t *storedTable) claimMoved(ctx context.Context, rows []*storedRow) error {
	t.indexes = t.env.GlobalIndexes(t.table)
	// Another writer's uniqueness check can miss a row that moves.
	return t.claimAndCheck(ctx, t.env.GlobalKeys(t.table), copyRows(rows), allChanged)
}

func copyRows(rows []*storedRow) []storedRow {
	out := make([]storedRow, len(rows))
	for i, row := range rows {
		out[i] = *row
	}
	return out
}

// claimChildren claims the entries of the rows to which ON UPDATE CASCADE has passed the new
// sharding key of parent, which has stayed on its shard. Their old entries still name that shard,
// but no longer after a reshard. above lists the tables through which the cascade has come.
func (t *storedTable) claimChildren(ctx context.Context, parent *storedRow, above []string) error {
	database := t.env.Catalog.Database(t.table.Database.Name)
	path := append(slices.Clip(above), t.def.Name)
	for _, ref := range database.Children(t.def.Name) {
		table := t.table.Database.Table(ref.Table)
		parentColumns := t.positions(ref.Key.ParentColumns)
		if table == nil || slices.Contains(parentColumns, -1) || !cascadesToIndex(database, ref, path) {
			continue
		}
		childTable, err := t.storedTable(table)
		if err != nil {
			return err
		}
		children, err := childTable.lockReferring(ctx, parent.shard, ref.Key.Columns,
			pick(parent.values, parentColumns))
		if err != nil {
			return err
		}
		childTable.indexes = t.env.GlobalIndexes(table)
		if err := childTable.claimAndCheck(ctx, nil, copyRows(children), allChanged); err != nil {
			return err
		}
		for _, child := range children {
			if err := childTable.claimChildren(ctx, child, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// cascadesToIndex reports whether an update can pass through a foreign key to a table with a global
// index. path lists the tables that it has already changed.
func cascadesToIndex(database *catalog.Database, ref catalog.Child, path []string) bool {
	// InnoDB refuses a cascade that returns to a table which it has updated.
	if ref.Key.OnUpdate != "CASCADE" || slices.Contains(path, ref.Table) {
		return false
	}
	if len(database.IndexTablesOf(ref.Table)) > 0 {
		return true
	}
	path = append(slices.Clip(path), ref.Table)
	return slices.ContainsFunc(database.Children(ref.Table), func(next catalog.Child) bool {
		return cascadesToIndex(database, next, path)
	})
}
