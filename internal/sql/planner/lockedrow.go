package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// lockedRow returns plan.Plan.LockedRow.
func (b *builder) lockedRow(p *plan.Plan, stmt parse.Statement) *plan.LockedRow {
	var row plan.LockedRow
	var where parse.Expr
	var insert *parse.InsertStmt
	switch x := stmt.(type) {
	case *parse.UpdateStmt:
		row.Table, where = onlyTableName(x.Tables), x.Where
	case *parse.DeleteStmt:
		row.Table, where = onlyTableName(x.From), x.Where
	case *parse.SelectStmt:
		limitsWait := func(part parse.LockPart) bool { return part.Wait != "" }
		if x.Lock == nil || slices.ContainsFunc(x.Lock.Parts, limitsWait) {
			return nil
		}
		row.Table, where = onlyTableName(x.From), x.Where
		if !x.Lock.Update {
			row.Kind = plan.SharedLock
		}
	case *parse.InsertStmt:
		expectsRow := x.Replace || x.Ignore || len(x.OnDuplicate) > 0
		if !expectsRow || len(x.Rows) > 1 || len(x.Bulk) > 0 {
			return nil
		}
		row.Table, insert = x.Table.Name.Name, x
		row.Kind = plan.InsertLock
	default:
		return nil
	}
	// Such a statement can wait for another lock first, and would delay others while the row is
	// free.
	mayWaitElsewhere := p.Uses&(props.CallsStored|props.UsesLocks) != 0
	parse.Walk(stmt, func(n parse.Node) bool {
		_, isQuery := n.(parse.Query)
		mayWaitElsewhere = mayWaitElsewhere || isQuery && n != parse.Node(stmt)
		return !mayWaitElsewhere
	})
	// Only the server would enforce a time limit in a hint.
	if mayWaitElsewhere || props.SettingsOf(stmt, b.src, b.env.Mode).HasTimeLimit {
		return nil
	}

	// The plan has the table's database after routing rules.
	for _, qualified := range p.OwnTables() {
		if database, name, _ := strings.Cut(qualified, "."); name == row.Table {
			row.Database = database
		}
	}
	t := b.env.Catalog.Table(row.Database, row.Table)
	if t == nil || t.Engine != "InnoDB" {
		return nil
	}
	row.Table = t.Name // the plan must not keep the statement
	values := keyValues{b: b, byColumn: map[string]plan.ValueRef{}}
	if insert != nil {
		values.addInserted(insert, t)
	} else {
		values.addCondition(where)
	}
	for _, index := range t.Indexes {
		var refs []plan.ValueRef
		isCounted := false
		for _, part := range index.Parts {
			if ref, ok := values.byColumn[strings.ToLower(part.Column)]; ok {
				refs = append(refs, ref)
				column := t.Column(part.Column)
				isCounted = isCounted || column != nil && column.AutoIncrement
			}
		}
		if !index.Unique || len(refs) < len(index.Parts) {
			continue
		}
		row.Index, row.Values = index.Name, refs
		row.ZeroGenerates = insert != nil && isCounted
		// An upsert that has another unique key often comes with a new ID each time.
		if insert == nil || index.Name != "PRIMARY" {
			break
		}
	}
	if row.Values == nil {
		return nil
	}
	return &row
}

// onlyTableName returns "" unless from is one plain table.
func onlyTableName(from []parse.TableExpr) string {
	if len(from) != 1 {
		return ""
	}
	if ref, ok := from[0].(*parse.TableRef); ok {
		return ref.Table.Name.Name
	}
	return ""
}

// keyValues collects the constants that a statement on one table has for its columns.
type keyValues struct {
	b        *builder
	byColumn map[string]plan.ValueRef // by lower-case name
}

func (k keyValues) add(column string, e parse.Expr) {
	ref, ok := k.b.valueOf(e)
	if !ok {
		ref, ok = k.b.encodedValueOf(e)
	}
	if ok {
		k.byColumn[strings.ToLower(column)] = ref
	}
}

func (k keyValues) addCondition(e parse.Expr) {
	switch x := semantics.Unparen(e).(type) {
	case *parse.Binary:
		switch x.Op {
		case "AND":
			k.addCondition(x.Left)
			k.addCondition(x.Right)
		case "=", "<=>":
			k.addEquality(x.Left, x.Right)
			k.addEquality(x.Right, x.Left)
		}
	case *parse.InExpr:
		if !x.Not && len(x.List) == 1 {
			k.addEquality(x.Expr, x.List[0])
		}
	}
}

func (k keyValues) addEquality(column, value parse.Expr) {
	switch x := semantics.Unparen(column).(type) {
	case *parse.ColumnRef:
		k.add(x.Name.Name, value)
	case *parse.Tuple:
		if values, ok := semantics.Unparen(value).(*parse.Tuple); ok && len(values.Items) == len(x.Items) {
			for i, item := range x.Items {
				k.addEquality(item, values.Items[i])
			}
		}
	}
}

func (k keyValues) addInserted(x *parse.InsertStmt, t *catalog.Table) {
	for _, assignment := range x.Set {
		k.add(assignment.Column.Name.Name, assignment.Value)
	}
	var columns []string
	for _, column := range x.Columns {
		columns = append(columns, column.Name)
	}
	for _, column := range t.Columns {
		if len(x.Columns) == 0 && !column.Invisible {
			columns = append(columns, column.Name)
		}
	}
	if len(x.Rows) == 1 && len(x.Rows[0].Values) == len(columns) {
		for i, value := range x.Rows[0].Values {
			k.add(columns[i], value)
		}
	}
}
