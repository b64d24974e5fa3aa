package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file plans the survey of a DELETE. See "Deleting in batches" in docs/design/foreign-keys.md.

// survey returns plan.ModifyTarget.Survey, or nil if the order of the rows cannot matter, or can
// matter in a way that a survey would not see.
func (m *modifier) survey(t *dmlTarget, out *plan.ModifyTarget) plan.Survey {
	deletesParents := m.op.Delete && len(out.KeyWork.Children) > 0
	writesOneTable := len(m.targets) == 1 && t.Table.Source == nil
	if !deletesParents || !writesOneTable || m.observesRows(t, out) {
		return nil
	}
	d := &deletion{env: m.b.env, byGateway: map[*catalog.Table]*vschema.Table{}, byServer: map[*catalog.Table]bool{}}
	if !d.add(t.Table, nil) {
		return nil
	}
	survey := plan.Survey{}
	restricting := map[*vschema.Table]bool{}
	for _, link := range d.links {
		switch link.key.Action(true) {
		case vschema.SetNull:
			if !d.isOnlyUse(link) {
				return nil
			}
		case vschema.Restrict:
			child := d.byGateway[link.child]
			if child == nil && !d.byServer[link.child] { // its rows restrict in any order
				continue
			}
			// The survey does not see the rows that a server's own cascade deletes.
			if d.byServer[link.parent] || d.byServer[link.child] {
				return nil
			}
			restricting[child] = true
			restricting[d.byGateway[link.parent]] = true
		}
	}
	for _, link := range d.links {
		parent, child := d.byGateway[link.parent], d.byGateway[link.child]
		if parent == nil || child == nil || link.key.Action(true) == vschema.SetNull {
			continue
		}
		// Nothing depends on when the rows of such a table go.
		if !restricting[child] && len(d.env.Children(child)) == 0 {
			continue
		}
		identifiesRows := hasRowKey(link.parent) && hasRowKey(link.child)
		if d.byServer[link.child] || !identifiesRows || !isUniqueKey(link.parent, link.key.ParentColumns) {
			return nil
		}
		key := link.key
		if key.Child == nil {
			key = &vschema.ForeignKey{ForeignKey: key.ForeignKey, Child: child, Parent: parent}
		}
		survey[parent] = append(survey[parent], key)
	}
	orderCanMatter := out.Stepwise || d.hasCycle || len(restricting) > 0
	if !orderCanMatter || !hasRowKey(t.Def) {
		return nil
	}
	return survey
}

// deletion has the tables from which a DELETE can remove rows.
type deletion struct {
	env plan.Env
	// byGateway has the statement's table and those that remote keys cascade into. byServer has
	// those that local keys cascade into.
	byGateway map[*catalog.Table]*vschema.Table
	byServer  map[*catalog.Table]bool
	links     []keyLink // all keys that refer to one of the tables
	hasCycle  bool      // of remote keys that cascade
}

// keyLink is a foreign key with the definitions of its tables.
type keyLink struct {
	key           *vschema.ForeignKey // a local key has no Child and no Parent
	parent, child *catalog.Table
	childDatabase *vschema.Database
}

// add adds a table whose rows the gateway deletes, and all that it cascades into. path has the
// tables that have led to it. It returns false if the catalog lacks a table.
func (d *deletion) add(t *vschema.Table, path []*vschema.Table) bool {
	def := d.env.Catalog.Table(t.Database.Name, t.Name)
	d.hasCycle = d.hasCycle || slices.Contains(path, t)
	if d.byGateway[def] != nil {
		return true
	}
	if def == nil || !d.addLocalKeys(t.Database, def) {
		return false
	}
	d.byGateway[def] = t
	for _, key := range d.env.Children(t) {
		child := d.env.Catalog.Table(key.Child.Database.Name, key.Child.Name)
		if child == nil || key.Child.Err() != nil {
			return false
		}
		d.links = append(d.links, keyLink{key, def, child, key.Child.Database})
		if key.Action(true) == vschema.Cascade && !d.add(key.Child, append(path, t)) {
			return false
		}
	}
	return true
}

// addLocalKeys is add for the local keys that refer to a table.
func (d *deletion) addLocalKeys(db *vschema.Database, parent *catalog.Table) bool {
	schema := d.env.Catalog.Database(db.Name)
	for _, local := range schema.Children(parent.Name) {
		child := schema.Table(local.Table)
		if child == nil {
			return false
		}
		key := &vschema.ForeignKey{ForeignKey: *local.Key}
		d.links = append(d.links, keyLink{key, parent, child, db})
		if key.Action(true) != vschema.Cascade || d.byServer[child] {
			continue
		}
		d.byServer[child] = true
		if !d.addLocalKeys(db, child) {
			return false
		}
	}
	return true
}

// isOnlyUse reports whether no other foreign key uses the child's columns of a key. Setting them to
// NULL then affects no other action.
func (d *deletion) isOnlyUse(link keyLink) bool {
	var uses [][]string
	for _, key := range link.child.ForeignKeys {
		uses = append(uses, key.Columns)
	}
	for _, local := range d.env.Catalog.Database(link.childDatabase.Name).Children(link.child.Name) {
		uses = append(uses, local.Key.ParentColumns)
	}
	if t := link.childDatabase.Table(link.child.Name); t != nil {
		for _, key := range t.ForeignKeys {
			uses = append(uses, key.Columns)
		}
		for _, key := range t.Children {
			uses = append(uses, key.ParentColumns)
		}
	}
	isGenerated := func(name string) bool {
		column := link.child.Column(name)
		return column != nil && column.Generated != ""
	}
	isUnaffected := func(columns []string) bool {
		return !sharesName(columns, link.key.Columns) && !slices.ContainsFunc(columns, isGenerated)
	}
	return len(slices.DeleteFunc(uses, isUnaffected)) == 1 // the key itself
}

// isUniqueKey reports whether the columns include all those of a unique index.
func isUniqueKey(t *catalog.Table, columns []string) bool {
	isListed := func(part catalog.IndexPart) bool {
		return slices.ContainsFunc(columns, func(name string) bool { return strings.EqualFold(name, part.Column) })
	}
	return slices.ContainsFunc(t.Indexes, func(x catalog.Index) bool { return x.Unique && all(x.Parts, isListed) })
}
