package ddljournal

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file tells a merged binlog what the statements of a plan mean. See
// docs/design/merged-binlog.md.

// logPlan is the part of a plan for a keyspace with a merged binlog.
type logPlan struct {
	// DBName is the name of the statement's database on the servers.
	DBName string
	// SQL is the client's statement and Database its default database, unless the log must have the
	// servers' text.
	SQL      []byte `json:",omitempty"`
	Database string `json:",omitempty"`
	// LosesComments is true if the servers generate the logged text anew. RemoteKeys then has the
	// definitions of the foreign keys that it lacks.
	LosesComments bool     `json:",omitempty"`
	RemoteKeys    []string `json:",omitempty"`
	// HasKeys is true if the statement depends on the rows of other tables.
	HasKeys bool `json:",omitempty"`
	// ChangesFormat is true if it changes the columns of rows, or the name of their table.
	ChangesFormat bool `json:",omitempty"`
}

// isLogged reports whether a keyspace has a merged binlog.
func (x *execution) isLogged(keyspace string) bool {
	return x.HasBinlog != nil && x.HasBinlog(keyspace)
}

// planLog returns the logPlan, or nil if none is needed. onServers is the tree of d.SQL.
func (d *decision) planLog(onServers *parse.DDLStmt) *logPlan {
	x := d.x
	if !x.isLogged(d.keyspace) {
		return nil
	}
	current := d.before.Catalog.Database(x.database)
	p := &logPlan{
		HasKeys:       len(parse.ElementsOf[*parse.ForeignKeyDef](x.ddl.Elements())) > 0,
		ChangesFormat: ddl.RedefinesColumns(onServers) || ddl.Renames(onServers),
	}
	isRegenerated := x.ddl.Verb == "DROP" || x.ddl.Query != nil
	keepsComments := x.ddl.Object == "INDEX" || x.ddl.Object == "TABLE" && !isRegenerated
	p.LosesComments = !keepsComments
	// The table to copy may be in another keyspace, which a replica lacks.
	isExpanded := x.ddl.Like.Name.Name != "" && onServers.Like.Name.Name == ""
	if keepsComments && !isExpanded {
		p.SQL = withoutTerminator(x.SQL, x.Mode)
		p.Database = x.Database
	}
	if current == nil {
		return p
	}
	p.DBName = current.DBName
	if p.LosesComments && p.HasKeys {
		if t := d.After.VSchema.Database(x.database).Table(d.nameOf(x.objects[0]).Table); t != nil {
			for _, key := range t.ForeignKeys {
				p.RemoteKeys = append(p.RemoteKeys, key.ForeignKey.SQL(current.Flavor))
			}
		}
	}
	return p
}

// withoutTerminator returns a statement to which a comment can be appended.
func withoutTerminator(sql []byte, mode parse.Mode) []byte {
	sql = bytes.TrimRight(sql, "\x00")
	for _, token := range slices.Backward(parse.Lexemes(sql, mode)) {
		if token.Word != ";" {
			break
		}
		sql = sql[:token.Start]
	}
	return sql
}

// scopeOn returns the scope of one of the plan's statements on a shard.
func (p *plan) scopeOn(s *shardStatement, shard string) ddlnote.Scope {
	isAboutTables := slices.Contains([]string{"TABLE", "INDEX", "SEQUENCE"}, s.Object)
	hasRowsAtHome := s == p.main() && isAboutTables && p.isUnsharded()
	switch {
	case len(s.Shards) == 1 || !hasRowsAtHome:
		return ddlnote.ScopeOf(len(s.Shards))
	case shard == p.Home:
		return ddlnote.Home
	}
	return ddlnote.Copy
}

// addNotes sets the fields of a target that describe its statement to a merged binlog.
func (p *plan) addNotes(t *target, id string) {
	if p.Log == nil {
		return
	}
	isMain := t.shardStatement == p.main()
	note := ddlnote.Note{Scope: p.scopeOn(t.shardStatement, t.shard), ID: id}
	t.mode = p.Mode
	if isMain && p.Log.LosesComments {
		// A mark would change the AUTO_INCREMENT values of CREATE TABLE ... SELECT. A new table
		// needs none, because a merged binlog shows it when the first shard has it.
		x := parse.ParseHeader(t.SQL, p.Mode)
		if stmt, err := parse.Parse(t.SQL, p.Mode); err == nil {
			x = ddl.Of(stmt)
		}
		if x == nil || x.Object == "TABLE" && x.Query != nil {
			return
		}
		t.note = note
		// The gateway may have removed the query, to insert its rows later.
		if !ddlnote.KeepsComments(x) {
			t.marked = x
		}
		return
	}
	if isMain && p.Log.SQL != nil {
		note.SQL = [][]byte{p.Log.SQL}
		note.Database = p.Log.Database
	}
	if isMain && p.Log.HasKeys {
		note.Stamp = p.Planned.UnixMicro()
	}
	t.note = note
}

// logAlso puts an ALTER TABLE of the statement's table into the merged binlog, for a change that no
// server makes. Without clauses, it only keeps the later rows of each shard after the earlier rows
// of the others. purpose tells the calls for one statement apart.
func (j *job) logAlso(ctx context.Context, w *run.Work, purpose string, clauses []string) error {
	main, log := j.plan.main(), j.plan.Log
	table := main.Objects[0]
	// The statement may have renamed the table.
	if len(j.plan.NewKeys) > 0 {
		table.Name = j.plan.NewKeys[0].Table
	}
	note := ddlnote.Note{
		Scope: ddlnote.ScopeOf(len(main.Shards)), ID: w.ID() + " " + purpose, Database: main.Database,
		Subject: &ddlnote.Subject{Database: log.DBName, Table: table.Name},
	}
	if len(clauses) > 0 {
		note.SQL = [][]byte{[]byte("ALTER TABLE " + value.Ident(table.Name) + " " + strings.Join(clauses, ", "))}
	}
	return fanout.All(fanout.Shards, main.Shards, func(_ int, shard string) error {
		return onShard(shard, j.withSystem(ctx, main.Database, shard, func(c *Conn) error {
			return c.ExecAll(ctx, note.Carrier(value.Ident(log.DBName)))
		}))
	})
}

// logRest completes what the servers have logged. No client can use the table yet.
func (j *job) logRest(ctx context.Context, w *run.Work) error {
	log := j.plan.Log
	if log == nil || j.rejection != nil {
		return nil
	}
	var clauses []string
	for _, key := range log.RemoteKeys {
		clauses = append(clauses, "ADD "+key)
	}
	// The rows of an empty table change shards, and a deleted one can be inserted elsewhere.
	if len(clauses) == 0 && !j.plan.NeedsEmptyTable {
		return nil
	}
	return j.logAlso(ctx, w, "rest", clauses)
}

// logRemovedKeys takes the new keys away from replicas again.
func (j *job) logRemovedKeys(ctx context.Context, w *run.Work) error {
	if j.plan.Log == nil || len(j.plan.NewKeys) == 0 {
		return nil
	}
	var clauses []string
	for _, key := range j.plan.NewKeys {
		clauses = append(clauses, "DROP FOREIGN KEY "+value.Ident(key.Name))
	}
	return j.logAlso(ctx, w, "removed keys", clauses)
}
