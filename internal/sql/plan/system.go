package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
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

// systemSchemas lists the system schemas, formatted for an IN list.
const systemSchemas = "'information_schema', 'mysql', 'performance_schema', 'sys'"

// systemPlan plans an information_schema query, and returns nil for any other query. Each server
// knows only its own keyspace and has a sidecar database that clients must not see. One server per
// keyspace therefore returns the rows for that keyspace.
func (b *builder) systemPlan(a *analysis, in *arm, q parse.Query) *Plan {
	var tables []*relation
	for _, i := range a.relations {
		if i.table != nil {
			return nil
		}
		if b.schemaColumn(i) != "" {
			tables = append(tables, i)
		}
	}
	if len(tables) == 0 {
		return nil
	}
	if ks := b.onlyKeyspace(tables); ks != "" {
		b.recordTable(ks, "information_schema")
		return b.push(Read, &routing{fast: b.anyShard(ks), reason: "the condition names the keyspace"},
			b.qualify(q, a.relations).rewrite(b.statementSpan()))
	}
	names := b.keyspaceNames()
	if sel, ok := unparen(q).(*parse.SelectStmt); ok && in != nil && len(names) > 1 &&
		slices.ContainsFunc(in.block.relations, func(i *relation) bool { return slices.Contains(tables, i) }) {
		v := &routing{
			keyspace: names[0], dest: Dest{Kind: DestEachKeyspace, Keyspaces: names},
			reason: "each keyspace returns its own metadata",
		}
		guards := b.guards
		p, err := b.selectPlan(a, in, sel, v, b.filterSchemas(a, q, tables, piece{kind: pieceSchemas}))
		if err == nil {
			return p
		}
		b.guards = guards
	}
	all := systemSchemas
	for _, n := range names {
		all += ", " + quoteText(n)
	}
	ks := b.env.Keyspace
	if isSystemSchema(ks) {
		ks = ""
	}
	ed := b.filterSchemas(a, q, tables, piece{kind: pieceFixed, fixed: all})
	b.preserveColumnNames(ed, q)
	return b.push(Read, &routing{fast: b.anyShard(ks), reason: "one server returns its own metadata"},
		ed.rewrite(b.statementSpan()))
}

// schemaColumn returns the relation's database name column, or "" if it is not an
// information_schema table with such a column.
func (b *builder) schemaColumn(i *relation) string {
	if i.kind != relSystem || i.ref == nil {
		return ""
	}
	schema := i.ref.Table.Schema.Name
	if schema == "" {
		schema = b.env.Keyspace
	}
	if !strings.EqualFold(schema, "information_schema") {
		return ""
	}
	return schemaColumn(i.ref.Table.Name.Name)
}

func (b *builder) keyspaceNames() []string {
	var out []string
	if b.env.VSchema != nil {
		for _, k := range b.env.VSchema.Keyspaces() {
			out = append(out, k.Name)
		}
	}
	return out
}

// onlyKeyspace returns the single keyspace to which the predicates restrict all the tables, or ""
// if there is none.
func (b *builder) onlyKeyspace(tables []*relation) string {
	found := ""
	var slots []int
	for _, i := range tables {
		v, ok := i.block.equalities().value(i.column(b.schemaColumn(i)))
		if !ok || v.Param >= 0 {
			return ""
		}
		val, err := v.Resolve(b.src, b.slots, nil)
		if err != nil || val.Kind != vindex.Text || b.keyspace(string(val.Raw)) == nil ||
			found != "" && found != string(val.Raw) {
			return ""
		}
		found = string(val.Raw)
		if v.Const == nil {
			slots = append(slots, v.Slot)
		}
	}
	for _, s := range slots {
		b.guardSlot(s)
	}
	return found
}

// filterSchemas replaces each table with a derived table that is restricted to the databases in
// list.
func (b *builder) filterSchemas(a *analysis, q parse.Query, tables []*relation, list piece) *editor {
	e := &editor{b: b}
	for _, i := range tables {
		t := i.ref.Table
		name := quoteName(t.Name.Name)
		head := "(SELECT * FROM information_schema." + name + " WHERE " + b.schemaColumn(i) + " IN ("
		tail := "))"
		if i.ref.Alias.Name == "" {
			tail += " AS " + name
		}
		e.put(t.Span, piece{kind: pieceFixed, fixed: head}, list, piece{kind: pieceFixed, fixed: tail})
	}
	for _, i := range a.relations {
		if i.kind == relSystem && i.ref != nil && b.schemaColumn(i) == "" && i.ref.Table.Schema.Name == "" {
			e.insert(i.ref.Table.Start, quoteName(b.env.Keyspace)+".")
		}
	}
	parse.Walk(q, func(n parse.Node) bool {
		c, ok := n.(*parse.ColumnRef)
		if ok && strings.EqualFold(c.Table.Schema.Name, "information_schema") {
			e.replace(c.Table.Span, quoteName(c.Table.Name.Name))
		}
		return true
	})
	return e
}

// preserveColumnNames aliases result columns to the names that the client wrote. MariaDB would
// otherwise use the derived table's spelling. This must be the last edit, so that the aliases are
// not copied into the text of individual expressions.
func (b *builder) preserveColumnNames(e *editor, q parse.Query) {
	sel, ok := unparen(q).(*parse.SelectStmt)
	if !ok || !b.env.Mode.MariaDB {
		return
	}
	for _, it := range sel.Items {
		if c, ok := it.Expr.(*parse.ColumnRef); ok && it.Alias.Name == "" {
			e.insert(it.End, " AS "+quoteName(c.Name.Name))
		}
	}
}

// quoteText writes a name as a string literal that means the same in every sql_mode.
func quoteText(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
