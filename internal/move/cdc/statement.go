package cdc

import (
	"encoding/hex"
	"fmt"
	"regexp"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// An online schema change starts each of its statements with changeComment. The statement that
// makes the change visible also has alterComment, with the user's ALTER TABLE in hexadecimal. The
// tailer has verified a comment only if it is at the very start.
var (
	alterComment  = regexp.MustCompile(`^/\* pelorus:alter ((?:[0-9a-fA-F]{2})+) \*/`)
	changeComment = regexp.MustCompile(`^/\* pelorus:(?:change|related) \S+ \*/`)
)

// Statement returns the text with which a feed reports a binlog statement, or "" if it omits it.
func (f *Filter) Statement(database, text string) string {
	if !f.MatchesStatement(database, text) {
		return ""
	}
	if m := alterComment.FindStringSubmatch(text); m != nil {
		original, _ := hex.DecodeString(m[1]) // the pattern admits only pairs of digits
		return string(original)
	}
	if changeComment.MatchString(text) {
		return ""
	}
	return text
}

// CheckStatement returns ErrFilter if a result of Statement ends the feed. A change of placement
// moves rows between shards without changes. A snapshot could then miss them, and so could a feed
// that reads only the shards of a key range.
func (f *Filter) CheckStatement(text string, inSnapshot bool) error {
	if !inSnapshot && f.keyRange.IsComplete() {
		return nil
	}
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	x, ok := parsed.(*parse.DDLStmt)
	if !ok || x.Verb != "ALTER" || x.ShardBy == nil {
		return nil
	}
	return fmt.Errorf("%w: the placement of table %s has changed during a snapshot, or in a feed with a key range; "+
		"restart the feed without a cursor", ErrFilter, x.Tables[0].Name.Name)
}
