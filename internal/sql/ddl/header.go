package ddl

import (
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// HasNonASCIIHeader reports whether a CREATE or ALTER of a trigger, a routine or an event has a
// name or a string outside ASCII before its body. Without a known body, it checks the whole text.
func HasNonASCIIHeader(sql []byte, mode parse.Mode) bool {
	header := sql
	x := parse.ParseHeader(sql, mode)
	isKnown := x != nil && x.Stored != nil && len(x.Opaque) == 0
	if isKnown && x.Stored.Body.End > x.Stored.Body.Start {
		header = sql[:x.Stored.Body.Start]
	}
	isNotASCII := func(b byte) bool { return b > unicode.MaxASCII }
	if !parse.Tokenizes(header, mode) {
		return slices.ContainsFunc(header, isNotASCII)
	}
	return slices.ContainsFunc(parse.Lexemes(header, mode), func(token parse.Lexeme) bool {
		return slices.ContainsFunc(token.Text(header), isNotASCII)
	})
}

// MixesCharsets reports whether the output of SHOW CREATE for a trigger, a routine or an event may
// be in two character sets. Servers print the body in characterSetClient, as they received it, but
// most of the header in UTF-8. Running such a text would give the object other names or comments.
func MixesCharsets(sql []byte, mode parse.Mode, characterSetClient string) bool {
	return !strings.HasPrefix(characterSetClient, "utf8") && HasNonASCIIHeader(sql, mode)
}

// MixedCharsetsProblem and MixedCharsetsFix describe an object for which MixesCharsets is true.
const (
	MixedCharsetsProblem = "it was not created in UTF-8, and has a name or a comment outside ASCII"
	MixedCharsetsFix     = "create it again after SET NAMES utf8mb4"
)
