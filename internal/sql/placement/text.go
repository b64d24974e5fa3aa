package placement

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// editor derives the servers' statement from the client's. It removes tokens and not spans, because
// a span can include one end of an executable comment.
type editor struct {
	source  parse.Source
	tree    *parse.DDLStmt
	edits   parse.Edits
	removed map[int]bool // by the start of a token
}

// newEditor starts by removing the clauses that only Pelorus knows.
func newEditor(st Statement, mode parse.Mode) *editor {
	x := st.Tree
	e := &editor{source: parse.NewSource(st.SQL, mode), tree: x, removed: map[int]bool{}}
	for _, span := range x.PlacementSpans {
		// In ALTER TABLE t ADD a INT SHARD BY (a), ADD b INT, the comma separates the other two.
		previous := e.neighbor(span, -1)
		followsClause := len(x.Clauses) > 0 && x.Clauses[0].Range().Start < span.Start
		switch {
		case e.source.Tokens.Within(span).Empty(): // a comment
			e.edits.Replace(span, " ")
		case followsClause && previous.Word != ",":
			e.replace(span, "")
		default:
			e.remove(span)
		}
	}
	return e
}

// WithoutClauses returns a statement without SHARD BY, KEYSPACE and SHARDING. x is the tree of sql.
func WithoutClauses(sql []byte, x *parse.DDLStmt, mode parse.Mode) []byte {
	return newEditor(Statement{SQL: sql, Tree: x}, mode).result()
}

func (e *editor) result() []byte {
	if e.edits.Empty() {
		return e.source.Bytes
	}
	return e.edits.Apply(nil, e.source.Bytes)
}

// neighbor returns the nearest remaining token before (-1) or after (1) a span.
func (e *editor) neighbor(span parse.Span, direction int) parse.Lexeme {
	tokens := e.source.Tokens
	at := len(tokens.Within(parse.Span{End: span.End}))
	if direction < 0 {
		at = len(tokens.Within(parse.Span{End: span.Start})) - 1
	}
	for tokens.At(at).End > 0 && e.removed[tokens.At(at).Start] {
		at += direction
	}
	return tokens.At(at)
}

// replace puts text in place of the tokens in a span.
func (e *editor) replace(span parse.Span, text string) {
	tokens := e.source.Tokens.Within(span)
	for i, token := range tokens {
		if e.removed[token.Start] {
			continue
		}
		e.removed[token.Start] = true
		piece := token.Span
		next := tokens.At(i + 1)
		if next.End > 0 && len(bytes.TrimSpace(e.source.Bytes[piece.End:next.Start])) == 0 {
			piece.End = next.Start
		}
		e.edits.Replace(piece, text)
		text = ""
	}
}

// remove removes an item of a comma-separated list, with one of its commas.
func (e *editor) remove(item parse.Span) {
	e.replace(item, "")
	comma := e.neighbor(item, -1)
	if comma.Word != "," {
		comma = e.neighbor(item, 1)
	}
	if comma.Word == "," {
		e.replace(comma.Span, " ")
	}
}

// removeElement removes a table element, and an ADD clause that has nothing else.
func (e *editor) removeElement(element parse.TableElement) {
	isOther := func(other parse.TableElement) bool { return other != element && !e.removed[other.Range().Start] }
	for _, clause := range e.tree.Clauses {
		c, ok := clause.(*parse.AddClause)
		if ok && slices.Contains(c.Elements, element) && !slices.ContainsFunc(c.Elements, isOther) {
			e.remove(c.Span)
			return
		}
	}
	e.remove(element.Range())
}

// isInParentheses reports whether a clause has the form ADD (element, ...).
func (e *editor) isInParentheses(c *parse.AddClause) bool {
	return e.source.Tokens.Within(parse.Span{Start: c.Start, End: c.Elements[0].Range().Start}).Has("(")
}

// replaceKey puts table elements in place of a foreign key.
func (e *editor) replaceKey(d *declaration, elements []string) {
	switch {
	case d.after > 0:
		e.replace(d.Span, "")
		for _, element := range elements {
			e.edits.Insert(d.after, d.separator+element)
		}
	case len(elements) == 0:
		e.removeElement(d.ForeignKeyDef)
	default:
		e.replace(d.Span, strings.Join(elements, d.separator))
	}
}

// canDropIndexes reports whether the statement is ALTER TABLE, or can be written as that.
func (e *editor) canDropIndexes() bool {
	x := e.tree
	if x.Object != "INDEX" {
		return true
	}
	// OR REPLACE and MariaDB's lock timeout have no place in a clause.
	tokens := e.source.Tokens.Within(x.Span)
	return tokens.At(1).Start == x.Clauses[0].Range().Start && !tokens.Has("WAIT", "NOWAIT")
}

// dropIndexes adds DROP INDEX clauses before the others.
func (e *editor) dropIndexes(names []string) {
	x := e.tree
	first := x.Clauses[0].Range().Start
	for _, name := range names {
		e.edits.Insert(first, "DROP INDEX "+value.Ident(name)+", ")
	}
	if x.Object != "INDEX" {
		return
	}
	table := x.Tables[0].Span
	e.replace(parse.Span{Start: x.Start, End: first}, "ALTER TABLE "+e.source.Text(table))
	e.edits.Insert(first, "ADD ")
	e.replace(parse.Span{Start: e.neighbor(table, -1).Start, End: table.End}, "") // with ON
	for _, clause := range x.Clauses[1:] {
		e.edits.Insert(clause.Range().Start, ", ")
	}
}

// likeBody returns what CREATE TABLE ... LIKE copies of a definition, from its first parenthesis.
func likeBody(definition string) (string, error) {
	d, err := ddl.ParseDefinition(definition)
	if err != nil {
		return "", err
	}
	e := &editor{
		source: parse.NewSource([]byte(definition), parse.Mode{Version: parse.AnyVersion}), removed: map[int]bool{},
	}
	e.edits.Replace(parse.Span{End: d.ElementsSpan.Start}, " ")
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](d.Elements) {
		e.remove(key.Span)
	}
	// In MySQL the name of a check is unique in its database, so LIKE gives it a new one.
	for _, check := range parse.ElementsOf[*parse.CheckDef](d.Elements) {
		e.replace(parse.Span{Start: check.Start, End: check.Definition.Start}, "")
	}
	if counter := d.Options.Get("AUTO_INCREMENT"); counter != nil {
		e.replace(counter.Span, "")
	}
	// Other shards will run the text, and a removal could have joined two words into a keyword.
	body := string(e.result())
	_, err = ddl.ParseDefinition("CREATE TABLE t" + body)
	return body, err
}
