// Package misread finds statements that a replica could read differently from its primary.
//
// A server logs DDL as text, with the sql_mode and character set that the session has when the
// statement runs. It may have parsed the text earlier, under other settings. What the primary took
// for part of a string can then be code for the replica, whose applier checks no privileges:
//
//	SET STATEMENT sql_mode = NO_BACKSLASH_ESCAPES FOR
//	  CREATE TABLE mine (a INT) COMMENT '\' SELECT * FROM other.secret -- '
//
// See docs/design/privileges.md.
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

// CheckPrefix refuses MariaDB's SET STATEMENT sql_mode for a statement whose logged text depends on
// the mode. tree was parsed from sql. The error is errcode.MisreadByReplicas.
func CheckPrefix(tree parse.Statement, sql []byte, mode parse.Mode) error {
	if !prefixChangesSettings(tree) || props.IsRowStatement(props.Body(tree)) {
		return nil
	}
	// New stored code is kept with the statement's mode, but CheckCode reads it in the session's.
	if bytes.ContainsRune(sql, '\\') || parse.Lexemes(sql, mode).Has(dynamicVerbs...) {
		return errcode.New(errcode.MisreadByReplicas,
			"SET STATEMENT sql_mode for a statement with a backslash or dynamic SQL",
			"use SET SESSION sql_mode before the statement")
	}
	return nil
}

// CheckCode refuses a compound statement, or the definition of a procedure, a package or an event,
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

// codeOf returns the part of a statement that can run DDL or dynamic SQL later. Servers allow
// neither in a view, a function or a trigger.
func codeOf(stmt parse.Statement) (_ parse.Span, hasCode bool) {
	x, isDDL := stmt.(*parse.DDLStmt)
	switch {
	case !isDDL:
		return stmt.Range(), props.IsCompound(stmt)
	case x.Stored == nil:
		return x.Range(), strings.HasPrefix(x.Object, "PACKAGE")
	}
	return x.Stored.Body, x.Object == "PROCEDURE" || x.Object == "EVENT"
}

// recentComment matches the start of a comment that only some supported servers execute.
var recentComment = regexp.MustCompile(`/\*M?!(?:507|50[89]|5[1-9]\d|[6-9]\d\d|\d{4})\d\d`)

// findFault examines the code in a span of sql. It returns the zero fault if there is none.
func findFault(sql []byte, span parse.Span, mode parse.Mode) fault {
	code := parse.Lexemes(sql, mode).Within(span)
	// The white space of one character set can be part of a name in another.
	hasOwnSpace := mode.Space != 0 && bytes.IndexByte(sql, mode.Space) >= 0
	has, mayBeAmbiguous := code.Has, hasOwnSpace || isAmbiguous(code, sql)
	dependsOnVersion := recentComment.Match(sql)
	if dependsOnVersion { // the server's tokens may be others, so any bytes count
		upper := string(bytes.ToUpper(sql))
		has = func(words ...string) bool {
			return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(upper, word) })
		}
		mayBeAmbiguous = strings.Contains(upper, `\`) || !isASCII(string(sql))
	}
	mayMisreadDDL := mayBeAmbiguous && has(loggedVerbs...) && has("SET")
	if !has(dynamicVerbs...) && !mayMisreadDDL {
		return fault{}
	}
	// The span can start or end inside an executable comment, so the text is rebuilt from tokens.
	outline, err := program.OutlineOf([]byte(code.Text(sql)), mode)
	if err != nil || dependsOnVersion {
		return unreadable
	}
	w := walker{mode: mode, hasOwnSpace: hasOwnSpace, steps: new(0), facts: facts{steady: true}, kept: facts{}}
	w.statement(outline.Body)
	return w.fault
}

// fault is a reason to refuse code, in the parts of its message.
type fault struct{ what, remedy string }

var (
	unreadable = fault{
		"dynamic SQL or escaped DDL in a body that the gateway cannot follow",
		"move those statements into a simpler procedure without versioned comments",
	}
	staleExecute = fault{
		"an EXECUTE whose PREPARE may have had another sql_mode or character set",
		"put the PREPARE directly before the EXECUTE, and no CALL, EXECUTE or SET sql_mode into a CONTINUE handler",
	}
	unknownText = fault{
		"dynamic SQL on MariaDB whose first words the gateway cannot see or does not allow",
		"start the text with a literal, as in PREPARE s FROM CONCAT('ALTER TABLE ', ...)",
	}
	ambiguousDDL = fault{
		"DDL that has a backslash or a name outside ASCII, and may run after a change of sql_mode or character set",
		"run that DDL before any EXECUTE or such SET, or in a procedure of its own",
	}
)

// loggedVerbs start the statements that servers log as text, and that can have strings or names.
var loggedVerbs = []string{
	"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "FLUSH", "GRANT", "REVOKE",
}

var dynamicVerbs = []string{"PREPARE", "EXECUTE"}

// isAmbiguous reports whether another sql_mode or character set could split src into other tokens.
// In sets such as gbk, a backslash or a backtick can be the second byte of a character. A quotation
// mark cannot, so strings may have any other bytes.
func isAmbiguous(tokens parse.Cursor, src []byte) bool {
	return slices.ContainsFunc(tokens, func(x parse.Lexeme) bool {
		text := string(x.Text(src))
		return strings.Contains(text, `\`) || x.Kind != parse.LexString && !isASCII(text)
	})
}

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
// accents in the name of a variable.
func assignsSetting(item parse.SetItem) bool {
	name := strings.ToLower(item.Var.Name)
	isSetting := name == "sql_mode" || name == "character_set_client" || !isASCII(name)
	return item.Var.System && isSetting
}
