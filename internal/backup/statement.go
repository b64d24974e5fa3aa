package backup

import (
	"cmp"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// statement is what the beginning of a logged DDL statement says about it.
type statement struct {
	// database is Mark.database.
	database string
	// key is equal on all shards that ran it.
	key string
	// names lists the objects that it changes. tables are those that are tables or views.
	names, tables []string
	// change is the ID of the online schema change that issued it. It is also empty if the
	// beginning of a swap is too short to have the ID.
	change string
	// swap is true if it gives a table its other definition, and renames if that is by RENAME
	// TABLE.
	swap, renames bool
	// idempotent is true if running it again leaves the definitions as they are. truncates is true
	// if it never changes them.
	idempotent, truncates bool
	// dropsTables and dropsDatabase are true for those two kinds of DROP. altersDatabase is true
	// for ALTER DATABASE, which is the last of the statements that empty a first database.
	dropsTables, dropsDatabase, altersDatabase bool
	// spansDatabases is true if its tables have different qualifiers.
	spansDatabases bool
	// keeping and kept are true for the two marks of a statement whose tables are in the trash.
	keeping, kept bool
	// takes is true if it renames such a table away. returns is true if it brings one back, because
	// the statement has failed.
	takes, returns bool
	// taken is the table that it renames away, if the text shows that.
	taken string
	// restoring and restored have a database at the two marks of a restore from the trash.
	restoring, restored string
	// restoreID is the same for the two marks of one restore.
	restoreID string
}

// schemaObjects lists the kinds of objects that all shards of a keyspace have alike.
var schemaObjects = []string{
	"TABLE", "INDEX", "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "SEQUENCE", "PACKAGE",
}

// logMode reads the statements of both flavors. The archive does not record their sql_mode.
var logMode = parse.Mode{ANSIQuotes: true, MariaDB: true, Version: parse.AnyVersion}

// ChangedObjects returns the names of the objects that a DDL statement changes. text may be only
// its beginning. The result is empty for other statements.
func ChangedObjects(text string) []string {
	s, _ := readStatement(text)
	return s.names
}

// DefinedTables returns the tables that a whole CREATE, ALTER or RENAME TABLE names. Unlike
// ChangedObjects, it makes no exception for the statements of Pelorus.
func DefinedTables(text string) []string {
	x := parseDDL([]byte(text))
	if x == nil || x.Object != "TABLE" || !slices.Contains([]string{"CREATE", "ALTER", "RENAME"}, x.Verb) {
		return nil
	}
	_, tables := objectNames(x)
	return tables
}

// ChangedDatabase returns the name on the server of the database that a logged statement changes.
// session is the default database of the session that has run it.
func ChangedDatabase(text, session string) string {
	_, text, _ = cutComment(text, marker.SwapComment)
	_, text, _ = cutComment(text, marker.ChangeComment)
	const maxHeader = 1024 // the names come first, and a body can be very long
	x := parseDDL([]byte(text[:min(len(text), maxHeader)]))
	switch {
	case x == nil:
		return session
	case len(x.Tables) == 0:
		return cmp.Or(x.Name.Schema.Name, session)
	case x.Object == "DATABASE":
		return x.Tables[0].Name.Name
	}
	return cmp.Or(x.Tables[0].Schema.Name, x.Name.Schema.Name, session)
}

// UserStatement returns the text of a mark as its user wrote it. For the swap of an online schema
// change, that is the submitted statement. ok is false for Pelorus' own work, such as that on
// helper tables: a restore before it would omit all writes during the copy.
func UserStatement(text string) (_ string, ok bool) {
	if submitted, _, isSwap := cutComment(text, marker.SwapComment); isSwap {
		decoded, _ := hex.DecodeString(submitted[:len(submitted)&^1]) // see readStatement
		return strings.ToValidUTF8(string(decoded), "?"), true
	}
	for _, comment := range []string{marker.ChangeComment, marker.RelatedComment, keptComment} {
		if strings.HasPrefix(text, comment) {
			return "", false
		}
	}
	text = strings.TrimPrefix(text, keepingComment)
	var s statement
	s.names, s.tables = objectNames(parseDDL([]byte(text)))
	return text, !s.changesOnly(reserved.IsInternalTable) && !isInternalDatabase(ChangedDatabase(text, ""))
}

func isInternalDatabase(name string) bool {
	return name == flavor.Sidecar || trash.IsHoldingDatabase(name)
}

// readStatement interprets the text of a DDL mark. ok is false if it does not change the
// application's schema.
func readStatement(text string) (s statement, ok bool) {
	if strings.HasPrefix(text, marker.RelatedComment) {
		s.restoring = commentValue(text, trash.RestoringComment)
		s.restored = commentValue(text, trash.RestoredComment)
		if s.restoring != "" || s.restored != "" {
			_, s.restoreID, _ = cutComment(text, marker.RelatedComment)
		}
		s.takes = strings.HasPrefix(text, marker.RelatedComment+"trash */ RENAME ")
		if s.takes {
			if _, tables := objectNames(parseDDL([]byte(text))); len(tables) > 0 {
				s.taken = tables[0]
			}
		}
		// Any other lies within a swap, or changes nothing.
		return s, s.isTrashWork()
	}
	submitted, rest, isSwap := cutComment(text, marker.SwapComment)
	id, rest, _ := cutComment(rest, marker.ChangeComment)
	if rest != "" && id != marker.KeysChangeID { // without a rest, the ID may be incomplete
		s.change = id
	}
	if isSwap {
		// The index keeps only the start of a statement, which can end inside this comment.
		decoded, _ := hex.DecodeString(submitted[:len(submitted)&^1])
		s.swap = true
		s.renames = parse.Lexemes([]byte(rest), logMode).Is("RENAME")
		// Each shard computes the statement of a revert for itself, so the ID is the better key.
		s.key = "swap " + s.change
		if s.change == "" {
			s.key += string(decoded)
		}
		s.names, s.tables = objectNames(parseDDL(decoded))
		return s, true
	}
	s.keeping = strings.HasPrefix(text, keepingComment)
	s.kept = strings.HasPrefix(text, keptComment)
	src := []byte(text)
	s.key = withoutComments(src)
	x := parseDDL(src)
	if x == nil { // ParseHeader does not read a RENAME TABLE that has been cut off
		return s, parse.Lexemes(src, logMode).Is("RENAME")
	}
	// A restore creates a database that only some shards have, but cannot bring back its rows.
	if x.Object == "DATABASE" && x.Verb == "DROP" {
		s.names, _ = objectNames(x)
		s.dropsDatabase = true
		return s, true
	}
	if x.Object == "DATABASE" && x.Verb == "ALTER" {
		return statement{altersDatabase: true}, true
	}
	changesSchema := slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb)
	if !changesSchema || x.Temporary || !slices.Contains(schemaObjects, x.Object) {
		return s, false
	}
	// Each shard's new primary enables its events with this statement, at unrelated times.
	setsEventStatus := x.Verb == "ALTER" && x.Stored != nil && x.Stored.Status != ""
	inSidecar := slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
		return isInternalDatabase(t.Schema.Name)
	})
	if inSidecar && id == marker.KeysChangeID && x.Verb == "RENAME" {
		return statement{returns: true, names: []string{x.Tables[0].Name.Name}}, true
	}
	if setsEventStatus || inSidecar {
		return s, false
	}
	s.names, s.tables = objectNames(x)
	s.truncates = x.Verb == "TRUNCATE"
	s.dropsTables = x.Verb == "DROP" && x.Object == "TABLE"
	s.spansDatabases = slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
		return t.Schema.Name != x.Tables[0].Schema.Name
	})
	createsOrDrops := x.Verb == "CREATE" || x.Verb == "DROP"
	s.idempotent = s.truncates || createsOrDrops && x.Object == "TABLE"
	// A restore drops these tables, so their DDL need not be whole.
	return s, !s.changesOnly(reserved.IsInternalTable)
}

// changesOnly reports whether everything that the statement changes satisfies is. A trigger counts
// as a part of its table.
func (s statement) changesOnly(is func(name string) bool) bool {
	subjects := s.tables
	if len(subjects) == 0 {
		subjects = s.names
	}
	return len(subjects) > 0 && !slices.ContainsFunc(subjects, func(name string) bool { return !is(name) })
}

// isTrashWork reports whether the statement matters only to trashPeriods.
func (s statement) isTrashWork() bool {
	isRestore := s.restoring != "" || s.restored != ""
	isRename := s.takes || s.returns
	return isRestore || isRename || s.altersDatabase
}

// commentValue decodes the hexadecimal content of a leading comment, or returns "".
func commentValue(text, opening string) string {
	content, _, _ := cutComment(text, opening)
	decoded, _ := hex.DecodeString(content)
	return string(decoded)
}

// cutComment splits a leading comment that starts with opening from text. The comment need not end.
func cutComment(text, opening string) (content, rest string, found bool) {
	if content, found = strings.CutPrefix(text, opening); !found {
		return "", text, false
	}
	content, rest, _ = strings.Cut(content, " ")
	_, rest, _ = strings.Cut(rest, "*/ ")
	return content, rest, true
}

// parseDDL returns as much of a statement's tree as src has, or nil if it is not DDL.
func parseDDL(src []byte) *parse.DDLStmt {
	stmt, err := parse.Parse(src, logMode)
	if err != nil {
		return parse.ParseHeader(src, logMode)
	}
	if set, ok := stmt.(*parse.SetStmt); ok && set.Special == "STATEMENT" {
		stmt = set.Body
	}
	x, _ := stmt.(*parse.DDLStmt)
	return x
}

func objectNames(x *parse.DDLStmt) (names, tables []string) {
	if x == nil {
		return nil, nil
	}
	for _, t := range x.Tables {
		if t.Name.Name != "" {
			tables = append(tables, t.Name.Name)
		}
	}
	names = slices.Clone(tables)
	if name := x.Name.Name.Name; name != "" {
		names = append(names, name)
	}
	return names, tables
}

// withoutComments returns the tokens of a statement, so that a repetition by hand on one shard
// matches the original.
func withoutComments(src []byte) string {
	if !parse.Tokenizes(src, logMode) {
		return string(src)
	}
	var words []string
	for _, x := range parse.Lexemes(src, logMode) {
		words = append(words, string(x.Text(src)))
	}
	return strings.Join(words, " ")
}
