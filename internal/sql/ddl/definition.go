package ddl

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Definition is the output of SHOW CREATE TABLE in the default sql_mode, from either flavor. Its
// methods edit the server's text, so that opaque syntax and executable comments stay as they are.
type Definition struct {
	*parse.TableDef
	Name parse.TableName
	Text string

	tokens parse.Cursor
}

// ParseDefinition returns an error unless text is a CREATE TABLE statement with columns, which does
// nothing else on a server of any flavor and version. Other shards may run the text of one server.
func ParseDefinition(text string) (*Definition, error) {
	src := []byte(text)
	mode := parse.Mode{Version: parse.AnyVersion}
	stmt, err := parse.Parse(src, mode)
	if err != nil {
		return nil, fmt.Errorf("parse the table definition %.60q: %w", text, err)
	}
	x, ok := stmt.(*parse.DDLStmt)
	hasColumns := ok && x.Table != nil && len(x.Table.Elements) > 0
	if !hasColumns || !hasPlainHead(text, x) {
		return nil, fmt.Errorf("%.60q is not a table definition", text)
	}
	elements := src[x.Table.ElementsSpan.Start:]
	if mayHaveQuery(elements) || mayHideQuery(elements, x.Table.ElementsSpan.End-x.Table.ElementsSpan.Start) {
		return nil, fmt.Errorf("the table definition %.60q has a query, or text that a server could take for one", text)
	}
	if mayHideClause(x.Table.ElementsSpan.Text(src)) {
		return nil, fmt.Errorf("the table definition %.60q has a comment that no server prints", text)
	}
	return &Definition{TableDef: x.Table, Name: x.Tables[0], Text: text, tokens: parse.Lexemes(src, mode)}, nil
}

// hasPlainHead reports whether a definition is as a server prints it, up to its first column. With
// a comment there, a server that skips the comment would find another statement after it.
func hasPlainHead(text string, x *parse.DDLStmt) bool {
	name := x.Tables[0]
	verb := text[:name.Start]
	createsTable := verb == "CREATE TABLE " || verb == "CREATE TEMPORARY TABLE "
	opening := text[name.End:x.Table.Elements[0].Range().Start]
	return createsTable && name.Schema.Name == "" && strings.TrimSpace(opening) == "("
}

// queryKeyword matches the words without which no part of a statement can read a table.
// VALUES reads none, but can call a stored function.
var queryKeyword = regexp.MustCompile(`(?i)select|table|values`)

// wholeQueryKeyword leaves out the parts of longer names. A word can follow a number or \N at once.
var wholeQueryKeyword = regexp.MustCompile(`(?i)(^|[^a-z_$]|\\N)(select|table|values)([^a-z0-9_$]|$)`)

// partitionValues matches the only other use of VALUES in a definition.
var partitionValues = regexp.MustCompile(`(?i)\bvalues (less|in)\b`)

// CheckSequence returns an error unless text, which a server has sent for SHOW CREATE SEQUENCE,
// does nothing but create a sequence with that name in the current database.
func CheckSequence(text, name string) error {
	src := []byte(text)
	stmt, _ := parse.Parse(src, parse.Mode{MariaDB: true, Version: parse.AnyVersion}) // nil after an error
	x, isDDL := stmt.(*parse.DDLStmt)
	// With a comment before the name, a server could find another statement.
	if isDDL && len(x.Tables) == 1 && text[:x.Tables[0].Start] == "CREATE SEQUENCE " {
		created := x.Tables[0]
		if created.Schema.Name == "" && created.Name.Name == name && !mayHaveQuery(src) {
			return nil
		}
	}
	return fmt.Errorf("%.60q is not the definition of sequence %s", text, name)
}

// mayHaveQuery guards the other shards that get one server's definition. Their flavor and version
// decide what is a comment.
func mayHaveQuery(src []byte) bool {
	src = partitionValues.ReplaceAll(src, []byte("$1"))
	if !queryKeyword.Match(src) {
		return false
	}
	words, ok := parse.PossibleWords(src)
	startsQuery := func(word string) bool { return word == "SELECT" || word == "TABLE" || word == "VALUES" }
	return !ok || slices.ContainsFunc(words, startsQuery)
}

// mayHideQuery reports whether a string or a line comment in src could become a query when a part
// of src is removed. The removal can take away the end of an executable comment. A server that
// skips that comment then ends it at the next */, even inside a string. The first elementsEnd bytes
// are the columns and keys, which edits also reorder.
func mayHideQuery(src []byte, elementsEnd int) bool {
	if !wholeQueryKeyword.Match(partitionValues.ReplaceAll(src, nil)) {
		return false
	}
	comments := parse.Comments(src, parse.Mode{MariaDB: true, Version: 1}) // this version skips them all
	first := slices.IndexFunc(comments, func(c parse.Comment) bool { return c.IsExecutable })
	if first < 0 {
		return false
	}
	start := comments[first].Start
	if start < elementsEnd {
		start = 0
	}
	ends := bytes.Count(src[start:], []byte("*/"))
	for _, c := range comments {
		if c.Start >= start && src[c.Start] == '/' {
			ends--
		}
	}
	return ends > 0
}

// mayHideClause reports whether some server could find other elements in a list of columns and keys
// than the parser has. An element can become a clause of ALTER TABLE, where a comma starts another.
func mayHideClause(elements []byte) bool {
	skipsAll := parse.Mode{MariaDB: true, Version: 1}
	if !parse.Tokenizes(elements, skipsAll) { // Comments would miss one that does not end
		return true
	}
	comments := parse.Comments(elements, skipsAll)
	if len(comments) == 0 {
		return false
	}
	if _, ok := parse.PossibleWords(elements); !ok {
		return true
	}
	endsElement := func(x parse.Lexeme) bool { return x.Word == "," || x.Word == "(" || x.Word == ")" }
	return slices.ContainsFunc(comments, func(c parse.Comment) bool {
		// Without its line break, a line comment would go on into the next clause.
		code, isBlock := bytes.CutPrefix(c.Text(elements), []byte("/*"))
		return !isBlock || c.IsExecutable && slices.ContainsFunc(parse.Lexemes(code, skipsAll), endsElement)
	})
}

// gapBefore returns the offset at which the white space and comments before an offset start.
func (d *Definition) gapBefore(offset int) int {
	before := d.tokens.Within(parse.Span{End: offset})
	return before.At(len(before) - 1).End
}

// Through returns the text from the start of n to the end of its element. The span of an element
// ends with its last token, but KEY k (a) /*!80000 INVISIBLE */ needs the end of the comment too.
func (d *Definition) Through(n parse.Node) string {
	span := n.Range()
	separator := d.tokens.Within(parse.Span{Start: span.End, End: len(d.Text)}).At(0)
	return strings.TrimSpace(d.Text[span.Start:separator.Start])
}

// Filter returns the definition with only the elements that keep accepts, in the server's layout.
func (d *Definition) Filter(keep func(parse.TableElement) bool) string {
	var lines []string
	for _, e := range d.Elements {
		if keep(e) {
			lines = append(lines, d.Through(e))
		}
	}
	head := d.Text[:d.ElementsSpan.Start]
	return head + "(\n  " + strings.Join(lines, ",\n  ") + "\n)" + d.Text[d.ElementsSpan.End:]
}

// Counter returns the next AUTO_INCREMENT value, or 0 if the definition has none.
func (d *Definition) Counter() uint64 {
	n, _ := strconv.ParseUint(d.Options.Value("AUTO_INCREMENT"), 10, 64)
	return n
}

// remove adds an edit that deletes an option, which may be nil, and the space before it.
func (d *Definition) remove(edits *parse.Edits, o *parse.Option) {
	if o == nil {
		return
	}
	// A server leaves white space after an option. Otherwise its neighbors could form a new word.
	separator := " "
	if o.End == len(d.Text) || d.Text[o.End] <= ' ' {
		separator = ""
	}
	edits.Replace(parse.Span{Start: len(strings.TrimRight(d.Text[:o.Start], " ")), End: o.End}, separator)
}

func (d *Definition) apply(edits *parse.Edits) string {
	return string(edits.Apply(nil, []byte(d.Text)))
}

// WithoutCounter returns the definition without the only part that inserting rows changes.
func (d *Definition) WithoutCounter() string {
	var edits parse.Edits
	d.remove(&edits, d.Options.Get("AUTO_INCREMENT"))
	return d.apply(&edits)
}

// WithoutPartitioning returns the definition without its PARTITION BY clause.
func (d *Definition) WithoutPartitioning() string {
	if d.Partitioning == nil {
		return d.Text
	}
	// Both flavors start the clause on a new line. MySQL puts it in an executable comment, and the
	// line before may end with another one.
	gap := d.gapBefore(d.Partitioning.Start)
	line := strings.IndexByte(d.Text[gap:d.Partitioning.Start], '\n')
	return d.Text[:gap+max(line, 0)]
}

// Renamed returns the definition for a table with another name, which is given as SQL.
func (d *Definition) Renamed(name string) string {
	return d.Text[:d.Name.Start] + name + d.Text[d.Name.End:]
}

// WithColumnsRenamed returns the definition as it would be after columns got the new names to
// which renames maps them. It leaves foreign keys as they are.
func (d *Definition) WithColumnsRenamed(renames map[string]string) string {
	var edits parse.Edits
	rename := func(name parse.Ident) {
		if to, ok := renames[name.Name]; ok {
			edits.Replace(name.Span, value.Ident(to))
		}
	}
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.ColumnDef:
			rename(e.Name)
		case *parse.IndexDef:
			for _, part := range e.Parts {
				rename(part.Column)
			}
		}
	}
	exprs := (&parse.DDLStmt{Table: d.TableDef}).Exprs()
	if p := d.Partitioning; p != nil {
		exprs = append(exprs, p.By.Exprs...)
		if p.SubBy != nil {
			exprs = append(exprs, p.SubBy.Exprs...)
		}
	}
	for _, e := range exprs {
		parse.Walk(e, func(n parse.Node) bool {
			if column, ok := n.(*parse.ColumnRef); ok {
				rename(column.Name)
			}
			return true
		})
	}
	return d.apply(&edits)
}

// Normalized returns text that is equal for equal tables on servers of the same version. It has a
// fixed name and no counter. It also lacks a column's character set if a collation implies it,
// because MySQL prints it only if the original statement named either.
func (d *Definition) Normalized() string {
	var edits parse.Edits
	edits.Replace(d.Name.Span, "`t`")
	d.remove(&edits, d.Options.Get("AUTO_INCREMENT"))
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		if c.Options.Get("COLLATE") != nil {
			d.remove(&edits, c.Options.Get("CHARSET"))
		}
	}
	return d.apply(&edits)
}

// OptionLists returns the options of the table and those of each column.
func (d *Definition) OptionLists() []parse.Options {
	lists := []parse.Options{d.Options}
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		lists = append(lists, c.Options)
	}
	return lists
}

// WithExplicitCollations adds the collation wherever the definition names only a Unicode character
// set. Older servers omit their default collation, and defaults have changed. MySQL 5.7 and MariaDB
// releases before late 2022 had a different default for utf8mb4 than the servers that read the
// definition. MariaDB 11.5 changed the default for all Unicode character sets.
func (d *Definition) WithExplicitCollations() string {
	unicode := []string{"utf8mb4", "utf8mb3", "utf8", "ucs2", "utf16", "utf32"}
	var edits parse.Edits
	for _, options := range d.OptionLists() {
		charset := options.Get("CHARSET")
		if charset != nil && slices.Contains(unicode, charset.Value) && options.Get("COLLATE") == nil {
			edits.Insert(charset.End, " COLLATE "+charset.Value+"_general_ci")
		}
	}
	return d.apply(&edits)
}
