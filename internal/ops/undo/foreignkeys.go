package undo

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// An undo writes with foreign_key_checks off. Otherwise the order of its rows would matter, and
// removing an inserted parent would silently cascade to children that were added since. It checks
// the keys itself, after its last write, with the locks that a server would take.

// foreignKey names its tables as "database.table".
type foreignKey struct {
	name                        string
	child, parent               string
	childSQL, parentSQL         string
	childColumns, parentColumns []string
}

// readForeignKeys returns the keys that a condition on KEY_COLUMN_USAGE selects.
func readForeignKeys(ctx context.Context, s *session, condition string) (keys []foreignKey, _ error) {
	rows, err := s.queryText(ctx, "SELECT CONSTRAINT_NAME, TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, "+
		"REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME "+
		"FROM information_schema.KEY_COLUMN_USAGE WHERE "+condition+" ORDER BY ORDINAL_POSITION")
	for _, row := range rows {
		key := foreignKey{
			name: row[0], child: row[1] + "." + row[2], parent: row[4] + "." + row[5],
			childSQL:  value.Ident(row[1]) + "." + value.Ident(row[2]),
			parentSQL: value.Ident(row[4]) + "." + value.Ident(row[5]),
		}
		at := slices.IndexFunc(keys, func(k foreignKey) bool { return k.name == key.name && k.child == key.child })
		if at < 0 {
			at = len(keys)
			keys = append(keys, key)
		}
		keys[at].childColumns = append(keys[at].childColumns, row[3])
		keys[at].parentColumns = append(keys[at].parentColumns, row[6])
	}
	return keys, err
}

// keyCheck holds the values of a foreign key that an undo adds to children or takes from parents.
type keyCheck struct {
	foreignKey
	table    *table
	isParent bool
	columns  []int // of table
	// rows has one row of table for each value.
	rows [][]rowimage.Value
}

// checkWithoutValues returns a refusal if the pending writes may violate a key for which the undo
// lacks values. names are the key's columns in t.
func (c keyCheck) checkWithoutValues(names []string) error {
	insertions, _, deletions := c.table.pendingWrites()
	getsNull := slices.ContainsFunc(c.table.newColumns, func(column presentColumn) bool {
		return column.defaultsToNull && slices.Contains(names, column.name)
	})
	mayRemoveParents := c.isParent && len(deletions) > 0
	mayAddOrphans := !c.isParent && len(insertions) > 0 && !getsNull
	// No image has the value that a server generates from both earlier and later values.
	getsNewValue := c.table.writesRebased() && slices.ContainsFunc(c.columns, func(i int) bool {
		return i >= 0 && c.table.present[i].isGenerated
	})
	if mayRemoveParents || mayAddOrphans || getsNewValue {
		return refusef("foreign key %s of %s cannot be checked, because it uses a column of %s that is generated "+
			"or newer than the transaction; drop the key until the undo has ended", c.name, c.child, c.table)
	}
	return nil
}

// keyChecks returns the checks that t's writes will need, or a refusal. Call it before those.
func (t *table) keyChecks() (checks []keyCheck, _ error) {
	for n, key := range slices.Concat(t.parents, t.children) {
		check := keyCheck{foreignKey: key, table: t, isParent: n >= len(t.parents)}
		names := key.childColumns
		if check.isParent {
			names = key.parentColumns
		}
		for _, name := range names {
			check.columns = append(check.columns, t.indexOf(name))
		}
		// The images lack a newer column. The current rows, from which parents are removed, are
		// also read without their generated columns.
		lacksGenerated := check.isParent || t.writesRebased()
		isUnknown := func(i int) bool { return i < 0 || lacksGenerated && !slices.Contains(t.compared, i) }
		if slices.ContainsFunc(check.columns, isUnknown) {
			if err := check.checkWithoutValues(names); err != nil {
				return nil, err
			}
			continue
		}
		seen := map[string]bool{}
		for _, r := range t.rows {
			if !r.pending {
				continue
			}
			checked, other := decode(r.Before), decode(r.current)
			if check.isParent {
				checked, other = other, checked
			}
			if checked == nil || hasNull(checked, check.columns) {
				continue
			}
			key := undo.KeyOf(checked, check.columns)
			unchanged := other != nil && undo.KeyOf(other, check.columns) == key
			if !unchanged && !seen[key] {
				seen[key] = true
				check.rows = append(check.rows, checked)
			}
		}
		checks = append(checks, check)
	}
	return checks, nil
}

// checkAdoption returns a refusal if a restored child would belong to a stranger: a row that has
// taken the key of the deleted parent, and that the undo skips.
func (c keyCheck) checkAdoption(tables []*table) error {
	at := slices.IndexFunc(tables, func(t *table) bool { return t.String() == c.parent })
	if c.isParent || at < 0 {
		return nil
	}
	parent := tables[at]
	var columns []int
	for _, name := range c.parentColumns {
		columns = append(columns, parent.indexOf(name))
	}
	if slices.Contains(columns, -1) {
		return nil
	}
	taken := map[string]bool{}
	for _, r := range parent.rows {
		if wasDeleted := r.Before != nil && r.After == nil; wasDeleted && r.skipped {
			taken[undo.KeyOf(decode(r.Before), columns)] = true
		}
	}
	for _, child := range c.rows {
		if taken[undo.KeyOf(child, c.columns)] {
			return refusef("a new row of %s has taken the key (%s), and would get the deleted one's children in %s; "+
				"give it another key first", c.parent, strings.Join(c.table.display(child, c.columns), ", "), c.child)
		}
	}
	return nil
}

// run returns a refusal if the undo has left a child without its parent.
func (c keyCheck) run(ctx context.Context, s *session) error {
	const sharedLock = " LOCK IN SHARE MODE"
	find := func(tableSQL string, names []string, rows [][]rowimage.Value, suffix string) ([][]rowimage.Value, error) {
		sql := []byte("SELECT " + identList(names) + " FROM " + tableSQL + move.NoView + " WHERE ")
		return s.query(ctx, append(c.table.appendIn(sql, names, c.columns, rows), suffix...))
	}
	all := make([]int, len(c.columns))
	for i := range all {
		all[i] = i
	}
	for batch := range slices.Chunk(c.rows, maxBatchRows) {
		parents, err := find(c.parentSQL, c.parentColumns, batch, sharedLock)
		if err != nil {
			return err
		}
		found := map[string]bool{}
		for _, parent := range parents {
			found[undo.KeyOf(parent, all)] = true
		}
		// The text of a parent can differ from its child's, as in case, so these are only suspects.
		suspects := slices.DeleteFunc(slices.Clone(batch), func(values []rowimage.Value) bool {
			return found[undo.KeyOf(values, c.columns)]
		})
		if c.isParent && len(suspects) > 0 {
			children, err := find(c.childSQL, c.childColumns, suspects, " LIMIT 1"+sharedLock)
			if err != nil {
				return err
			}
			if len(children) == 0 {
				continue
			}
		}
		for i, values := range suspects {
			one := suspects[i : i+1]
			parent, err := find(c.parentSQL, c.parentColumns, one, " LIMIT 1"+sharedLock)
			if err != nil {
				return err
			}
			if len(parent) > 0 {
				continue
			}
			shown := strings.Join(c.table.display(values, c.columns), ", ")
			if !c.isParent {
				return refusef("a row of %s needs the parent (%s) in %s, which is gone (foreign key %s); "+
					"bring that row back first", c.child, shown, c.parent, c.name)
			}
			children, err := find(c.childSQL, c.childColumns, one, " LIMIT 1"+sharedLock)
			if err != nil {
				return err
			}
			if len(children) > 0 {
				return refusef("the row (%s) of %s has since got children in %s (foreign key %s); remove them first",
					shown, c.parent, c.child, c.name)
			}
		}
	}
	return nil
}
