package plan

import "github.com/pelorusdb/pelorus/internal/sql/vschema"

// ForeignKeys returns the remote keys through which t refers to parents, or nil if the session has
// turned foreign_key_checks off. The caller must not modify the result.
func (e Env) ForeignKeys(t *vschema.Table) []*vschema.ForeignKey {
	if e.Conversion.SkipsForeignKeys {
		return nil
	}
	return t.ForeignKeys
}

// Children is like ForeignKeys for the remote keys that refer to t.
func (e Env) Children(t *vschema.Table) []*vschema.ForeignKey {
	if e.Conversion.SkipsForeignKeys {
		return nil
	}
	return t.Children
}

// EnforcesKeys reports whether t is the child or the parent of a remote key that the session
// checks.
func (e Env) EnforcesKeys(t *vschema.Table) bool {
	return len(e.ForeignKeys(t)) > 0 || len(e.Children(t)) > 0
}

// KeyWork is what a write must do for remote foreign keys. See docs/design/foreign-keys.md.
type KeyWork struct {
	// Parents has the table's own keys that can get a new value, which needs a parent.
	Parents []*vschema.ForeignKey
	// Children has the keys that refer to a row or a value that the write can remove.
	Children []*vschema.ForeignKey
	// Survey is nil unless the write deletes rows, and their order can affect the outcome.
	Survey Survey
	// TriggerSeesCascade is true if a BEFORE DELETE trigger may use a table of Survey. It must then
	// run before any child is deleted.
	TriggerSeesCascade bool
}

// MaxCascadeDepth is the level at which a server refuses to change a child.
const MaxCascadeDepth = 15

// Survey has all keys that a deletion can follow, by their parents.
type Survey map[*vschema.Table][]*SurveyKey

// SurveyKey is a key of a Survey.
type SurveyKey struct {
	*vschema.ForeignKey
	IsLocal bool // the shards enforce it
	// IsPassive is true if its action, with all that follows from it, has the same outcome at any
	// point of the deletion, unless it is too deep. It changes at most Height levels of rows.
	IsPassive bool
	Height    int
}

// Empty reports whether there is nothing to do.
func (w *KeyWork) Empty() bool { return len(w.Parents) == 0 && len(w.Children) == 0 }

// describe returns the suffix of an EXPLAIN line. It names no table, because the user may have no
// privilege on the other side of a key.
func (w *KeyWork) describe() (out string) {
	if len(w.Parents) > 0 {
		out += "; lock parent rows"
	}
	if len(w.Children) > 0 {
		out += "; find child rows"
	}
	return out
}
