package ddl

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// TrialTable is the temporary table of a Trial. No client can use its name.
const TrialTable = "_pelorus_trial"

// Trial finds out whether an ALTER TABLE would succeed on one shard, without changing the table.
// It alters a temporary copy, which neither replicates nor outlives its connection.
//
// A temporary table can have neither foreign keys, full-text indexes nor partitions, so the trial
// leaves those out. Of these, only a new foreign key and a new partitioning can reject a row.
type Trial struct {
	// Obstacle says why a row could be rejected although the trial passes. It is usually empty.
	Obstacle string
	// IsPartial is true if a clause is left out. The trial then does not show whether the
	// statement fits the table's definition.
	IsPartial bool

	x       *parse.DDLStmt
	src     parse.Source
	clauses []trialClause
	keys    []trialKey
	// rebuilds is true if a clause that the trial leaves out can make a server rebuild the table.
	// That computes the generated columns again, and can check each row.
	rebuilds bool
}

type trialClause struct {
	text string
	// names is the existing index or constraint that the clause is about, or "".
	names string
}

// trialKey is a new foreign key.
type trialKey struct {
	columns []parse.Ident
	def     *parse.ForeignKeyDef
}

// TrialOf returns the trial of an ALTER TABLE, CREATE INDEX or DROP INDEX. checksKeys is the
// session's foreign_key_checks.
func TrialOf(src parse.Source, x *parse.DDLStmt, checksKeys bool) *Trial {
	t := &Trial{x: x, src: src}
	for _, clause := range x.Clauses {
		t.addClause(clause)
	}
	if !checksKeys {
		t.keys = nil
	}
	t.rebuilds = t.rebuilds || len(t.keys) > 0 // a server copies the table to check a new key
	for _, key := range t.keys {
		if len(key.columns) != len(key.def.ParentColumns) {
			t.Obstacle = "a new foreign key does not name the columns of its parent"
		}
	}
	return t
}

func (t *Trial) addClause(clause parse.AlterClause) {
	keep := func(names string) { t.clauses = append(t.clauses, trialClause{t.src.Text(clause), names}) }
	keepNamed := func(part parse.Part, name parse.Ident) {
		switch part {
		case parse.PartColumn:
			keep("")
		case parse.PartForeignKey:
			t.IsPartial = true
		default:
			keep(name.Name)
		}
	}
	switch c := clause.(type) {
	case *parse.AddClause:
		t.addElements(c)
	case *parse.ChangeClause:
		t.clauses = append(t.clauses, trialClause{text: t.withoutReferences(c, c.Column)})
	case *parse.DropClause:
		if t.x.Object == "INDEX" { // the clause's span is not that of a clause of ALTER TABLE
			verb := "DROP INDEX "
			if c.IfExists || t.x.IfExists || t.x.OrReplace {
				verb += "IF EXISTS "
			}
			t.clauses = append(t.clauses, trialClause{verb + value.Ident(c.Name.Name), c.Name.Name})
			return
		}
		keepNamed(c.Part, c.Name)
	case *parse.RenameClause:
		keepNamed(c.Part, c.Old)
	case *parse.SetClause:
		keepNamed(c.Part, c.Name)
	case *parse.ConvertClause, *parse.Opaque:
		keep("")
	case *parse.OptionsClause:
		for _, o := range c.Options {
			t.addOption(o)
		}
	case *parse.RenameTableClause:
	case *parse.MethodClause:
		t.rebuilds = t.rebuilds || c.Value == "COPY"
	case *parse.CommandClause:
		t.IsPartial = true
		keepsRows := strings.HasSuffix(c.Name, " KEYS") || strings.HasSuffix(c.Name, " TABLESPACE")
		t.rebuilds = t.rebuilds || !keepsRows
	case *parse.Partitioning:
		t.IsPartial = true
		t.rebuilds = true
		if !coversAllValues(t.src, c) {
			t.Obstacle = "a row may belong to none of the new partitions"
		}
	case *parse.PartitionClause:
		t.IsPartial = true
		takesRows := c.Verb == "EXCHANGE" || c.Verb == "CONVERT" && len(c.Names) == 0
		if takesRows && !t.src.Tokens.Has("WITHOUT") {
			t.Obstacle = "the other table may have rows of other partitions; add WITHOUT VALIDATION if it has none"
		}
	default:
		t.IsPartial = true
		t.Obstacle = "no trial is known for the clause " + t.src.Text(clause)
	}
}

func (t *Trial) addOption(o parse.Option) {
	isCompressed := o.Name == "ROW_FORMAT" && strings.EqualFold(o.Value, "COMPRESSED")
	impliesCompressed := o.Name == "KEY_BLOCK_SIZE" && o.Value != "0"
	switch {
	case isCompressed, impliesCompressed: // MySQL has no compressed temporary tables
		t.Obstacle = "a row may be too large for a compressed page"
	// The first two are the defaults of the redefined columns. The others limit the size of a row.
	case slices.Contains([]string{"CHARSET", "COLLATE", "ENGINE", "ROW_FORMAT"}, o.Name):
		t.clauses = append(t.clauses, trialClause{text: t.src.Text(o)})
	case !OnlyDescribesTable(o):
		t.rebuilds = true
	}
}

// OnlyDescribesTable reports whether a server changes a table option without reading any row.
func OnlyDescribesTable(o parse.Option) bool {
	return slices.Contains([]string{
		"COMMENT", "AUTO_INCREMENT", "CHARSET", "COLLATE", "STATS_PERSISTENT", "STATS_AUTO_RECALC",
		"STATS_SAMPLE_PAGES",
	}, o.Name)
}

// coversAllValues reports whether every row belongs to one of the partitions.
func coversAllValues(src parse.Source, p *parse.Partitioning) bool {
	if p.By.Kind != "RANGE" && p.By.Kind != "LIST" {
		return true
	}
	return slices.ContainsFunc(p.Partitions, func(d parse.PartitionDef) bool {
		bound := src.Tokens.Within(d.ValuesSpan)
		return d.Default || bound.Starts("VALUES", "LESS", "THAN", "MAXVALUE") ||
			bound.Starts("VALUES", "LESS", "THAN", "(", "MAXVALUE")
	})
}

func (t *Trial) addElements(c *parse.AddClause) {
	for _, element := range c.Elements {
		// Alone in its clause, an element keeps its position and its IF NOT EXISTS.
		var node parse.Node = c
		prefix := ""
		if len(c.Elements) > 1 {
			node = element
			prefix = "ADD "
		}
		text := prefix + t.src.Text(node)
		switch e := element.(type) {
		case *parse.ForeignKeyDef:
			t.keys = append(t.keys, trialKey{e.Columns, e})
			t.IsPartial = true
			continue
		case *parse.PeriodDef: // a temporary table cannot have one
			t.IsPartial = true
			t.Obstacle = "a row may end before its new period starts"
			continue
		case *parse.IndexDef:
			if !fitsTemporaryTable(e) {
				t.IsPartial = true
				t.rebuilds = true
				continue
			}
			if t.x.Object == "INDEX" {
				text = (&Alter{Stmt: t.x, src: t.src}).addIndexClause(e)
			}
		case *parse.ColumnDef:
			text = prefix + t.withoutReferences(node, e)
		}
		t.clauses = append(t.clauses, trialClause{text: text})
	}
}

// withoutReferences returns the text of a node, without the foreign key of a column in it.
func (t *Trial) withoutReferences(n parse.Node, column *parse.ColumnDef) string {
	key := column.References
	if key == nil {
		return t.src.Text(n)
	}
	t.keys = append(t.keys, trialKey{[]parse.Ident{column.Name}, key})
	t.IsPartial = true
	before := parse.Span{Start: n.Range().Start, End: key.Start}
	after := parse.Span{Start: key.End, End: n.Range().End}
	return t.src.Text(before) + " " + t.src.Text(after)
}

func fitsTemporaryTable(e parse.TableElement) bool {
	switch e := e.(type) {
	case *parse.ForeignKeyDef:
		return false
	case *parse.IndexDef:
		return e.Kind != "FULLTEXT" && e.Kind != "VECTOR"
	}
	return true
}

// AltersCopy reports whether the trial has a statement to run. If not, it needs no copy.
func (t *Trial) AltersCopy() bool { return len(t.clauses) > 0 || t.rebuilds }

// MayHideFailure reports whether the trial can fail on a new virtual column, which the statement
// itself need not compute, before it reaches a row on which another clause fails.
func (t *Trial) MayHideFailure() bool {
	isVirtual := func(c *parse.ColumnDef) bool { return c.Generated != nil && !c.Stored }
	addsVirtual := slices.ContainsFunc(parse.ElementsOf[*parse.ColumnDef](t.x.Elements()), isVirtual)
	return addsVirtual && len(t.clauses)+len(t.keys) > 1
}

// ReadsRows reports whether the trial, or its Obstacle, is about rows at all.
func (t *Trial) ReadsRows() bool {
	// ALTER IGNORE discards or adjusts what does not fit.
	return t.Obstacle != "" || t.AltersCopy() && !t.x.Ignore
}

// CreateSQL returns the statement that creates the empty copy of a table. Like the definition, it
// is in UTF-8 and for a default sql_mode.
func (t *Trial) CreateSQL(d *Definition) string {
	var elements []string
	for _, e := range d.Elements {
		if fitsTemporaryTable(e) {
			elements = append(elements, d.Through(e))
		}
	}
	sql := "CREATE TEMPORARY TABLE " + TrialTable + " (" + strings.Join(elements, ", ") + ")"
	for _, name := range []string{"ENGINE", "CHARSET", "COLLATE"} {
		if option := d.Options.Value(name); option != "" {
			sql += " " + name + " = " + option
		}
	}
	return sql
}

// FillSQL returns the statement that copies the rows. The table must be in the default database.
func (t *Trial) FillSQL(d *Definition) string {
	var columns []string
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		if c.Generated == nil {
			columns = append(columns, value.Ident(c.Name.Name))
		}
	}
	list := strings.Join(columns, ", ")
	return "INSERT INTO " + TrialTable + " (" + list + ") SELECT " + list + " FROM " + value.Ident(d.Name.Name.Name)
}

// AlterSQL returns the statement for the copy, or "". It needs the settings of the client's
// session.
func (t *Trial) AlterSQL(d *Definition) string {
	var omitted []string
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.ForeignKeyDef:
			omitted = append(omitted, strings.ToLower(e.Name.Name))
		case *parse.IndexDef:
			if !fitsTemporaryTable(e) {
				omitted = append(omitted, strings.ToLower(e.Name.Name))
			}
		}
	}
	var clauses []string
	for _, c := range t.clauses {
		if c.names == "" || !slices.Contains(omitted, strings.ToLower(c.names)) {
			clauses = append(clauses, c.text)
		}
	}
	if len(clauses) == 0 && !t.rebuilds {
		return ""
	}
	if len(clauses) == 0 { // any other clause rebuilds a temporary table too
		clauses = []string{"FORCE"}
	}
	verb := "ALTER TABLE "
	if t.x.Ignore {
		verb = "ALTER IGNORE TABLE "
	}
	// The start of the statement has the variables of SET STATEMENT, if any.
	settings := t.src.Text(parse.Span{End: t.x.Start})
	return strings.TrimSpace(settings + " " + verb + TrialTable + " " + strings.Join(clauses, ", "))
}

// OrphanSQL returns, for each new foreign key, a query for a row without a parent. They follow
// AlterSQL, and need the same settings.
func (t *Trial) OrphanSQL() (queries []string) {
	for _, key := range t.keys {
		var filled, matches []string
		for i, column := range key.columns {
			own := "c." + value.Ident(column.Name)
			filled = append(filled, own+" IS NOT NULL")
			matches = append(matches, "p."+value.Ident(key.def.ParentColumns[i].Name)+" = "+own)
		}
		queries = append(queries, "SELECT 1 FROM "+TrialTable+" c WHERE "+strings.Join(filled, " AND ")+
			" AND NOT EXISTS (SELECT 1 FROM "+t.src.Text(key.def.Parent)+" p WHERE "+strings.Join(matches, " AND ")+
			") LIMIT 1")
	}
	return queries
}
