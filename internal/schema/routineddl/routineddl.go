// Package routineddl creates, alters and drops the routines of users on MariaDB.
//
// MariaDB calls functions while it parses some DDL, and while it creates or describes a view. With
// SQL SECURITY INVOKER, a function then has the privileges of a gateway, an agent or a replica's
// applier, so no such function may exist. Dynamic SQL could create one without a gateway seeing it.
// The server accounts of users therefore lack CREATE ROUTINE and ALTER ROUTINE. Their statements go
// through Procedure instead, which requires a proof that Call has checked them. MySQL needs none of
// this. See docs/design/privileges.md.
package routineddl

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Withheld has the privileges that only the definer of Procedure has on the servers.
const Withheld = grant.CreateRoutine | grant.AlterRoutine

// Procedure runs one statement on a routine. Its definer is flavor.RoutineAccount.
const Procedure = flavor.Sidecar + ".define_routine"

// Definition returns the parameter list and body of Procedure.
//
// The procedure itself writes the verb and the DEFINER clause. Not even a gateway, which can
// compute any proof, can therefore create a routine of another account than the session's.
func Definition() string {
	const (
		signed  = "CONCAT_WS(':', HEX(db), caller_mode, caller_charset, caller_collation, rest)"
		definer = "CONCAT(' DEFINER=`', CAST(SUBSTRING_INDEX(USER(), '@', 1) AS BINARY), '`@`%` ')"
		start   = "CASE WHEN verb IN ('CREATE', 'CREATE OR REPLACE') THEN CONCAT(verb, " + definer + ") " +
			"WHEN verb IN ('ALTER', 'DROP') THEN verb END"
	)
	// A procedure starts with the settings of its creator, and restores the caller's when it ends.
	// The server parses a binary text in character_set_client, without converting it.
	return "(verb varbinary(32), rest longblob, db varbinary(256), caller_mode blob, caller_charset blob, " +
		"caller_collation blob, proof varbinary(32)) BEGIN " +
		"DECLARE statement_text longblob DEFAULT CONCAT(" + start + ", rest); " +
		"CALL " + redo.ProofProcedure + "('" + redo.RoutineStep + "', verb, " + signed + ", proof); " +
		"EXECUTE IMMEDIATE CONCAT('USE `', REPLACE(db, '`', '``'), '`'); " +
		"SET SESSION character_set_client = caller_charset, SESSION collation_connection = caller_collation, " +
		"SESSION sql_mode = caller_mode; " +
		"EXECUTE IMMEDIATE statement_text; END"
}

// Header returns the start of a statement that needs one of the Withheld privileges, or else nil.
func Header(sql []byte, mode parse.Mode) *parse.DDLStmt {
	if !mode.MariaDB {
		return nil
	}
	x := parse.ParseHeader(sql, mode)
	if x == nil || !slices.Contains([]string{"PROCEDURE", "FUNCTION", "PACKAGE"}, x.Object) {
		return nil
	}
	return x
}

// Needs returns the privileges that a result of Header needs on its database.
func Needs(x *parse.DDLStmt) grant.Privilege {
	switch {
	case x.Verb != "CREATE":
		return grant.AlterRoutine
	case x.OrReplace:
		return grant.CreateRoutine | grant.AlterRoutine
	}
	return grant.CreateRoutine
}

// Check refuses a statement that may give a function SQL SECURITY INVOKER on MariaDB.
//
// It searches the bytes for the two keywords, and so also refuses a function that has both only in
// its comments, strings or names. The text can come from an import, in a character set or an
// sql_mode in which the lexer would take the keywords for a part of a string. No such setting can
// hide them from this search.
func Check(sql []byte, mode parse.Mode) error {
	x := Header(sql, mode)
	if x == nil || x.Object == "PROCEDURE" {
		return nil
	}
	upper := bytes.ToUpper(sql)
	if bytes.Contains(upper, []byte("SECURITY")) && bytes.Contains(upper, []byte("INVOKER")) {
		return errcode.New(errcode.Unsupported, "a function with SQL SECURITY INVOKER on MariaDB",
			"use SQL SECURITY DEFINER, and remove the word INVOKER from the function's text")
	}
	return nil
}

// session has the settings that decide what a text means.
type session struct {
	database, sqlMode, charset, collation string
	mode                                  parse.Mode
}

// Call returns the statement that runs sql on conn, which belongs to a user's account. That is sql
// itself unless it changes a routine in the connection's default database on MariaDB.
//
// The caller must have checked that the user has the Needs of sql in that database, with sql read
// in checkedIn. checkedIn is nil for an administrator's statement. key is the redo.Key of the
// gateways' password.
func Call(ctx context.Context, conn *client.Conn, key []byte, sql string, checkedIn *parse.Mode) (string, error) {
	text := []byte(sql)
	if !mayChangeRoutine(text, ddl.ModeOf("", conn.ServerVersion())) {
		return sql, nil
	}
	// The casts prevent conversions, and the LIMIT overrides sql_select_limit.
	_, rows, err := conn.QueryAll(ctx, "SELECT CAST(DATABASE() AS BINARY), CAST(@@session.sql_mode AS BINARY), "+
		"CAST(@@session.character_set_client AS BINARY), CAST(@@session.collation_connection AS BINARY) LIMIT 1")
	if err != nil {
		return "", err
	}
	s := session{
		database: rows[0][0].String(), sqlMode: rows[0][1].String(), charset: rows[0][2].String(),
		collation: rows[0][3].String(),
	}
	s.mode = ddl.ModeOf(s.sqlMode, conn.ServerVersion())
	s.mode.Space = parse.SpaceOf(s.charset)
	verb, rest, err := s.divide(text, checkedIn)
	if err != nil || verb == "" {
		return sql, err
	}
	signed := fmt.Sprintf("%X:%s:%s:%s:%s", s.database, s.sqlMode, s.charset, s.collation, rest)
	proof := redo.Proof(key, conn.ConnectionID(), redo.RoutineStep, verb, signed)
	return fmt.Sprintf("CALL %s(x'%x', x'%x', x'%x', x'%x', x'%x', x'%x', x'%x')", Procedure, verb, rest, s.database,
		s.sqlMode, s.charset, s.collation, proof), nil
}

// mayChangeRoutine spares other statements the query for the session's settings. It reads only
// their start, which is the same in every sql_mode. The server denies a statement that it misses.
func mayChangeRoutine(sql []byte, mode parse.Mode) bool {
	if !mode.MariaDB {
		return false
	}
	const maxWords = 10 // CREATE OR REPLACE DEFINER = CURRENT_USER ( ) AGGREGATE FUNCTION
	tokens := parse.Lexemes(sql, mode)
	start := tokens[:min(len(tokens), maxWords)]
	return start.Is("CREATE", "ALTER", "DROP") && start.Has("PROCEDURE", "FUNCTION", "PACKAGE")
}

// divide checks a statement, and returns the first two arguments of Procedure. verb is empty if the
// statement is not for the procedure. The server then checks it against the user's own account.
func (s session) divide(sql []byte, checkedIn *parse.Mode) (verb string, rest []byte, _ error) {
	x := Header(sql, s.mode)
	if x == nil || s.database == "" {
		return "", nil, nil
	}
	// Gateways refuse these settings, but dynamic SQL can make them. The server could then find
	// another name in the text than the lexer does.
	if clientcharset.Check(s.charset) != nil || slices.Contains(strings.Split(s.sqlMode, ","), "MSSQL") {
		return "", nil, nil
	}
	// The caller's check of the privileges covers only the default database.
	isElsewhere := x.Name.Schema.Name != "" && x.Name.Schema.Name != s.database
	namesDefiner := x.Definer != nil && !x.Definer.CurrentUser
	if isElsewhere || namesDefiner {
		return "", nil, nil
	}
	if checkedIn != nil && !hasSameNeeds(x, Header(sql, *checkedIn)) {
		return "", nil, nil
	}
	// What the parser takes for the whole name must not be a qualifier for the server.
	tokens := parse.Lexemes(sql, s.mode)
	afterName := tokens.Within(parse.Span{Start: x.Name.End, End: len(sql)})
	isUnreadable := afterName.Empty() && !parse.Tokenizes(sql, s.mode)
	if isUnreadable || bytes.HasPrefix(afterName.At(0).Text(sql), []byte(".")) {
		return "", nil, nil
	}
	if err := Check(sql, s.mode); err != nil {
		return "", nil, err
	}

	// The tokens are removed one by one, because each can be in a versioned comment of its own.
	verb = x.Verb
	removed := tokens[:1]
	if x.Verb == "CREATE" && tokens[1:].Starts("OR", "REPLACE") {
		verb = "CREATE OR REPLACE"
		removed = tokens[:3]
	}
	if x.Definer != nil {
		removed = slices.Concat(removed, tokens.Within(x.Definer.Span))
	}
	rest = bytes.Clone(sql)
	for _, token := range removed {
		copy(rest[token.Start:token.End], strings.Repeat(" ", token.End-token.Start))
	}
	// An ordinary ALTER or DROP then reaches the binlog with the client's text.
	if tokens[0].Start == 0 {
		rest = rest[tokens[0].End:]
	}
	return verb, rest, nil
}

// hasSameNeeds reports whether two readings of a statement need the same privileges on the same
// database. They can differ in which versioned comments they execute. other may be nil.
func hasSameNeeds(x, other *parse.DDLStmt) bool {
	return other != nil && Needs(other) == Needs(x) && other.Name.Schema.Name == x.Name.Schema.Name
}
