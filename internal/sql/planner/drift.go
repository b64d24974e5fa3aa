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
	drifts := func(k *catalog.Keyspace) bool { return len(k.Drifts()) > 0 }
	if p.Class != plan.Read && p.Class != plan.Write || env.ForcedShard != "" ||
		!slices.ContainsFunc(env.Catalog.Keyspaces(), drifts) {
		return nil
	}
	use := schemaUse{env: env, columns: map[string]bool{}, views: map[*catalog.Table]bool{}}
	use.collect(stmt, env.Keyspace)
	oneShard := p.Fast != nil && p.Fast.Kind != plan.AnyShard
	if use.whole != nil && !oneShard {
		return errcode.New(errcode.SchemaDrift, use.whole.Kind+" "+use.whole.Name, use.whole.Detail)
	}
	for _, name := range p.Tables {
		keyspace, table, _ := strings.Cut(name, ".")
		t := env.Catalog.Table(keyspace, table)
		if t == nil || t.Drift == nil {
			continue
		}
		d := t.Drift
		named := slices.ContainsFunc(d.Columns, func(c string) bool {
			return use.star || use.positional || use.columns[strings.ToLower(c)]
		}) && (d.Shape || !insertsValues(stmt))
		if d.Shape && use.positional || !oneShard &&
			(d.Whole || named || d.Shape && use.star || d.Writes && p.Class == plan.Write || d.Inserts && use.defaults) {
			return errcode.New(errcode.SchemaDrift, d.Kind+" "+name, d.Detail)
		}
	}
	return nil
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

func (u *schemaUse) collect(stmt parse.Statement, keyspace string) {
	names := func(list ...parse.Ident) {
		for _, id := range list {
			u.columns[strings.ToLower(id.Name)] = true
		}
	}
	items := func(list []parse.SelectItem) {
		u.star = u.star || slices.ContainsFunc(list, func(item parse.SelectItem) bool { return item.Star })
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			names(x.Name)
		case *parse.SelectStmt:
			items(x.Items)
		case *parse.DeleteStmt:
			items(x.Returning)
		case *parse.InsertStmt:
			items(x.Returning)
			names(x.Columns...)
			u.defaults, u.positional = true, len(x.Columns) == 0 && len(x.Set) == 0
		case *parse.Default:
			u.defaults = true
		case *parse.TableStmt:
			u.star = true
		case *parse.JoinExpr:
			names(x.Using...)
			u.star = u.star || strings.HasPrefix(x.Kind, "NATURAL")
		case *parse.FuncCall:
			if f := u.env.Catalog.Keyspace(cmp.Or(x.Schema.Name, keyspace)).Function(x.Name); f != nil {
				u.whole = cmp.Or(u.whole, f.Drift)
			}
		case *parse.TableRef:
			u.collectView(x.Table, keyspace)
		}
		return true
	})
}

func (u *schemaUse) collectView(name parse.TableName, keyspace string) {
	if u.env.Catalog.Keyspace(name.Schema.Name) != nil { // in a view, it may be the database name instead
		keyspace = name.Schema.Name
	}
	t := u.env.Catalog.Table(keyspace, name.Name.Name)
	if t == nil || t.View == nil || u.views[t] {
		return
	}
	u.views[t] = true
	if t.Drift != nil && t.Drift.Whole {
		u.whole = t.Drift
	}
	mode := parse.Mode{MariaDB: u.env.Mode.MariaDB, Version: u.env.Mode.Version}
	if query, err := parse.Parse([]byte(t.View.Definition), mode); err == nil {
		u.collect(query, keyspace)
	} else {
		u.star = true
	}
}
