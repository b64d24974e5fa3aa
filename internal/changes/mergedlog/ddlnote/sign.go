package ddlnote

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file signs the statements of Pelorus' own sessions. Their callers put the comments in front,
// where no text of a client can be, and the connection adds the proof.

// Sign makes conn.Exec seal each statement that starts with a comment of Pelorus, such as a result
// of Note.On. It ends the effect of Hide. The connection must be one of Pelorus' own accounts, and
// must never get a statement whose start a client has chosen.
func Sign(conn *client.Conn) { conn.Intercept(ownSession{conn: conn}.exec) }

// Hide is like Sign, and also keeps all DDL without a note out of merged binlogs.
func Hide(conn *client.Conn) { conn.Intercept(ownSession{conn: conn, hides: true}.exec) }

// requestPrefix starts the comment in which Note.On passes a note to the connection.
const requestPrefix = ownPrefix + "note "

// On returns sql with the note, for a connection that Sign or Hide has prepared.
func (n Note) On(sql string) string { return requestPrefix + n.encode() + " */ " + sql }

// Carrier is like On for a statement that only writes the note into the binlog. It locks no table,
// and all other readers ignore it. database is a name on the server, as SQL.
func (n Note) Carrier(database string) string {
	// The comment is a marker.RelatedComment.
	return n.On(ownPrefix + "related note */ DROP PROCEDURE IF EXISTS " + database + "._pelorus_note")
}

// SessionOf returns the Session that signs for a connection with the given key.
func SessionOf(conn *client.Conn, key *marker.Key) Session {
	// The server reports this mode with each response. ANSI_QUOTES would matter only for a name in
	// double quotes that has a backslash.
	mode := ddl.ModeOf("", conn.ServerVersion())
	mode.NoBackslashEscapes = conn.Status()&wire.StatusNoBackslashEscapes != 0
	return Session{Key: key, Thread: conn.ConnectionID(), Mode: mode}
}

type ownSession struct {
	conn  *client.Conn
	hides bool
}

// exec is a client.Interceptor.
func (s ownSession) exec(ctx context.Context, sql string, send client.ExecFunc) (wire.OK, error) {
	hasComment := strings.HasPrefix(sql, ownPrefix)
	if !hasComment && (!s.hides || !startsLikeDDL(sql)) {
		return send(ctx, sql)
	}
	var note Note
	if request, hasNote := strings.CutPrefix(sql, requestPrefix); hasNote {
		encoded, rest, _ := strings.Cut(request, " */ ")
		note = decode(encoded)
		sql = rest
	}
	if s.hides {
		note.Scope = cmp.Or(note.Scope, Hidden)
	}
	session := SessionOf(s.conn, marker.KeyOf(s.conn.Password()))
	x := parseDDL([]byte(sql), session.Mode)
	losesComments := x != nil && !KeepsComments(x)
	// A server would store a comment at the end of a definition as a part of its body.
	if !losesComments || strings.HasPrefix(sql, ownPrefix) {
		sql = session.Seal(sql, note)
	}
	if !losesComments || note.Scope == Unknown {
		return send(ctx, sql)
	}

	if _, err := send(ctx, "SET "+session.Mark(note.Scope, x)); err != nil {
		return wire.OK{}, err
	}
	ok, err := send(ctx, sql)
	if _, resetErr := send(ctx, "SET "+resetMark); resetErr != nil {
		// With the mark's increment, an insert would advance a table's counter by thousands.
		_ = s.conn.Close()
		return ok, cmp.Or(err, errors.New("restore auto_increment_increment: "+resetErr.Error()))
	}
	return ok, err
}

const resetMark = "SESSION auto_increment_increment = DEFAULT, SESSION auto_increment_offset = DEFAULT"

// startsLikeDDL reads only the start of a statement, because streams send megabytes of rows.
func startsLikeDDL(sql string) bool {
	const maxStart = 512
	tokens := parse.Lexemes([]byte(sql[:min(len(sql), maxStart)]), parse.Mode{Version: parse.AnyVersion})
	return tokens.Is("CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE") || tokens.Starts("SET", "STATEMENT")
}

// KeepsComments reports whether servers log a statement with the text that they were sent. They
// generate the text of DROP TABLE, CREATE TABLE ... SELECT, views and stored code anew.
func KeepsComments(x *parse.DDLStmt) bool {
	if x.Object == "TABLE" {
		return x.Verb != "DROP" && x.Query == nil
	}
	return slices.Contains([]string{"INDEX", "DATABASE"}, x.Object)
}

// parseDDL returns as much of a statement's tree as the parser knows, or nil if it is not DDL.
func parseDDL(src []byte, mode parse.Mode) *parse.DDLStmt {
	stmt, err := parse.Parse(src, mode)
	if err != nil {
		return parse.ParseHeader(src, mode)
	}
	return ddl.Of(stmt)
}
