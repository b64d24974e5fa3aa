package backend

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// ExactDefault implements exec.Session.
func (r *Statement) ExactDefault(
	ctx context.Context, ref exec.ShardRef, table string, c *catalog.Column, inUTC bool,
) (string, error) {
	item, literal := "HEX(DEFAULT(c))", "x'%s'"
	switch {
	case !c.DefaultMayBeInexact():
		return c.DefaultSQL(), nil
	case c.Kind == value.KindFloat:
		item = "DEFAULT(c) + 0e0"
	case c.Base == "timestamp":
		item = "UNIX_TIMESTAMP(DEFAULT(c))"
	case c.Kind == value.KindString:
		literal = "_" + c.Charset + " " + literal
	}
	// DEFAULT needs a row. The outer join makes one without reading the table, and the derived
	// table inherits the default. Under LOCK TABLES, the table must have no alias.
	query := func(hint string) string {
		return fmt.Sprintf("SELECT CAST(CONVERT(%s USING ascii) AS BINARY) FROM (SELECT %s.%s AS c "+
			"FROM (SELECT 1) AS _one LEFT JOIN %[2]s%[4]s ON FALSE LIMIT 1) AS d LIMIT 1",
			item, value.Ident(table), value.Ident(c.Name), hint)
	}
	text, err := r.readValue(ctx, ref, query(""))
	// An INSERT must not need the SELECT privilege. Any privilege shows a user the defaults.
	if errno.Is(err, errno.TableAccessDenied) {
		text, err = r.readSharedValue(ctx, ref, query(move.NoView))
	}
	if err == nil && c.Base == "timestamp" && text != nil {
		text, err = r.timestampLiteral(ctx, ref, text, &c.Type, inUTC)
	}
	if err == nil && text == nil {
		err = errcode.New(errcode.Unsupported, "this use of the default of column "+c.Name, "write the value itself")
	}
	if c.Base == "timestamp" || c.Kind == value.KindFloat && value.IsScalar(text) {
		return string(text), err
	}
	return fmt.Sprintf(literal, value.Word(text)), err
}

// timestampLiteral returns the string for a number of seconds since the epoch, in UTC or in the
// session's time zone. It returns nil if that means an earlier instant, since clocks were set back.
func (r *Statement) timestampLiteral(
	ctx context.Context, ref exec.ShardRef, seconds []byte, t *catalog.Type, inUTC bool,
) ([]byte, error) {
	literal, err := exact.AppendStored(nil, seconds, t) // this also checks the number
	if err != nil || inUTC {
		return literal, err
	}
	local, err := r.readValue(ctx, ref, fmt.Sprintf("SELECT CAST(CONVERT(IF(UNIX_TIMESTAMP(CONCAT(%[1]s)) = %[2]s, "+
		"%[1]s, NULL) USING ascii) AS BINARY) LIMIT 1", "FROM_UNIXTIME("+string(seconds)+")", seconds))
	if err != nil || !value.IsScalar(local) || local == nil {
		return nil, err
	}
	return value.AppendString(nil, local, true), nil
}

// readValue returns the first value of a query that runs with the session's account and settings.
func (r *Statement) readValue(ctx context.Context, ref exec.ShardRef, query string) (text []byte, _ error) {
	err := exec.ForEachRow(ctx, r, ref, exec.Query{SQL: []byte(query), Internal: true}, func(row [][]byte) error {
		text = slices.Clone(row[0])
		return nil
	})
	return text, err
}

// readSharedValue returns the first value of a query that runs outside the transaction, as
// SharedIdentity.
func (r *Statement) readSharedValue(ctx context.Context, ref exec.ShardRef, query string) ([]byte, error) {
	to, err := r.target(ref)
	if err != nil {
		return nil, err
	}
	ep, err := r.b.Endpoint(to.Shard, false)
	if err != nil {
		return nil, err
	}
	// DDL may be waiting for the session's own transaction, and this query would wait behind it.
	settings := &pool.Settings{SQL: "SET NAMES utf8mb4, lock_wait_timeout = 5", Key: "column default"}
	c, err := r.b.connectHeld(ctx, to.Shard, ep, SharedIdentity, r.b.Class, settings)
	if err != nil {
		return nil, err
	}
	defer c.Release()
	_, rows, err := QueryAll(ctx, c, query, 1)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	return rows[0][0], nil
}

// ExactDefault is Statement.ExactDefault between statements. It returns "" if the catalog is exact.
func (b *Backend) ExactDefault(database, table string, column *catalog.Column) (string, error) {
	if !column.DefaultMayBeInexact() {
		return "", nil
	}
	snap := b.Route.Snapshot()
	db := snap.Databases[database]
	if db == nil || db.HomeShard() == nil {
		return "", errcode.New(errcode.NoSuchDatabase, database)
	}
	// The home has every table of its database.
	home := exec.ShardRef{Database: database, Shard: db.HomeShard().Name}
	return b.Statement(snap).ExactDefault(b.ctx, home, table, column, false)
}
