package cdc

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// This file serves a request with as_logged. It copies events without decoding their rows.

// loggedChanges is what has been kept of one transaction, or of one part of it.
type loggedChanges struct {
	events []loggedEvent
	// statement describes the statement whose events are being read.
	statement stamp.Label
	// restores is the table for which that statement logs rows from the trash, or nil.
	restores *ddlnote.Subject
	// hasTexts is true if the server has logged the text of any statement of the transaction.
	// isStamped is true if a gateway has set a savepoint of the kind stamp.Commit.
	hasTexts, isStamped bool

	stamp     int64
	lostLocks bool
	saved     []string
	branch    *changev1.Branch
}

// loggedEvent is a rows event. Without a table, it is a savepoint of the kind stamp.Run.
type loggedEvent struct {
	table *event.Table
	// restores, if it is not nil, replaces the table's name.
	restores  *ddlnote.Subject
	rows      event.EncodedRows
	statement stamp.Label
}

// Annotate implements tailer.Config.Annotate.
func Annotate(changes Changes, statement []byte, keys marker.Keyring) Changes {
	kept := &changes.logged
	kept.hasTexts = true
	kept.statement = stamp.FromLabel(keys, statement)
	kept.restores = ddlnote.SubjectOf(keys, statement)
	kept.stamp = max(kept.stamp, kept.statement.Stamp)
	return changes
}

// Savepoint implements tailer.Config.Savepoint.
func Savepoint(changes Changes, name string, keys marker.Keyring) Changes {
	kept := &changes.logged
	switch s := stamp.FromSavepoint(keys, name); s.Kind {
	case stamp.Commit:
		// Stored code that repeats an old savepoint must not make its transaction any earlier.
		kept.stamp = max(kept.stamp, s.Stamp)
		kept.isStamped = true
	case stamp.Run:
		kept.events = append(kept.events, loggedEvent{statement: stamp.Label{Stamp: s.Stamp}})
	case stamp.LostLocks:
		kept.lostLocks = true
	}
	return changes
}

// NextPart implements tailer.Config.NextPart.
func NextPart(part Changes) Changes {
	kept := &part.logged
	return Changes{logged: loggedChanges{
		statement: kept.statement, restores: kept.restores, lostLocks: kept.lostLocks, hasTexts: kept.hasTexts,
		isStamped: kept.isStamped, branch: kept.branch,
	}}
}

// keepLogged is Decode for a request with as_logged.
func (f *Filter) keepLogged(changes Changes, rows *event.Rows) (all Changes, size int, err error) {
	kept := &changes.logged
	e := loggedEvent{table: rows.Table, rows: rows.Encoded, statement: kept.statement}
	if trash.IsHoldingDatabase(rows.Table.Database) {
		e.restores = kept.restores
	}
	// The next statement may have no text, and must not inherit the label of this one.
	if rows.Last {
		kept.statement = stamp.Label{}
		kept.restores = nil
	}
	if rows.Table.Database == flavor.Sidecar {
		return changes, 0, kept.readCommitRecords(rows)
	}
	if e.restores == nil && !mergedlog.IsUserTable(rows.Table.Database, rows.Table.Name) {
		return changes, 0, nil
	}
	e.statement = e.statement.At(stamp.PlaceOf(f.shard, rows.Table.Database))
	e.rows.Body = bytes.Clone(e.rows.Body)
	kept.events = append(kept.events, e)
	return changes, len(e.rows.Body) + valueOverheadBytes, nil
}

// readCommitRecords notes the steps of cross-shard transactions. See package redo.
func (c *loggedChanges) readCommitRecords(rows *event.Rows) error {
	decides := rows.Table.Name == redo.DecisionTable && rows.Change == event.Insert
	saves := rows.Table.Name == redo.Table && rows.Change == event.Insert
	finishes := rows.Table.Name == redo.Table && rows.Change == event.Delete
	if !decides && !saves && !finishes {
		return nil
	}
	for rows.Next() {
		row := event.NamedRow{Row: rows.After()}
		if finishes {
			row.Row = rows.Before()
		}
		id := row.Text("txn_id")
		switch {
		case decides:
			if row.Text("state") == string(redo.Commit) {
				count := countInKeyspace(strings.Split(row.Text("participants"), ","))
				c.branch = &changev1.Branch{Transaction: &id, Decides: new(true), Count: &count}
			}
		case row.Text("seq") != "0": // a part of a record
		case saves:
			c.saved = append(c.saved, id)
		default:
			c.branch = &changev1.Branch{Transaction: &id}
			if keyspaceOf(row.Text("coordinator")) != keyspaceOf(row.Text("participant")) {
				c.branch.Count = new(uint32(redo.Branches(row.Text("settings"))))
			}
		}
		if row.Err != nil {
			return fmt.Errorf("%w: read a row of %s.%s; binlog_row_image and binlog_row_metadata must be FULL: %w",
				ErrFilter, flavor.Sidecar, rows.Table.Name, row.Err)
		}
	}
	return rows.Err()
}

// countInKeyspace returns how many of a decision's shards are in the keyspace of the first, which
// is the coordinator.
func countInKeyspace(shards []string) (count uint32) {
	for _, shard := range shards {
		if keyspaceOf(shard) == keyspaceOf(shards[0]) {
			count++
		}
	}
	return count
}

func keyspaceOf(shardPath string) string {
	keyspace, _, _ := strings.Cut(shardPath, "/")
	return keyspace
}

// Logged returns the message for a transaction, or for a part of one. If isHidden is true, it has
// no rows.
func Logged(t *tailer.Txn[Changes], isHidden bool) *changev1.Logged {
	kept := &t.Rows.logged
	out := &changev1.Logged{Committed: new(uint32(t.Time.Unix())), Saved: kept.saved, Branch: kept.branch}
	if t.ID.Number == 0 {
		out.Domain = new(t.ID.Triple.Domain)
		out.Server = new(t.ID.Triple.Server)
		out.Number = new(t.ID.Triple.Seq)
	} else {
		out.SourceId = slices.Concat(t.ID.SID.UUID[:], []byte(t.ID.SID.Tag))
		out.Number = new(uint64(t.ID.Number))
	}
	if t.More {
		out.More = new(true)
	}
	if kept.stamp != 0 {
		out.Stamp = new(kept.stamp)
	}
	if kept.lostLocks && out.Branch != nil {
		out.Branch.LostLocks = new(true)
	}
	// Only the transactions that a gateway commits have statements whose roles matter.
	isGateways := kept.isStamped || kept.branch != nil
	if isGateways && !kept.hasTexts && !t.More {
		out.LacksLabels = new(true)
	}
	for _, s := range t.Statements {
		if s.Note.Stamp != 0 {
			out.Stamp = &s.Note.Stamp
		}
		// No consumer needs these, and they can have passwords.
		if isAccountStatement(s.Text, s.Mode()) {
			continue
		}
		statement := &changev1.Statement{
			Database: &s.Database, Text: []byte(s.Text), StatusVariables: s.Session.StatusVariables,
			SqlMode: &s.Session.SQLMode, TimeNames: new(uint32(s.Session.TimeNames)), Thread: &s.Session.Thread,
		}
		if !s.Note.IsZero() {
			statement.Note = s.Note.JSON()
		}
		out.Statements = append(out.Statements, statement)
	}
	if isHidden {
		return out
	}
	for i, e := range kept.events {
		if e.table == nil {
			out.Rows = append(out.Rows, &changev1.RowEvents{Stamp: new(e.statement.Stamp)})
			continue
		}
		if i == 0 || !e.continues(&kept.events[i-1]) {
			out.Rows = append(out.Rows, e.header())
		}
		last := out.Rows[len(out.Rows)-1]
		last.Bodies = append(last.Bodies, e.rows.Body)
	}
	return out
}

func (e *loggedEvent) continues(previous *loggedEvent) bool {
	sameKind := e.rows.Type == previous.rows.Type && e.rows.Flags == previous.rows.Flags
	return sameKind && e.table == previous.table && e.statement == previous.statement
}

func (e *loggedEvent) header() *changev1.RowEvents {
	tableFlags, tableMap := e.table.Encoded()
	out := &changev1.RowEvents{
		Database: &e.table.Database, Table: &e.table.Name, TableMap: tableMap, TableFlags: new(uint32(tableFlags)),
		Type: new(uint32(e.rows.Type)), Flags: new(uint32(e.rows.Flags)),
	}
	if e.restores != nil {
		out.Database = &e.restores.Database
		out.Table = &e.restores.Table
	}
	if e.statement != (stamp.Label{}) {
		out.Stamp = new(e.statement.Stamp)
		out.Role = new(uint32(e.statement.Role))
	}
	return out
}

// LoggedID returns the GTID of a result of Logged.
func LoggedID(l *changev1.Logged) tailer.ID {
	const uuidBytes = len(gtid.SID{}.UUID)
	source := l.GetSourceId()
	if len(source) < uuidBytes {
		return tailer.ID{Triple: gtid.Triple{Domain: l.GetDomain(), Server: l.GetServer(), Seq: l.GetNumber()}}
	}
	sid := gtid.SID{UUID: [uuidBytes]byte(source), Tag: string(source[uuidBytes:])}
	return tailer.ID{SID: sid, Number: int64(l.GetNumber())}
}
