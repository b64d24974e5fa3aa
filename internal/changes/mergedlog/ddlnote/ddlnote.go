// Package ddlnote defines what Pelorus writes into a shard's binlog about a DDL statement, so that
// a merged binlog can show the statement once, or not at all. See docs/design/merged-binlog.md.
//
// A statement's note is in its seal, which is a final comment that also authenticates the text
// before it. Servers generate the logged text of DROP TABLE, views and stored code anew, without
// comments. For those, a mark in the session's settings gives the Scope. Seals and marks are valid
// only for the connection that they were made for; see docs/design/markers.md.
package ddlnote

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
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
	// Now, if set, is the value of NOW() for SQL, in microseconds since 1970.
	Now int64 `json:"now,omitempty"`
	// Stop, if set, says why no statement gives a replica the same rows. Replicas stop there.
	Stop string `json:"stop,omitempty"`
	// Keys, if set, takes the place of SQL. The subject is then a database.
	Keys *Keys `json:"keys,omitempty"`
	// Client is set if a client has written the statement.
	Client *Client `json:"client,omitempty"`
}

// Keys changes the unique keys that consumers have on tables which streams fill.
type Keys struct {
	// Relaxed is true if the statements replace those keys with plain indexes, and false if they
	// bring them back. The log omits a statement whose table is in that state already.
	Relaxed bool `json:"relaxed,omitempty"`
	// SQL has an ALTER TABLE statement by table name. It is empty for a table without such keys.
	SQL map[string]string `json:"sql"`
}

// Subject is a table by the name of its database on the servers. Without Table, it is the database.
type Subject struct {
	Database string `json:"database"`
	Table    string `json:"table,omitempty"`
}

// Client describes the session of a client's statement.
type Client struct {
	// Database is its default database on the server. The same text would change other tables in
	// another one.
	Database []byte `json:"database"`
}

// IsZero reports whether the note says nothing.
func (n Note) IsZero() bool { return n.Scope == Unknown && n.Subject == nil }

// JSON returns the note for FromJSON.
func (n Note) JSON() []byte {
	encoded, _ := json.Marshal(n) // cannot fail
	return encoded
}

// FromJSON is the inverse of JSON. It returns the zero Note for any other text.
func FromJSON(encoded []byte) Note {
	var n Note
	if json.Unmarshal(encoded, &n) != nil || n.Scope > Copy {
		return Note{}
	}
	return n
}

// encode returns the note in an alphabet that has no slash, and so cannot end a comment.
func (n Note) encode() string { return base64.RawURLEncoding.EncodeToString(n.JSON()) }

func decode(encoded string) Note {
	decoded, _ := base64.RawURLEncoding.DecodeString(encoded) // FromJSON rejects a part
	return FromJSON(decoded)
}

const (
	// ownPrefix starts all comments that Pelorus puts before a statement for the readers of the
	// binlog, such as marker.RelatedComment.
	ownPrefix = "/* pelorus:"
	// A seal is opening, the encoded note, a space, the tag and closing. The line break ends a
	// comment that the statement may end with.
	opening, closing = "\n/* _pelorus:note ", " */"
)

// Session signs the statements of one connection to a server.
type Session struct {
	Key *marker.Key
	// Thread is the server's ID of the connection, which it logs with each DDL statement.
	Thread uint32
	// Mode is that in which the server reads the statements.
	Mode parse.Mode
}

// Seal returns a statement with a note. sql must not end with a semicolon.
func (s Session) Seal(sql string, n Note) string {
	encoded, thread := n.encode(), s.Thread
	// A server logs no connection ID with the text before row events.
	if n.describesRows() {
		thread = 0
	}
	tag := s.Key.Sign(digestOfSeal(thread, marker.ToSign([]byte(sql), s.Mode), []byte(encoded)))
	return sql + opening + encoded + " " + string(tag.Append(nil)) + closing
}

// describesRows reports whether the note only names the table that the rows of an INSERT are for.
func (n Note) describesRows() bool { return n.Scope == Unknown && n.Subject != nil }

func digestOfSeal(thread uint32, signed, encoded []byte) marker.Digest {
	return marker.Sum("seal", binary.BigEndian.AppendUint32(nil, thread), signed, encoded)
}

// unseal returns a logged text without its seal, and the note. isSealed is false unless one of the
// keys has signed the text for the connection.
func unseal(keys marker.Keyring, thread uint32, logged []byte) (sql []byte, _ Note, isSealed bool) {
	body, isClosed := bytes.CutSuffix(logged, []byte(closing))
	if !isClosed {
		return logged, Note{}, false
	}
	at := bytes.LastIndex(body, []byte(opening))
	if at < 0 {
		return logged, Note{}, false
	}
	encoded, tag, _ := bytes.Cut(body[at+len(opening):], []byte(" "))
	if !marker.Verify(keys, digestOfSeal(thread, marker.Signed(body[:at]), encoded), tag) {
		return logged, Note{}, false
	}
	return body[:at], decode(string(encoded)), true
}

// Mark returns the assignments for a SET statement that give the scope to x, a statement whose
// comments the servers do not log. The caller must restore both variables right after x, which
// must insert no rows.
//
// Servers log auto_increment_increment and auto_increment_offset with each statement, and setting
// them needs no privilege. Together they hold 32 bits of a tag. Each guess costs a client one
// logged DDL statement.
func (s Session) Mark(scope Scope, x *parse.DDLStmt) string {
	increment, offset := markValues(s.Key, digestOfMark(s.Thread, scope, x))
	return fmt.Sprintf("SESSION auto_increment_increment = %d, SESSION auto_increment_offset = %d", increment, offset)
}

func markValues(key *marker.Key, d marker.Digest) (increment, offset uint16) {
	tag := key.Sign(d)
	// A server accepts no 0, and logs neither variable if both are 1.
	return max(binary.BigEndian.Uint16(tag[:]), 2), max(binary.BigEndian.Uint16(tag[2:]), 1)
}

func digestOfMark(thread uint32, scope Scope, x *parse.DDLStmt) marker.Digest {
	head := append(binary.BigEndian.AppendUint32(nil, thread), byte(scope))
	// Only Pelorus' own accounts hide statements, and no client sees their sessions.
	if scope == Hidden {
		return marker.Sum("mark", head)
	}
	// A client can see the mark of its own statement, so that must not fit any other. The server
	// may log the names in another order, case and character set.
	names := []string{asciiLetters(x.Name.Name.Name)}
	if x.Name.Name.Name == "" && len(x.Tables) > 0 {
		names = nil
		for _, t := range x.Tables {
			names = append(names, asciiLetters(t.Name.Name))
		}
	}
	return marker.Sum("mark", head, []byte(x.Verb), []byte(x.Object), []byte(slices.Min(names)))
}

// asciiLetters returns the ASCII characters of a name in lower case.
func asciiLetters(name string) string {
	return strings.ToLower(strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII {
			return -1
		}
		return r
	}, name))
}

// scopeOfMark returns the scope that a statement's settings give it, or Unknown.
func scopeOfMark(keys marker.Keyring, q *event.Query, mode parse.Mode) (found Scope) {
	if q.AutoIncrementIncrement <= 1 {
		return Unknown
	}
	candidates := []Scope{Hidden}
	x := parseDDL(q.Text, mode)
	if x != nil && !KeepsComments(x) {
		candidates = append(candidates, Alone, Shared, Home, Copy)
	}
	keys.Any(func(key *marker.Key) bool {
		for _, scope := range candidates {
			increment, offset := markValues(key, digestOfMark(q.Thread, scope, x))
			if increment == q.AutoIncrementIncrement && offset == q.AutoIncrementOffset {
				found = scope
				return true
			}
		}
		return false
	})
	return found
}

// Opened is a logged statement whose markers have been verified.
type Opened struct {
	// Text lacks a valid seal. It starts with "/* pelorus:" only if Pelorus has written that
	// comment. A client's imitation has a space before it.
	Text []byte
	// Note is zero if the statement has neither a seal nor a mark.
	Note Note
	// IsMarked is true if the session's auto_increment variables are a mark, and not its settings.
	IsMarked bool
}

// Open verifies the markers of a statement that the server has read in mode. Every reader of a
// binlog must call it before it looks for a comment of Pelorus. The result may refer to q.
func Open(keys marker.Keyring, q *event.Query, mode parse.Mode) Opened {
	text, note, isSealed := unseal(keys, q.Thread, q.Text)
	if note.Client != nil && !bytes.Equal(note.Client.Database, q.Database) {
		text, note, isSealed = q.Text, Note{}, false
	}
	out := Opened{Text: bytes.TrimSpace(text), Note: note}
	isOwnText := isSealed && note.Client == nil
	if !isOwnText && bytes.HasPrefix(out.Text, []byte(ownPrefix)) {
		out.Text = append([]byte{' '}, out.Text...)
	}
	if scope := scopeOfMark(keys, q, mode); scope != Unknown {
		out.Note.Scope = cmp.Or(note.Scope, scope)
		out.IsMarked = true
	}
	return out
}

// SubjectOf returns the subject of the note in the text before row events, or nil. It allocates
// nothing for a statement without a note.
func SubjectOf(keys marker.Keyring, statement []byte) *Subject {
	const maxBytes = 1024 // of a seal that has only a subject
	if !bytes.Contains(statement[max(0, len(statement)-maxBytes):], []byte(opening)) {
		return nil
	}
	_, note, _ := unseal(keys, 0, statement)
	return note.Subject
}
