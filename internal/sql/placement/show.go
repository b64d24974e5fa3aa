package placement

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Supplement has the parts of a table's definition that no single server knows.
type Supplement struct {
	Flavor *flavor.Flavor       // required with Keys
	Keys   []catalog.ForeignKey // the remote ones
	Clause string               // see Clause
	// AutoIncrement is the next value of the table's counter, or 0.
	AutoIncrement uint64

	// ANSIQuotes is true if the session has that sql_mode.
	ANSIQuotes bool
	// Encode converts UTF-8 to the character set of the definition. It is nil if that is UTF-8.
	Encode func(string) string
}

// SupplementOf returns the remote keys and the placement of a table. c must have its database.
func SupplementOf(c *catalog.Catalog, t *vschema.Table) Supplement {
	db := c.Database(t.Database.Name)
	if db == nil {
		return Supplement{}
	}
	s := Supplement{Flavor: db.Flavor, Clause: Clause(c, t)}
	for _, key := range t.ForeignKeys {
		s.Keys = append(s.Keys, key.ForeignKey)
	}
	return s
}

// Apply adds the supplement to a server's output of SHOW CREATE TABLE, in any sql_mode. It returns
// the definition of a view or of a temporary table unchanged.
func (s Supplement) Apply(text string) string {
	// A server quotes strings with apostrophes and escapes them with backslashes in every sql_mode.
	// The tokens are enough, and also serve for syntax that the parser does not know.
	rest := parse.Lexemes([]byte(text), parse.Mode{ANSIQuotes: true, Version: parse.AnyVersion})
	if !rest.Accept("CREATE", "TABLE") {
		return text
	}
	name := rest.Through("(")
	elements := rest.Until(")").Items()
	closing := rest.Next()
	if name.Empty() || len(elements) == 0 || closing.Word != ")" {
		return text
	}
	encode := s.Encode
	if encode == nil {
		encode = func(text string) string { return text }
	}

	var edits parse.Edits
	style := styleOf(text, name.At(len(name)-1), elements, s.ANSIQuotes)
	byName := func(a, b catalog.ForeignKey) int { return s.compareNames(a.Name, b.Name) }
	for _, key := range slices.SortedFunc(slices.Values(s.Keys), byName) {
		// The servers have a key too while it is being converted.
		isKey := func(e parse.Cursor) bool { return constraintKind(e) == "FOREIGN" && e.At(1).Name == encode(key.Name) }
		if slices.ContainsFunc(elements, isKey) {
			continue
		}
		// Both flavors print the foreign keys by name, after the indexes and before the checks.
		next := slices.IndexFunc(elements, func(e parse.Cursor) bool {
			kind := constraintKind(e)
			return kind == "CHECK" || kind == "FOREIGN" && s.compareNames(e.At(1).Name, key.Name) > 0
		})
		line := encode(style.requote(key.SQL(s.Flavor)))
		if next >= 0 {
			edits.Insert(elements[next].At(0).Start, line+",\n  ")
		} else {
			edits.Insert(len(strings.TrimSuffix(text[:closing.Start], "\n")), ",\n  "+line)
		}
	}
	s.raiseCounter(&edits, text, rest)
	if s.Clause != "" {
		edits.Insert(len(text), " "+encode(Comment(s.Clause)))
	}
	return string(edits.Apply(nil, []byte(text)))
}

// constraintKind returns FOREIGN or CHECK for an element that is such a constraint, and else "".
func constraintKind(element parse.Cursor) string {
	if !element.Is("CONSTRAINT") {
		return ""
	}
	return element.At(2).Word
}

// compareNames orders foreign keys. MariaDB compares bytes, and MySQL the names in lower case.
func (s Supplement) compareNames(a, b string) int {
	if s.Flavor.IsMariaDB() {
		return strings.Compare(a, b)
	}
	return strings.Compare(strings.ToLower(a), strings.ToLower(b))
}

// raiseCounter edits the option AUTO_INCREMENT, which directly follows ENGINE.
func (s Supplement) raiseCounter(edits *parse.Edits, text string, options parse.Cursor) {
	options.Until("ENGINE")
	// A server omits the value 1, and under some sql_modes all options.
	if s.AutoIncrement <= 1 || !options.Accept("ENGINE", "=") {
		return
	}
	next := strconv.FormatUint(s.AutoIncrement, 10)
	engine := options.Next()
	if !options.Accept("AUTO_INCREMENT", "=") {
		edits.Insert(engine.End, " AUTO_INCREMENT="+next)
		return
	}
	// The shard is ahead after a write that bypassed the gateways, until its agent reports that.
	own := options.Next()
	if n, _ := strconv.ParseUint(text[own.Start:own.End], 10, 64); n < s.AutoIncrement {
		edits.Replace(own.Span, next)
	}
}

// nameStyle is how a server has written the names in a definition.
type nameStyle struct {
	quote string
	// isSparing is true under sql_quote_show_create = 0, which quotes only where necessary.
	isSparing bool
	// spellings has the table and its columns as the server wrote them, by name.
	spellings map[string]string
}

// styleOf prefers the evidence of the text, because SET STATEMENT can override the session.
func styleOf(text string, table parse.Lexeme, elements []parse.Cursor, ansiQuotes bool) nameStyle {
	style := nameStyle{quote: "`", spellings: map[string]string{}}
	if ansiQuotes {
		style.quote = `"`
	}
	names := []parse.Lexeme{table}
	for _, e := range elements {
		// A column with such a name is quoted, and so has no Word.
		if !e.Is("PRIMARY", "UNIQUE", "KEY", "FULLTEXT", "SPATIAL", "VECTOR", "CONSTRAINT", "PERIOD") {
			names = append(names, e.At(0))
		}
	}
	for _, name := range names {
		if name.Kind != parse.LexName {
			continue
		}
		style.spellings[name.Name] = text[name.Start:name.End]
		if name.Word != "" {
			style.isSparing = true
		} else {
			style.quote = text[name.Start : name.Start+1]
		}
	}
	return style
}

// requote changes the names in backticks to the style.
func (style nameStyle) requote(sql string) string {
	var edits parse.Edits
	for _, x := range parse.Lexemes([]byte(sql), parse.Mode{}) {
		if x.Kind != parse.LexName || x.Word != "" {
			continue
		}
		spelling, isKnown := style.spellings[x.Name]
		switch {
		case isKnown:
		case style.isSparing && !parse.NeedsQuotes(x.Name):
			spelling = x.Name
		default:
			spelling = style.quote + strings.ReplaceAll(x.Name, style.quote, style.quote+style.quote) + style.quote
		}
		edits.Replace(x.Span, spelling)
	}
	return string(edits.Apply(nil, []byte(sql)))
}
