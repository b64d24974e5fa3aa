package infoschema

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// tableReader fills in the details of a set of tables.
type tableReader struct {
	Reader
	names   []string
	mariaDB bool
	tables  map[string]*catalog.Table
	// hasViews and hasTables tell what tables contains, so that needless queries are skipped.
	hasViews, hasTables bool
}

// definitions lists the tables that keep accepts, and reads their columns, indexes and foreign
// keys.
func (l *tableReader) definitions(keep func(name string) bool) error {
	l.tables = map[string]*catalog.Table{}
	err := l.scan("TABLE_NAME, TABLE_TYPE, ENGINE, TABLE_COLLATION, TABLE_COMMENT", "TABLES",
		l.where("TABLE_SCHEMA", "TABLE_NAME", l.names), func(f []string) {
			// Newer versions of MariaDB also list the temporary tables of the session.
			if !keep(f[0]) || f[1] == "TEMPORARY" {
				return
			}
			t := &catalog.Table{
				Name: f[0], Engine: f[2], Collation: value.Word(f[3]),
				Sequence: f[1] == "SEQUENCE", Versioned: f[1] == "SYSTEM VERSIONED",
			}
			if reserved.IsIndexTable(t.Name) {
				t.Comment = f[4]
			}
			if f[1] == "VIEW" {
				t.View = &catalog.View{}
				l.hasViews = true
			} else {
				l.hasTables = true
			}
			l.tables[t.Name] = t
		})
	if err != nil || len(l.tables) == 0 {
		return err
	}
	if err := l.columns(); err != nil || !l.hasTables {
		return err
	}
	if err := l.indexes(); err != nil {
		return err
	}
	return l.foreignKeys()
}

// each is like scan for rows that belong to one of the tables. suffix follows the WHERE condition.
func (l *tableReader) each(columns, from, suffix string, row func(*catalog.Table, []string)) error {
	schema, name := "TABLE_SCHEMA", "TABLE_NAME"
	if from == "TRIGGERS" {
		schema, name = "EVENT_OBJECT_SCHEMA", "EVENT_OBJECT_TABLE"
	}
	batches := [][]string{l.names}
	if l.Paged && len(l.tables) > tablesPerQuery {
		batches = slices.Collect(slices.Chunk(slices.Sorted(maps.Keys(l.tables)), tablesPerQuery))
	}
	for _, names := range batches {
		err := l.scan(name+", "+columns, from, l.where(schema, name, names)+" "+suffix, func(f []string) {
			// MariaDB matches a list of names without regard to case, so a table can also appear in
			// another batch.
			inBatch := len(batches) == 1 || slices.Contains(names, f[0])
			if t := l.tables[f[0]]; t != nil && inBatch {
				row(t, f[1:])
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// tablesPerQuery is the size of a batch of tables; see Reader.Paged.
const tablesPerQuery = 500

// maxPosition exceeds the number of columns in any table or index.
const maxPosition = 1 << 13

// place stores v at a 1-based position. Sorting on the server would be slower, and can exceed its
// sort buffer.
func place[T any](list []T, position string, v T) []T {
	at := min(max(number(position), 1), maxPosition)
	list = append(list, make([]T, max(0, at-len(list)))...)
	list[at-1] = v
	return list
}

// updateTime matches all that a server allows after ON UPDATE.
var updateTime = regexp.MustCompile(`^CURRENT_TIMESTAMP(\(\d?\))?$`)

func (l *tableReader) columns() error {
	err := l.each("ORDINAL_POSITION, COLUMN_NAME, COLUMN_TYPE, COLLATION_NAME, IS_NULLABLE, EXTRA, "+
		"GENERATION_EXPRESSION, COLUMN_DEFAULT IS NULL, COLUMN_DEFAULT", "COLUMNS", "",
		func(t *catalog.Table, f []string) {
			extra := strings.ToUpper(f[5])
			c := catalog.Column{
				Name: f[1], Type: catalog.ReportedType(f[2], f[3]), Nullable: f[4] == "YES",
				Generated:     l.expression(f[6]),
				AutoIncrement: strings.Contains(extra, "AUTO_INCREMENT"), Stored: strings.Contains(extra, "STORED"),
				Invisible: strings.Contains(extra, "INVISIBLE"),
			}
			if _, rest, ok := strings.Cut(extra, "ON UPDATE "); ok {
				c.OnUpdate = rest[:strings.IndexAny(rest+" ", ", ")]
				if !updateTime.MatchString(c.OnUpdate) {
					c.OnUpdate = value.Malformed
				}
			}
			if f[7] == "0" {
				c.Default, c.DefaultIsExpr = l.defaultOf(c.Kind, f[8], extra)
			}
			t.Columns = place(t.Columns, f[0], c)
		})
	for _, t := range l.tables { // hidden columns leave gaps
		t.Columns = slices.DeleteFunc(t.Columns, func(c catalog.Column) bool { return c.SQL == "" })
	}
	return err
}

// defaultOf converts COLUMN_DEFAULT to SQL. MariaDB reports SQL already. MySQL reports the bare
// value of a literal, and marks expressions in EXTRA.
func (l *tableReader) defaultOf(kind value.Kind, text, extra string) (sql string, isExpr bool) {
	switch {
	case l.mariaDB && text == "NULL":
		return "", false
	case l.mariaDB:
		quoted := strings.HasPrefix(strings.TrimLeft(text, "bx"), "'") && strings.HasSuffix(text, "'")
		numeric := strings.Trim(text, "0123456789.e+-") == ""
		return catalog.ReportedExpression(text), !quoted && !numeric
	case strings.Contains(extra, "DEFAULT_GENERATED"),
		kind == value.KindDateTime && strings.HasPrefix(text, "CURRENT_TIMESTAMP"):
		return l.expression(text), true
	case kind == value.KindBytes && text == "0x":
		return "''", false
	case kind.Numeric(), kind == value.KindBit, kind == value.KindBytes && strings.HasPrefix(text, "0x"):
		return catalog.ReportedExpression(text), false
	}
	return value.String(text), false
}

func (l *tableReader) expression(text string) string {
	return catalog.ReportedExpression(Expression(text, l.mariaDB))
}

// Expression returns the SQL of an expression that information_schema reports. MySQL adds a level
// of backslash escapes, and returns each byte of a multibyte character as a character of its own.
func Expression(text string, mariaDB bool) string {
	if mariaDB || text == "" {
		return text
	}
	if raw, err := charmap.ISO8859_1.NewEncoder().String(text); err == nil && utf8.ValidString(raw) {
		text = raw
	}
	if !strings.Contains(text, `\'`) {
		return text
	}
	return strings.NewReplacer(`\\`, `\`, `\'`, `'`).Replace(text)
}

// withoutRollupWrappers returns the query of a view as a server can parse it. Under ROLLUP, MySQL
// prints the internal functions with which it wraps each grouping expression and aggregate.
func withoutRollupWrappers(definition string) string {
	if !strings.Contains(definition, "rollup_") {
		return definition
	}
	text := []byte(definition)
	tokens := parse.Lexemes(text, parse.Mode{})
	var edits parse.Edits
	for i := range tokens {
		call := tokens[i:]
		// The name of a stored function would be quoted, and thus no word.
		if !call.Starts("ROLLUP_GROUP_ITEM", "(") && !call.Starts("ROLLUP_SUM_SWITCHER", "(") {
			continue
		}
		rest := call[1:]
		contents := rest.Group()
		contents.Accept("DISTINCT") // the wrapper repeats that of its aggregate
		arguments := contents.Items()
		if len(arguments) == 0 || arguments[0].Empty() {
			continue
		}
		wrapped, closing := arguments[0], call[len(call)-len(rest)-1]
		edits.Replace(parse.Span{Start: call[0].Start, End: wrapped[0].Start}, "")
		edits.Replace(parse.Span{Start: wrapped[len(wrapped)-1].End, End: closing.End}, "")
	}
	return string(edits.Apply(nil, text))
}

func (l *tableReader) views() error {
	err := l.each("VIEW_DEFINITION, DEFINER, SECURITY_TYPE, IS_UPDATABLE, CHECK_OPTION, COLLATION_CONNECTION",
		"VIEWS", "", func(t *catalog.Table, f []string) {
			t.View = &catalog.View{
				Definition: withoutRollupWrappers(f[0]), Definer: f[1], Invoker: f[2] == "INVOKER",
				Updatable: f[3] == "YES", CheckOption: f[4], Collation: value.Word(f[5]),
			}
		})
	if err != nil || l.mariaDB {
		return err
	}
	for _, t := range l.tables {
		if t.View == nil || len(t.Columns) > 0 {
			continue
		}
		// After an error the view stays unusable. It may have been dropped meanwhile.
		_ = l.Query(l.showCreate("VIEW", t.Name), func(f []string) {
			if len(f) > 1 { // View, Create View, ...
				t.View.Flagged = true
				t.View.ColumnList = strings.Join(viewColumnList(f[1]), "\x00")
			}
		})
	}
	return nil
}

// viewColumnList returns the column names that precede the query in the output of SHOW CREATE VIEW.
func viewColumnList(definition string) (names []string) {
	inList := false
	for _, token := range parse.Lexemes([]byte(definition), parse.Mode{}) {
		switch {
		case token.Word == "AS":
			return names
		case token.Word == "(":
			inList = true
		case inList && token.Name != "":
			names = append(names, token.Name)
		}
	}
	return names
}

func (l *tableReader) indexes() error {
	// Older servers lack the columns in the executable comments.
	const invisible = "/*!80000 IS_VISIBLE = 'NO' OR */ /*M!100600 IGNORED = 'YES' OR */ FALSE"
	return l.each("INDEX_NAME, NON_UNIQUE, INDEX_TYPE, SEQ_IN_INDEX, COLUMN_NAME, SUB_PART, `COLLATION`, "+
		invisible+", INDEX_COMMENT /*!80013 , EXPRESSION */", "STATISTICS", "", func(t *catalog.Table, f []string) {
		at := slices.IndexFunc(t.Indexes, func(index catalog.Index) bool { return index.Name == f[0] })
		if at < 0 {
			index := catalog.Index{
				Name: f[0], Unique: f[1] == "0", Type: f[2], Invisible: f[7] == "1",
				Global: catalog.DeclaresGlobal(f[8]),
			}
			// The primary key comes first, and unique keys precede the others.
			precedes := func(other catalog.Index) bool {
				return index.Name == "PRIMARY" || index.Unique && !other.Unique
			}
			at = len(t.Indexes)
			for at > 0 && precedes(t.Indexes[at-1]) {
				at--
			}
			t.Indexes = slices.Insert(t.Indexes, at, index)
		}
		t.Indexes[at].Parts = place(t.Indexes[at].Parts, f[3], catalog.IndexPart{
			Column: f[4], Prefix: number(f[5]), Descending: f[6] == "D", Expression: l.expression(f[9]),
		})
	})
}

// orderUniqueKeys restores the order in which MySQL checks the keys, and which selects the row that
// an upsert updates. information_schema sorts them by name.
func (l *tableReader) orderUniqueKeys(t *catalog.Table) error {
	second := 1
	if t.PrimaryKey() != nil {
		second++
	}
	if len(t.Indexes) <= second || !t.Indexes[second].Unique {
		return nil
	}
	var names []string
	err := l.Query("SHOW INDEX FROM "+value.Ident(l.DBName)+"."+value.Ident(t.Name), func(f []string) {
		if len(f) > 2 { // Table, Non_unique, Key_name, ...
			names = append(names, f[2])
		}
	})
	slices.SortStableFunc(t.Indexes[second-1:], func(a, b catalog.Index) int {
		return slices.Index(names, a.Name) - slices.Index(names, b.Name)
	})
	return err
}

// expressionTypes reads the types of the functional parts of unique keys. MySQL shows them only as
// hidden columns with the names !hidden!KEY!PART!0. It shortens such a name to 64 characters, and
// the type of that part stays unknown.
func (l *tableReader) expressionTypes(t *catalog.Table) error {
	parts := map[string]*catalog.IndexPart{}
	for _, index := range t.Indexes {
		for i := range index.Parts {
			if index.Unique && index.Parts[i].Expression != "" {
				parts[fmt.Sprintf("!hidden!%s!%d!0", index.Name, i)] = &index.Parts[i]
			}
		}
	}
	if len(parts) == 0 {
		return nil
	}
	return l.Query("SHOW EXTENDED FULL COLUMNS FROM "+value.Ident(l.DBName)+"."+value.Ident(t.Name), func(f []string) {
		if len(f) > 2 && parts[f[0]] != nil { // Field, Type, Collation, ...
			parts[f[0]].Type = catalog.ReportedType(f[1], "").SQL
			parts[f[0]].Collation = value.Word(f[2])
		}
	})
}

// rereadIndexTables reads again the index tables that the server listed but could not open, which
// usually means that they were dropped meanwhile. It fails if one is still there. A gateway that
// left such a table out of its catalog would write rows without their entries.
func (l *tableReader) rereadIndexTables() error {
	// MariaDB lists such a table without an engine, and with the error as its comment.
	isUnopened := func(t *catalog.Table) bool { return t.View == nil && (t.Engine == "" || len(t.Columns) == 0) }
	var names []string
	for name, t := range l.tables {
		if reserved.IsIndexTable(name) && isUnopened(t) {
			names = append(names, name)
		}
	}
	if names == nil {
		return nil
	}
	again, err := l.Definitions(l.mariaDB, names)
	if err != nil {
		return err
	}
	for _, name := range names {
		switch t := again[name]; {
		case t == nil:
			delete(l.tables, name)
		case isUnopened(t):
			return fmt.Errorf("read index table %s.%s: the server cannot open it", l.DBName, name)
		default:
			l.tables[name] = t
		}
	}
	return nil
}

func (l *tableReader) foreignKeys() error {
	keys, err := l.references(l.where("CONSTRAINT_SCHEMA", "TABLE_NAME", l.names),
		l.where("TABLE_SCHEMA", "TABLE_NAME", l.names))
	for _, key := range keys {
		if t := l.tables[key.ChildTable]; t != nil {
			t.ForeignKeys = append(t.ForeignKeys, key.ForeignKey)
		}
	}
	return err
}

// triggers leaves out those with reserved.WriteBlockPrefix. They are not part of the
// application's schema, and would appear as drift while they are created.
func (l *tableReader) triggers() error {
	err := l.each("TRIGGER_NAME, ACTION_TIMING, EVENT_MANIPULATION, ACTION_STATEMENT, SQL_MODE, DEFINER, "+
		codeCharsets, "TRIGGERS",
		"ORDER BY ACTION_TIMING = 'AFTER', CONCAT(EVENT_MANIPULATION), ACTION_ORDER",
		func(t *catalog.Table, f []string) {
			if !strings.HasPrefix(f[0], reserved.WriteBlockPrefix) {
				t.Triggers = append(t.Triggers, catalog.Trigger{
					Name: f[0], Timing: f[1], Event: f[2], Body: f[3], SQLMode: f[4], Definer: f[5],
					Charsets: charsetsOf(f[6:]),
				})
			}
		})
	for _, t := range l.tables {
		listed := t.Triggers
		t.Triggers = nil
		for _, trigger := range listed {
			trigger.Body = l.originalBody(trigger.Body, l.showCreate("TRIGGER", trigger.Name))
			t.AddTrigger(trigger)
		}
	}
	return err
}
