// Package ddlnote defines what Pelorus writes into a shard's binlog about a DDL statement, so that
// a merged binlog can show the statement once, or not at all. See docs/design/merged-binlog.md.
//
// A note is a comment at the end of the statement. Servers generate the logged text of DROP TABLE,
// CREATE TABLE ... SELECT, views and stored code anew, without comments. For those, and for all
// statements of a session, a mark in the session's settings gives the Scope.
package ddlnote

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"strconv"
	"strings"
)

// Scope says which shards run a statement, and which of them have rows that it affects. The values
// are stored in binlogs.
type Scope uint8

// The scopes.
const (
	// Unknown is the scope of a statement with neither a note nor a mark.
	Unknown Scope = iota
	// Hidden statements are Pelorus' own work, and change nothing that clients see.
	Hidden
	// Alone means that no other shard runs the statement.
	Alone
	// Shared means that all shards run it, and any may have rows.
	Shared
	// Home and Copy mean that all shards run it, and only the one that says Home has rows.
	Home
	Copy
)

// ScopeOf returns Alone or Shared, for a statement on that many shards.
func ScopeOf(shards int) Scope {
	if shards > 1 {
		return Shared
	}
	return Alone
}

// markBase plus a Scope is the mark's value of auto_increment_offset. Servers log that variable
// with each statement, and setting it needs no privilege. They ignore an offset above
// auto_increment_increment, so no application has a use for these values.
const markBase = 65520

// Mark returns an assignment for a SET statement that gives a session's statements the scope.
func (s Scope) Mark() string {
	return "SESSION auto_increment_offset = " + strconv.Itoa(markBase+int(s))
}

// HideSQL returns a statement that keeps all further DDL of a session out of merged binlogs, except
// for statements with a note.
func HideSQL() string { return "SET SESSION auto_increment_increment = 1, " + Hidden.Mark() }

// FromMark returns the scope of a statement that was logged with an auto_increment_offset.
func FromMark(offset uint16) Scope {
	if offset < markBase || offset > markBase+uint16(Copy) {
		return Unknown
	}
	return Scope(offset - markBase)
}

// Note describes the statement that it follows. Binlogs have it as JSON, so fields may be added
// but not renamed.
type Note struct {
	Scope Scope `json:"scope"`
	// ID is the same on all shards, and in a repetition after a failure.
	ID string `json:"id,omitempty"`
	// Stamp, if set, is a time in microseconds since 1970. The statement then follows what other
	// shards have committed earlier.
	Stamp int64 `json:"stamp,omitempty"`
	// Subject is set if the logged statement is not itself the change. The log then has only SQL,
	// which may be empty.
	Subject *Subject `json:"subject,omitempty"`
	// SQL replaces the logged text, and Database its default database. Both have the names that
	// clients use. SQL is in the character set and sql_mode of the logged statement.
	SQL      [][]byte `json:"sql,omitempty"`
	Database string   `json:"database,omitempty"`
	// TimeZone is the time_zone for SQL, if the logged statement may lack it.
	TimeZone string `json:"time_zone,omitempty"`
	// Stop, if set, says why no statement gives a replica the same rows. Replicas stop there.
	Stop string `json:"stop,omitempty"`
}

// Subject is a table by the name of its database on the servers. Without Table, it is the database.
type Subject struct {
	Database string `json:"database"`
	Table    string `json:"table,omitempty"`
}

// Gateways refuse any statement with "_pelorus" outside a string, so no client can write a note.
// The line break ends a comment that the statement may end with.
const opening, closing = "\n/* _pelorus:note ", " */"

// Comment returns the text to append to a statement, which must not end with a semicolon.
func (n Note) Comment() string {
	encoded, _ := json.Marshal(n) // cannot fail
	// This alphabet has no slash, and so cannot end the comment.
	return opening + base64.RawURLEncoding.EncodeToString(encoded) + closing
}

// Carrier returns a statement that only writes the note into the binlog. It locks no table, and all
// other readers ignore it. database is a name on the server, as SQL.
func (n Note) Carrier(database string) string {
	// The first comment is a move.RelatedComment.
	return "/* pelorus:related note */ DROP PROCEDURE IF EXISTS " + database + "._pelorus_note" + n.Comment()
}

// Cut divides a logged text into the statement and a result of Comment, which may be "".
func Cut(text string) (statement, comment string) {
	if !strings.HasSuffix(text, closing) {
		return text, ""
	}
	// A quote after the opening shows that it is part of a string.
	at := strings.LastIndex(text, opening)
	if at < 0 || strings.ContainsAny(text[at:], "'\"`") {
		return text, ""
	}
	return text[:at], text[at:]
}

// Parse is the inverse of Comment. It returns the zero Note for any other text.
func Parse(comment string) Note {
	encoded := strings.TrimSuffix(strings.TrimPrefix(comment, opening), closing)
	decoded, err := base64.RawURLEncoding.DecodeString(encoded)
	var n Note
	if err != nil || json.Unmarshal(decoded, &n) != nil || n.Scope > Copy {
		return Note{}
	}
	return n
}

// SubjectOf returns the subject of a statement's note, or nil. It allocates nothing for a statement
// without a note.
func SubjectOf(statement []byte) *Subject {
	const maxBytes = 1024 // of a note that has only a subject
	end := statement[max(0, len(statement)-maxBytes):]
	if !bytes.Contains(end, []byte(opening)) {
		return nil
	}
	_, comment := Cut(string(end))
	return Parse(comment).Subject
}
