package schemadiff

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// statement is a definition with its syntax tree. Its text has no executable comments, so any span
// can be copied or removed on its own.
type statement struct {
	text   string
	mode   parse.Mode
	tokens parse.Cursor
	// tree is never nil. If err is set, it has only the start of the statement, or nothing.
	tree *parse.DDLStmt
	err  error
}

// newStatement removes the delimiters of executable comments, the comments that a server skips,
// and the text around the statement. It keeps the other comments and the line breaks.
func newStatement(original string, mode parse.Mode) statement {
	tokens := parse.Lexemes([]byte(original), mode)
	for tokens.At(len(tokens)-1).Word == ";" {
		tokens = tokens[:len(tokens)-1]
	}
	var b strings.Builder
	for i, x := range tokens {
		gap := original[tokens.At(i-1).End:x.Start]
		opensCode := strings.Contains(gap, "/*!") || strings.Contains(gap, "/*M!")
		closesCode := strings.Count(gap, "/*") != strings.Count(gap, "*/")
		switch {
		case i == 0:
		case opensCode || closesCode, gap == "":
			b.WriteString(tokens.SpaceBefore(i))
		default:
			b.WriteString(gap)
		}
		b.WriteString(original[x.Start:x.End])
	}
	src := []byte(b.String())
	s := statement{text: b.String(), mode: mode, tokens: parse.Lexemes(src, mode)}
	var stmt parse.Statement
	stmt, s.err = parse.Parse(src, mode)
	if s.tree, _ = stmt.(*parse.DDLStmt); s.tree == nil {
		// A view may have a query that the parser does not know. Its header is all that matters
		// here.
		s.tree = parse.ParseHeader(src, mode)
	}
	if s.tree == nil {
		s.tree = &parse.DDLStmt{}
	}
	return s
}

// textOf returns a node as it is written.
func (s statement) textOf(n parse.Node) string { return s.text[n.Range().Start:n.Range().End] }

// all returns the span of the whole text.
func (s statement) all() parse.Span { return parse.Span{End: len(s.text)} }

// stored returns the header of a view or stored code, which is empty for other statements.
func (s statement) stored() *parse.StoredDef {
	if s.tree.Stored == nil {
		return &parse.StoredDef{}
	}
	return s.tree.Stored
}

// afterVerb returns the text without CREATE.
func (s statement) afterVerb() string { return s.text[s.tokens.At(1).Start:] }

func (s statement) edited(edits *parse.Edits) statement {
	if edits.Empty() {
		return s
	}
	return newStatement(string(edits.Apply(nil, []byte(s.text))), s.mode)
}

// without removes spans together with the space before them. It ignores empty spans.
func (s statement) without(spans ...parse.Span) statement {
	var edits parse.Edits
	for _, span := range spans {
		if span.Start < span.End {
			before := s.tokens.Within(parse.Span{End: span.Start})
			edits.Replace(parse.Span{Start: before.At(len(before) - 1).End, End: span.End}, "")
		}
	}
	return s.edited(&edits)
}

func (s statement) withoutDefiner() statement {
	if s.tree.Definer == nil {
		return s
	}
	return s.without(s.tree.Definer.Span)
}

// definer returns the DEFINER clause, or "" if the statement has none or names CURRENT_USER.
func (s statement) definer() string {
	if d := s.tree.Definer; d != nil && !d.CurrentUser {
		return s.textOf(d.Span)
	}
	return ""
}

// withDefiner adds a clause, which may be empty, to a CREATE statement that has no DEFINER.
func withDefiner(create, clause string, mode parse.Mode) string {
	if clause == "" {
		return create
	}
	tokens := parse.Lexemes([]byte(create), mode)
	tokens.Next()
	tokens.Accept("OR", "REPLACE")
	if tokens.Accept("ALGORITHM", "=") {
		tokens.Next()
	}
	at := tokens.At(0).Start
	return create[:at] + clause + " " + create[at:]
}

// unqualified removes the given databases from qualified names. isObject tells a name such as
// shop.orders from a column of a table that is named like its database.
func (s statement) unqualified(databases []string, isObject func(string) bool) statement {
	// A body stays as it is written, because a server does not resolve its names until it runs. The
	// query of a view is resolved at once.
	scope := s.all()
	if body := s.stored().Body; s.tree.Object != "VIEW" && body.Start < body.End {
		scope.End = body.Start
	}
	// Names occur in many kinds of nodes, and even in arguments such as that of NEXTVAL(shop.s), so
	// this looks at the tokens.
	var edits parse.Edits
	tokens := s.tokens.Within(scope)
	for i, x := range tokens {
		object := tokens.At(i + 2)
		startsName := tokens.At(i-1).Word != "." && tokens.At(i+1).Word == "." && object.Name != ""
		if !startsName || x.Name == "" || !slices.Contains(databases, x.Name) {
			continue
		}
		hasThreeParts := tokens.At(i+3).Word == "."
		if !isObject(x.Name) || hasThreeParts || isObject(object.Name) {
			edits.Replace(parse.Span{Start: x.Start, End: object.Start}, "")
		}
	}
	return s.edited(&edits)
}

// standInPrefix starts the name of a missing table in a scratch database that stands for a table of
// another database. The database, a dot and the table follow. No database has a dot in its name.
const standInPrefix = reserved.HelperTablePrefix

// withStandInParents keeps the foreign keys of a table from using other databases, on which the
// account of the scratch database has no privilege.
func (s statement) withStandInParents() statement {
	var edits parse.Edits
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](s.tree.Elements()) {
		if parent := key.Parent; parent.Schema.Name != "" {
			edits.Replace(parent.Span, value.Ident(standInPrefix+parent.Schema.Name+"."+parent.Name.Name))
		}
	}
	return s.edited(&edits)
}

// withRealParents undoes withStandInParents.
func (s statement) withRealParents() statement {
	var edits parse.Edits
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](s.tree.Elements()) {
		qualified, isStandIn := strings.CutPrefix(key.Parent.Name.Name, standInPrefix)
		if database, table, isQualified := strings.Cut(qualified, "."); isStandIn && isQualified {
			edits.Replace(key.Parent.Span, value.Ident(database)+"."+value.Ident(table))
		}
	}
	return s.edited(&edits)
}

// tokensOf returns the tokens of a node that are outside the omitted spans.
func (s statement) tokensOf(n parse.Node, omit []parse.Span) parse.Cursor {
	return slices.DeleteFunc(slices.Clone(s.tokens.Within(n.Range())), func(x parse.Lexeme) bool {
		covers := func(span parse.Span) bool { return span.Start <= x.Start && x.End <= span.End }
		return slices.ContainsFunc(omit, covers)
	})
}

// key returns text that is equal for equal definitions from a server. It omits the given spans, and
// the introducers of ASCII strings, which MySQL adds according to the session that last altered the
// table.
func (s statement) key(n parse.Node, omit ...parse.Span) string {
	var b strings.Builder
	tokens := s.tokensOf(n, omit)
	for i, x := range tokens {
		next := tokens.At(i + 1)
		isIntroducer := strings.HasPrefix(x.Word, "_") && x.Word != "_BINARY" && next.Kind == parse.LexString
		if isIntroducer && utf8.RuneCountInString(s.textOf(next)) == next.End-next.Start {
			continue
		}
		b.WriteString(s.textOf(x) + " ")
	}
	return b.String()
}

// codeKey is like key for a whole statement with stored code, which a server keeps as it was
// written. It ignores comments, quoting and the case of names.
func (s statement) codeKey(omit ...parse.Span) string {
	var b strings.Builder
	for _, x := range s.tokensOf(s.all(), omit) {
		switch {
		case x.Word == "INTEGER":
			b.WriteString("INT")
		case x.Name != "":
			b.WriteString(strings.ToUpper(x.Name))
		case x.Kind == parse.LexString:
			b.WriteString("'" + x.Value)
		default:
			b.WriteString(s.textOf(x))
		}
		b.WriteByte(0)
	}
	return b.String()
}

// spansOf returns the spans of the options with the given names.
func spansOf(options parse.Options, names ...string) (spans []parse.Span) {
	for _, o := range options {
		if slices.Contains(names, o.Name) {
			spans = append(spans, o.Span)
		}
	}
	return spans
}
