package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// On MariaDB, LASTVAL(s) returns what the last NEXTVAL(s) has returned on the same connection. No
// statement assigns that value, so the gateway cannot copy it as it does LAST_INSERT_ID(). It only
// follows which connection has it. See docs/design/connection-state.md.

// sequenceScan finds the sequence functions in one text.
type sequenceScan struct {
	effects *Effects
	catalog *catalog.Catalog  // may be nil
	db      *catalog.Database // the default one; may be nil
	// advanced has the sequences whose NEXTVAL precedes the current token.
	advanced []string
	// databases has the database of each sequence that the text has used so far.
	databases []string
}

// newSequenceScan begins the scan of the client's text or, if isStored is true, of stored code.
func (f *finder) newSequenceScan(db *catalog.Database, isStored bool) *sequenceScan {
	s := &sequenceScan{effects: &f.effects, catalog: f.env.Catalog, db: db}
	if isStored { // a trigger can read the value that a default has just taken
		s.advanced = slices.Clone(f.effects.Advanced)
	}
	return s
}

// next takes the rest of the text, once for each token.
func (s *sequenceScan) next(code parse.Cursor) {
	var sequence string
	var advances bool
	switch {
	// The defaults and triggers of a statement can follow its own LASTVAL, but not a later one.
	case code.Is(";"):
		s.advanced = slices.Clone(s.effects.Advanced)
		return
	case code.Starts("NEXTVAL", "("), code.Starts("LASTVAL", "("):
		sequence, advances = s.qualified(code[2:]), code.Is("NEXTVAL")
	case code.Starts("NEXT", "VALUE", "FOR"), code.Starts("PREVIOUS", "VALUE", "FOR"):
		sequence, advances = s.qualified(code[3:]), code.Is("NEXT")
	case code.Starts("SETVAL", "("):
		s.qualified(code[2:])
		return
	default:
		db, call := s.db, code
		if code.At(1).Word == "." && code.At(3).Word == "." {
			db, call = s.catalog.Database(code.At(0).Name), code[2:]
		}
		if !isOracleCall(db, call) {
			return
		}
		sequence = strings.ToLower(db.Name + "." + call.At(0).Name)
		advances = strings.EqualFold(call.At(2).Name, "NEXTVAL")
		s.effects.OracleSequencesIn = append(s.effects.OracleSequencesIn, db.Name)
		s.databases = append(s.databases, db.Name)
	}
	switch {
	case advances:
		s.effects.Advanced = append(s.effects.Advanced, sequence)
		s.advanced = append(s.advanced, sequence)
	case !slices.Contains(s.advanced, sequence):
		s.effects.LastValues = append(s.effects.LastValues, sequence)
	}
}

// isOracleCall reports whether a text begins with s.nextval or s.currval for a sequence s of db,
// which may be nil.
func isOracleCall(db *catalog.Database, code parse.Cursor) bool {
	member := strings.ToUpper(code.At(2).Name)
	if code.At(1).Word != "." || member != "NEXTVAL" && member != "CURRVAL" {
		return false
	}
	t := db.Table(code.At(0).Name)
	return t != nil && t.Sequence
}

// qualified returns the name that begins a text, as DATABASE.NAME in lower case, and records its
// database.
func (s *sequenceScan) qualified(name parse.Cursor) string {
	database, sequence := "", name.At(0).Name
	if s.db != nil {
		database = s.db.Name
	}
	if name.At(1).Word == "." {
		database, sequence = sequence, name.At(2).Name
	}
	s.databases = append(s.databases, database)
	return strings.ToLower(database + "." + sequence)
}

// Every shard of a spread database has a copy of its sequences, but only the one at the home
// counts. A default on another shard would repeat the values that the home has handed out.
const (
	distantSequence    = "a default from a sequence, in a table that is not on that sequence's shard,"
	distantSequenceFix = "take the value with SET @id = NEXTVAL(s), and insert that"
)

// checkSequenceDefault examines the default of a column of t, a permanent table of db.
func (f *finder) checkSequenceDefault(db *catalog.Database, t *catalog.Table, expression parse.Cursor) {
	if f.isApart(db, t, f.sequenceDatabases(db, expression)) {
		f.needGateway(distantSequence, distantSequenceFix)
	}
}

// isApart reports whether t has rows outside the home shard of any of the databases.
func (f *finder) isApart(db *catalog.Database, t *catalog.Table, databases []string) bool {
	return f.env.IsAtHomeOf != nil && slices.ContainsFunc(databases, func(other string) bool {
		return !f.env.IsAtHomeOf(db.Name, t.Name, other)
	})
}

// noteDistantSequence sets hasDistantSequence if that is true of t, which may be nil.
func (f *finder) noteDistantSequence(db *catalog.Database, t *catalog.Table) {
	if f.mode.MariaDB && f.isApart(db, t, f.sequenceDatabasesOfDefaults(db, t)) {
		f.hasDistantSequence = true
	}
}

// checkDefaultCalls follows the examination of all code. DEFAULT(column) can name its column by an
// alias, and can be in another default, so any such call counts as a use of every default.
func (f *finder) checkDefaultCalls() {
	if f.callsDefault && f.hasDistantSequence {
		f.needGateway(distantSequence, distantSequenceFix)
	}
}

// callsDefault reports whether n contains DEFAULT(column).
func callsDefault(n parse.Node) bool {
	return contains(n, func(n parse.Node) bool {
		x, ok := n.(*parse.Default)
		return ok && x.Column.Name != ""
	})
}

// checkSequencesInDDL examines the query of CREATE TABLE, and the defaults that a temporary table
// may get. Those cannot be checked when they are used, because the catalog lacks them. Both run at
// the home of the table's database, so only the sequences of that database are known to be safe.
func (f *finder) checkSequencesInDDL(x *parse.DDLStmt, s Statement) {
	if !f.mode.MariaDB || x.Object != "TABLE" || len(x.Tables) == 0 {
		return
	}
	var examined parse.Span
	switch {
	case x.Temporary, x.Verb == "ALTER":
		examined = x.Span
	case x.Query != nil:
		examined = x.Query.Range()
	}
	session := f.env.Catalog.Database(f.env.Database)
	code := parse.Lexemes(examined.Text(s.Src), f.mode)
	used := f.sequenceDatabases(session, code)
	own := cmp.Or(x.Tables[0].Schema.Name, f.env.Database)
	if x.Verb == "ALTER" { // a new column with DEFAULT (DEFAULT(id)) fills the existing rows
		f.noteDistantSequence(f.env.table(own + "." + x.Tables[0].Name.Name))
		for i := range code {
			f.callsDefault = f.callsDefault || code[i:].Starts("DEFAULT", "(")
		}
	}
	if x.Temporary && x.Verb == "CREATE" { // LIKE and a query copy the defaults of their tables
		like := cmp.Or(x.Like.Schema.Name, f.env.Database) + "." + x.Like.Name.Name
		for _, name := range append([]string{like}, s.Tables...) {
			used = append(used, f.sequenceDatabasesOfDefaults(f.env.table(name))...)
		}
	}
	if slices.ContainsFunc(used, func(database string) bool { return database != own }) {
		f.needGateway("a sequence of another database in this DDL", distantSequenceFix)
	}
}

// sequenceDatabasesOfDefaults is like sequenceDatabases for all defaults of t, which may be nil.
func (f *finder) sequenceDatabasesOfDefaults(db *catalog.Database, t *catalog.Table) (databases []string) {
	for i := 0; t != nil && i < len(t.Columns); i++ {
		if c := &t.Columns[i]; c.DefaultIsExpr {
			databases = append(databases, f.sequenceDatabases(db, tokensOf(c.Default, "", f.mode))...)
		}
	}
	return databases
}

// sequenceDatabases returns the databases of the sequences in a text whose default database is db.
func (f *finder) sequenceDatabases(db *catalog.Database, code parse.Cursor) []string {
	scan := sequenceScan{effects: &Effects{}, catalog: f.env.Catalog, db: db}
	for i := 0; f.mode.MariaDB && i < len(code); i++ {
		scan.next(code[i:])
	}
	return scan.databases
}

// SequenceOf returns the sequence that a call uses. ok is false for a call of any other function.
func SequenceOf(call *parse.FuncCall, mode parse.Mode) (sequence parse.TableName, ok bool) {
	if !UsesSequence(call, mode) || len(call.Args) == 0 {
		return sequence, false
	}
	name, ok := call.Args[0].(*parse.ColumnRef) // shop.ids is parsed like a column
	if !ok {
		return sequence, false
	}
	return parse.TableName{Schema: name.Table.Name, Name: name.Name}, true
}

// DefaultUsesSequence reports whether the default of any column of t, which may be nil, takes a
// value from a sequence.
func DefaultUsesSequence(t *catalog.Table, mode parse.Mode) bool {
	return t != nil && slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return IsFilledFromSequence(&c, mode)
	})
}

// IsFilledFromSequence reports whether the default of c takes a value from a sequence.
func IsFilledFromSequence(c *catalog.Column, mode parse.Mode) bool {
	return mode.MariaDB && c.DefaultIsExpr && tokensOf(c.Default, "", mode).Has("NEXTVAL", "LASTVAL", "SETVAL")
}
