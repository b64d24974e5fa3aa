package stored

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// This file finds the row that is in the way of a REPLACE or an upsert, and deletes or updates it.

// storeOrResolve stores a row of REPLACE or ON DUPLICATE KEY UPDATE, or resolves its conflicts.
func (ins *inserter) storeOrResolve(r *row) error {
	// Each round ends the conflict on one key.
	for range len(ins.def.Indexes) + 1 {
		isRefused, err := ins.storeUnlessDuplicate(r)
		if err != nil || !isRefused {
			return err
		}
		if err := ins.showMissing(r); err != nil {
			return err
		}
		existing, err := ins.lockDuplicate(r)
		if err != nil {
			return err
		}
		if existing == nil { // as when the server has generated a value that a row has already
			break
		}
		ins.duplicates++
		if !ins.x.Replace {
			return ins.updateDuplicate(existing, r)
		}
		if _, err := ins.deleteRow(existing); err != nil {
			return err
		}
		ins.affected++
	}
	return refuse("a conflict in table " + ins.def.Name + " that the gateway cannot find")
}

// storeUnlessDuplicate inserts a row, unless another has one of its keys. It then locks that row as
// an upsert does. After a plain INSERT, two clients would each have a shared lock, and deadlock.
func (ins *inserter) storeUnlessDuplicate(r *row) (isRefused bool, _ error) {
	defer ins.unhide(len(ins.hidden))
	sql, err := ins.insertSQL("INSERT"+ins.ignoreSQL(), r)
	if err != nil {
		return false, err
	}
	countsFound := ins.back.Class&pool.FoundRows != 0
	idle := ins.idleColumn(countsFound)
	if idle == nil {
		return false, refuse("an upsert or REPLACE in table " + ins.def.Name + ", which has no number or string column")
	}
	column := value.Ident(idle.Name)
	assignment, flag := column+" = "+column, ""
	// In these cases, the count can be the same for a new row and for an unchanged one.
	if countsFound || idle.MayMiscountNull() {
		if flag, err = ins.hide("0", "", ""); err != nil {
			return false, err
		}
		assignment = fmt.Sprintf("%[1]s = IF(@%[2]s := 1, %[1]s, %[1]s)", column, value.Ident(flag))
	}
	// A row that the server takes for changed would get the current time.
	isGenerated := func(c catalog.Column) bool { return c.Generated != "" }
	maySeemChanged := idle.MayMiscountNull() || slices.ContainsFunc(ins.def.Columns, isGenerated)
	for _, c := range ins.def.Columns {
		if c.OnUpdate != "" && maySeemChanged {
			assignment += fmt.Sprintf(", %[1]s = %[1]s", value.Ident(c.Name))
		}
	}
	// The shard excuses a missing value only if this statement assigns the column too.
	for column, c := range ins.def.Columns {
		if ins.isMissing(r, column) && ins.isExcusedByUpdate(column) {
			assignment += fmt.Sprintf(", %[1]s = %[1]s", value.Ident(c.Name))
		}
	}
	ok, skippedFor, err := ins.insertStep(sql+" ON DUPLICATE KEY UPDATE "+assignment, r)
	switch {
	case err != nil || skippedFor != 0:
		return false, err
	// The count is 2 if a generated column of the existing row depends on the session's settings.
	case ok.Affected != 1, flag != "" && ins.vars.User()[flag] != "0":
		return true, nil
	}
	ins.affected++
	return false, ins.finishRows([]*row{r}, ok.InsertID)
}

// idleColumn returns the best column to assign to itself, or nil if none is safe. needsFlag is true
// if the value must pass through IF(), as it also must if the server may miscount the column.
func (ins *inserter) idleColumn(needsFlag bool) (best *catalog.Column) {
	const unsafe = 3
	costOf := func(c *catalog.Column) int {
		// IF() would convert a TIMESTAMP to local time, and check a date or an ENUM again.
		passesUnchanged := slices.Contains([]value.Kind{
			value.KindInt, value.KindUint, value.KindDecimal, value.KindFloat, value.KindDouble,
			value.KindString, value.KindBytes,
		}, c.Kind)
		isSafe := passesUnchanged || !needsFlag && !c.MayMiscountNull()
		switch {
		case c.Generated != "" || !isSafe:
			return unsafe
		case c.MayMiscountNull():
			return 2
		case ins.def.IsIndexed(c.Name), !isInteger(&c.Type) && c.Base != "varchar":
			return 1
		}
		return 0
	}
	lowest := unsafe
	consider := func(c *catalog.Column) {
		if cost := costOf(c); cost < lowest {
			best, lowest = c, cost
		}
	}
	consider(&ins.def.Columns[ins.key[0]]) // it is preferred to the columns of other indexes
	for i := range ins.def.Columns {
		consider(&ins.def.Columns[i])
	}
	return best
}

// isComputed reports whether a part of an index is an expression or a generated column.
func (ins *inserter) isComputed(part catalog.IndexPart) bool {
	c := ins.def.Column(part.Column)
	return c == nil || c.Generated != ""
}

// lockDuplicate returns the row that has the first of the new row's keys, or nil.
func (ins *inserter) lockDuplicate(r *row) (*row, error) {
	for _, index := range ins.def.Indexes {
		if !index.Unique {
			continue
		}
		if slices.ContainsFunc(index.Parts, ins.isComputed) {
			return nil, refuse("a conflict that may be on the computed unique key " + index.Name)
		}
		var terms []string
		for _, part := range index.Parts {
			column := ins.def.ColumnIndex(part.Column)
			getsNewID := column == ins.auto && ins.generates(r)
			if r.after[column].isNull() || getsNewID {
				break
			}
			name := value.Ident(part.Column)
			sql, err := ins.valueSQL(r.after[column], column, program.Compared)
			if err != nil {
				return nil, err
			}
			if part.Prefix > 0 {
				name = fmt.Sprintf("LEFT(%s, %d)", name, part.Prefix)
				sql = fmt.Sprintf("LEFT(%s, %d)", sql, part.Prefix)
			}
			term := name + " = " + sql
			if c := &ins.def.Columns[column]; hasEmptyMember(&c.Type) {
				term = sameMemberSQL(c, r.after[column], sql)
			}
			terms = append(terms, term)
		}
		if len(terms) < len(index.Parts) {
			continue
		}
		if existing, err := ins.lockRow(strings.Join(terms, " AND ")); err != nil || existing != nil {
			return existing, err
		}
	}
	return nil, nil
}

func (ins *inserter) updateDuplicate(existing, inserted *row) error {
	// Only a server has computed these values of the refused row, and it has not returned them.
	isUnknown := func(n parse.Node) bool {
		column := ins.insertedColumn(n)
		if column < 0 || column >= len(ins.def.Columns) {
			return false
		}
		return ins.def.Columns[column].Generated != "" || column == ins.auto && ins.generates(inserted)
	}
	isChanged, isStored, err := ins.updateRow(existing, ins.x.OnDuplicate, ins.updated, func(i int) (datum, error) {
		if contains(ins.x.OnDuplicate[i].Value, isUnknown) {
			return datum{}, refuse("ON DUPLICATE KEY UPDATE with the new row's generated column or generated ID")
		}
		return ins.onDuplicate(i, existing, inserted)
	})
	if ins.auto >= 0 && (isChanged || ins.affected > 0) {
		ins.lastID, _ = strconv.ParseUint(string(existing.after[ins.auto].data), 10, 64) // 0 if negative
	}
	switch {
	case isChanged:
		ins.affected += 2
	case isStored && ins.back.Class&pool.FoundRows != 0:
		ins.affected++
	case isStored:
		ins.duplicates--
	}
	if err != nil || !isStored {
		return err
	}
	return ins.returnRow(existing, "UPDATE")
}
