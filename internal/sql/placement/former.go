package placement

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file keeps a table's placement through DDL that does not mention it. See "Former
// placements" in docs/design/placement.md.

// Step is an ALTER TABLE ... SHARD BY that Pelorus runs as part of another statement.
type Step struct {
	Database, Table string
	Clause          string
}

// SQL returns the statement, which needs Database as its default.
func (s Step) SQL() string { return "ALTER TABLE " + value.Ident(s.Table) + " " + s.Clause }

// Warning tells the client that the step has failed, or could not start.
func (s Step) Warning(cause string) error {
	return errcode.New(errcode.PlacementRefused, "keep the placement of table "+s.Database+"."+s.Table, cause,
		"remove the cause, and run "+s.SQL())
}

// Detour is the way to run an ALTER TABLE that converts a sharding key so that rows change shards.
// Only a server knows the converted values, and it can convert only the rows that it has. So store
// Former, run Out, and plan the statement again. If the statement then fails, run Back.
type Detour struct {
	Former    vschema.FormerDoc
	Out, Back Step
}

func formerOf(table string, target Target) vschema.FormerDoc {
	f := vschema.FormerDoc{Table: table, Columns: slices.Clone(target.Columns)}
	if len(target.Vindex.Params) == 0 {
		f.Vindex = target.Vindex.Type
	}
	return f
}

// stepTo returns the step that gives a table a former placement.
func stepTo(database string, f vschema.FormerDoc) Step {
	s := Step{Database: database, Table: f.Table, Clause: "SHARD BY REFERENCE"}
	if len(f.Columns) > 0 {
		s.Clause = "SHARD BY (" + catalog.Idents(f.Columns) + ")"
	}
	if isPlainType(f.Vindex) {
		s.Clause += " USING " + f.Vindex
	}
	return s
}

// whyNotKey returns why some columns cannot be the sharding key of a table, or "".
func whyNotKey(def *catalog.Table, columns []string) string {
	for _, name := range columns {
		c := def.Column(name)
		if c == nil {
			return "it has no column " + name
		}
		if reason := Unfit(c); reason != "" {
			return "column " + name + " cannot be a sharding key, because " + reason
		}
	}
	return ""
}

// missingFrom returns the former placement that a table should have and lacks, or nil. Its
// Vindex is empty unless that still suits the columns. def may be nil.
func missingFrom(doc *vschema.Document, def *catalog.Table, isAuto bool) *vschema.FormerDoc {
	if def == nil || def.View != nil {
		return nil
	}
	f := doc.FormerOf(def.Name)
	current := targetIn(doc, def.Name)
	hasIt := f != nil && len(f.Columns) > 0 && sameNames(f.Columns, current.Columns)
	if f == nil || hasIt || !isDefault(current, def, isAuto) {
		return nil
	}
	if !suits(vschema.VindexDoc{Type: f.Vindex}, def, f.Columns) {
		f.Vindex = ""
	}
	return f
}

// isDefault reports whether a table can have got its placement without anyone's choice.
func isDefault(target Target, def *catalog.Table, isAuto bool) bool {
	isAutomatic := isAuto && len(target.Columns) > 0 && sameNames(target.Columns, autoColumns(def))
	return !target.needsAllShards() || isAutomatic
}

// Missing returns the steps for the tables of a database that lack their former placements.
func Missing(c *catalog.Catalog, db *vschema.Database) (steps []Step) {
	for _, former := range db.Document().Former {
		if f := missingFrom(db.Document(), c.Table(db.Name, former.Table), db.AutoShard); f != nil {
			steps = append(steps, stepTo(db.Name, *f))
		}
	}
	return steps
}

func (p *planner) isAuto(n tableName) bool { return p.before.VSchema.Database(n.database).AutoShard }

func (p *planner) forget(n tableName) {
	if p.document(n.database).FormerOf(n.table) != nil {
		p.edit(n.database).SetFormer(n.table, nil)
	}
}

// restoreLater adds the Followup that gives a table its former placement, if it lacks that. It
// returns a warning if the table's columns rule that out.
func (p *planner) restoreLater(n tableName) (warning error) {
	f := missingFrom(p.document(n.database), p.def(n), p.isAuto(n))
	if f == nil {
		return nil
	}
	step := stepTo(n.database, *f)
	if reason := whyNotKey(p.def(n), f.Columns); reason != "" {
		return step.Warning(reason)
	}
	p.change.Followups = append(p.change.Followups, step)
	return nil
}

// followKey plans what ALTER TABLE needs if it redefines the sharding key of a table. It must
// precede renameColumns. to is the table's new name.
func (p *planner) followKey(n, to tableName, old *catalog.Table, names columnNames) {
	doc := p.document(n.database)
	target := targetIn(doc, n.table)
	def := p.def(n)
	columns := names.all(target.Columns)
	// SHARD BY must be able to describe all of the entry's vindexes.
	hasClause := len(target.Vindex.Params) == 0 || target.Vindex.Type == forColumns
	isMovable := hasClause && len(doc.Tables[n.table].ColumnVindexes) == 1 && !p.isLinked(n)
	isSharded := len(columns) > 0 && hasColumns(old, target.Columns)
	if !isMovable || !isSharded || whyNotKey(def, columns) != "" {
		return
	}
	converts, needsOtherVindex := false, false
	for i, name := range target.Columns {
		was, is := old.Column(name), def.Column(columns[i])
		changes := was.Definition() != is.Definition() || was.Collation != is.Collation
		// A vindex that has mapped text also agrees with a binary collation.
		becomesExact := was.Kind == value.KindString && strings.HasSuffix(is.Collation, "_bin")
		converts = converts || changes
		needsOtherVindex = needsOtherVindex || changes && !becomesExact
	}
	if converts && to == n {
		f := formerOf(n.table, target)
		f.Converting = true
		p.change.Detour = &Detour{
			Former: f, Out: Step{n.database, n.table, "SHARD BY NONE"}, Back: stepTo(n.database, f),
		}
	}
	// Even if no present row changes shards, the vindex may be unable to map the next one.
	if needsOtherVindex && suits(target.Vindex, old, target.Columns) && !suits(target.Vindex, def, columns) {
		p.change.Followups = append(p.change.Followups,
			stepTo(to.database, vschema.FormerDoc{Table: to.table, Columns: columns}))
	}
}

// remember records the placement in the entry of a name, which is about to be removed.
func (p *planner) remember(n tableName) {
	if reserved.IsHelperTable(n.table) || reserved.IsInterimTable(n.table) { // no table gets the name again
		return
	}
	doc := p.document(n.database)
	target := targetIn(doc, n.table)
	def := p.before.Catalog.Table(n.database, n.table)
	// SHARDING = AUTO will choose again, from the primary key of the next table.
	isAutomatic := def != nil && isDefault(target, def, p.isAuto(n))
	hasClause := len(target.Columns) > 0 || target.Reference && doc.Tables[n.table].Source == ""
	if hasClause && !isAutomatic {
		p.edit(n.database).SetFormer(n.table, new(formerOf(n.table, target)))
	}
}

// inherit plans the former placement for a table that a rename has given its name. A table with a
// placement of its own keeps that, as when a migration swaps the old table back.
func (p *planner) inherit(n tableName) {
	if missingFrom(p.document(n.database), p.def(n), p.isAuto(n)) == nil {
		p.forget(n)
	} else if warning := p.restoreLater(n); warning != nil {
		p.change.Warnings = append(p.change.Warnings, warning)
	}
}

// placeAsBefore gives a new table the former placement of its name, unless something else has
// placed it. No rows have to move, so this needs no Followup.
func (p *planner) placeAsBefore(n tableName) {
	f := missingFrom(p.document(n.database), p.def(n), p.isAuto(n))
	p.forget(n)
	hasEntry := p.isDeclared(n) && !p.Tree.OrReplace || p.isLinked(n)
	if f == nil || p.Tree.ShardBy != nil || hasEntry {
		return
	}
	def := p.def(n)
	reason := cmp.Or(whyNotKey(def, f.Columns), p.formerObstacle)
	if !isInnoDB(def) {
		reason = "its engine " + def.Engine + " has no transactions"
	}
	if reason != "" {
		p.change.Warnings = append(p.change.Warnings, stepTo(n.database, *f).Warning(reason))
		return
	}
	target := Target{Reference: true}
	switch {
	case f.Vindex != "":
		target = Target{Columns: f.Columns, Vindex: vschema.VindexDoc{Type: f.Vindex}}
	case len(f.Columns) > 0:
		target = p.choose(n, f.Columns)
	}
	p.setTarget(n, target)
	p.usesFormer = true
}
