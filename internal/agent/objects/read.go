// Package objects reads and writes the views, routines, triggers and events of a server's database,
// for the workflows that move them. Control nodes decide what to write (see package move/stored).
package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Database is the database of a keyspace on a server.
type Database struct {
	// DB must be able to name any account as a definer, unless Source is set.
	DB   *dba.DB
	Name string
	// Source is nil unless the server is the source of an import.
	Source *Source
	// IsHidden keeps the statements out of a merged binlog, because clients have the objects
	// already.
	IsHidden bool
	// KeepsInertTriggers leaves those as they are, for a shard that goes on serving the database.
	// No stream fires them, and gateways refuse to write a table that lacks them on some shard.
	KeepsInertTriggers bool
}

// session runs f in a session that prints definitions as they were written.
func (d Database) session(ctx context.Context, f func(*dba.Conn) error) error {
	return d.DB.Session(ctx, func(c *dba.Conn) error {
		if d.IsHidden {
			ddlnote.Hide(c.Client())
		}
		if err := c.Exec(ctx, resetSQL, "USE "+value.Ident(d.Name)); err != nil {
			return err
		}
		return f(c)
	})
}

// resetSQL restores the settings of a session. A statement that waits for a lock blocks all other
// users of its table, so the wait is short.
const resetSQL = "SET NAMES utf8mb4, sql_mode = '', character_set_results = binary, sql_quote_show_create = 1, " +
	"lock_wait_timeout = 2"

func query(ctx context.Context, c *dba.Conn, sql string) (*dba.Result, error) {
	r, err := c.Query(ctx, sql, dba.MaxTables)
	if err == nil && r.Truncated {
		err = fmt.Errorf("%.100s: more than the supported %d rows", sql, dba.MaxTables)
	}
	return r, err
}

// listQueries select the kind, name, definer and one detail of the objects in a database.
var listQueries = map[string]string{
	stored.Function: "SELECT ROUTINE_TYPE, ROUTINE_NAME, DEFINER, '' FROM information_schema.ROUTINES " +
		"WHERE ROUTINE_SCHEMA = %s ORDER BY 1, 2",
	stored.View: "SELECT 'VIEW', TABLE_NAME, DEFINER, '' FROM information_schema.VIEWS WHERE TABLE_SCHEMA = %s " +
		"ORDER BY 2",
	stored.Sequence: "SELECT 'SEQUENCE', TABLE_NAME, '', '' FROM information_schema.TABLES WHERE TABLE_SCHEMA = %s " +
		"AND TABLE_TYPE = 'SEQUENCE' ORDER BY 2",
	stored.Event: "SELECT 'EVENT', EVENT_NAME, DEFINER, STATUS FROM information_schema.EVENTS " +
		"WHERE EVENT_SCHEMA = %s ORDER BY 2",
	stored.Trigger: "SELECT 'TRIGGER', TRIGGER_NAME, DEFINER, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS " +
		"WHERE EVENT_OBJECT_SCHEMA = %s ORDER BY 4, ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER",
}

// list returns the objects of some keys of listQueries, without their definitions.
func (d Database) list(ctx context.Context, c *dba.Conn, kinds ...string) (out []*stored.Object, _ error) {
	for _, kind := range kinds {
		r, err := query(ctx, c, fmt.Sprintf(listQueries[kind], value.String(d.Name)))
		if err != nil {
			return nil, fmt.Errorf("list the stored objects of %s: %w", d.Name, err)
		}
		for i := range r.Rows {
			o := &stored.Object{Kind: new(r.Text(i, 0)), Name: new(r.Text(i, 1)), Definer: new(r.Text(i, 2))}
			switch detail := r.Text(i, 3); {
			case kind == stored.Trigger &&
				(strings.HasPrefix(o.GetName(), reserved.WriteBlockPrefix) || reserved.IsHelperTable(detail)):
				continue
			case kind == stored.Trigger:
				o.Table = &detail
			case detail == "ENABLED", detail == "DISABLED":
				o.Enabled = new(detail == "ENABLED")
			}
			out = append(out, o)
		}
	}
	return out, nil
}

// describe adds the definition and settings to an object. If the server refuses, it sets Problem.
func describe(ctx context.Context, c *dba.Conn, o *stored.Object) error {
	if strings.HasPrefix(o.GetKind(), "PACKAGE") {
		return nil
	}
	r, err := c.Query(ctx, "SHOW CREATE "+o.GetKind()+" "+value.Ident(o.GetName()), 1)
	if n := errno.Of(err); n != 0 && n != errno.LockWaitTimeout {
		o.Problem = new(strings.ToValidUTF8(err.Error(), "?"))
		return nil
	}
	if err != nil || len(r.Rows) == 0 {
		return fmt.Errorf("read %s: %w", stored.Describe(o), cmp.Or(err, errors.New("the server returned no row")))
	}
	row := r.Map(0)
	for name, text := range row {
		if (strings.HasPrefix(name, "Create ") || name == "SQL Original Statement") && text != "" {
			o.Sql = []byte(text)
		}
	}
	if o.Sql == nil {
		o.Problem = new("the agent's account lacks SHOW_ROUTINE or a global SELECT privilege")
	}
	o.SqlMode, o.TimeZone = new(row["sql_mode"]), new(row["time_zone"])
	o.DatabaseCollation = new(row["Database Collation"])
	o.CharacterSetClient, o.CollationConnection = new(row["character_set_client"]), new(row["collation_connection"])
	if o.GetKind() == stored.Event {
		original, isInert := ddl.WithOriginalEvent(o.GetSql(), ddl.ModeOf(o.GetSqlMode(), c.Version()))
		o.Sql = original
		o.Inert = &isInert
	}
	if o.GetKind() == stored.Sequence { // it has no settings, and is printed in UTF-8
		o.CharacterSetClient = new("utf8mb4")
		o.CollationConnection = new("utf8mb4_bin")
	}
	return nil
}

// Read returns all objects of the database. It takes no locks beyond those of SHOW CREATE.
func (d Database) Read(ctx context.Context) (*tabletv1.ReadObjectsResponse, error) {
	out := new(tabletv1.ReadObjectsResponse)
	return out, d.session(ctx, func(c *dba.Conn) (err error) {
		if out.Objects, err = d.list(ctx, c, stored.Function, stored.View, stored.Event, stored.Trigger); err != nil {
			return err
		}
		for _, o := range out.GetObjects() {
			if err := describe(ctx, c, o); err != nil {
				return err
			}
		}
		r, err := query(ctx, c, "SHOW FULL TABLES")
		if err != nil {
			return err
		}
		for i := range r.Rows {
			switch name, kind := r.Text(i, 0), r.Text(i, 1); {
			case kind == stored.Sequence:
				sequence := &stored.Object{Kind: &kind, Name: &name}
				if err := describe(ctx, c, sequence); err != nil {
					return err
				}
				out.Objects = append(out.Objects, sequence)
			case kind != stored.View && !reserved.IsHelperTable(name):
				out.Tables = append(out.Tables, name)
			}
		}
		if len(out.GetObjects()) == 0 {
			return nil
		}
		if r, err = query(ctx, c, "SHOW DATABASES"); err != nil {
			return err
		}
		for i := range r.Rows {
			name := r.Text(i, 0)
			isInternal := name == flavor.Sidecar || trash.IsHoldingDatabase(name)
			if name != d.Name && !isInternal && !semantics.IsSystemSchema(name) {
				out.Databases = append(out.Databases, name)
			}
		}
		out.ProtectedDefiners, err = protectedDefiners(ctx, c)
		return err
	})
}

// ReadTriggers returns the triggers of a table, in the order in which they fire.
func (d Database) ReadTriggers(ctx context.Context, table string) (triggers []*stored.Object, _ error) {
	err := d.session(ctx, func(c *dba.Conn) error {
		all, err := d.list(ctx, c, stored.Trigger)
		triggers = slices.DeleteFunc(all, func(o *stored.Object) bool { return o.GetTable() != table })
		for i := 0; err == nil && i < len(triggers); i++ {
			err = describe(ctx, c, triggers[i])
		}
		return err
	})
	return triggers, err
}

// protectedDefiners returns the accounts with MySQL's SYSTEM_USER, unless the session has it too.
func protectedDefiners(ctx context.Context, c *dba.Conn) (out []string, _ error) {
	r, err := query(ctx, c,
		"SELECT REPLACE(GRANTEE, '''', ''), CURRENT_USER() FROM information_schema.USER_PRIVILEGES "+
			"WHERE PRIVILEGE_TYPE = 'SYSTEM_USER'")
	if err != nil || len(r.Rows) == 0 {
		return nil, err
	}
	for i := range r.Rows {
		out = append(out, r.Text(i, 0))
	}
	if slices.Contains(out, r.Text(0, 1)) {
		return nil, nil
	}
	return out, nil
}
