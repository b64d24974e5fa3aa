package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// schemaColumn returns the column of an information_schema table that contains the database name.
// It returns "" for server-wide tables.
func schemaColumn(table string) string {
	switch strings.ToUpper(table) {
	case "SCHEMATA", "SCHEMATA_EXTENSIONS":
		return "SCHEMA_NAME"
	case "TABLES", "COLUMNS", "STATISTICS", "VIEWS", "PARTITIONS", "COLUMN_PRIVILEGES", "TABLE_PRIVILEGES",
		"SCHEMA_PRIVILEGES",
		"TABLE_CONSTRAINTS", "KEY_COLUMN_USAGE", "TABLES_EXTENSIONS", "COLUMNS_EXTENSIONS", "ST_GEOMETRY_COLUMNS",
		"VIEW_TABLE_USAGE", "VIEW_ROUTINE_USAGE", "TABLE_STATISTICS", "INDEX_STATISTICS", "PERIODS", "KEY_PERIOD_USAGE":
		return "TABLE_SCHEMA"
	case "REFERENTIAL_CONSTRAINTS", "CHECK_CONSTRAINTS", "TABLE_CONSTRAINTS_EXTENSIONS":
		return "CONSTRAINT_SCHEMA"
	case "TRIGGERS":
		return "TRIGGER_SCHEMA"
	case "EVENTS":
		return "EVENT_SCHEMA"
	case "ROUTINES":
		return "ROUTINE_SCHEMA"
	case "PARAMETERS":
		return "SPECIFIC_SCHEMA"
	case "SEQUENCES":
		return "SEQUENCE_SCHEMA"
	case "GEOMETRY_COLUMNS":
		return "G_TABLE_SCHEMA"
	}
	return ""
}

// databaseColumn returns the column of s that has the database name, or "" unless s is an
// information_schema table with such a column.
func databaseColumn(s *semantics.Source) string {
	if s.Kind != semantics.System || !strings.EqualFold(s.Schema, "information_schema") {
		return ""
	}
	return schemaColumn(s.Ref.Table.Name.Name)
}

func (a *analysis) metadataTables() []*semantics.Source {
	return slices.DeleteFunc(slices.Clone(a.Sources), func(s *semantics.Source) bool { return databaseColumn(s) == "" })
}

// routeSystem adjusts a query's routing, which may be nil, for information_schema. It also returns
// the edits for the shards. Each server knows only its own keyspace and has a sidecar database that
// clients must not see. One server per keyspace therefore returns the rows for that keyspace.
func (a *analysis) routeSystem(v *routing) (*routing, *editor) {
	tables := a.metadataTables()
	if len(tables) == 0 || v == nil {
		return v, a.qualify()
	}
	mixed := slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool { return s.Table != nil })
	if ks := a.onlyKeyspace(tables); ks != "" && (!mixed || ks == v.keyspace) {
		a.b.recordTable(ks, "information_schema")
		if !mixed {
			v = &routing{fast: a.b.anyShard(ks), reason: "the condition names the keyspace"}
		}
		return v, a.qualify()
	}
	list, names := plan.SchemasText(), a.b.keyspaceNames()
	switch top := a.Root.Unparen().Block; {
	case slices.ContainsFunc(tables, func(s *semantics.Source) bool { return s.Block.View != nil }):
		return nil, nil
	case len(names) <= 1:
		list = plan.FixedText(plan.SystemSchemas + ", " + plan.QuoteText(strings.Join(names, "")))
		v.reason = "one server returns its own metadata"
	case len(a.Sources) == 1 && tables[0].Block == top:
		v = a.routeEachKeyspace()
		v.stages = logical.Stages{Groups: !top.Grouped(), Windows: len(top.Windows) == 0, Distinct: !top.Distinct()}
	default:
		return nil, nil
	}
	ed, done := &editor{b: a.b}, map[parse.Node]bool{}
	for _, s := range a.Sources {
		if slices.Contains(tables, s) {
			ed.filterDatabases(s, list)
		} else if s.Block.View == nil && !done[s.Node] {
			done[s.Node] = ed.qualifyTable(s)
		}
	}
	ed.dropSchemas(a.Root.Node, func(t parse.TableName) bool {
		return strings.EqualFold(t.Schema.Name, "information_schema")
	})
	return v, ed
}

func (a *analysis) routeEachKeyspace() *routing {
	names := a.b.keyspaceNames()
	return &routing{
		keyspace: cmp.Or(names...), dest: plan.Dest{Kind: plan.DestEachKeyspace, Keyspaces: names},
		reason: "each keyspace returns its own metadata",
	}
}

func (b *builder) keyspaceNames() []string {
	var out []string
	if b.env.VSchema != nil {
		for _, k := range b.env.VSchema.Keyspaces() {
			if !b.hidden(k.Name) {
				out = append(out, k.Name)
			}
		}
	}
	return out
}

// onlyKeyspace returns the single keyspace to which the predicates restrict all the tables, or ""
// if there is none.
func (a *analysis) onlyKeyspace(tables []*semantics.Source) string {
	found, b := "", a.b.root()
	for _, s := range tables {
		v, ok := a.constant(s.Column(databaseColumn(s)))
		if !ok || v.Param >= 0 {
			return ""
		}
		b.guardSlot(v.Slot)
		val, err := v.Resolve(b.src, b.slots, nil)
		if err != nil || val.Kind != vindex.Text || b.keyspace(string(val.Raw)) == nil || b.hidden(string(val.Raw)) ||
			found != "" && found != string(val.Raw) {
			return ""
		}
		found = string(val.Raw)
	}
	return found
}

// filterDatabases replaces a table with a derived table that is restricted to the databases in
// list.
func (e *editor) filterDatabases(s *semantics.Source, list *plan.Text) {
	name := value.Ident(s.Ref.Table.Name.Name)
	head, tail := "(SELECT * FROM information_schema."+name+" WHERE "+databaseColumn(s)+" IN (", "))"
	if s.Ref.Alias.Name == "" {
		tail += " AS " + name
	}
	e.put(s.Ref.Table.Span, plan.Wrap(head, list, tail))
}

// preserveColumnNames aliases result columns to the names that the client wrote, if filterDatabases
// was applied. MariaDB would otherwise use the derived table's spelling. It must be called after
// the texts of individual expressions have been compiled.
func (a *analysis) preserveColumnNames(e *editor) {
	sel, ok := a.Root.Unparen().Node.(*parse.SelectStmt)
	if !ok || !a.b.env.Mode.MariaDB || len(e.edits) == 0 || len(a.metadataTables()) == 0 {
		return
	}
	for _, it := range sel.Items {
		if c, ok := it.Expr.(*parse.ColumnRef); ok && it.Alias.Name == "" {
			e.insert(it.End, " AS "+value.Ident(c.Name.Name))
		}
	}
}
