package statement

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file decides whether a logged statement belongs in the log, and which shards will run it.

// logged is a statement of a shard that is being described.
type logged struct {
	State
	Input
	note    ddlnote.Note
	session event.Query
	mode    parse.Mode
}

// describe returns a new entry for a statement, and its scope. The entry is nil if the statement
// has no part in the log.
func describe(state State, in Input) (*entry, ddlnote.Scope, error) {
	text := string(in.GetText())
	l := logged{
		State: state, Input: in, note: ddlnote.FromJSON(in.GetNote()),
		session: event.ParseSettings(in.GetStatusVariables()),
	}
	l.mode = tailer.Statement{Session: l.session, MariaDB: state.MariaDB}.Mode()
	scope := l.note.Scope
	isHousekeeping := strings.HasPrefix(text, marker.ChangeComment) || strings.HasPrefix(text, marker.RelatedComment)
	if scope == ddlnote.Hidden || isHousekeeping && scope == ddlnote.Unknown {
		return nil, scope, nil
	}

	src := []byte(text)
	e := &entry{
		ID: l.note.ID, Digest: l.digest(src), IsUnknown: scope == ddlnote.Unknown, Received: in.Received,
	}
	if scope == ddlnote.Alone && l.note.Client != nil && e.ID != "" {
		e.Run = fmt.Sprint(e.ID, " on ", in.GetThread())
	}
	if l.note.Subject != nil {
		return e, scope, l.describeNote(e, scope)
	}
	x := parseDDL(src, l.mode)
	if x == nil {
		return l.describeOther(e, src), ddlnote.Alone, nil
	}
	e.Tables, e.Objects = objectsOf(x, in.GetDatabase())
	visible, isMixed := l.mixesReservedNames(x)
	isMixed = isMixed && scope == ddlnote.Unknown
	switch own, replaced := l.ownership(x); {
	case isMixed && x.Verb == "DROP":
		// A replica lacks the tables with reserved names.
		if !x.IfExists {
			afterTable := parse.Lexemes(src, l.mode).At(1).End
			src = slices.Concat(src[:afterTable], []byte(" IF EXISTS"), src[afterTable:])
			x = cmp.Or(parseDDL(src, l.mode), x)
		}
	case isMixed && own:
		e.Tables = nil
		e.IsReady = true
		e.Output = []Output{stop(in.Committed, state.Keyspace.ClientName(visible.Database),
			"DDL on "+visible.Name+" has used a table with a reserved name")}
		return e, scope, nil
	case own, scope == ddlnote.Unknown && l.dropsUnservedCopy(x):
		return nil, scope, nil
	case replaced != nil:
		e.Tables = nil
		e.IsReady = true
		e.Output = []Output{stop(in.Committed, state.Keyspace.ClientName(replaced.Database),
			"a workflow has replaced the rows of "+replaced.Name)}
		return e, scope, nil
	}

	if scope != ddlnote.Unknown && e.ID == "" {
		// The texts can differ, since each server generates its own.
		e.Key = fmt.Sprintf("%.12x", sha256.Sum256(fmt.Append(nil, x.Verb, x.Object, x.Name.Name.Name, e.Objects)))
	}
	e.Breaks = breaksOldRows(x)
	e.EndsTables = endsTables(x)
	// Statements that only the home runs may lie before the home's copy.
	e.IsReady = scope != ddlnote.Copy && FitsOldRows(x)
	if scope == ddlnote.Unknown {
		scope = l.guessScope(x, e)
	}
	dropsIfExists := x.Verb == "DROP" && x.Object == "TABLE" && x.IfExists
	e.LeftEmpty = scope == ddlnote.Unknown && (dropsIfExists || x.Verb == "TRUNCATE")
	texts := l.note.SQL
	if len(texts) == 0 {
		texts = [][]byte{l.withClientNames(src, x)}
	}
	var err error
	e.Output, err = l.output(texts)
	if scope == ddlnote.Unknown && ddl.RemovesRows(x) && len(e.Tables) > 0 {
		table := e.Tables[0]
		e.IfPartial = []Output{stop(in.Committed, state.Keyspace.ClientName(table.Database),
			"only some shards have removed rows of "+table.Name+" with DDL")}
	}
	return e, scope, err
}

// describeNote completes the entry of a statement that only carries its note.
func (l logged) describeNote(e *entry, scope ddlnote.Scope) (err error) {
	if l.note.Keys != nil {
		return l.describeKeys(e)
	}
	subject := l.note.Subject
	e.Tables = []Table{{subject.Database, subject.Table}}
	e.Objects = []object{{fold(subject.Database), fold(subject.Table)}}
	if e.Output, err = l.output(l.note.SQL); err != nil {
		return err
	}
	// An operator who accepts the difference skips the first, and still gets the definition.
	if l.note.Stop != "" {
		e.Output = slices.Insert(e.Output, 0, stop(l.Committed, l.Keyspace.ClientName(subject.Database), l.note.Stop))
		return nil
	}
	// Without a statement, the note keeps the rows of all shards on their sides of it.
	e.IsReady = scope != ddlnote.Copy && len(e.Output) > 0
	for _, out := range e.Output {
		x := parseDDL(out.GetText(), l.mode)
		e.IsReady = e.IsReady && x != nil && FitsOldRows(x)
		e.Breaks = e.Breaks || x == nil || breaksOldRows(x)
		e.EndsTables = e.EndsTables || x != nil && endsTables(x)
	}
	return nil
}

// describeOther completes the entry of a statement that has no tree, or returns nil.
func (l logged) describeOther(e *entry, src []byte) *entry {
	tokens := parse.Lexemes(src, l.mode)
	namesSidecar := slices.ContainsFunc(tokens, func(t parse.Lexeme) bool {
		return strings.HasPrefix(t.Name, flavor.Sidecar)
	})
	if !mergedlog.IsUserDatabase(l.GetDatabase()) || namesSidecar {
		return nil
	}
	database := l.Keyspace.ClientName(l.GetDatabase())
	e.Objects = []object{{Database: fold(l.GetDatabase())}}
	switch {
	case tokens.Is("INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "SELECT", "WITH"):
		e.Output = []Output{stop(l.Committed, database, "shard "+l.Shard+" has logged a write without its rows")}
	case tokens.Starts("RENAME", "TABLE"), tokens.Is("TRUNCATE"):
		e.Output = []Output{stop(l.Committed, database, "a statement of shard "+l.Shard+" cannot be parsed")}
	default:
		return nil
	}
	return e
}

// parseDDL returns as much of a statement's tree as the parser knows, or nil if it is not DDL.
func parseDDL(src []byte, mode parse.Mode) *parse.DDLStmt {
	stmt, err := parse.Parse(src, mode)
	if err != nil {
		return parse.ParseHeader(src, mode)
	}
	return ddl.Of(stmt)
}

// digest is equal for statements that differ only in spaces and comments.
func (l logged) digest(src []byte) string {
	h := sha256.New()
	fmt.Fprintf(h, "%q", l.GetDatabase())
	for _, token := range parse.Lexemes(src, l.mode) {
		fmt.Fprintf(h, "%s ", token.Text(src))
	}
	return fmt.Sprintf("%.12x", h.Sum(nil))
}

// ownership reports whether a statement changes nothing that clients can see. If it puts a helper
// table in place of a table of theirs, replaced is that table.
func (l logged) ownership(x *parse.DDLStmt) (own bool, replaced *Table) {
	changesSchema := slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb)
	inDatabase := slices.Contains([]string{
		"DATABASE", "TABLE", "INDEX", "SEQUENCE", "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "PACKAGE",
		"PACKAGE BODY",
	}, x.Object)
	if !changesSchema || !inDatabase || x.Temporary {
		return true, nil
	}
	if x.Object == "DATABASE" {
		name := l.GetDatabase()
		if len(x.Tables) > 0 {
			name = x.Tables[0].Name.Name
		}
		return !mergedlog.IsUserDatabase(name), nil
	}
	var clients []Table
	for _, o := range ddl.Objects(x, l.GetDatabase()) {
		// The triggers on a helper table are named after it.
		isWriteBlock := o.Kind == "TRIGGER" && strings.HasPrefix(o.Name, reserved.WriteBlockPrefix)
		isOwn := o.Database == "" || !mergedlog.IsUserTable(o.Database, o.Name) || isWriteBlock
		own = own || isOwn
		if !isOwn && o.IsTarget {
			clients = append(clients, Table{o.Database, o.Name})
		}
	}
	if own && x.Verb == "RENAME" && len(clients) > 0 {
		return false, &clients[0]
	}
	dropsTables := x.Verb == "DROP" && x.Object == "TABLE"
	// DROP TABLE IF EXISTS does no harm where some of its tables are missing.
	dropsTablesOfClients := dropsTables && x.IfExists && len(clients) > 0
	return own && !dropsTablesOfClients, nil
}

// mixesReservedNames reports whether a statement changes visible, which is a table in the log, and
// also names a table that the log omits because of its name. Gateways refuse that, but dynamic SQL
// can do it. If the log omitted such a statement too, a replica would differ without an error.
func (l logged) mixesReservedNames(x *parse.DDLStmt) (visible Table, _ bool) {
	if x.Object != "TABLE" || x.Temporary {
		return visible, false
	}
	hasReserved := false
	for _, o := range ddl.Objects(x, l.GetDatabase()) {
		switch {
		case o.Database == "" || !mergedlog.IsUserDatabase(o.Database):
		case !mergedlog.IsUserTable(o.Database, o.Name):
			hasReserved = true
		case o.IsTarget && visible.Name == "":
			visible = Table{o.Database, o.Name}
		}
	}
	return visible, hasReserved && visible.Name != ""
}

// dropsUnservedCopy reports whether a statement drops a compact database on another shard than its
// home. An operator does that to remove the copy that a canceled move has kept.
func (l logged) dropsUnservedCopy(x *parse.DDLStmt) bool {
	if x.Verb != "DROP" || x.Object != "DATABASE" || len(x.Tables) == 0 {
		return false
	}
	name := x.Tables[0].Name.Name
	db := l.Keyspace.Database(name)
	return db != nil && !db.IsHome(l.Shard) && !l.Keyspace.Document(name).Sharded
}

// guessScope returns the scope of a statement that does not give it, from the keyspace as it is
// now. The result is Unknown if other shards may run it too.
func (l logged) guessScope(x *parse.DDLStmt, e *entry) ddlnote.Scope {
	name := l.GetDatabase()
	if objects := ddl.Objects(x, name); len(objects) > 0 {
		name = objects[0].Database
	} else if len(x.Tables) > 0 {
		name = x.Tables[0].Name.Name
	}
	db, doc := l.Keyspace.Database(name), l.Keyspace.Document(name)
	if db != nil && !db.IsFirst() && !doc.Sharded {
		return ddlnote.Alone
	}
	// Most databases that come and go are compact. And the entry of a table that has been dropped
	// or renamed no longer says where its rows were.
	isAtHome := db == nil
	keepsEntries := x.Verb != "DROP" && !ddl.Renames(x)
	if db != nil && db.IsHome(l.Shard) && keepsEntries {
		isAtHome = !slices.ContainsFunc(e.Tables, func(t Table) bool {
			return doc.Placement(t.Name) != vschema.Unsharded
		})
	}
	switch {
	case !isAtHome:
		return ddlnote.Unknown
	case x.Verb == "TRUNCATE": // gateways leave the empty copies alone
		return ddlnote.Alone
	}
	return ddlnote.Home
}
