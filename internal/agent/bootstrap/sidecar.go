package bootstrap

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// SidecarDatabase is the name of the database that Pelorus keeps on each server. It holds
// heartbeats, term markers, stream state, and the redo and decision rows of cross-shard
// transactions.
//
// On a managed server the agent creates it outside the binlog, so a new server has an empty GTID
// position until replication starts.
const SidecarDatabase = "_pelorus"

// SidecarVersion is incremented with each change to the sidecar tables.
const SidecarVersion = 7

// Table is the desired definition of a sidecar table.
type Table struct {
	Name    string
	Columns []Column
	// Primary lists the columns of the primary key.
	Primary []string
	Indexes []Index
}

// Column is the desired definition of a column. Definition is the DDL after the name.
type Column struct{ Name, Definition string }

// Index is the desired definition of a secondary index.
type Index struct {
	Name    string
	Columns []string
}

// SidecarTables returns the sidecar tables of this release. Columns are never dropped or changed.
// New ones are appended with a default, so that servers with different sidecar versions can
// replicate from each other.
func SidecarTables() []Table {
	const created = "timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)"
	return []Table{
		{
			Name: "meta", Primary: []string{"name"},
			Columns: []Column{{"name", "varbinary(64) NOT NULL"}, {"value", "varbinary(1024) NOT NULL"}},
		},
		{ // one row per server that has been primary; id is the tablet UID, ts is UTC
			Name: "heartbeat", Primary: []string{"id"},
			Columns: []Column{
				{"id", "int unsigned NOT NULL"}, {"ts", "datetime(6) NOT NULL"}, {"term", "bigint unsigned NOT NULL"},
				{"alias", "varbinary(128) NOT NULL"},
			},
		},
		{ // term markers: the first transaction of each primary term
			Name: "term_marker", Primary: []string{"term"},
			Columns: []Column{
				{"term", "bigint unsigned NOT NULL"}, {"alias", "varbinary(128) NOT NULL"},
				{"started_at", "datetime(6) NOT NULL"},
			},
		},
		{ // statements to replay if the decision is commit; one row (seq 0) per transaction
			Name: "redo", Primary: []string{"txn_id", "seq"},
			Columns: []Column{
				{"txn_id", "varbinary(64) NOT NULL"}, {"seq", "int unsigned NOT NULL"},
				{"term", "bigint unsigned NOT NULL"},
				{"participant", "varbinary(160) NOT NULL"}, {"statement", "longblob NOT NULL"}, {"settings", "blob"},
				{"conn_id", "bigint unsigned NOT NULL DEFAULT 0"}, {"created_at", created},
				{"coordinator", "varbinary(160) NOT NULL DEFAULT ''"},
				{"coord_conn_id", "bigint unsigned NOT NULL DEFAULT 0"},
				{"db", "varbinary(256) NOT NULL DEFAULT ''"}, {"footprint", "mediumblob"},
			},
			Indexes: []Index{{"created_at", []string{"created_at"}}},
		},
		{ // the commit decision, on the first participant only
			Name: "decision", Primary: []string{"txn_id"},
			Columns: []Column{
				{"txn_id", "varbinary(64) NOT NULL"}, {"state", "enum('commit','abort') NOT NULL"},
				{"participants", "longblob NOT NULL"}, {"created_at", created},
			},
			Indexes: []Index{{"created_at", []string{"created_at"}}},
		},
		{ // what a participant leaves when it commits, for readers of several shards
			Name: "receipt", Primary: []string{"server_id", "number"},
			Columns: []Column{
				{"server_id", "int unsigned NOT NULL"}, {"number", "bigint unsigned NOT NULL"},
				{"footprint", "mediumblob"},
			},
		},
		{ // counts of the rows that have moved to this shard; package redo defines the slots
			Name: "arrival", Primary: []string{"slot"},
			Columns: []Column{{"slot", "int unsigned NOT NULL"}, {"n", "bigint unsigned NOT NULL"}},
		},
		{ // positions of batched statements; package redo defines the contents
			Name: "batch", Primary: []string{"job"},
			Columns: []Column{
				{"job", "varbinary(32) NOT NULL"}, {"epoch", "bigint unsigned NOT NULL"},
				{"progress", "mediumblob NOT NULL"}, {"fenced_at", "bigint unsigned NOT NULL"},
			},
		},
		{ // progress of the streams into this shard; package move defines the contents
			Name: "stream", Primary: []string{"id"},
			Columns: []Column{
				{"id", "varbinary(190) NOT NULL"}, {"epoch", "bigint unsigned NOT NULL"},
				{"position", "longblob NOT NULL"}, {"progress", "longblob NOT NULL"},
				{"updated_at", created + " ON UPDATE CURRENT_TIMESTAMP(6)"},
			},
		},
		{ // conflict keys: rows that several streams wrote inconsistently
			Name: "conflict_key", Primary: []string{"stream", "id"},
			Columns: []Column{
				{"stream", "varbinary(190) NOT NULL"}, {"id", "binary(32) NOT NULL"},
				{"old", "tinyint NOT NULL DEFAULT 0"}, {"what", "longblob NOT NULL"},
			},
		},
		{ // passes that switch write blocks off; package move defines the contents
			Name: "write_pass", Primary: []string{"id"}, Columns: []Column{{"id", "varbinary(32) NOT NULL"}},
		},
		{ // images of the rows that foreign keys changed; package cascades defines the contents
			Name: "cascaded", Primary: []string{"position"},
			Columns: []Column{
				{"position", "bigint unsigned NOT NULL"}, {"gtid", "varbinary(128) NOT NULL"},
				{"part", "int unsigned NOT NULL"}, {"parts", "int unsigned NOT NULL"},
				{"images", "longblob NOT NULL"}, {"created_at", created},
			},
			Indexes: []Index{{"gtid", []string{"gtid", "part"}}},
		},
		{ // executions of events that wait for a gateway; package eventqueue defines the contents
			Name: "event_queue", Primary: []string{"db", "id"},
			Columns: []Column{
				{"db", "varbinary(256) NOT NULL"}, {"id", "varbinary(64) NOT NULL"}, {"name", "blob NOT NULL"},
				{"definer", "blob NOT NULL"}, {"sql_mode", "blob NOT NULL"}, {"time_zone", "blob NOT NULL"},
				{"client_charset", "blob NOT NULL"}, {"connection_collation", "blob NOT NULL"},
				{"body", "longblob NOT NULL"}, {"due", "bigint NOT NULL"}, {"is_last", "tinyint NOT NULL"},
				{"pending", "int unsigned NOT NULL"}, {"created_at", created},
			},
			Indexes: []Index{{"pending", []string{"pending"}}, {"created_at", []string{"created_at"}}},
		},
		{ // executions whose events have been dropped; package eventqueue defines the contents
			Name: "orphaned_execution", Primary: []string{"thread"},
			Columns: []Column{
				{"thread", "bigint unsigned NOT NULL"}, {"db", "varbinary(256) NOT NULL"}, {"created_at", created},
			},
		},
		{ // present and former cascading keys; package cascades defines the contents
			Name: "cascading_key", Primary: []string{"id"},
			Columns: []Column{
				{"id", "varbinary(64) NOT NULL"}, {"definition", "blob NOT NULL"}, {"gone_by", "longblob"},
				{"created_at", created},
			},
		},
	}
}

// SidecarSchema holds the columns and indexes that exist on a server, by table.
type SidecarSchema struct {
	Columns map[string]map[string]bool
	Indexes map[string]map[string]bool
	// Unencrypted has the tables that are not encrypted although the server encrypts by default.
	Unencrypted []string
	// Version is 0 when there is no sidecar yet.
	Version int
}

// PlanSidecar returns the statements that upgrade the existing schema to the desired one, or none
// if nothing is missing. The sidecar of a newer release needs no changes.
func PlanSidecar(want []Table, have SidecarSchema, version int) []string {
	var out []string
	if have.Version == 0 {
		out = append(out,
			"CREATE DATABASE IF NOT EXISTS "+value.Ident(SidecarDatabase)+" DEFAULT CHARACTER SET utf8mb4")
	}
	for _, t := range want {
		columns, ok := have.Columns[t.Name]
		if !ok {
			out = append(out, t.create())
			continue
		}
		out = append(out, t.alter(columns, have.Indexes[t.Name])...)
	}
	// Several tables hold rows of the application, such as the statements in redo records.
	if len(have.Unencrypted) > 0 {
		out = append(out, "ALTER DATABASE "+value.Ident(SidecarDatabase)+" DEFAULT ENCRYPTION = 'Y'")
	}
	for _, name := range have.Unencrypted {
		out = append(out, "ALTER TABLE "+SidecarDatabase+"."+value.Ident(name)+" ENCRYPTION = 'Y'")
	}
	if have.Version < version {
		out = append(out, fmt.Sprintf("REPLACE INTO %s.meta (name, value) VALUES ('version', '%d')",
			SidecarDatabase, version))
	}
	return out
}

func (t Table) create() string {
	lines := make([]string, 0, len(t.Columns)+len(t.Indexes)+1)
	for _, c := range t.Columns {
		lines = append(lines, value.Ident(c.Name)+" "+c.Definition)
	}
	lines = append(lines, "PRIMARY KEY ("+identList(t.Primary)+")")
	for _, i := range t.Indexes {
		lines = append(lines, "KEY "+value.Ident(i.Name)+" ("+identList(i.Columns)+")")
	}
	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s.%s (%s) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4",
		SidecarDatabase, value.Ident(t.Name), strings.Join(lines, ", "))
}

func (t Table) alter(columns, indexes map[string]bool) []string {
	var add []string
	for _, c := range t.Columns {
		if !columns[c.Name] {
			add = append(add, "ADD COLUMN "+value.Ident(c.Name)+" "+c.Definition)
		}
	}
	for _, i := range t.Indexes {
		if !indexes[i.Name] {
			add = append(add, "ADD KEY "+value.Ident(i.Name)+" ("+identList(i.Columns)+")")
		}
	}
	if len(add) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("ALTER TABLE %s.%s %s", SidecarDatabase, value.Ident(t.Name), strings.Join(add, ", "))}
}

func identList(names []string) string {
	quoted := make([]string, len(names))
	for i, n := range names {
		quoted[i] = value.Ident(n)
	}
	return strings.Join(quoted, ", ")
}

// unencryptedSQL selects SidecarSchema.Unencrypted. Only MySQL runs the comment. MariaDB encrypts
// the existing tables by itself. The cache of the counters cannot be encrypted.
const unencryptedSQL = "SELECT table_name FROM information_schema.tables WHERE table_schema = '" + SidecarDatabase +
	"' AND engine = 'InnoDB' AND (FALSE /*!80016 OR @@default_table_encryption AND " +
	"create_options NOT LIKE '%ENCRYPTION=_Y_%' */)"

// ReadSidecar returns the sidecar schema that exists on the server.
func ReadSidecar(ctx context.Context, q Querier) (SidecarSchema, error) {
	e := SidecarSchema{Columns: map[string]map[string]bool{}, Indexes: map[string]map[string]bool{}}
	for _, part := range []struct {
		query string
		into  map[string]map[string]bool
	}{
		{"SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = '" + SidecarDatabase +
			"'", e.Columns},
		{"SELECT DISTINCT table_name, index_name FROM information_schema.statistics WHERE table_schema = '" +
			SidecarDatabase + "'", e.Indexes},
	} {
		r, err := q.Query(ctx, part.query)
		if err != nil {
			return e, fmt.Errorf("read the tables of %s: %w", SidecarDatabase, err)
		}
		for i := range r.Rows {
			table := r.Text(i, 0)
			if part.into[table] == nil {
				part.into[table] = map[string]bool{}
			}
			part.into[table][r.Text(i, 1)] = true
		}
	}
	if e.Columns["meta"] == nil {
		return e, nil
	}
	r, err := q.Query(ctx, unencryptedSQL)
	if err != nil {
		return e, fmt.Errorf("list the unencrypted tables of %s: %w", SidecarDatabase, err)
	}
	for i := range r.Rows {
		e.Unencrypted = append(e.Unencrypted, r.Text(i, 0))
	}
	r, err = q.Query(ctx, "SELECT value FROM "+SidecarDatabase+".meta WHERE name = 'version'")
	if err != nil {
		return e, fmt.Errorf("read the version of %s: %w", SidecarDatabase, err)
	}
	if v := r.Text(0, 0); v != "" {
		if e.Version, err = strconv.Atoi(v); err != nil {
			return e, fmt.Errorf("the version of %s is %q: %w", SidecarDatabase, v, err)
		}
	}
	return e, nil
}

// Querier runs a query; *dba.DB is one.
type Querier interface {
	Query(ctx context.Context, statement string) (*dba.Result, error)
}
