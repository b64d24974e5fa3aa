package coderegistry

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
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

// isInterpreted reports whether a server or a gateway acts on a comment. MySQL keeps those that
// only MariaDB would execute. They count too, because a reader may not know the flavor.
func (s source) isInterpreted(comment string) bool {
	isHint := strings.HasPrefix(comment, "/*+") || strings.HasPrefix(comment, "/*vt+")
	return isHint || !s.mode.MariaDB && strings.HasPrefix(comment, "/*M!")
}

// tokens returns the parameters' names, and the texts of the body's tokens and hints.
func (s source) tokens() []string {
	// Lexemes stops at an invalid token, which must not hide the rest.
	out := []string{fmt.Sprint(parse.Tokenizes(s.text, s.mode), len(s.params))}
	out = append(out, s.params...)
	comments := parse.Comments(s.text, s.mode)
	for i, token := range parse.Lexemes(s.text, s.mode).Within(s.body) {
		for ; len(comments) > 0 && comments[0].Start < token.Start; comments = comments[1:] {
			if text := string(comments[0].Text(s.text)); i > 0 && s.isInterpreted(text) {
				out = append(out, text)
			}
		}
		out = append(out, string(token.Text(s.text)))
	}
	return out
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

// hostOf returns the host of a definer of the form USER@HOST, or "" if it has none.
func hostOf(definer string) string {
	return strings.TrimPrefix(definer[len(accountOf(definer)):], "@")
}

// foreignHostOf returns version.Host for a definer.
func foreignHostOf(definer string) string {
	if strings.HasPrefix(definer, flavor.UserAccountPrefix) {
		return ""
	}
	return strings.ToLower(hostOf(definer))
}
