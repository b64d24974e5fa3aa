package rewrite

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Database is a database that has another name on the servers.
type Database struct {
	Name, DBName string
}

// Databases translates statements for the servers of one keyspace.
type Databases []Database

// Affects reports whether Translate may change sql. It does not allocate.
func (list Databases) Affects(sql []byte) bool {
	// This only saves work. Translate decides on the tree what the words mean.
	isMentioned := func(d Database) bool { return d.isMentionedIn(sql) }
	return len(list) > 0 && (slices.ContainsFunc(list, isMentioned) || containsFold(sql, "_schema"))
}

func (d Database) isMentionedIn(sql []byte) bool {
	// These characters may be escaped in the text.
	return bytes.Contains(sql, []byte(d.Name)) || strings.ContainsAny(d.Name, "`\"'\\")
}

// ClientName returns the clients' name for a name on the servers. It does not allocate.
func (list Databases) ClientName(dbName []byte) (name string, isRenamed bool) {
	for _, d := range list {
		if d.DBName == string(dbName) {
			return d.Name, true
		}
	}
	return "", false
}

// Translate replaces the clients' names wherever they name a database, including in routine bodies.
// It makes information_schema report the clients' names; columns lists the columns of such a table.
func (list Databases) Translate(
	sql []byte, mode parse.Mode, columns func(table string) ([]string, error),
) ([]byte, error) {
	t := translation{isDatabase: map[int]bool{}}
	stmt, err := parse.Parse(sql, mode)
	if err != nil {
		stmt = &parse.OtherStmt{} // the tokens decide
	}
	parse.Walk(stmt, t.classify)
	tokens := parse.Lexemes(sql, mode)
	for _, d := range list {
		if !d.isMentionedIn(sql) {
			continue
		}
		t.replaceNames(d, tokens)
		if show, ok := stmt.(*parse.ShowStmt); ok && show.Where != nil {
			t.replaceInShow(d, tokens)
		}
	}
	var known []string
	if ddl, ok := stmt.(*parse.DDLStmt); !ok || ddl.Object != "VIEW" {
		for _, ref := range t.metadata {
			names, err := columns(ref.Table.Name.Name)
			if err != nil {
				return nil, err
			}
			t.replaceMetadata(list, ref, names)
			known = append(known, names...)
		}
	}
	items := namedItems(stmt)
	for i, it := range items { // a derived table changes how servers spell column names
		c, ok := it.Expr.(*parse.ColumnRef)
		switch {
		case !ok || it.Alias.Name != "" || !slices.Contains(known, strings.ToUpper(c.Name.Name)):
		case mode.MariaDB:
			t.changed = append(t.changed, c.Span)
		default:
			t.edits.Insert(it.End, " AS "+value.Ident(strings.ToUpper(c.Name.Name)))
			items[i].Star = true // exempt from keepNames
		}
	}
	keepNames(&t.edits, sql, items, t.changed, mode)
	return t.edits.Apply(nil, sql), nil
}

type translation struct {
	isDatabase map[int]bool // by offset, for the identifiers that the syntax tree explains
	metadata   []*parse.TableRef
	edits      parse.Edits
	changed    []parse.Span
}

func (t *translation) replace(span parse.Span, text string) {
	t.edits.Replace(span, text)
	t.changed = append(t.changed, span)
}

func (t *translation) markTables(tables ...parse.TableName) {
	for _, table := range tables {
		t.isDatabase[table.Schema.Start], t.isDatabase[table.Name.Start] = true, false
	}
}

func (t *translation) classify(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.TableRef:
		t.markTables(x.Table)
		if strings.EqualFold(x.Table.Schema.Name, "information_schema") {
			t.metadata = append(t.metadata, x)
		}
	case *parse.ColumnRef:
		t.markTables(x.Table)
		if strings.EqualFold(x.Table.Schema.Name, "information_schema") {
			t.replace(x.Table.Span, value.Ident(x.Table.Name.Name))
		}
	case *parse.DeleteStmt:
		t.markTables(x.Targets...)
	case *parse.LockTablesStmt:
		t.markTables(x.Tables...)
	case *parse.ExplainStmt:
		t.markTables(x.Table, parse.TableName{Schema: x.Schema})
	case *parse.ShowStmt:
		t.markTables(x.Table, parse.TableName{Schema: x.DB})
	case *parse.DDLStmt:
		t.markTables(x.Name, x.Like)
		t.markTables(x.Tables...)
		if x.Object == "DATABASE" && len(x.Tables) > 0 {
			t.isDatabase[x.Tables[0].Start] = true
		}
	}
	return true
}

// replaceNames replaces the database name. Without a syntax tree, a.b names a table unless the text
// also has a table or alias called a. In that case the neighboring tokens decide.
func (t *translation) replaceNames(d Database, tokens []parse.Lexeme) {
	word := func(i int) string {
		if i < 0 || i >= len(tokens) {
			return ""
		}
		return tokens[i].Word
	}
	shadowed := false
	for i, x := range tokens {
		shadowed = shadowed || x.Name == d.Name && word(i+1) != "."
	}
	beforeTable := strings.Fields("FROM JOIN STRAIGHT_JOIN INTO INSERT REPLACE UPDATE IGNORE TABLE TRUNCATE EXISTS " +
		"REFERENCES CALL HANDLER FOR")
	for i, x := range tokens {
		if x.Name != d.Name {
			continue
		}
		database, known := t.isDatabase[x.Start]
		if !known && word(i+1) == "." && word(i-1) != "." {
			// In a.b.c and a.b(), a cannot be a table.
			qualifiesObject := word(i+3) == "." || word(i+3) == "("
			database = !shadowed || qualifiesObject || slices.Contains(beforeTable, word(i-1))
		}
		if database || word(i+1) == "." && slices.Contains([]string{"NEXTVAL", "LASTVAL", "SETVAL"}, word(i-2)) {
			t.replace(x.Span, value.Ident(d.DBName))
		}
	}
}

// replaceInShow translates the WHERE clause of SHOW.
func (t *translation) replaceInShow(d Database, tokens []parse.Lexeme) {
	column := ""
	for _, x := range tokens {
		switch {
		case strings.EqualFold(x.Name, "Tables_in_"+d.Name):
			t.replace(x.Span, value.Ident("Tables_in_"+d.DBName))
		case x.Value == d.Name && (column == "DB" || column == "DATABASE"):
			t.replace(x.Span, String(d.DBName))
		case x.Name != "" && !slices.Contains([]string{"IN", "LIKE", "NOT"}, x.Word):
			column = strings.ToUpper(x.Name)
		}
	}
}

// replaceMetadata replaces an information_schema table with a derived table that renames the
// databases. It hides unrelated databases that have the clients' names.
func (t *translation) replaceMetadata(list Databases, ref *parse.TableRef, columns []string) {
	var cases strings.Builder
	var clientNames, serverNames []string
	for _, d := range list {
		cases.WriteString(" WHEN " + String(d.DBName) + " THEN " + String(d.Name))
		clientNames = append(clientNames, String(d.Name))
		serverNames = append(serverNames, String(d.DBName))
	}
	items, where := make([]string, len(columns)), ""
	for i, name := range columns {
		c := value.Ident(name)
		items[i] = c
		if strings.HasSuffix(name, "_SCHEMA") || name == "SCHEMA_NAME" {
			items[i] = "CASE " + c + cases.String() + " ELSE " + c + " END AS " + c
			if where == "" {
				where = " WHERE " + c + " NOT IN (" + strings.Join(clientNames, ", ") + ") OR " +
					c + " IN (" + strings.Join(serverNames, ", ") + ")"
			}
		}
	}
	if where == "" {
		return
	}
	text := "(SELECT " + strings.Join(items, ", ") + " FROM " + Table(ref.Table) + where + ")"
	if ref.Alias.Name == "" {
		text += " AS " + value.Ident(ref.Table.Name.Name)
	}
	t.replace(ref.Table.Span, text)
}
