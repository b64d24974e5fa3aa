package session

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// runShow handles the SHOW statements that describe the cluster or session rather than one server.
func (s *Session) runShow(snap *discovery.Snapshot, st *parse.ShowStmt, sql []byte) error {
	if show.Kind(st) == "BINLOG EVENTS" {
		return s.streamBinlogEvents(st, sql)
	}
	if show.IsReplication(show.Kind(st)) {
		return s.sendShown(s.show.Replication(st))
	}
	if db := s.sourceOfRoutine(snap, st); db != nil {
		return s.showSourceRoutine(snap, db, st)
	}
	switch show.Kind(st) {
	case "VARIABLES":
		return s.showVariables(snap, st)
	case "STATUS": // see show.Handler.AsksSnapshotPosition
		return s.sendTextResult(show.NewResult([]string{"Variable_name", "Value"}))
	case "TABLES", "EVENTS": // see show.Handler.ListsSystemObjectsForDump
		return s.sendTextResult(show.SingleColumn("Name"))
	case "PELORUS CONNECTIONS":
		return s.sendWithConditions(s.show.Connections())
	case "PELORUS DIGESTS":
		return s.sendWithConditions(s.show.Digests(st))
	case "PELORUS RULES":
		return s.sendShown(s.show.Rules(st, append(s.shared.Rules.Status(), s.back.Crashes.Guard.Status()...)))
	case "PELORUS MIGRATIONS":
		return s.sendShown(s.show.Migrations(st))
	case "WARNINGS", "ERRORS":
		return s.showConditions(st, sql)
	}
	result := s.show.Local(snap, st, s.last.warnings)
	listsDatabases := show.Kind(st) == "DATABASES" || show.Kind(st) == "SCHEMAS"
	if listsDatabases && st.Where != nil {
		return s.filterDatabases(result, st.Where.Range().Text(parse.WithoutCommentMarkers(sql, s.back.Mode)))
	}
	return s.sendTextResult(result)
}

// filterDatabases replaces SHOW DATABASES WHERE with a query, by which any server evaluates the
// condition on the names in all.
func (s *Session) filterDatabases(all *show.Result, condition []byte) error {
	rows := rewrite.Rows{Columns: []string{"Database VARCHAR(64)"}, AsUnion: s.meta.IsOnSource()}
	for _, row := range all.Rows {
		rows.Values = append(rows.Values, []any{row[0].Text})
	}
	s.stmt.replaceSource(fmt.Appendf(nil, "SELECT * FROM %s WHERE %s", rows.Table("SCHEMATA"), condition))
	return errRestart
}

// showVariables returns one server's variables, overriding those that the gateway defines.
func (s *Session) showVariables(snap *discovery.Snapshot, st *parse.ShowStmt) error {
	p, err := s.authorizedPlan(s.stmt.text, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	out := s.rowWriter()
	sink := &show.VariablesSink{
		Sink: out, Version: s.shared.Version, WaitTimeout: s.client.IdleTimeout(), MaxPacket: s.shared.Limits.MaxPacket,
		Completion: s.vars.CompletionType(), WriteTimeout: s.resp.Conn.WriteTimeout(),
		Binlog: s.show.BinlogVariables(st),
	}
	q := &query{text: s.stmt.text, snap: snap, plan: p}
	if err := admitUnknownCode(s, q, snap); err != nil {
		return s.fail(err)
	}
	if _, err := s.runPlan(s.back.Statement(snap), q, sink); err != nil {
		return s.fail(s.back.HandleError(err))
	}
	s.last.setResultSet(out.Count())
	return out.Finish(wire.OK{}, s.stmt.more)
}

// streamBinlogEvents runs SHOW BINLOG EVENTS.
func (s *Session) streamBinlogEvents(st *parse.ShowStmt, sql []byte) error {
	out := s.resp.Rows(s.stmt.binary, s.stmt.more)
	writeErr, err := s.show.BinlogEvents(st, sql, out)
	if writeErr != nil {
		return writeErr
	}
	if err != nil {
		return s.fail(err)
	}
	s.last.setResultSet(out.Count())
	return out.Finish(wire.OK{}, s.stmt.more)
}

// sendShown responds with err, or with t if err is nil.
func (s *Session) sendShown(t *show.Result, err error) error {
	if err != nil {
		return s.fail(err)
	}
	return s.sendTextResult(t)
}

// sendWithConditions is sendShown for a statement that can have warnings.
func (s *Session) sendWithConditions(t *show.Result, err error) error {
	if err != nil {
		return s.fail(err)
	}
	s.last.setWarnings(s.stmt.conditions...)
	s.stmt.conditions = nil
	t.Warnings = uint16(len(s.last.warnings))
	return s.sendTextResult(t)
}
