// Package objects reads and writes the views, routines, triggers and events of a server's database,
// for the workflows that move them. Control nodes decide what to write (see package move/stored).
package objects

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move/objectdef"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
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
		if err := c.Exec(ctx, objectdef.SessionSQL, "USE "+value.Ident(d.Name)); err != nil {
			return err
		}
		return f(c)
	})
}

func query(ctx context.Context, c *dba.Conn, sql string) (*dba.Result, error) {
	r, err := c.Query(ctx, sql, dba.MaxTables)
	if err == nil && r.Truncated {
		err = fmt.Errorf("%.100s: more than the supported %d rows", sql, dba.MaxTables)
	}
	return r, err
}

// Read returns all objects of the database. It takes no locks beyond those of SHOW CREATE.
func (d Database) Read(ctx context.Context) (*tabletv1.ReadObjectsResponse, error) {
	out := new(tabletv1.ReadObjectsResponse)
	return out, d.session(ctx, func(c *dba.Conn) (err error) {
		if out.Objects, err = objectdef.Read(ctx, c.Client(), d.Name); err != nil {
			return err
		}
		r, err := query(ctx, c, "SHOW FULL TABLES")
		if err != nil {
			return err
		}
		for i := range r.Rows {
			switch name, kind := r.Text(i, 0), r.Text(i, 1); {
			case kind == stored.Sequence:
				sequence := &stored.Object{Kind: &kind, Name: &name}
				if err := objectdef.Describe(ctx, c.Client(), sequence); err != nil {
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
		all, err := objectdef.List(ctx, c.Client(), d.Name, stored.Trigger)
		triggers = slices.DeleteFunc(all, func(o *stored.Object) bool { return o.GetTable() != table })
		for i := 0; err == nil && i < len(triggers); i++ {
			err = objectdef.Describe(ctx, c.Client(), triggers[i])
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
