package session

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// show handles the SHOW statements that describe the cluster or session rather than one server.
func (s *Session) show(snap *discovery.Snapshot, st *parse.ShowStmt, sql []byte) error {
	if isReplicationShow(showKind(st)) {
		return s.showReplication(st, sql)
	}
	if db := s.sourceOfRoutine(snap, st); db != nil {
		return s.showSourceRoutine(snap, db, st)
	}
	switch showKind(st) {
	case "VARIABLES":
		return s.showVariables(snap, st)
	case "STATUS": // see asksSnapshotPosition
		return s.sendTextResult(newTextResult([]string{"Variable_name", "Value"}))
	case "TABLES", "EVENTS": // see listsSystemObjectsForDump
		return s.sendTextResult(singleColumnResult("Name"))
	case "PELORUS CONNECTIONS":
		return s.showConnections()
	case "PELORUS DIGESTS":
		return s.showDigests(st)
	case "PELORUS MIGRATIONS":
		return s.showMigrations(st)
	case "WARNINGS", "ERRORS":
		return s.showConditions(st, sql)
	}
	result := localShow(st, &showContext{
		Snapshot: snap, Database: s.back.Route.Scope.Database, Grants: s.user.account.Grants, Warnings: s.last.warnings,
		Visible: s.back.Route.Visible, Plans: s.shared.Plans.Len,
		Clients: s.visibleClients, ListsMySQL: s.isMysqldump(),
		Pools: func() map[string]pool.Stats {
			stats := map[string]pool.Stats{}
			for server, p := range s.shared.Targets.Pools() {
				stats[server] = p.Stats()
			}
			return stats
		},
	})
	listsDatabases := showKind(st) == "DATABASES" || showKind(st) == "SCHEMAS"
	if listsDatabases && st.Where != nil {
		return s.filterDatabases(result, st.Where.Range().Text(sql))
	}
	return s.sendTextResult(result)
}

// isMysqldump reports whether the client is MySQL's mysqldump. With --all-databases, it puts off
// every database until it has dumped the one called mysql. If there is none, it dumps nothing and
// reports success. That client is therefore shown an empty one.
func (s *Session) isMysqldump() bool {
	attributes := s.user.login.Attrs
	return attributes["program_name"] == "mysqldump" && attributes["_client_name"] == "libmysql"
}

// listsSystemObjectsForDump reports whether mysqldump asks what its empty database has.
func (s *Session) listsSystemObjectsForDump(stmt parse.Statement) bool {
	show, ok := stmt.(*parse.ShowStmt)
	if !ok || s.back.Route.Scope.Database != "mysql" || !s.isMysqldump() {
		return false
	}
	return show.DB.Name == "" && (showKind(show) == "TABLES" || showKind(show) == "EVENTS")
}

// filterDatabases replaces SHOW DATABASES WHERE with a query, by which any server evaluates the
// condition on the names in all.
func (s *Session) filterDatabases(all *textResult, condition []byte) error {
	rows := rewrite.Rows{Columns: []string{"Database VARCHAR(64)"}, AsUnion: s.isOnSource()}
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
	sink := &showVariablesSink{
		Sink: out, Version: s.shared.Version, WaitTimeout: s.client.IdleTimeout(), MaxPacket: s.shared.Limits.MaxPacket,
		Completion: s.vars.CompletionType(), WriteTimeout: s.resp.Conn.WriteTimeout(),
		Binlog: s.shownBinlogVariables(st),
	}
	q := &query{text: s.stmt.text, snap: snap, plan: p}
	if _, err := s.runPlan(s.back.Statement(snap), q, sink); err != nil {
		return s.fail(s.back.HandleError(err))
	}
	s.last.setResultSet(out.Count())
	return out.Finish(wire.OK{}, s.stmt.more)
}

// sendWithConditions sends a result set whose warnings addConditions has collected.
func (s *Session) sendWithConditions(t *textResult) error {
	s.last.setWarnings(s.stmt.conditions...)
	s.stmt.conditions = nil
	t.Warnings = uint16(len(s.last.warnings))
	return s.sendTextResult(t)
}

// tableNameColumn returns the position of the table's name in the rows of a SHOW statement that
// lists tables, or of the trigger's name for SHOW TRIGGERS. ok is false for any other statement.
func tableNameColumn(stmt parse.Statement) (position int, ok bool) {
	switch st := stmt.(type) {
	case *parse.SetStmt: // MariaDB's SET STATEMENT ... FOR
		return tableNameColumn(st.Body)
	case *parse.ShowStmt:
		switch kind := showKind(st); {
		case kind == "OPEN TABLES", kind == "TABLE_STATISTICS", kind == "INDEX_STATISTICS":
			return 1, true // it follows the database
		case strings.HasSuffix(kind, "TABLES"), kind == "TABLE STATUS", strings.HasSuffix(kind, "TRIGGERS"):
			return 0, true
		}
	}
	return 0, false
}

// isInternalObject reports whether a name is that of a shadow table or a trigger of an online
// schema change, or of a table that stores a global index. None is the client's to use or to dump.
func isInternalObject(name string) bool {
	return strings.HasPrefix(name, reserved.HelperTablePrefix) ||
		reserved.IsIndexTable(name) ||
		move.IsReplaceTrigger(name)
}
