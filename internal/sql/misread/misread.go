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
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// UnsafeMode is a flag of MariaDB's sql_mode that no session may have.
const UnsafeMode = "IGNORE_BAD_TABLE_OPTIONS"

// Check refuses a client's statement that replicas could misread, at once or when its code runs. It
// does not follow that code; see CheckCode. tree was parsed from sql. The error is
// errcode.MisreadByReplicas.
func Check(tree parse.Statement, sql []byte, mode parse.Mode) error {
	found := faultOfStatement(tree, sql, mode)
	if found == (fault{}) {
		return nil
	}
	return errcode.New(errcode.MisreadByReplicas, found.what, found.remedy)
}

// earlyEnd matches a comment within a versioned one that starts with /*/. A server that skips the
// outer comment logs the inner start as (*/, which ends the outer one for the replica.
var earlyEnd = regexp.MustCompile(`(?s)/\*M?!.*/\*/`)

func faultOfStatement(tree parse.Statement, sql []byte, mode parse.Mode) fault {
	body := props.Body(tree)
	x, isDDL := body.(*parse.DDLStmt)
	_, isOther := body.(*parse.OtherStmt) // such as FLUSH or a compound statement
	switch {
	case !isDDL && !isOther:
	case prefixChangesSettings(tree):
		return statementMode
	case earlyEnd.Match(sql):
		return nestedComment
	case !isDDL:
	case isRegenerated(x) && mode.NoBackslashEscapes:
		return regeneratedDDL
	case isRegenerated(x) && parse.Lexemes(sql, mode).Has("SECONDARY_ENGINE"): // it loses its quotes
		return secondaryEngine
	case (!definesCode(x) || x.Object == "VIEW") && hasSettingHint(sql, mode):
		return settingHint
	case !definesCode(x):
	case mayJoinTokens(sql, mode):
		return joinedTokens
	case x.Object == "EVENT" && dependsOnSpace(parse.Lexemes(sql, mode).Within(x.Stored.Body), sql, mode):
		return unquotedSpace
	}
	return fault{}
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

// CheckCode refuses a compound statement, or the definition of a routine, a trigger or an event,
// unless each statement that its code can log is parsed under the settings with which it runs. The
// result does not depend on the code that it calls. CheckCode accepts all other statements. tree
// was parsed from sql. The error is errcode.MisreadByReplicas.
func CheckCode(tree parse.Statement, sql []byte, mode parse.Mode) error {
	span, hasCode := codeOf(props.Body(tree))
	if !hasCode {
		return nil
	}
	found := findFault(sql, span, mode)
	if found == (fault{}) {
		return nil
	}
	return errcode.New(errcode.MisreadByReplicas, "stored code with "+found.what, found.remedy+", or grant SHARD_ADMIN")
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

// recentComment matches the start of a comment that only some supported servers execute.
var recentComment = regexp.MustCompile(`/\*M?!(?:507|50[89]|5[1-9]\d|[6-9]\d\d|\d{4})\d\d`)

// findFault examines the code in a span of sql. It returns the zero fault if there is none.
func findFault(sql []byte, span parse.Span, mode parse.Mode) fault {
	code := parse.Lexemes(sql, mode).Within(span)
	has, mayChangeSettings := code.Has, mayNameSetting(code)
	dependsOnVersion := recentComment.Match(sql)
	if dependsOnVersion { // the server's tokens may be others, so any bytes count
		upper := string(bytes.ToUpper(sql))
		has = func(words ...string) bool {
			return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(upper, word) })
		}
		mayChangeSettings = has("SET")
	}
	mayLog := has(loggedVerbs...)
	if mayLog && hasSettingHint(sql, mode) {
		return settingHint
	}
	// A server logs a variable in DDL as NAME_CONST('name', value), and does not escape the name.
	breaksString := func(x parse.Lexeme) bool { return strings.ContainsAny(x.Name, `'\`) }
	if mayLog && slices.ContainsFunc(parse.Lexemes(sql, mode), breaksString) {
		return quoteInName
	}
	mayRegenerateWrongly := mode.NoBackslashEscapes || has("SECONDARY_ENGINE")
	mayMisreadDDL := mayLog && (mayChangeSettings || mayRegenerateWrongly)
	mayDefineCode := code.Has("CREATE", "ALTER") && code.Has("EVENT", "TRIGGER", "PROCEDURE", "FUNCTION")
	if !has(dynamicVerbs...) && !mayMisreadDDL && !mayDefineCode {
		return fault{}
	}
	// The span can start or end inside an executable comment, so the text is rebuilt from tokens.
	outline, err := program.OutlineOf([]byte(code.Text(sql)), mode)
	if err != nil || dependsOnVersion {
		return unreadable
	}
	w := walker{
		mode: mode, steps: new(0), facts: facts{steady: true}, kept: facts{},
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

var (
	unreadable = fault{
		"dynamic SQL or DDL that the gateway cannot follow",
		"move those statements into a simpler procedure without versioned comments",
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
	secondaryEngine = fault{"SECONDARY_ENGINE in CREATE TABLE ... SELECT", "add it with ALTER TABLE"}
	regeneratedDDL  = fault{
		"CREATE TABLE ... LIKE or SELECT under the sql_mode NO_BACKSLASH_ESCAPES",
		"turn that mode off for the statement",
	}
	joinedTokens = fault{
		"a definition in which the marks of a versioned comment are all that separates two tokens",
		"put spaces around the comment",
	}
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
