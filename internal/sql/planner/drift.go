package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// checkDrift refuses a plan whose result depends on a difference between the schemas of the shards.
// A statement that its own key sends to one shard is left to that shard. Columns are matched by
// name only, so a doubtful statement is refused.
func checkDrift(p *plan.Plan, stmt parse.Statement, env plan.Env) error {
	// DDL and statements for one named shard must stay possible, because they repair the drift.
	usesRows := p.Class == plan.Read || p.Class == plan.Write
	if !usesRows || env.ForcedShard != "" {
		return nil
	}
	// Drift is rare, so most statements skip the walk.
	if env.Catalog.Every(func(db *catalog.Database) bool { return len(db.Drifts()) == 0 }) {
		return nil
	}
	use := schemaUse{env: env, columns: map[string]bool{}, views: map[*catalog.Table]bool{}}
	use.collect(stmt, env.Database)
	// With AnyShard, the answer would depend on which shard the gateway picks.
	oneShard := p.Fast != nil && p.Fast.Kind != plan.AnyShard
	if use.whole != nil && !oneShard {
		return errcode.New(errcode.SchemaDrift, use.whole.Kind+" "+use.whole.Name, use.whole.Detail)
	}
	for _, name := range p.Tables {
		database, table, _ := strings.Cut(name, ".")
		t := env.Catalog.Table(database, table)
		if t == nil || t.Drift == nil {
			continue
		}
		// Even for one shard, the gateway might take the key from the wrong position of the row.
		misroutes := t.Drift.Shape && use.positional && !p.StaysOnPinnedShard()
		if !misroutes && (oneShard || !use.dependsOn(t.Drift, stmt, p.Class)) {
			continue
		}
		refusal := errcode.New(errcode.SchemaDrift, t.Drift.Kind+" "+name, t.Drift.Detail)
		// A global index usually sends the statement to one shard too. Only a table that every
		// shard has is sure to be on that one.
		if p.Shortcut == nil || t.Drift.Whole {
			return refusal
		}
		p.Shortcut.Otherwise = refusal
	}
	return nil
}

// dependsOn reports whether the shards may run the statement differently because of d.
func (u *schemaUse) dependsOn(d *catalog.Drift, stmt parse.Statement, class plan.Class) bool {
	namesColumn := slices.ContainsFunc(d.Columns, func(name string) bool {
		return u.star || u.positional || u.columns[strings.ToLower(name)]
	})
	switch {
	case d.Whole:
		// The table is missing on some shard.
		return true
	case namesColumn && (d.Shape || !insertsValues(stmt)):
		// A plain INSERT tolerates another type, but not a missing column.
		return true
	case d.Shape && u.star:
		// The shards would return rows of different shapes.
		return true
	case d.Writes && class == plan.Write:
		// They have different primary keys, foreign keys, triggers or engines.
		return true
	case d.Keys && resolvesDuplicates(stmt):
		// One would replace or skip a row that another stores beside its duplicate.
		return true
	}
	// They would store different defaults.
	return d.Inserts && u.defaults
}

// resolvesDuplicates reports whether stmt does something other than fail on a duplicate key.
func resolvesDuplicates(stmt parse.Statement) (found bool) {
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.InsertStmt:
			found = found || x.Replace || x.Ignore
			found = found || len(x.OnDuplicate) > 0
		case *parse.UpdateStmt:
			found = found || slices.ContainsFunc(x.Options,
				func(o parse.SelectOption) bool { return o.Name == "IGNORE" })
		}
		return !found
	})
	return found
}

// insertsValues reports whether stmt only stores the rows that it lists. Each shard then converts
// its own rows, so the shards need not agree on column types.
func insertsValues(stmt parse.Statement) bool {
	x, ok := stmt.(*parse.InsertStmt)
	return ok && len(x.Returning) == 0 && x.Query == nil
}

// schemaUse summarizes the parts of the schema that a statement and its views refer to.
type schemaUse struct {
	env        plan.Env
	columns    map[string]bool // in lower case
	views      map[*catalog.Table]bool
	star       bool           // uses all columns of some table
	positional bool           // inserts without a column list, so the position of the key matters
	defaults   bool           // may use default values
	whole      *catalog.Drift // of a view or function that is used
}

// collect adds what stmt refers to. Its unqualified names belong to database.
func (u *schemaUse) collect(stmt parse.Statement, database string) {
	addColumns := func(list ...parse.Ident) {
		for _, id := range list {
			u.columns[strings.ToLower(id.Name)] = true
		}
	}
	addItems := func(list []parse.SelectItem) {
		u.star = u.star || slices.ContainsFunc(list, func(item parse.SelectItem) bool { return item.Star })
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			addColumns(x.Name)
		case *parse.SelectStmt:
			addItems(x.Items)
		case *parse.DeleteStmt:
			addItems(x.Returning)
		case *parse.InsertStmt:
			addItems(x.Returning)
			addColumns(x.Columns...)
			u.defaults = true // for the columns that it omits
			u.positional = len(x.Columns) == 0 && len(x.Set) == 0
		case *parse.Default:
			u.defaults = true
		case *parse.TableStmt:
			u.star = true
		case *parse.JoinExpr:
			addColumns(x.Using...)
			// A new column on one shard could add an equality to a NATURAL join.
			u.star = u.star || strings.HasPrefix(x.Kind, "NATURAL")
		case *parse.FuncCall:
			if f := u.env.Catalog.Database(cmp.Or(x.Schema.Name, database)).Function(x.Name); f != nil {
				u.whole = cmp.Or(u.whole, f.Drift)
			}
		case *parse.TableRef:
			u.collectView(x.Table, database)
		}
		return true
	})
}

// collectView adds the definition of the named table if it is a view.
func (u *schemaUse) collectView(name parse.TableName, database string) {
	// Inside a view, the qualifier is the name on the servers, which clients may not know.
	if u.env.Catalog.Database(name.Schema.Name) != nil {
		database = name.Schema.Name
	}
	t := u.env.Catalog.Table(database, name.Name.Name)
	if t == nil || t.View == nil || u.views[t] {
		return
	}
	u.views[t] = true
	if t.Drift != nil && t.Drift.Whole {
		u.whole = t.Drift
	}
	// A server prints definitions for the default sql_mode, and not for the session's.
	mode := parse.Mode{MariaDB: u.env.Mode.MariaDB, Version: u.env.Mode.Version}
	query, err := parse.Parse([]byte(t.View.Definition), mode)
	if err != nil { // it may use any column
		u.star = true
		return
	}
	u.collect(query, database)
}
