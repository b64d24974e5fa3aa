package ddl

import (
	"bytes"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// DefinesEventBody reports whether x, which may be nil, is CREATE EVENT or ALTER EVENT with a DO
// clause and a header that the parser knows.
func DefinesEventBody(x *parse.DDLStmt) bool {
	if x == nil || x.Object != catalog.Event || x.Stored == nil {
		return false
	}
	return len(x.Opaque) == 0 && x.Stored.Body.End > x.Stored.Body.Start
}

// EventBody returns the span of the body in a statement for which DefinesEventBody is true. ok is
// false for any other text.
func EventBody(sql []byte, mode parse.Mode) (_ parse.Span, ok bool) {
	tree, err := parse.Parse(sql, mode)
	if x := Of(tree); err == nil && DefinesEventBody(x) {
		return x.Stored.Body, true
	}
	return parse.Span{}, false
}

// WithInertEvent returns a statement in which the event's body, which has the given span, is inert.
func WithInertEvent(sql []byte, body parse.Span, mode parse.Mode, id catalog.EventID) []byte {
	// The prefix follows DO directly. A server keeps a comment before the body, and only a body
	// that starts with the prefix counts as inert.
	afterDo := 0
	for _, token := range parse.Lexemes(sql, mode) {
		if token.End <= body.Start {
			afterDo = token.End
		}
	}
	space := parse.Span{Start: afterDo, End: len(sql) - len(bytes.TrimLeft(sql[afterDo:], " \t\r\n"))}
	var edits parse.Edits
	// Like a server, the copy keeps only the outcome of each executable comment.
	edits.Replace(space, " "+catalog.InertEventPrefix(id, body.Text(parse.WithoutCommentMarkers(sql, mode))))
	edits.Insert(body.End, catalog.InertEventSuffix)
	return edits.Apply(nil, sql)
}

// WithOriginalEvent is the opposite of WithInertEvent, also for the text that a server prints or
// logs. It returns any other text as it is, and false.
func WithOriginalEvent(sql []byte, mode parse.Mode) (_ []byte, wasInert bool) {
	if !bytes.Contains(sql, []byte(catalog.InertEventStart)) {
		return sql, false
	}
	body, ok := EventBody(sql, mode)
	if !ok {
		return sql, false
	}
	rest, hasPrefix := catalog.CutInertEventPrefix(string(body.Text(sql)))
	original, hasSuffix := strings.CutSuffix(rest, catalog.InertEventSuffix)
	if !hasPrefix || !hasSuffix {
		return sql, false
	}
	var edits parse.Edits
	edits.Replace(body, original)
	return edits.Apply(nil, sql), true
}
