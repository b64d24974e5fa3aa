package shardkey

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// A vindex agrees with a collation if strings that the collation treats as equal have one keyspace
// ID. Only then can a shard enforce a unique key, or run a join or a lookup, by itself. This file
// lists the pairs for which a test has shown that on the servers. Any other pair counts as
// disagreeing, however alike its names are.

// Fitting returns the type of vindex that agrees with a case-insensitive or accent-insensitive
// collation, and what that type uses of a string. typ is "" if there is none.
func Fitting(collation string) (typ string, _ vindex.Input) {
	charset, rules := collationParts(collation)
	switch charset + "_" + rules {
	case "latin1_swedish_ci":
		return "general_ci_xxhash", vindex.InputGeneral
	case "ascii_general_ci", "latin1_general_ci", "latin1_general_cs":
		return "unicode_loose_xxhash", vindex.InputLoose
	}
	if charset == "" || !isUTF8(charset) {
		return "", vindex.InputBytes
	}
	switch rules {
	case "general_ci":
		return "general_ci_xxhash", vindex.InputGeneral
	case "unicode_ci":
		return "uca400_xxhash", vindex.InputUCA400
	case "unicode_520_ci":
		return "uca520_xxhash", vindex.InputUCA520
	case "0900_ai_ci", "0900_as_ci", "0900_as_cs":
		return "uca900_xxhash", vindex.InputUCA900
	case "uca1400_ai_ci", "uca1400_ai_cs", "uca1400_as_ci", "uca1400_as_cs":
		return "uca1400_xxhash", vindex.InputUCA1400
	}
	return "", vindex.InputBytes
}

// Agrees reports whether a vindex that hashes an input gives equal strings of type t one keyspace
// ID.
func Agrees(input vindex.Input, t *catalog.Type) bool {
	typ, fitting := Fitting(t.Collation)
	return isBinary(t) || typ != "" && input == fitting
}

// collationParts divides a name such as utf8mb4_general_nopad_ci into utf8mb4 and general_ci.
func collationParts(collation string) (charset, rules string) {
	charset, rules, _ = strings.Cut(strings.Replace(collation, "_nopad", "", 1), "_")
	return charset, rules
}

// doubtfulRunes returns a function that selects the characters which a collation may equate with
// one that a unicode_loose vindex folds differently. It returns nil if every string is in doubt.
// That is so under a Unicode collation, where a stored string can have additional characters that
// only the collation ignores.
func doubtfulRunes(collation string) func(rune) bool {
	asciiAnd := func(letters string) func(rune) bool {
		return func(r rune) bool { return r >= utf8.RuneSelf || strings.ContainsRune(letters, r) }
	}
	charset, rules := collationParts(collation)
	switch {
	case isUTF8(charset) && rules == "general_ci":
		return asciiAnd("iIsS") // equal to ı and ß
	case charset == "latin1" && rules == "swedish_ci":
		return asciiAnd(`yY[\]`) // equal to ü, å, ä and ö
	}
	return nil
}

// routes reports whether all values that equal the canonical key have its keyspace ID.
func (c *column) routes(key []byte) bool {
	if c.doubtful != nil {
		return !bytes.ContainsFunc(key, c.doubtful)
	}
	return c.exact
}

// Routes reports whether Reader can narrow some conditions to one shard. Exact implies it.
func (k *Key) Routes() bool {
	return !slices.ContainsFunc(k.columns, func(c column) bool { return !c.exact && c.doubtful == nil })
}
