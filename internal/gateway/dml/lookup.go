package dml

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// lookupRow is one row of a lookup table.
type lookupRow struct {
	values     []vindex.Value // of the from columns
	keyspaceID []byte
}

// equal reports whether both rows have the same bytes. It ignores the kinds of the values, because
// the gateway may have predicted one row and read the other from a server.
func (r lookupRow) equal(other lookupRow) bool {
	return bytes.Equal(r.keyspaceID, other.keyspaceID) && sameInputs(r.values, other.values)
}

// sameInputs is lookupRow.equal for the values alone.
func sameInputs(a, b []vindex.Value) bool {
	return slices.EqualFunc(a, b, func(x, y vindex.Value) bool {
		return (x.Kind == vindex.Null) == (y.Kind == vindex.Null) && bytes.Equal(x.Raw, y.Raw)
	})
}

// lookupWriter writes the rows of one lookup table for its owner.
type lookupWriter struct {
	owner  *storedTable
	vindex *vschema.ColumnVindex
	table  *vindex.LookupTable
}

// params returns the statement parameters for a lookup row: the from columns, and then the to
// column. It returns nil if no lookup row is needed.
func (w *lookupWriter) params(row lookupRow) (params []vindex.Value, err error) {
	name := w.vindex.Vindex.Name()
	for _, v := range row.values {
		// NULL equals nothing, so no search uses the lookup table to find such a row.
		if v.Kind == vindex.Null {
			return nil, nil
		}
		from, err := w.table.FromValue(v)
		if err != nil {
			return nil, errcode.Wrap(errcode.VindexValue, err, vindex.Format(row.values), name)
		}
		params = append(params, from)
	}
	to, err := w.table.EncodeID(row.keyspaceID)
	if err != nil {
		return nil, errcode.Wrap(errcode.VindexValue, err, rowdata.Valuef("%x", row.keyspaceID), name)
	}
	return append(params, to), nil
}

// insert writes new lookup rows.
func (w *lookupWriter) insert(ctx context.Context, rows []lookupRow) error {
	session := w.owner.session
	// Autocommitted lookup rows survive a failed statement and would cause duplicate key errors on
	// retry. They are memoized per row, because the lookup table may be resharded before the retry,
	// which changes the batches.
	memoize := w.table.Autocommit && w.table.Unique
	byShard := map[exec.ShardRef][][]vindex.Value{}
	for _, row := range rows {
		params, err := w.params(row)
		if err != nil {
			return err
		}
		if params == nil {
			continue
		}
		if memoize {
			if _, written := session.Memoized(w.memoKey(params)); written {
				continue
			}
		}
		// The owner has stored the value, so it is final even if it is a date like 2024-00-00.
		shards, err := w.owner.executor.LookupShards(w.vindex.Lookup, params[0], (*shardkey.Key).Converted)
		if err != nil {
			return err
		}
		if len(shards) != 1 {
			return errcode.New(errcode.LookupTable, w.vindex.Vindex.Name(), "a value does not map to exactly one shard")
		}
		byShard[shards[0]] = append(byShard[shards[0]], params)
	}

	// Concurrent transactions lock the shards, and the rows on each, in the same order. They then
	// wait for each other instead of deadlocking.
	for _, shard := range exec.SortedShards(byShard) {
		list := byShard[shard]
		slices.SortStableFunc(list, func(a, b []vindex.Value) int { return bytes.Compare(a[0].Raw, b[0].Raw) })
		for batch := range slices.Chunk(list, exec.LookupBatch) {
			insert := func(t *vindex.LookupTable) string { return t.InsertSQL(len(batch), false) }
			if err := w.write(ctx, shard, insert, batch...); err != nil {
				return err
			}
			if memoize {
				for _, params := range batch {
					session.Memoize(w.memoKey(params), nil)
				}
			}
		}
	}
	return nil
}

// memoKey returns a string that uniquely identifies a lookup row.
func (w *lookupWriter) memoKey(params []vindex.Value) string {
	key := []byte(w.vindex.Lookup.String())
	for _, p := range params {
		key = p.AppendSQL(append(key, ' '), false)
	}
	return string(key)
}

// delete removes the lookup rows of deleted or changed rows.
func (w *lookupWriter) delete(ctx context.Context, rows []lookupRow) error {
	// An autocommitted delete would outlast a rollback and hide the owner's row. An orphaned lookup
	// row only costs a query that finds nothing.
	if w.table.Autocommit {
		return nil
	}
	// A write_only table need not have an entry for every row of its owner.
	// Deleting a missing row would lock its gap, and two such transactions would deadlock when they
	// insert their new values. So the row is inserted first, which needs its exact shard.
	mayBeMissing := w.table.WriteOnly
	mapping := (*shardkey.Key).Reader
	if mayBeMissing {
		mapping = (*shardkey.Key).Converted
	}
	for _, row := range rows {
		params, err := w.params(row)
		if err != nil {
			return err
		}
		if params == nil {
			continue
		}
		shards, err := w.owner.executor.LookupShards(w.vindex.Lookup, params[0], mapping)
		if err != nil {
			return err
		}
		for _, shard := range shards {
			if mayBeMissing {
				insert := func(t *vindex.LookupTable) string { return t.InsertSQL(1, true) }
				if err := w.write(ctx, shard, insert, params); err != nil {
					return err
				}
			}
			if err := w.write(ctx, shard, (*vindex.LookupTable).DeleteSQL, params); err != nil {
				return err
			}
		}
	}
	return nil
}

// write runs a statement on the lookup table, with the parameters of one or more rows.
func (w *lookupWriter) write(
	ctx context.Context, shard exec.ShardRef, sql func(*vindex.LookupTable) string, rows ...[]vindex.Value,
) error {
	session := w.owner.session
	// No rollback would undo the write, and a replay would repeat it.
	def := w.owner.env.Catalog.Table(w.vindex.Lookup.Database.Name, w.vindex.Lookup.Name)
	if def != nil && cmp.Or(def.Engine, "InnoDB") != "InnoDB" {
		return errcode.New(errcode.LookupTable, w.vindex.Vindex.Name(), "its table must use InnoDB")
	}
	statement := exec.LookupStatement{Table: w.table, Template: sql, Params: slices.Concat(rows...)}
	if mode := w.requiredMode(rows); mode != "" {
		statement.Template = func(t *vindex.LookupTable) string {
			verb, rest, _ := strings.Cut(sql(t), " ")
			return w.owner.verbWith(verb, "sql_mode = '"+mode+"'") + " " + rest
		}
	}
	query := statement.Query(session.Mode())
	query.Write = true
	send := session.Query
	if w.table.Autocommit { // outside the transaction
		send = session.Autonomous
	}
	result, err := send(ctx, shard, query)
	if err != nil {
		return err
	}
	_, err = exec.FinishWrite(result, nil)
	return err
}

// requiredMode returns the sql_mode that a statement on the rows needs, or "" if the session's will
// do. The owner can have values that the session's mode rejects, because IGNORE or another mode has
// stored them. INSERT IGNORE of NULL into DATETIME NOT NULL stores the zero date, for example.
func (w *lookupWriter) requiredMode(rows [][]vindex.Value) (mode string) {
	for i, at := range w.owner.positions(w.vindex.Columns) {
		typ := &w.owner.def.Columns[at].Type
		for _, params := range rows {
			v := params[i].Raw
			switch {
			case typ.Kind == value.KindEnum && len(v) == 0:
				// No strict mode stores the error value of an ENUM.
				return "ALLOW_INVALID_DATES"
			case !exact.Comparable(v, typ):
				// Strict mode stays, so that a lookup column that is too short truncates nothing.
				mode = "ALLOW_INVALID_DATES,STRICT_ALL_TABLES"
			}
		}
	}
	return mode
}

// asOwnerError reports a duplicate in the lookup table as one of the owner's key on the same
// columns, because the client knows nothing of the lookup table. It returns other errors unchanged.
func (w *lookupWriter) asOwnerError(err error) error {
	server, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || server.Errno != errno.DuplicateEntry {
		return err
	}
	owner := w.owner
	columns := owner.positions(w.vindex.Columns)
	slices.Sort(columns)
	// A unique vindex rejects duplicates even if the table has no such key.
	name := w.vindex.Name
	for _, key := range owner.env.UniqueKeys(owner.table) {
		if slices.Equal(key.Columns, columns) {
			name = key.Name
			break
		}
	}
	return duplicateError(owner.table, name, parseDuplicate(server.Message).value, owner.session.MariaDB())
}
