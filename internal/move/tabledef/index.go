package tabledef

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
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

// StripDeferredIndexes removes the non-unique secondary indexes from a table definition, unless the
// table needs them while its rows are copied.
func StripDeferredIndexes(definition string) string {
	return edit(definition, func(d *ddl.Definition) string {
		if needsAllIndexes(d) {
			return definition
		}
		return d.Filter(func(e parse.TableElement) bool { return !isDeferrable(e) })
	})
}

func needsAllIndexes(d *ddl.Definition) bool {
	var uniqueStarts []string // the first column of each primary or unique key
	autoIncrement := ""
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.ForeignKeyDef, *parse.Opaque:
			// A server would replace the index of a foreign key with one of its own.
			return true
		case *parse.ColumnDef:
			if e.AutoIncrement {
				autoIncrement = e.Name.Name
			}
		case *parse.IndexDef:
			if e.Unique() {
				uniqueStarts = append(uniqueStarts, e.Parts[0].Column.Name)
			}
		}
	}
	// Without a unique key, streams use the other indexes to find rows. And a server requires an
	// index that starts with the AUTO_INCREMENT column.
	return len(uniqueStarts) == 0 || autoIncrement != "" && !slices.Contains(uniqueStarts, autoIncrement)
}

func isDeferrable(e parse.TableElement) bool {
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

// deferrableIndexes returns the text of each non-unique secondary index.
func deferrableIndexes(definition string) (indexes []string) {
	d, err := ddl.ParseDefinition(definition)
	if err != nil {
		return nil
	}
	for _, e := range d.Elements {
		if isDeferrable(e) {
			indexes = append(indexes, d.Through(e))
		}
	}
	return indexes
}

// DeferredIndexes reduces a definition to the indexes that StripDeferredIndexes may remove, for a
// later call of MissingIndexes. It returns "" if there are none.
func DeferredIndexes(definition string) string {
	indexes := deferrableIndexes(definition)
	if len(indexes) == 0 {
		return ""
	}
	return "CREATE TABLE t (" + strings.Join(indexes, ", ") + ")"
}

// MissingIndexes returns ALTER TABLE clauses that add the deferrable indexes of want that have
// lacks. Either definition may be "".
func MissingIndexes(want, have string) (clauses []string) {
	existing := deferrableIndexes(have)
	for _, index := range deferrableIndexes(want) {
		if !slices.Contains(existing, index) {
			clauses = append(clauses, "ADD "+index)
		}
	}
	return clauses
}

// PlanIndexesFromSource returns the statements that add the indexes of the source tables to the
// same tables on a target.
func PlanIndexesFromSource(
	ctx context.Context, from Conn, database string, to Conn, targetDB string, tables []string,
) ([]string, error) {
	keys := make(map[string]string, len(tables))
	for _, name := range tables {
		want, err := rawDefinition(ctx, from, database, name)
		// The source has dropped or renamed the table since it was copied. The stream finds that
		// statement in the binlog and suspends only this table, so the others must go on.
		if errno.IsMissingTable(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		keys[name] = DeferredIndexes(want)
	}
	return PlanIndexes(ctx, to, targetDB, keys)
}

// PlanIndexes returns the statements that add missing indexes on a target. keys maps table names to
// results of DeferredIndexes. Tables that no longer exist are skipped.
func PlanIndexes(ctx context.Context, to Conn, targetDB string, keys map[string]string) ([]string, error) {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		have, err := rawDefinition(ctx, to, targetDB, name)
		if errno.IsMissingTable(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if list := MissingIndexes(keys[name], have); len(list) > 0 {
			out = append(out, "ALTER TABLE "+value.Ident(targetDB)+"."+value.Ident(name)+" "+strings.Join(list, ", "))
		}
	}
	return out, nil
}

// PlanFurtherIndexes is PlanIndexes for the recorded indexes of a reshard's further databases. to
// is a session on the given target.
func PlanFurtherIndexes(
	ctx context.Context, to Conn, m *reshardv1.Movement, target *reshardv1.MovementEnd,
) (out []string, _ error) {
	for _, part := range move.Parts(m)[1:] {
		e := move.EndOn(part.GetTargets(), target)
		if e == nil {
			continue
		}
		keys, _ := move.RecordedIndexes(part, e.GetCreatedTables())
		plan, err := PlanIndexes(ctx, to, e.GetDatabase(), keys)
		if err != nil {
			return nil, err
		}
		out = append(out, plan...)
	}
	return out, nil
}

// BuildIndexes runs the statements of a plan, which can take hours. Kill finds them by owner.
func BuildIndexes(ctx context.Context, owner string, to Conn, plan []string) error {
	for _, alter := range plan {
		err := Exec(ctx, owner, to, alter)
		if errno.Is(err, errno.OnlineLogTooBig) {
			err = Exec(ctx, owner, to, alter+", LOCK = SHARED")
		}
		if err != nil && !errno.Is(err, errno.DuplicateIndex) { // a crashed earlier attempt may have built the index
			return fmt.Errorf("build indexes (%.100s): %w", alter, err)
		}
	}
	return nil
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
