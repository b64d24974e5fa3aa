package coderegistry

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A server does not return the text of a statement. It removes the markers of executable comments,
// and converts the character set. A digest therefore covers the tokens of a body, and not its text.

// source is the code of a routine, a trigger or an event.
type source struct {
	params []string
	// body is a part of text.
	text []byte
	body parse.Span
	mode parse.Mode
}

// hints matches the comments that a server or a gateway interprets. hintsOnMySQL adds those that
// only MariaDB would execute, because the reader of a definition may not know the flavor.
var (
	hints        = regexp.MustCompile(`(?s)/\*(vt)?\+.*?\*/`)
	hintsOnMySQL = regexp.MustCompile(`(?s)/\*((vt)?\+|M!).*?\*/`)
)

// tokens returns the parameters' names, and the texts of the body's tokens and hints.
func (s source) tokens() []string {
	// Lexemes stops at an invalid token, which must not hide the rest.
	out := []string{fmt.Sprint(parse.Tokenizes(s.text, s.mode), len(s.params))}
	out = append(out, s.params...)
	pattern := hintsOnMySQL
	if s.mode.MariaDB {
		pattern = hints
	}
	tokens := parse.Lexemes(s.text, s.mode).Within(s.body)
	for i, token := range tokens {
		if i > 0 {
			out = append(out, pattern.FindAllString(string(s.text[tokens[i-1].End:token.Start]), -1)...)
		}
		out = append(out, string(token.Text(s.text)))
	}
	return out
}

// hasVersionedCode reports whether the tokens of the whole text depend on the server's version. A
// genuine definition has no such comment left. With one, a forged definition could add tokens that
// the digest lacks, or hide some that it has, such as a WHERE clause.
func (s source) hasVersionedCode() bool {
	const highestVersion = 999999
	s.body = parse.Span{End: len(s.text)}
	oldest, newest := s, s
	oldest.mode.Version = 1
	newest.mode.Version = highestVersion
	return !slices.Equal(oldest.tokens(), newest.tokens())
}

// digests returns those under which the code may have been registered.
func (s source) digests() []string { return []string{s.exactDigest(), s.asciiDigest()} }

// exactDigest covers all characters.
func (s source) exactDigest() string { return digestOf("exact", s.tokens()) }

// asciiDigest is the same for all spellings that a conversion can give the code.
func (s source) asciiDigest() string {
	tokens := s.tokens()
	for i, token := range tokens {
		tokens[i] = asciiOf(token)
	}
	return digestOf("ASCII", tokens)
}

// digestToRegister returns exactDigest if the servers will return every character unchanged. They
// keep definitions in utf8mb3, and convert a literal with an introducer, such as _latin1'...'.
func (s source) digestToRegister(charset string) string {
	tokens := s.tokens()
	for i, token := range tokens {
		if !strings.ContainsFunc(token, isBeyondASCII) {
			continue
		}
		mayHaveIntroducer := i > 0 && strings.HasPrefix(tokens[i-1], "_")
		isUTF8MB3 := utf8.ValidString(token) && !strings.ContainsFunc(token, func(r rune) bool { return r > 0xffff })
		if !strings.HasPrefix(charset, "utf8") || !isUTF8MB3 || mayHaveIntroducer {
			return s.asciiDigest()
		}
	}
	return s.exactDigest()
}

func isBeyondASCII(r rune) bool { return r >= utf8.RuneSelf }

// asciiOf replaces each run of other characters with one question mark. Question marks belong to
// such a run, because a server prints one for a character that it cannot convert.
func asciiOf(text string) string {
	var out []byte
	for _, c := range []byte(text) {
		if c >= utf8.RuneSelf {
			c = '?'
		}
		continuesRun := c == '?' && len(out) > 0 && out[len(out)-1] == '?'
		if !continuesRun {
			out = append(out, c)
		}
	}
	return string(out)
}

func digestOf(form string, tokens []string) string {
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%s%q", form, tokens) // a hash accepts every write
	return base64.RawStdEncoding.EncodeToString(h.Sum(nil))
}

// accountOf returns the user of a definer of the form USER@HOST, or of one without a host.
func accountOf(definer string) string {
	if at := strings.LastIndexByte(definer, '@'); at >= 0 {
		return definer[:at]
	}
	return definer
}
