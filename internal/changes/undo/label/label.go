// Package label puts the client's name into the binlog. A row event says neither who caused it nor
// with which statement, but a server logs the text that it ran. A gateway therefore ends each write
// with a comment:
//
//	/* pelorus USER TAG */
//	/* pelorus USER STATEMENT TAG */
//	/* pelorus USER:MARK STATEMENT TAG */
//	/* pelorus USER HEAD.TAIL.TAG */
//
// USER is percent-encoded. STATEMENT is the start of the client's text in unpadded URL-safe base64,
// and is present if the gateway has derived another text from it. MARK is present if the keyspace
// has a merged binlog; see package stamp. TAG authenticates the label and the statement before it;
// see package marker.
//
// The last form is that of a prepared statement, which a server logs with values in place of its
// placeholders. TAG then covers the HEAD bytes before the first placeholder and the TAIL bytes
// after the last one.
package label

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"net/url"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// The newline ends a comment that the client has left open.
	opening, closing = "\n/* pelorus ", " */"
	// MaxStatementBytes limits the part of a statement that a label or a listing keeps.
	MaxStatementBytes = 600
)

// Author is the session that sends a statement.
type Author struct {
	// User is the name with which the client has logged in.
	User string
	// Mode is that in which servers read the session's statements.
	Mode parse.Mode
	Key  *marker.Key
}

// Append appends sql with its label to dst. mark has only letters, digits and periods, and may be
// empty. original is the client's text, or nil if it is unknown. Append allocates nothing for a
// plain user name if dst is large enough.
func (a Author) Append(dst, sql, mark, original []byte) []byte {
	statement := withoutTerminator(sql)
	dst = append(append(dst, statement...), opening...)
	contentsAt := len(dst)
	dst = append(dst, url.QueryEscape(a.User)...)
	if len(mark) > 0 {
		dst = append(append(dst, ':'), mark...)
	}
	if original != nil && !bytes.Equal(original, sql) {
		dst = append(dst, ' ')
		// One more byte lets a reader see that the text was cut.
		dst = base64.RawURLEncoding.AppendEncode(dst, original[:min(len(original), MaxStatementBytes+1)])
	}
	tag := a.Key.Sign(digestOfText(dst[contentsAt:], marker.ToSign(statement, a.Mode)))
	return append(tag.Append(append(dst, ' ')), closing...)
}

// Prepared returns a statement to prepare with its label. The result is the same for all sessions
// of a user, so that they can share the statement's handles.
func (a Author) Prepared(sql []byte) []byte {
	statement := withoutTerminator(sql)
	signed := marker.ToSign(statement, a.Mode)
	var placeholders []parse.Span
	for _, token := range parse.Lexemes(signed, a.Mode) {
		if string(token.Text(signed)) == "?" {
			placeholders = append(placeholders, token.Span)
		}
	}
	if len(placeholders) == 0 {
		return a.Append(nil, sql, nil, nil)
	}
	head, tail := signed[:placeholders[0].Start], signed[placeholders[len(placeholders)-1].End:]
	contents := []byte(url.QueryEscape(a.User))
	out := fmt.Appendf(nil, "%s%s%s %d.%d.", statement, opening, contents, len(head), len(tail))
	return append(a.Key.Sign(digestOfPrepared(contents, head, tail)).Append(out), closing...)
}

// withoutTerminator removes the semicolon after which a label would be a statement of its own.
func withoutTerminator(sql []byte) []byte { return bytes.TrimRight(sql, "; \t\r\n\x00") }

func digestOfText(contents, signed []byte) marker.Digest {
	return marker.Sum("label", contents, signed)
}

func digestOfPrepared(contents, head, tail []byte) marker.Digest {
	return marker.Sum("prepared label", contents, head, tail)
}

// Label is what a gateway has said about a statement.
type Label struct {
	User string
	// Statement is the client's text, or its start. Mark is the argument of Append.
	Statement, Mark []byte
}

// Parse returns the label of a text from the binlog. The result may refer to logged. labeled is
// false if the text ends with no label that one of the keys has signed for it.
func Parse(keys marker.Keyring, logged []byte) (_ Label, labeled bool) {
	// Only the last label counts, because any other is the client's own comment.
	body, isClosed := bytes.CutSuffix(logged, []byte(closing))
	if !isClosed {
		return Label{}, false
	}
	start, signatureAt := bytes.LastIndex(body, []byte(opening)), bytes.LastIndexByte(body, ' ')
	if start < 0 || signatureAt < start+len(opening) {
		return Label{}, false
	}
	sql, contents := body[:start], body[start+len(opening):signatureAt]
	if !isAuthentic(keys, marker.Signed(sql), contents, body[signatureAt+1:]) {
		return Label{}, false
	}

	// Append has written the contents, so they decode.
	sender, encoded, isDerived := bytes.Cut(contents, []byte(" "))
	escaped, mark, _ := bytes.Cut(sender, []byte(":"))
	l := Label{Statement: sql, Mark: mark}
	l.User, _ = url.QueryUnescape(string(escaped))
	if isDerived {
		l.Statement, _ = base64.RawURLEncoding.AppendDecode(nil, encoded)
	}
	return l, true
}

// isAuthentic verifies the last field of a label, which is TAG or HEAD.TAIL.TAG.
func isAuthentic(keys marker.Keyring, signed, contents, signature []byte) bool {
	headDigits, rest, isPrepared := bytes.Cut(signature, []byte("."))
	if !isPrepared {
		return marker.Verify(keys, digestOfText(contents, signed), signature)
	}
	tailDigits, tag, _ := bytes.Cut(rest, []byte("."))
	head, headErr := strconv.ParseUint(string(headDigits), 10, 31)
	tail, tailErr := strconv.ParseUint(string(tailDigits), 10, 31)
	if headErr != nil || tailErr != nil || head+tail > uint64(len(signed)) {
		return false
	}
	return marker.Verify(keys, digestOfPrepared(contents, signed[:head], signed[len(signed)-int(tail):]), tag)
}
