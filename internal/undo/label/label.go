// Package label puts the client's name into the binlog. A row event says neither who caused it nor
// with which statement, but a server logs the text that it ran. A gateway therefore ends each write
// with a comment:
//
//	/* pelorus USER */
//	/* pelorus USER STATEMENT */
//	/* pelorus USER:MARK STATEMENT */
//
// USER is percent-encoded. STATEMENT is the start of the client's text in unpadded URL-safe base64,
// and is present if the gateway has derived another text from it. MARK is present if the keyspace
// has a merged binlog; see package stamp.
package label

import (
	"bytes"
	"encoding/base64"
	"net/url"
)

const (
	// The newline ends a comment that the client has left open.
	opening, closing = "\n/* pelorus ", " */"
	// MaxStatementBytes limits the part of a statement that a label or a listing keeps.
	MaxStatementBytes = 600
)

// Append appends sql with its label to dst. mark has only letters, digits and periods, and may be
// empty. original is the client's text, or nil if it is unknown. Append allocates nothing for a
// plain user name if dst is large enough.
func Append(dst, sql []byte, user string, mark, original []byte) []byte {
	// After a semicolon, the label would be a statement of its own.
	dst = append(dst, bytes.TrimRight(sql, "; \t\r\n\x00")...)
	dst = append(dst, opening...)
	dst = append(dst, url.QueryEscape(user)...)
	if len(mark) > 0 {
		dst = append(append(dst, ':'), mark...)
	}
	if original != nil && !bytes.Equal(original, sql) {
		dst = append(dst, ' ')
		// One more byte lets a reader see that the text was cut.
		dst = base64.RawURLEncoding.AppendEncode(dst, original[:min(len(original), MaxStatementBytes+1)])
	}
	return append(dst, closing...)
}

// Parse returns the user and the client's statement for a text from the binlog. If that has no
// label, statement is the text itself.
func Parse(logged []byte) (user string, statement []byte, labeled bool) {
	sql, contents, labeled := cut(logged)
	if !labeled {
		return "", logged, false
	}
	sender, encoded, derived := bytes.Cut(contents, []byte(" "))
	escaped, _, _ := bytes.Cut(sender, []byte(":"))
	user, userErr := url.QueryUnescape(string(escaped))
	original, textErr := base64.RawURLEncoding.AppendDecode(nil, encoded)
	switch {
	case userErr != nil, textErr != nil:
		return "", logged, false
	case derived:
		return user, original, true
	}
	return user, sql, true
}

// Mark returns the mark in a text from the binlog. It is empty if the label has none.
func Mark(logged []byte) (mark []byte, labeled bool) {
	_, contents, labeled := cut(logged)
	sender, _, _ := bytes.Cut(contents, []byte(" "))
	_, mark, _ = bytes.Cut(sender, []byte(":"))
	return mark, labeled
}

// cut separates a text from the inside of its label. Only the last one counts, because any other is
// the client's own comment.
func cut(logged []byte) (sql, contents []byte, labeled bool) {
	body, closed := bytes.CutSuffix(logged, []byte(closing))
	if !closed {
		return nil, nil, false
	}
	start := bytes.LastIndex(body, []byte(opening))
	// Something follows a comment that ends earlier.
	if start < 0 || bytes.Contains(body[start:], []byte("*/")) {
		return nil, nil, false
	}
	return body[:start], body[start+len(opening):], true
}
