package suggest

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The maxQueries most frequent statements are planned. A rarer one is planned if one of its tables
// has fewer than tableQueries, so that busy tables do not crowd out the others.
const maxQueries, tableQueries = 1000, 50

// Query is a statement and the number of its calls. Text is SQL, or the text of a digest from a
// gateway or from performance_schema. In a Result, it has no literals.
type Query struct {
	Text  string
	Calls uint64
	// RowsPerDay is the steady rate at which it affects rows, or 0 if that is unknown.
	RowsPerDay float64
}

// statement is a Query that can be planned.
type statement struct {
	Query
	sql     []byte
	slots   []parse.Slot
	tree    parse.Statement
	term    *term
	written *table // nil unless it is an INSERT, REPLACE, UPDATE or DELETE
	// before and after are for the present and the proposed placement.
	before, after estimate
}

var callsComment = regexp.MustCompile(`/\*\s*calls\s*=\s*(\d{1,12})\s*\*/`)

// ParseQueries splits a file of statements at its semicolons. A statement counts as one call,
// unless it has a comment such as /* calls=500 */.
func ParseQueries(text string, mode parse.Mode) (out []Query, _ error) {
	for src := []byte(text); len(src) > 0; {
		first, rest, err := parse.Split(src, mode)
		if err != nil {
			return nil, fmt.Errorf("statement %d: %w", len(out)+1, err)
		}
		q := Query{Text: string(first.Text(src)), Calls: 1}
		if m := callsComment.FindSubmatch(src[:max(rest, 0)]); m != nil {
			q.Calls, _ = strconv.ParseUint(string(m[1]), 10, 64) // it has at most 12 digits
		}
		if q.Text != "" {
			out = append(out, q)
		}
		if rest <= 0 {
			break
		}
		src = src[rest:]
	}
	return out, nil
}

// Calls returns the calls of the queries that read or write tables of a database.
func Calls(db *catalog.Database, queries []Query) (sum uint64) {
	for _, q := range queries {
		if usesTables(db, expandLists(q.Text)) {
			sum += q.Calls
		}
	}
	return sum
}

// digestMode returns the mode in which observed queries are parsed.
func digestMode(db *catalog.Database) parse.Mode {
	mode := constraint.ModeOf(db)
	mode.IgnoreSpace = true // the servers' digests have a space after each function name
	return mode
}

// usesTables reports whether a statement is an application's query or write on the database.
func usesTables(db *catalog.Database, text string) (uses bool) {
	words := parse.Lexemes([]byte(text), digestMode(db))
	if len(words) == 0 || !slices.Contains(
		[]string{"SELECT", "WITH", "(", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL"}, words[0].Word) {
		return false
	}
	for i, w := range words {
		isQualifier := i+1 < len(words) && words[i+1].Word == "."
		internalSchema := isQualifier && (w.Name == flavor.Sidecar || semantics.IsSystemSchema(strings.ToLower(w.Name)))
		if Hidden(w.Name) || internalSchema {
			return false
		}
		if !uses {
			uses = db.Table(w.Name) != nil || db.Procedure(w.Name) != nil || db.Function(w.Name) != nil
		}
	}
	tree, err := parse.Parse([]byte(text), digestMode(db))
	if err != nil { // as for a digest that was cut off; its words decide whether it counts as skipped
		return uses
	}
	used := namesIn(db, tree)
	return len(used.tables)+len(used.routines) > 0
}

// addQueries adds a term for each different statement that uses the tables.
func (p *problem) addQueries(queries []Query) {
	bySample := map[string]*statement{}
	var all []*statement
	for _, q := range queries {
		text := expandLists(q.Text)
		words := parse.Lexemes([]byte(text), p.mode)
		if q.Calls == 0 || !usesTables(p.source, text) {
			continue
		}
		normal, _ := parse.Normalize([]byte(p.expandRows(p.requalify(text, words))), p.mode)
		normal.Sample = p.bindParameters(normal.Sample)
		s := bySample[normal.Sample]
		if s == nil {
			s = &statement{Query: Query{Text: normal.Text}, sql: []byte(normal.Sample)}
			bySample[normal.Sample], all = s, append(all, s)
		}
		s.Calls += q.Calls
		s.RowsPerDay += q.RowsPerDay
	}
	slices.SortStableFunc(all, func(a, b *statement) int { return cmp.Compare(b.Calls, a.Calls) })
	for _, s := range all {
		if !p.prepare(s) {
			p.skipped += s.Calls
			continue
		}
		p.queries = append(p.queries, s)
		p.add(s.term)
		p.countWrite(s)
	}
}

// countWrite adds a statement to the figures of the table that it writes, which is the first that
// it names.
func (p *problem) countWrite(s *statement) {
	if len(s.term.tables) == 0 {
		return
	}
	t := p.tables[s.term.tables[0]]
	switch stmt := s.tree.(type) {
	case *parse.InsertStmt:
		s.written = t
		// An upsert affects rows without adding any.
		if !stmt.Replace && len(stmt.OnDuplicate) == 0 {
			t.rowsPerDay += s.RowsPerDay
		}
	case *parse.UpdateStmt:
		s.written = t
	case *parse.DeleteStmt:
		s.written = t
		t.rowsPerDay -= s.RowsPerDay
	}
}

// bindParameters replaces each parameter with another value, as an execution would. A quoted number
// suits both numeric and string columns.
func (p *problem) bindParameters(sql string) string {
	var edits parse.Edits
	src := []byte(sql)
	inLimit := false
	for i, w := range parse.Lexemes(src, p.mode) {
		switch isParameter := string(w.Text(src)) == "?"; {
		case isParameter && inLimit:
			edits.Replace(w.Span, " 1 ")
		case isParameter:
			edits.Replace(w.Span, " '"+strconv.Itoa(1000+i)+"' ")
		default:
			continuesLimit := inLimit && (w.Word == "," || w.Word == "OFFSET")
			inLimit = w.Word == "LIMIT" || continuesLimit
		}
	}
	return string(edits.Apply(nil, src))
}

// prepare parses a statement and builds its term. It returns false if the statement has no plan
// even when all tables are on one shard, for example because it uses another database, or if it
// is too rare.
func (p *problem) prepare(s *statement) (ok bool) {
	var err error
	if s.tree, err = parse.Parse(s.sql, p.mode); err != nil || len(s.sql) == 0 {
		return false
	}
	if s.slots, ok = parse.Slots(s.sql, p.mode); !ok {
		return false
	}
	s.term = p.newTerm()
	s.term.query = s
	p.includeStatement(s.term, s.tree)
	hasRoom := func(i int) bool { return len(p.tables[i].queries) < tableQueries }
	if len(p.queries) >= maxQueries && !slices.ContainsFunc(s.term.tables, hasRoom) {
		return false
	}
	together := s.term.objects
	together.doc = p.document(nil, nil)
	return p.estimate(s, together.env(p.mode)).reach != Refused
}

// requalify replaces the database's name on the servers with that for clients.
func (p *problem) requalify(text string, words []parse.Lexeme) string {
	var edits parse.Edits
	for i := 1; i < len(words) && p.source.DBName != p.source.Name; i++ {
		if words[i].Word == "." && words[i-1].Name == p.source.DBName && p.source.Table(p.source.DBName) == nil {
			edits.Replace(words[i-1].Span, value.Ident(p.source.Name))
		}
	}
	return string(edits.Apply(nil, []byte(text)))
}

// anyRow stands for a row of a digest whose values were omitted. moreRows follows the first row of
// a longer list in the digests of servers.
const anyRow, moreRows = "(?, ?, ?, ?, ?, ?, ?)", "/* , ... */"

// expandLists replaces the abbreviations in the text of a digest with parameters.
func expandLists(text string) string {
	return strings.NewReplacer("(...)", anyRow, "?, ...", "?, ?").Replace(text)
}

// expandRows gives the omitted row of an INSERT one value per column. Without a column list, it
// assumes that the AUTO_INCREMENT value is generated.
func (p *problem) expandRows(text string) string {
	if !strings.Contains(text, anyRow) && !strings.Contains(text, moreRows) {
		return text
	}
	tree, _ := parse.Parse([]byte(text), p.mode)
	in, ok := tree.(*parse.InsertStmt)
	if !ok || len(in.Rows) != 1 {
		return text
	}
	row := string(in.Rows[0].Text([]byte(text)))
	if def := p.source.Table(in.Table.Name.Name); row == anyRow && def != nil {
		values := slices.Repeat([]string{"?"}, len(in.Columns))
		for _, c := range def.Columns {
			switch {
			case len(in.Columns) > 0 || c.Invisible:
			case c.AutoIncrement || c.Generated != "":
				values = append(values, "DEFAULT")
			default:
				values = append(values, "?")
			}
		}
		row = "(" + strings.Join(values, ", ") + ")"
	}
	rest := text[in.Rows[0].End:]
	if strings.HasPrefix(strings.TrimSpace(rest), moreRows) {
		row += ", " + row
	}
	return text[:in.Rows[0].Start] + row + rest
}
