// Package misread finds statements that a replica could read differently from its primary.
//
// A server logs DDL as text, with the sql_mode and character set that the session has when the
// statement runs. It may have parsed the text earlier, under other settings. What the primary took
// for part of a string can then be code for the replica, whose applier checks no privileges:
//
//	SET STATEMENT sql_mode = NO_BACKSLASH_ESCAPES FOR
//	  CREATE TABLE mine (a INT) COMMENT '\' SELECT * FROM other.secret -- '
//
// The same happens if a server logs or stores another text than it has parsed. See
// docs/design/privileges.md.
package misread

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// UnsafeMode is a flag of MariaDB's sql_mode that no session may have.
const UnsafeMode = "IGNORE_BAD_TABLE_OPTIONS"

// Client has the settings under which a statement was sent.
type Client struct {
	Mode parse.Mode
	// IsUTF8 is true if character_set_client is utf8mb3 or utf8mb4.
	IsUTF8 bool
}

// Resolve returns a statement that servers log without its versioned comments, or nil if sql can
// stay. A replica of another version would run other parts of the text, and servers mangle such
// comments when they log or store it. tree was parsed from sql. The error is
// errcode.MisreadByReplicas.
func Resolve(tree parse.Statement, sql []byte, mode parse.Mode) ([]byte, error) {
	var placement []parse.Span
	switch x := props.Body(tree).(type) {
	case *parse.DDLStmt:
		placement = x.PlacementSpans
	case *parse.OtherStmt: // such as FLUSH or a compound statement
	default:
		return nil, nil
	}
	resolved, ok := parse.ResolveVersions(sql, mode, placement)
	if !ok {
		return nil, joinedTokens.err()
	}
	return resolved, nil
}

// NeedsUTF8 reports whether a statement should be sent as UTF-8, whatever the client's character
// set. That is so if servers log it in UTF-8, and if the choice cannot change its meaning.
func NeedsUTF8(tree parse.Statement, sql []byte) bool {
	x, isDDL := props.Body(tree).(*parse.DDLStmt)
	// The value of a parameter is in the client's character set too.
	mayHaveParameter := bytes.ContainsRune(sql, '?')
	if !isDDL || mayHaveParameter {
		return false
	}
	return isRegenerated(x) && isASCII(string(sql))
}

// Check refuses a client's statement that replicas could misread, at once or when its code runs. It
// does not follow that code; see CheckUntrusted. tree was parsed from sql, which must have passed
// through Resolve. The error is errcode.MisreadByReplicas.
func Check(tree parse.Statement, sql []byte, client Client) error {
	return faultOfStatement(tree, sql, client).err()
}

// earlyEnd matches a comment within a versioned one that starts with /*/. A server that skips the
// outer comment logs the inner start as (*/, which ends the outer one for the replica. Resolve
// leaves only the comments that have a SHARD BY or a similar clause.
var earlyEnd = regexp.MustCompile(`(?s)/\*M?!.*/\*/`)

func faultOfStatement(tree parse.Statement, sql []byte, client Client) fault {
	body, mode := props.Body(tree), client.Mode
	x, isDDL := body.(*parse.DDLStmt)
	_, isOther := body.(*parse.OtherStmt)
	hasHeader := isDDL && x.Stored != nil && x.Object != "VIEW"
	switch {
	case !isDDL && !isOther:
	case prefixChangesSettings(tree):
		return statementMode
	case earlyEnd.Match(sql):
		return nestedComment
	case !client.IsUTF8 && hasCreateSelect(body, sql, mode):
		return regeneratedCharset
	case !isDDL:
	// MariaDB copies what looks like a comment into its logged DROP, even from inside another.
	case x.Verb == "DROP" && hasExecutableMark(sql):
		return copiedComment
	case isRegenerated(x) && mode.NoBackslashEscapes:
		return regeneratedDDL
	case isRegenerated(x) && !client.IsUTF8:
		return regeneratedCharset
	case x.Object == "TABLE" && quotesSecondaryEngine(parse.Lexemes(sql, mode)):
		return secondaryEngine
	case mode.MariaDB && hasFileName(parse.Lexemes(sql, mode)):
		return fileName
	case mode.MariaDB && definesColumns(x) && !printsFaithfully(DefinitionTokens(x, sql, mode)):
		return unescapedText
	case mode.MariaDB && x.Object == "VIEW" && namesQueryUnsafely(parse.Lexemes(sql, mode)):
		return unescapedQuery
	case !client.IsUTF8 && !mode.MariaDB && !isASCII(regeneratedNames(x)):
		return regeneratedName
	case !client.IsUTF8 && hasHeader && ddl.HasNonASCIIHeader(sql, mode):
		return mixedCharsets
	case (!definesCode(x) || x.Object == "VIEW") && hasSettingHint(sql, mode):
		return settingHint
	case definesCode(x) && x.Object == "EVENT" &&
		dependsOnSpace(parse.Lexemes(sql, mode).Within(x.Stored.Body), sql, mode):
		return unquotedSpace
	}
	return fault{}
}

// quotesSecondaryEngine reports whether the option SECONDARY_ENGINE has a value in quotes. MySQL
// prints that value without them, for the binlog and for SHOW CREATE TABLE.
func quotesSecondaryEngine(tokens parse.Cursor) bool {
	for i, token := range tokens {
		if token.Word != "SECONDARY_ENGINE" {
			continue
		}
		engine := tokens.At(i + 1)
		if tokens[i+1:].Is("=", ":=") {
			engine = tokens.At(i + 2)
		}
		if engine.Kind != 0 && engine.Word == "" {
			return true
		}
	}
	return false
}

// hasCreateSelect reports whether the code in a statement, if any, has a CREATE TABLE ... SELECT
// that servers log.
func hasCreateSelect(stmt parse.Statement, sql []byte, mode parse.Mode) bool {
	span, hasCode := codeOf(stmt)
	if !hasCode {
		return false
	}
	return slices.ContainsFunc(splitAtSemicolons(parse.Lexemes(sql, mode).Within(span)), func(part parse.Cursor) bool {
		create := fromVerb(part, "CREATE")
		createsTable := create.Starts("CREATE", "TABLE") || create.Starts("CREATE", "OR", "REPLACE", "TABLE")
		return createsTable && create.Has("SELECT")
	})
}

// hasExecutableMark compares bytes, so it also finds the start of an executable comment in a
// string, a name or another comment.
func hasExecutableMark(sql []byte) bool {
	return bytes.Contains(sql, []byte("/*!")) || bytes.Contains(sql, []byte("/*M!"))
}

// regeneratedNames concatenates the names in x that MySQL logs in UTF-8, whatever the character set
// of the remaining text.
func regeneratedNames(x *parse.DDLStmt) (names string) {
	if !slices.Contains([]string{"VIEW", "PROCEDURE", "FUNCTION"}, x.Object) {
		return ""
	}
	for _, name := range append([]parse.TableName{x.Name}, x.Tables...) {
		names += name.Schema.Name + name.Name.Name
	}
	if x.Stored != nil {
		for _, column := range x.Stored.Columns {
			names += column.Name
		}
	}
	return names
}

// hasSettingHint is true if sql has MySQL's hint SET_VAR, which applies only after the parsing.
func hasSettingHint(sql []byte, mode parse.Mode) bool {
	return !mode.MariaDB && bytes.Contains(sql, []byte("/*+")) && bytes.Contains(bytes.ToUpper(sql), []byte("SET_VAR"))
}

func definesCode(x *parse.DDLStmt) bool {
	return x.Stored != nil || strings.HasPrefix(x.Object, "PACKAGE")
}

// isRegenerated reports whether a server may log x as a definition that it has printed itself. That
// text is in UTF-8 and has backslash escapes, whatever the settings that are logged with it.
func isRegenerated(x *parse.DDLStmt) bool {
	createsTable := x.Verb == "CREATE" && x.Object == "TABLE" && !x.Temporary
	mayCopy := x.Query != nil || x.Like.Name.Name != "" || len(x.Opaque) > 0
	return createsTable && mayCopy
}

// CheckUntrusted has the further rules for a user who must not reach other databases. They also
// refuse statements that are harmless unless they are built for an attack. tree was parsed from
// sql, which must have passed through Resolve. The error is errcode.MisreadByReplicas.
func CheckUntrusted(tree parse.Statement, sql []byte, client Client) error {
	x, isDDL := props.Body(tree).(*parse.DDLStmt)
	switch {
	case !isDDL, !client.Mode.MariaDB:
	case hasQuoteInName(x, sql, client.Mode):
		return unescapedName.err()
	case printsForeignKey(x, DefinitionTokens(x, sql, client.Mode), client.Mode):
		return regeneratedKey.err()
	}
	return checkCode(tree, sql, client)
}

// checkCode refuses a compound statement, or the definition of a routine, a trigger or an event,
// unless each statement that its code can log meets two independent conditions. It must have the
// same tokens under all settings, and it must run under the settings with which it was parsed. The
// result does not depend on the code that it calls. checkCode accepts all other statements.
func checkCode(tree parse.Statement, sql []byte, client Client) error {
	span, hasCode := codeOf(props.Body(tree))
	if !hasCode {
		return nil
	}
	found := cmp.Or(faultOfFlow(sql, span, client), faultOfSpelling(sql, span, client))
	if found == (fault{}) {
		return nil
	}
	return fault{"stored code with " + found.what, found.remedy + ", or grant SHARD_ADMIN"}.err()
}

// codeOf returns the part of a statement that consists of other statements.
func codeOf(stmt parse.Statement) (_ parse.Span, hasCode bool) {
	x, isDDL := stmt.(*parse.DDLStmt)
	switch {
	case !isDDL:
		return stmt.Range(), props.IsCompound(stmt)
	case x.Stored == nil:
		return x.Range(), strings.HasPrefix(x.Object, "PACKAGE")
	}
	return x.Stored.Body, x.Object != "VIEW"
}

// faultOfFlow follows the code in a span of sql. It returns the zero fault if there is none.
func faultOfFlow(sql []byte, span parse.Span, client Client) fault {
	mode := client.Mode
	if slices.ContainsFunc(parse.Comments(sql, mode), func(c parse.Comment) bool { return c.IsExecutable }) {
		return unreadable
	}
	code := parse.Lexemes(sql, mode).Within(span)
	mayLog := code.Has(loggedVerbs...)
	if mayLog && hasSettingHint(sql, mode) {
		return settingHint
	}
	// A server logs a variable in DDL as NAME_CONST('name', value), and does not escape the name.
	breaksString := func(x parse.Lexeme) bool { return strings.ContainsAny(x.Name, `'\`) }
	if mayLog && slices.ContainsFunc(parse.Lexemes(sql, mode), breaksString) {
		return quoteInName
	}
	mayRegenerateWrongly := mode.NoBackslashEscapes || code.Has("SECONDARY_ENGINE")
	mayMisreadDDL := mayLog && (mayNameSetting(code) || mayRegenerateWrongly)
	mayDefineCode := code.Has("CREATE", "ALTER") && code.Has("EVENT", "TRIGGER", "PROCEDURE", "FUNCTION")
	if !code.Has(dynamicVerbs...) && !mayMisreadDDL && !mayDefineCode {
		return fault{}
	}
	outline, err := program.OutlineOf(sql[span.Start:span.End], mode)
	if err != nil {
		return unreadable
	}
	w := walker{
		mode: mode, isUTF8: client.IsUTF8, steps: new(0), facts: facts{steady: true}, kept: facts{},
		hasAliases: slices.ContainsFunc(code, func(x parse.Lexeme) bool { return !isASCII(x.Name) }),
	}
	w.statement(outline.Body)
	return w.fault
}

// mayNameSetting is true if code assigns sql_mode or the client's character set, and rarely else.
func mayNameSetting(code parse.Cursor) bool {
	for i, x := range code {
		name := strings.ToLower(x.Name + x.Value)
		mayBeSetting := strings.Contains(name, "sql_mode") || strings.Contains(name, "character_set_client") ||
			!isASCII(name)
		// A string can be the name of a variable too.
		isAssigned := code[i+1:].Is("=", ":=")
		startsItem := slices.Contains([]string{"SET", ","}, code.At(i-1).Word)
		isSetNames := startsItem && code[i:].Is("NAMES", "CHARSET", "CHARACTER", "CHAR")
		if isAssigned && mayBeSetting || isSetNames {
			return true
		}
	}
	return false
}

// fault is a reason to refuse a statement, in the parts of its message.
type fault struct{ what, remedy string }

// err returns nil for the zero fault.
func (f fault) err() error {
	if f == (fault{}) {
		return nil
	}
	return errcode.New(errcode.MisreadByReplicas, f.what, f.remedy)
}

var (
	unreadable = fault{
		"dynamic SQL or DDL that the gateway cannot follow",
		"move those statements into a simpler procedure",
	}
	nestedCode   = fault{"the definition of other code", "send that as a statement of its own"}
	staleExecute = fault{
		"an EXECUTE that may run another procedure's statement",
		"put the PREPARE directly before it, and no CALL or EXECUTE into a CONTINUE handler",
	}
	unknownText = fault{
		"dynamic SQL that may be unknown DDL",
		"start the text with a literal, as in CONCAT('SELECT ', ...), or write DDL as one literal",
	}
	changedSettings = fault{
		"DDL, SAVEPOINT or dynamic SQL after a change of sql_mode or the character set",
		"create the code under those settings instead",
	}
	quoteInName     = fault{"DDL and a name that has a quote or a backslash", "choose another name"}
	statementMode   = fault{"SET STATEMENT sql_mode for this statement", "use SET SESSION sql_mode before it"}
	nestedComment   = fault{"DDL with /*/ after the start of a versioned comment", "remove the versioned comment"}
	settingHint     = fault{"the hint SET_VAR together with DDL", "use SET SESSION instead"}
	secondaryEngine = fault{"a SECONDARY_ENGINE in quotes", "remove the quotes"}
	regeneratedDDL  = fault{
		"CREATE TABLE ... LIKE or SELECT under the sql_mode NO_BACKSLASH_ESCAPES",
		"turn that mode off for the statement",
	}
	regeneratedCharset = fault{
		"CREATE TABLE ... LIKE or SELECT in another character set than UTF-8", "run SET NAMES utf8mb4 first",
	}
	regeneratedName = fault{
		"a name of a view or a routine that is neither ASCII nor UTF-8", "run SET NAMES utf8mb4 first",
	}
	mixedCharsets = fault{
		"a name or a comment of stored code that is neither ASCII nor UTF-8", "run SET NAMES utf8mb4 first",
	}
	joinedTokens  = fault{"DDL that has other tokens without its versioned comments", "remove their marks"}
	copiedComment = fault{"DROP with /*! in a comment or a name", "remove those characters"}
	unplainDDL    = fault{
		"DDL that has a backslash, or a name with other characters than ASCII letters, digits and _$-.%",
		"send that DDL as a statement of its own",
	}
	variableInDDL = fault{
		"DDL that may use a variable outside its query", "use a literal, or send that DDL as a statement of its own",
	}
	unescapedText = fault{
		"a table's definition with a name or a literal that MariaDB does not escape",
		"remove introducers such as _utf8mb4, and use no quoted name for a variable or directly after =",
	}
	fileName       = fault{"a name that starts with #mysql50#", "choose another name"}
	regeneratedKey = fault{"a foreign key in CREATE TABLE ... SELECT", "add it with ALTER TABLE"}
	unescapedQuery = fault{"a view with a WITH clause whose name needs quotes", "choose another name"}
	unescapedName  = fault{
		"a table, column or key with a backtick or a double quote in its name",
		"choose another name, or grant SHARD_ADMIN",
	}
	defaultRole   = fault{"SET DEFAULT ROLE", "send it as a statement of its own"}
	unquotedSpace = fault{
		"an event with an unquoted byte that is white space in some character sets",
		"put backticks around names outside ASCII",
	}
)

// loggedVerbs start the statements that servers log as text, and that can have strings or names.
var loggedVerbs = []string{
	"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "FLUSH", "GRANT", "REVOKE",
	"SAVEPOINT",
}

var dynamicVerbs = []string{"PREPARE", "EXECUTE"}

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
}

// prefixChangesSettings reports whether a SET STATEMENT before stmt may assign sql_mode.
func prefixChangesSettings(stmt parse.Statement) bool {
	set, ok := stmt.(*parse.SetStmt)
	if !ok || set.Body == nil {
		return false
	}
	return slices.ContainsFunc(set.Items, assignsSetting) || prefixChangesSettings(set.Body)
}

// assignsSetting reports whether an item of SET may change how a server reads text. Servers ignore
// accents and trailing spaces in the name of a variable.
func assignsSetting(item parse.SetItem) bool {
	name := strings.ToLower(item.Var.Name)
	isSetting := name == "sql_mode" || name == "character_set_client" || !isPlainName(name)
	return item.Var.System && isSetting
}

// isPlainName reports whether a name in lower case is the only spelling of itself.
func isPlainName(name string) bool {
	return strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_$") == ""
}
