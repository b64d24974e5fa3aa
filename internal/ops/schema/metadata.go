package schema

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// AlterMetadata runs the statement of a migration through the journal, with the submitter's
// settings. The caller must have found that it changes only metadata, and must know from
// HasAlteredMetadata that no earlier call has run it. The errors are those of
// ddljournal.Runner.Run.
func (c Client) AlterMetadata(ctx context.Context, database string, change *migrationv1.SchemaChange) error {
	s, err := c.scriptOfMigration(ctx, database, change.GetWorkflow())
	if err != nil {
		return err
	}
	if err := s.followTopology(ctx, nil); err != nil {
		return err
	}
	server, err := c.modeOf(ctx, s.batch.primaries[0], s.db.DBName)
	if err != nil {
		return err
	}
	s.mode = parse.Mode{MariaDB: server.MariaDB, Version: server.Version}.WithSQLMode(change.GetSqlMode())
	alter, err := ddl.ParseAlter(change.GetSql(), s.mode)
	if err != nil {
		return err
	}
	// A migration ignores ALGORITHM and LOCK, so the servers choose the cheapest algorithm.
	sql := []byte("ALTER TABLE " + value.Ident(alter.Table) + " " + alter.Clauses(alter.Table, nil))
	tree, err := parse.Parse(sql, s.mode)
	if err != nil {
		return err
	}
	keyspace, _, err := c.Topo.Keyspace(ctx, s.db.Keyspace)
	if err != nil {
		return err
	}
	statement := &ddljournal.Statement{
		SQL: sql, Tree: tree, Mode: s.mode, Database: database, By: "migration " + change.GetWorkflow(),
		OnlyMetadata: true, NoKeyChecks: change.GetSkipForeignKeyChecks(), Name: s.namePrefix() + "0",
		HasBinlog: func(string) bool { return keyspace.GetBinlog() != nil },
		Interrupt: ctx, Progress: new(ddljournal.Progress),
	}
	statement.Session.Settings = fmt.Sprintf(
		"SET NAMES utf8mb4, sql_mode = %s, time_zone = %s, foreign_key_checks = %t",
		value.String(change.GetSqlMode()), value.String(change.GetTimeZone()), !statement.NoKeyChecks)
	_, err = s.runJournaled(ctx, statement)
	return err
}

// HasAlteredMetadata reports whether AlterMetadata has succeeded for a migration's workflow. It
// waits for a statement that is still running.
func (c Client) HasAlteredMetadata(ctx context.Context, database, workflow string) (bool, error) {
	s, err := c.scriptOfMigration(ctx, database, workflow)
	if err != nil {
		return false, err
	}
	next, err := s.resumeAt(ctx)
	return next > 0, err
}

// scriptOfMigration returns an empty script whose request ID is that of a workflow.
func (c Client) scriptOfMigration(ctx context.Context, database, workflow string) (*script, error) {
	d, err := c.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	return newScript(&batch{Client: c, call: request.Call{ID: workflow}, database: d.DBName}, d, nil, false), nil
}
