package coderegistry

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// ErrBodyInDoubt must stop its ALTER EVENT, after which gateways would not run the event.
var ErrBodyInDoubt = errors.New("the event's body on its server is not the one that was last sent through " +
	"Pelorus, so it cannot get a new definer; repeat the statement with the body in a DO clause")

// alterEvent returns what ALTER EVENT makes of an event with some known versions.
//
// Every such statement makes its user the definer, so only one body may pass to that user. The
// latest version can be from a statement that has failed, and the server can report an earlier one.
// The two must therefore agree.
func (st Statement) alterEvent(ctx context.Context, known []version) ([]version, error) {
	hasBody := ddl.DefinesEventBody(st.Tree)
	if len(known) == 0 && !hasBody {
		return nil, nil
	}
	present, err := st.ReadEvent(ctx)
	if present == nil || err != nil { // without an event, the statement fails
		return nil, err
	}
	shown, isParsed := Database{Name: st.Database, DBName: st.DBName}.statementOf(present)
	old, isKnown := version{}, false
	if isParsed {
		old, isKnown = shown.findEvent(known)
	}
	switch {
	case hasBody && !isKnown && len(known) > 0:
		old = known[len(known)-1]
	case hasBody && !isKnown && isParsed:
		old = shown.version()
	case !hasBody && (!isKnown || !old.hasBodyOf(known[len(known)-1])):
		// Any event must be easy to stop, and one that its server runs needs no record.
		if present.GetInert() && !DisablesEvent(st.Tree) {
			return nil, ErrBodyInDoubt
		}
		return nil, nil
	}

	next, session := old, st.attributes()
	if hasBody {
		next = st.version()
		next.TimeZone = old.TimeZone
		next.schedule = old.schedule
	}
	next.Account = session.Account
	next.Host = session.Host
	next.Charset = session.Charset
	next.Collation = session.Collation
	if to := st.Tree.Stored.RenameTo.Name.Name; to != "" {
		next.Name = nameDigest(stored.Event, to)
	}
	if st.Tree.Stored.Status != "" {
		next.Disabled = DisablesEvent(st.Tree)
	}
	if st.Tree.Stored.Schedule == nil {
		return []version{next}, nil
	}
	written := st.schedule()
	next.Every, next.Since = written.Every, written.Since
	// Only some forms of a schedule give an event the session's time zone.
	rescheduled := next
	rescheduled.TimeZone = session.TimeZone
	return []version{next, rescheduled}, nil
}

// DisablesEvent reports whether a CREATE EVENT or ALTER EVENT has a DISABLE clause.
func DisablesEvent(x *parse.DDLStmt) bool { return strings.HasPrefix(x.Stored.Status, "DISABLE") }

func (v version) hasBodyOf(other version) bool {
	return v.Code == other.Code && v.SQLMode == other.SQLMode
}

// findEvent returns the latest version that has the body and the time zone of a server's text.
func (st Statement) findEvent(known []version) (version, bool) {
	shown, codes := st.attributes(), st.source().digests()
	for _, v := range slices.Backward(known) {
		if slices.Contains(codes, v.Code) && v.SQLMode == shown.SQLMode && v.TimeZone == shown.TimeZone {
			return v, true
		}
	}
	return version{}, false
}
