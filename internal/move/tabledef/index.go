package tabledef

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Conn is a session on a server.
type Conn interface {
	Exec(ctx context.Context, sql string) (wire.OK, error)
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
}

// StripPlainIndexes removes the PlainIndexes from a table definition.
func StripPlainIndexes(definition string) string {
	return edit(definition, func(d *ddl.Definition) string {
		return d.Filter(func(e parse.TableElement) bool { return !isPlainIndex(e) })
	})
}

func isPlainIndex(e parse.TableElement) bool {
	index, ok := e.(*parse.IndexDef)
	return ok && index.Kind == ""
}

// WithExplicitCollations is ddl.Definition.WithExplicitCollations for the text of a definition.
func WithExplicitCollations(definition string) string {
	return edit(definition, (*ddl.Definition).WithExplicitCollations)
}

// StripConstraints removes the foreign keys and table-level checks from a table definition.
func StripConstraints(definition string) string {
	return edit(definition, func(d *ddl.Definition) string {
		return d.Filter(func(e parse.TableElement) bool {
			_, isForeignKey := e.(*parse.ForeignKeyDef)
			_, isCheck := e.(*parse.CheckDef)
			return !isForeignKey && !isCheck
		})
	})
}

// PlainIndexes returns the text of each non-unique secondary index.
func PlainIndexes(definition string) (indexes []string) {
	d, err := ddl.ParseDefinition(definition)
	if err != nil {
		return nil
	}
	for _, e := range d.Elements {
		if isPlainIndex(e) {
			indexes = append(indexes, d.Through(e))
		}
	}
	return indexes
}

// Exec runs a DDL statement, tagged with owner so that Kill can find it.
func Exec(ctx context.Context, owner string, to Conn, alter string) error {
	_, err := to.Exec(ctx, ownerComment(owner)+alter)
	return err
}

func rawDefinition(ctx context.Context, c Conn, database, name string) (string, error) {
	_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(name))
	if err != nil {
		return "", fmt.Errorf("read the definition of table %s: %w", name, err)
	}
	return rows[0][1].String(), nil
}

func ownerComment(owner string) string { return "/* " + strings.ReplaceAll(owner, "*/", "") + " */ " }

// Kill kills the running statements that are tagged with owner. The server keeps running DDL after
// its client has disconnected.
func Kill(ctx context.Context, owner string, c *client.Conn) error {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	_, rows, err := c.QueryAll(ctx, "SELECT ID FROM information_schema.PROCESSLIST WHERE LEFT(INFO, "+
		fmt.Sprint(len(ownerComment(owner)))+") = "+value.String(ownerComment(owner)))
	if err != nil {
		return fmt.Errorf("list running index builds: %w", err)
	}
	for _, r := range rows {
		var id uint64
		if _, err := fmt.Sscan(r[0].String(), &id); err != nil {
			return fmt.Errorf("parse connection ID: %w", err)
		}
		if _, err := c.Exec(ctx, fl.Kill(id)); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return fmt.Errorf("kill index build: %w", err)
		}
	}
	return nil
}
