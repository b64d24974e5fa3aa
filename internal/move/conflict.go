package move

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"iter"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// ConflictKey identifies a target row that received conflicting changes from several source
// streams. The row must be read again from the sources after writes have stopped and all streams
// have caught up. Rows that matched in a diff and have had no conflict since are then known to be
// correct.
type ConflictKey struct {
	Table string
	Key   Key
	// id identifies the conflict within its stream.
	id []byte
}

const (
	// ConflictTable is the table in which a target stores the conflict keys of each incoming
	// stream. It has one row per key, however often that key conflicted.
	ConflictTable = "_pelorus.conflict_key"
	// ConflictTableDefinition lists the columns and keys of ConflictTable. id is the SHA-256 of the
	// encoded conflict key. old marks conflicts that predate the running diff.
	ConflictTableDefinition = "stream varbinary(190) NOT NULL, id binary(32) NOT NULL, old tinyint NOT NULL DEFAULT " +
		"0, what longblob NOT NULL, PRIMARY KEY (stream, id)"
	// conflictsPerStatement limits how many conflict keys one statement modifies.
	conflictsPerStatement = 10_000
)

// storedConflict is the stored form of a ConflictKey.
type storedConflict struct {
	Table string `json:"table"`
	Key   Key    `json:"key"`
}

// literals returns the values of the columns id and what.
func (d ConflictKey) literals() (id, what string, _ error) {
	encoded, err := json.Marshal(storedConflict{d.Table, d.Key})
	if err != nil {
		return "", "", fmt.Errorf("encode conflict key: %w", err)
	}
	sum := sha256.Sum256(encoded)
	return string(value.AppendBinary(nil, sum[:])), value.String(string(encoded)), nil
}

// FindNewConflictsSQL returns a query for those of the conflict keys that one of the streams has
// without the mark old. Neither list may be empty. Decode the rows with ParseConflictKey.
func FindNewConflictsSQL(streams []string, conflicts []ConflictKey) (_ string, err error) {
	names, ids := make([]string, len(streams)), make([]string, len(conflicts))
	for i, stream := range streams {
		names[i] = value.String(stream)
	}
	for i, d := range conflicts {
		if ids[i], _, err = d.literals(); err != nil {
			return "", err
		}
	}
	return "SELECT id, what FROM " + ConflictTable + " WHERE stream IN (" + strings.Join(names, ", ") +
		") AND id IN (" + strings.Join(ids, ", ") + ") AND old = 0", nil
}

// AddConflictsSQL returns statements of up to about maxBytes that record conflict keys for a
// stream. Run them in the transaction that hit the conflicts.
func AddConflictsSQL(stream string, conflicts []ConflictKey, maxBytes int) (iter.Seq[string], error) {
	rows := make([]string, len(conflicts))
	for i, d := range conflicts {
		id, what, err := d.literals()
		if err != nil {
			return nil, err
		}
		rows[i] = "(" + value.String(stream) + ", " + id + ", " + what + ")"
	}
	return func(yield func(string) bool) {
		// REPLACE clears the old mark, so a key that conflicts again outlasts the running diff.
		packStatements("REPLACE INTO "+ConflictTable+" (stream, id, what) VALUES ", rows, ", ",
			maxBytes, func(sql string, _, _ int) bool { return yield(sql) })
	}, nil
}

// ConflictRange selects the conflict keys of a stream whose IDs are in (After, Upto]. A nil bound
// is open.
type ConflictRange struct {
	Stream      string
	After, Upto []byte
}

func (r ConflictRange) where() string {
	out := " WHERE stream = " + value.String(r.Stream)
	if r.After != nil {
		out += " AND id > " + string(value.AppendBinary(nil, r.After))
	}
	if r.Upto != nil {
		out += " AND id <= " + string(value.AppendBinary(nil, r.Upto))
	}
	return out
}

// NextBoundSQL returns a query for the last ID of the next conflictsPerStatement keys. It finds no
// row if fewer remain.
func (r ConflictRange) NextBoundSQL() string {
	return "SELECT id FROM " + ConflictTable + r.where() + " ORDER BY id LIMIT 1 OFFSET " +
		strconv.Itoa(conflictsPerStatement-1)
}

// MarkOldSQL returns a statement that marks the conflict keys in the range as old.
func (r ConflictRange) MarkOldSQL() string {
	return "UPDATE " + ConflictTable + " SET old = 1" + r.where() + " AND old = 0"
}

// DeleteOldSQL returns a statement that deletes the old conflict keys in the range.
func (r ConflictRange) DeleteOldSQL() string {
	return "DELETE FROM " + ConflictTable + r.where() + " AND old = 1"
}

// DropConflictsSQL returns a statement that deletes a limited number of a stream's conflict keys.
// Repeat it until it affects no rows.
func DropConflictsSQL(stream string) string {
	return "DELETE FROM " + ConflictTable + " WHERE stream = " + value.String(stream) + " LIMIT " +
		strconv.Itoa(conflictsPerStatement)
}

// ReadConflictsSQL returns a query for the n conflict keys that follow after, or the first n if
// after is nil. Decode the rows with ParseConflictKey.
func ReadConflictsSQL(stream string, after *ConflictKey, n int) string {
	r := ConflictRange{Stream: stream}
	if after != nil {
		r.After = after.id
	}
	return "SELECT id, what FROM " + ConflictTable + r.where() + " ORDER BY id LIMIT " + strconv.Itoa(n)
}

// ParseConflictKey decodes a result row of ReadConflictsSQL.
func ParseConflictKey(row [][]byte) (ConflictKey, error) {
	if len(row) != 2 {
		return ConflictKey{}, fmt.Errorf("decode conflict key: got %d columns, want 2", len(row))
	}
	var n storedConflict
	if err := json.Unmarshal(row[1], &n); err != nil {
		return ConflictKey{}, fmt.Errorf("decode conflict key: %w", err)
	}
	return ConflictKey{Table: n.Table, Key: n.Key, id: row[0]}, nil
}

// ResolveConflictsSQL returns a statement that deletes the given conflict keys if they are still
// marked old. Unmarked keys have conflicted again.
func ResolveConflictsSQL(stream string, conflicts []ConflictKey) string {
	ids := make([]byte, 0, 70*len(conflicts))
	for i, d := range conflicts {
		if i > 0 {
			ids = append(ids, ", "...)
		}
		ids = value.AppendBinary(ids, d.id)
	}
	return "DELETE FROM " + ConflictTable + " WHERE stream = " + value.String(stream) + " AND old = 1 AND id IN (" +
		string(ids) + ")"
}

// MarshalJSON encodes each byte as one character, because the literals can be in any character set.
func (p Key) MarshalJSON() ([]byte, error) {
	out := make([]string, len(p))
	for i, literal := range p {
		chars := make([]rune, len(literal))
		for at := range len(literal) {
			chars[at] = rune(literal[at])
		}
		out[i] = string(chars)
	}
	return json.Marshal(out)
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (p *Key) UnmarshalJSON(data []byte) error {
	var list []string
	if err := json.Unmarshal(data, &list); err != nil {
		return err
	}
	if list == nil {
		*p = nil
		return nil
	}
	out := make(Key, len(list))
	for i, text := range list {
		literal := make([]byte, 0, len(text))
		for _, char := range text {
			if char > 0xFF {
				return rowdata.Errorf("invalid encoded row key %s", rowdata.Valuef("%q", text))
			}
			literal = append(literal, byte(char))
		}
		// A key is stored on one shard, and can become part of a query on others.
		if !packed.IsLiteral(literal) {
			return rowdata.Errorf("the stored row key %s is no literal", rowdata.Valuef("%q", text))
		}
		out[i] = string(literal)
	}
	*p = out
	return nil
}
