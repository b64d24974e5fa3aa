package ddl

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// CreatesTrigger reports whether x, which may be nil, is CREATE TRIGGER.
func CreatesTrigger(x *parse.DDLStmt) bool {
	return x != nil && x.Verb == "CREATE" && x.Object == "TRIGGER"
}

// MakeInert adds the edits that give a CREATE TRIGGER an inert body. They touch the body's first
// and last tokens, so they stay inside an executable comment, such as that of a dump.
func MakeInert(edits *parse.Edits, x *parse.DDLStmt) {
	edits.Insert(x.Stored.Body.Start, catalog.InertPrefix)
	edits.Insert(x.Stored.Body.End, catalog.InertSuffix)
}

// HasInertLabel reports whether a text uses the label of an inert trigger anywhere. A server
// removes the markers of executable comments from a body, so a comparison of bytes would miss some.
func HasInertLabel(sql []byte, mode parse.Mode) bool {
	label, _, _ := strings.Cut(catalog.InertPrefix, ":")
	for t := parse.Lexemes(sql, mode); !t.Empty(); t.Next() {
		if t.At(0).Name == label && t.At(1).Word == ":" {
			return true
		}
	}
	return false
}

// WithOriginalBody returns a CREATE TRIGGER that a server has printed or logged, as it was before
// MakeInert. It returns any other text as it is, and false.
func WithOriginalBody(sql []byte, mode parse.Mode) (_ []byte, wasInert bool) {
	x := triggerOf(sql, mode)
	if x == nil {
		return sql, false
	}
	body := string(x.Stored.Body.Text(sql))
	original, isInert := catalog.CutInert(body, mode)
	// CutInert also finds the suffix inside a comment, where its removal could change what is code.
	if !isInert || !strings.HasSuffix(body, catalog.InertSuffix) {
		return sql, false
	}
	var edits parse.Edits
	edits.Replace(x.Stored.Body, original)
	return edits.Apply(nil, sql), true
}

// WithInertBody is the opposite of WithOriginalBody. It returns an inert trigger as it is, and
// false if it cannot find the body.
func WithInertBody(sql []byte, mode parse.Mode) (_ []byte, ok bool) {
	x := triggerOf(sql, mode)
	if x == nil {
		return nil, false
	}
	if _, isInert := catalog.CutInert(string(x.Stored.Body.Text(sql)), mode); isInert {
		return sql, true
	}
	var edits parse.Edits
	MakeInert(&edits, x)
	return edits.Apply(nil, sql), true
}

// triggerOf returns the tree of a CREATE TRIGGER whose header the parser knows, or nil.
func triggerOf(sql []byte, mode parse.Mode) *parse.DDLStmt {
	tree, err := parse.Parse(sql, mode)
	if x := Of(tree); err == nil && CreatesTrigger(x) && len(x.Opaque) == 0 {
		return x
	}
	return nil
}
