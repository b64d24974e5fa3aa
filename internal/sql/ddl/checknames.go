package ddl

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// CheckMark ends the name of a CHECK constraint on MySQL after an odd number of online copies. Such
// names are unique in a database, and renaming one copies the table while writes wait. Gateways
// hide the mark. It sorts before letters, digits and the underscore, so SHOW CREATE TABLE keeps its
// order.
const CheckMark = "#"

// ClientCheckName returns the name by which clients know a CHECK constraint of a MySQL server.
func ClientCheckName(name string) string { return strings.TrimRight(name, CheckMark) }

// MarkedChecks returns the names of the CHECK constraints that have CheckMark, by the lower-case
// names that clients use.
func (d *Definition) MarkedChecks() map[string]string {
	marked := map[string]string{}
	for _, check := range parse.ElementsOf[*parse.CheckDef](d.Elements) {
		if name := check.Name.Name; strings.HasSuffix(name, CheckMark) {
			marked[strings.ToLower(ClientCheckName(name))] = name
		}
	}
	return marked
}

// CheckNames returns the names in an ALTER TABLE that may be those of CHECK constraints.
func CheckNames(x *parse.DDLStmt) (names []parse.Ident) {
	if !AltersTable(x) {
		return nil
	}
	add := func(part parse.Part, name parse.Ident) {
		mayBeCheck := part == parse.PartCheck || part == parse.PartConstraint
		if mayBeCheck && name.Name != "" {
			names = append(names, name)
		}
	}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.DropClause:
			add(c.Part, c.Name)
		case *parse.SetClause:
			add(c.Part, c.Name)
		}
	}
	// The server must refuse a second constraint with the name of a marked one.
	for _, check := range parse.ElementsOf[*parse.CheckDef](x.Elements()) {
		add(parse.PartCheck, check.Name)
	}
	return names
}

// WithMarkedChecks returns an ALTER TABLE with the names that d, which defines its table, has for
// the CHECK constraints. x is the tree of sql.
func (d *Definition) WithMarkedChecks(sql []byte, x *parse.DDLStmt) []byte {
	marked := d.MarkedChecks()
	var edits parse.Edits
	for _, name := range CheckNames(x) {
		if to := marked[strings.ToLower(name.Name)]; to != "" {
			edits.Replace(name.Span, value.Ident(to))
		}
	}
	return edits.Apply(nil, sql)
}

// WithoutCheckMarks removes the marks from MySQL's output of SHOW CREATE TABLE. The text may be in
// any character set that includes ASCII, and may have ANSI quotes.
func WithoutCheckMarks(definition string) string {
	if !strings.Contains(definition, CheckMark) {
		return definition
	}
	// The server prints each element on its own line, and escapes the line breaks in strings.
	lines := strings.Split(definition, "\n")
	for i, line := range lines {
		if !strings.HasPrefix(line, "  CONSTRAINT ") {
			continue
		}
		tokens := parse.Lexemes([]byte(line), parse.Mode{ANSIQuotes: true})
		// A name with the mark is always quoted.
		if name := tokens.At(1); tokens.At(2).Word == "CHECK" && strings.HasSuffix(name.Name, CheckMark) {
			closingQuote := name.End - 1
			lines[i] = ClientCheckName(line[:closingQuote]) + line[closingQuote:]
		}
	}
	return strings.Join(lines, "\n")
}
