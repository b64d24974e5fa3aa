package shardkey

import (
	"bytes"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The unicode_loose vindexes fold text by the root collation of Unicode 6.2. A column's collation
// can equate letters that they keep apart.

// foldsLikeVindex reports whether a collation equates no common Latin letters that a unicode_loose
// vindex keeps apart. That is false for the legacy collations and those of particular languages.
func foldsLikeVindex(collation string) bool {
	charset, rules := collationParts(collation)
	// These follow the root order of the Unicode Collation Algorithm, as the vindexes do.
	for _, prefix := range []string{"unicode_", "0900_", "uca1400_a"} {
		if strings.HasPrefix(rules, prefix) {
			return true
		}
	}
	// These equate at most the two cases of a letter.
	return strings.HasSuffix(rules, "general_cs") || charset == "ascii" || collation == "latin1_general_ci"
}

// IsGeneralCollation reports whether vindex type general_ci_xxhash folds all that a collation does.
func IsGeneralCollation(collation string) bool {
	charset, rules := collationParts(collation)
	isUnicode := strings.HasPrefix(charset, "utf8")
	return isUnicode && rules == "general_ci" || charset+"_"+rules == "latin1_swedish_ci"
}

// collationParts divides a name such as utf8mb4_general_nopad_ci into utf8mb4 and general_ci.
func collationParts(collation string) (charset, rules string) {
	charset, rules, _ = strings.Cut(strings.Replace(collation, "_nopad", "", 1), "_")
	return charset, rules
}

// doubtfulRunes returns a function that selects the characters which a collation may equate with
// one that a unicode_loose vindex folds differently. It returns nil if it knows of none.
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
	case rules == "unicode_ci": // all supplementary characters are equal
		return func(r rune) bool { return r > 0xffff || unicode.Is(unicode.Georgian, r) }
	case slices.Contains([]string{"0900_ai_ci", "uca1400_ai_ci", "uca1400_ai_cs"}, rules):
		return func(r rune) bool { return unicode.Is(unicode.Cyrillic, r) } // Unicode 8 made ї a form of і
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
