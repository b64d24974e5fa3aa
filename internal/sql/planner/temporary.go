package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A temporary table is on the session's connection to the home shard, and counts as an unsharded
// table. See docs/design/unsharded-tables.md.

func (b *builder) isTemporary(database, table string) bool {
	return b.env.Catalog.Database(database).IsTemporary(table)
}

// changesOnlyTemporary reports whether DDL in db leaves every permanent object as it is.
func (b *builder) changesOnlyTemporary(x *parse.DDLStmt, db *vschema.Database) bool {
	isTemporary := func(t parse.TableName) bool { return b.isTemporary(db.Name, t.Name.Name) }
	switch {
	case x.Temporary:
		return true
	case !slices.ContainsFunc(x.Tables, isTemporary):
		return false
	case x.Object == "INDEX":
		return true
	// CREATE TABLE t makes a permanent table, even while a temporary one has the name.
	case x.Verb == "CREATE", x.Object != "TABLE" && x.Object != "SEQUENCE":
		return false
	case x.Verb == "ALTER": // any other name is the new one
		return isTemporary(x.Tables[0])
	case x.Verb == "RENAME":
		renamed := map[string]bool{}
		for pair := range slices.Chunk(x.Tables, 2) {
			if !isTemporary(pair[0]) && !renamed[pair[0].Name.Name] {
				return false
			}
			renamed[pair[len(pair)-1].Name.Name] = true
		}
		return true
	}
	// DROP TABLE IF EXISTS may also name tables that do not exist.
	return all(x.Tables, func(t parse.TableName) bool { return b.env.Catalog.Table(db.Name, t.Name.Name) == nil })
}

// checkTemporary refuses DDL on temporary tables that a spread database cannot run.
func checkTemporary(x *parse.DDLStmt) error {
	if x.ShardBy != nil {
		return errcode.New(errcode.Unsupported, "SHARD BY for a temporary table",
			"remove the clause, since a temporary table is always unsharded")
	}
	return nil
}

// temporaryPlan returns the plan for DDL that changes only temporary tables.
func (b *builder) temporaryPlan(x *parse.DDLStmt, db *vschema.Database) *plan.Plan {
	p := &plan.Plan{Class: plan.DDL, Fast: b.anyShard(db.Name), Temporary: true, Reason: "unsharded keyspace"}
	if db.Sharded {
		p.Fast = pinnedShard(db, db.Home)
		p.Reason = "a temporary table is on the home shard"
	}
	p.Fast.Rewrite = b.ddlEdits(x, db).rewrite(b.statementSpan())
	return p
}

// runsAtHome reports whether the home shard of db can run a query in DDL as it is.
func (a *analysis) runsAtHome(db *vschema.Database) bool {
	if db.AllAtHome() {
		return true
	}
	// Nothing checks the calls in DDL, so they are left to the INSERT of createSelect.
	callsFunction := false
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		f, ok := n.(*parse.FuncCall)
		callsFunction = callsFunction || ok && props.IsStored(f, a.b.env.Mode)
		return !callsFunction
	})
	return !callsFunction && all(a.Sources, func(s *semantics.Source) bool {
		return !s.Stored() || s.Kind == semantics.Reference || s.Table.AtHome()
	})
}

// noteTemporary records whether a source means a temporary table, or the table that one hides.
func (b *builder) noteTemporary(s *semantics.Source) {
	if s.Table == nil || !b.isTemporary(s.Table.Database.Name, s.Table.Name) {
		return
	}
	client := b.root()
	if client.meansTemporary == nil {
		client.meansTemporary = map[string]bool{}
	}
	inView := s.Block != nil && s.Block.View != nil
	earlier, seen := client.meansTemporary[s.Table.String()]
	client.meansTemporary[s.Table.String()] = !inView && (earlier || !seen)
}

// checkHidden refuses a plan whose own statements name a table that a temporary table hides. The
// home would run them on the temporary table. That is not what a view, a lookup vindex, a copy or a
// foreign key means, nor DDL that the other shards run on the permanent table.
func (b *builder) checkHidden(p *plan.Plan) error {
	if len(b.env.Temporary) == 0 || p.Temporary {
		return nil
	}
	// A server resolves the names of a forwarded statement. But the plan of a write through a view
	// has lacked the definition of the sharded table.
	if p.Fast != nil && (p.Class != plan.Write || p.Fast.Kind != plan.ByValue) {
		return nil
	}
	for _, name := range p.Tables {
		database, table, _ := strings.Cut(name, ".")
		if b.meansTemporary[name] {
			continue
		}
		if b.isTemporary(database, table) {
			return errcode.New(errcode.HiddenByTemporary, name)
		}
		for _, t := range relatedTables(b.database(database), table, p.Writes()) {
			if b.isTemporary(t.Database.Name, t.Name) {
				return errcode.New(errcode.HiddenByTemporary, t.String())
			}
		}
	}
	return nil
}

// relatedTables returns the tables that the gateway may use along with one of db, which may be nil.
func relatedTables(db *vschema.Database, name string, writes bool) []*vschema.Table {
	if db == nil || db.Table(name) == nil {
		return nil
	}
	t := db.Table(name)
	related := plan.Linked(t)
	if !writes {
		return related
	}
	for _, key := range slices.Concat(t.ForeignKeys, t.Children) {
		related = append(related, key.Child, key.Parent)
	}
	return related
}
