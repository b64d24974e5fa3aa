package globalindex

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file has what a fill and a verification need to process entries in key order.

// Compare orders entries as the primary key of an index table does.
func (e *Entry) Compare(other *Entry) int {
	if c := bytes.Compare(e.Hash, other.Hash); c != 0 {
		return c
	}
	return cmp.Or(bytes.Compare(e.KeyspaceID, other.KeyspaceID), bytes.Compare(e.Digest, other.Digest))
}

// Covers reports whether the stored entry e leads to the row that needs an entry, for as long as
// that row exists. One with another digest does not: it is released when its own row is gone.
func (e *Entry) Covers(needed *Entry) bool {
	samePlace := bytes.Equal(e.Hash, needed.Hash) && bytes.Equal(e.KeyspaceID, needed.KeyspaceID)
	sameValue := len(e.Digest) == 0 || bytes.Equal(e.Digest, needed.Digest)
	return samePlace && sameValue && e.Released == 0
}

// AppendSortKey appends bytes that identify the entry, and have the order of Compare.
func (e *Entry) AppendSortKey(dst []byte) []byte {
	// A zero byte becomes 00 01, and 00 00 ends a field. A prefix thus sorts first.
	for _, field := range [...][]byte{e.Hash, e.KeyspaceID} {
		for _, b := range field {
			dst = append(dst, b)
			if b == 0 {
				dst = append(dst, 1)
			}
		}
		dst = append(dst, 0, 0)
	}
	return append(dst, e.Digest...)
}

// ParseSortKey is the inverse of AppendSortKey. The entry does not alias the key.
func ParseSortKey(key []byte) (e Entry, _ error) {
	free := make([]byte, 0, len(key))
	var fields [2][]byte
	for i := range fields {
		field := free
		for {
			zero := bytes.IndexByte(key, 0)
			if zero < 0 || zero == len(key)-1 {
				return e, errors.New("read a sorted index entry: it is incomplete")
			}
			field = append(field, key[:zero]...)
			isEnd := key[zero+1] == 0
			key = key[zero+2:]
			if isEnd {
				break
			}
			field = append(field, 0)
		}
		fields[i], free = slices.Clip(field), field[len(field):]
	}
	return Entry{Value: Value{Hash: fields[0], Digest: append(free, key...)}, KeyspaceID: fields[1]}, nil
}

// PageSQL returns a query for the first limit entries that follow after, released or not, in key
// order. The zero Entry precedes all others. Decode the rows with ParseEntry.
func PageSQL(table string, after Entry, limit int) string {
	return fmt.Sprintf(selectEntries+"%s FORCE INDEX (PRIMARY) WHERE `hash` > x'%[2]x' OR `hash` = x'%[2]x' AND "+
		"(keyspace_id > x'%[3]x' OR keyspace_id = x'%[3]x' AND digest > x'%[4]x') "+
		"ORDER BY `hash`, keyspace_id, digest LIMIT %[5]d",
		value.Ident(table), after.Hash, after.KeyspaceID, after.Digest, limit)
}

// LoadSQL returns a LOAD DATA statement and its input, which create entries without a time. It
// leaves those that exist unchanged, and does not count them as affected. The session must allow
// backslash escapes.
func LoadSQL(table string, entries []Entry) (sql string, input []byte) {
	for i := range entries {
		e := &entries[i]
		for _, field := range [...][]byte{e.Hash, e.KeyspaceID, e.Digest} {
			for _, b := range field {
				switch b {
				case '\t':
					input = append(input, `\t`...)
				case '\n':
					input = append(input, `\n`...)
				case '\\':
					input = append(input, `\\`...)
				default:
					input = append(input, b)
				}
			}
			input = append(input, '\t')
		}
		input[len(input)-1] = '\n'
	}
	return "LOAD DATA LOCAL INFILE 'entries' IGNORE INTO TABLE " + value.Ident(table) +
		" CHARACTER SET binary (`hash`, keyspace_id, digest)", input
}
