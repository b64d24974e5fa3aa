package shadow

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// foreignKey is a foreign key of a database.
type foreignKey struct {
	name, child, parent    string
	columns, parentColumns []string
	// foreign is true if the parent is in another database. acts is true if the key has an action
	// such as CASCADE or SET NULL.
	foreign, acts bool
}

func loadForeignKeys(ctx context.Context, conn *client.Conn, database string) (out []foreignKey, _ error) {
	_, rules, err := conn.QueryAll(ctx, "SELECT table_name, constraint_name, update_rule, delete_rule FROM "+
		"information_schema.referential_constraints WHERE constraint_schema = "+value.String(database))
	if err != nil || len(rules) == 0 {
		return nil, err
	}
	acts := map[[2]string]bool{}
	for _, r := range rules {
		rule := r[2].String() + r[3].String()
		acts[[2]string{r[0].String(), r[1].String()}] = strings.Contains(rule, "CASCADE") ||
			strings.Contains(rule, "SET")
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, constraint_name, referenced_table_schema, "+
		"referenced_table_name, column_name, referenced_column_name, ordinal_position FROM "+
		"information_schema.key_column_usage WHERE table_schema = "+value.String(database)+
		" AND referenced_table_name IS NOT NULL ORDER BY BINARY table_name, constraint_name, ordinal_position")
	for _, r := range rows {
		child, name := r[0].String(), r[1].String()
		if r[6].String() == "1" {
			out = append(out, foreignKey{
				name: name, child: child, parent: r[3].String(), foreign: r[2].String() != database,
				acts: acts[[2]string{child, name}],
			})
		}
		k := &out[len(out)-1]
		k.columns, k.parentColumns = append(k.columns, r[4].String()), append(k.parentColumns, r[5].String())
	}
	return out, err
}

// ancestors returns the tables whose writes could violate the foreign keys of a table or cascade
// into it. chained is true if a cascade can reach the table through another one.
func ancestors(keys []foreignKey, table string) (names []string, chained bool) {
	acting := map[string]bool{}
	for _, k := range keys {
		if k.child == table && !slices.Contains(names, k.parent) {
			names = append(names, k.parent)
		}
		acting[k.parent] = acting[k.parent] || k.child == table && k.acts
	}
	for i := 0; i < len(names); i++ {
		for _, k := range keys {
			if k.child != names[i] || !k.acts {
				continue
			}
			chained = chained || acting[k.child]
			if !slices.Contains(names, k.parent) {
				names = append(names, k.parent)
			}
		}
	}
	return names, chained
}

// parent is a table whose changes cascade into the source. The binlog lacks the cascaded rows.
// MySQL 9.7 has them, but not for sessions that were reset, as pooled ones are.
type parent struct {
	table *move.Table
	// referenced holds the positions of the referenced columns, and columns the referring ones.
	referenced []int
	columns    []pair
}

func loadParents(ctx context.Context, conn *client.Conn, p *plan) (out []*parent, _ error) {
	keys, err := loadForeignKeys(ctx, conn, p.source.database)
	if err != nil {
		return nil, err
	}
	for _, k := range keys {
		if k.child != p.source.name || !k.acts {
			continue
		}
		t, err := loadTable(ctx, conn, p.source.database, k.parent)
		if err != nil {
			return nil, err
		}
		x := &parent{table: t.scanner()}
		x.referenced = positions(x.table, k.parentColumns)
		for _, name := range k.columns {
			column, ok := p.pairOf(name)
			if !ok {
				return nil, ddl.Refuse("foreign key " + k.name + " cascades into the generated column " + name)
			}
			x.columns = append(x.columns, column)
		}
		out = append(out, x)
	}
	return out, nil
}

// decodeParentRows adds entries for deleted parent rows and for changed referenced values.
func decodeParentRows(all []entry, parents []*parent, rows *event.Rows) ([]entry, error) {
	parents = slices.DeleteFunc(slices.Clone(parents), func(x *parent) bool { return !isTable(x.table, rows.Table) })
	if len(parents) == 0 {
		return all, nil
	}
	if err := parents[0].table.Define(rows.Table); err != nil {
		return nil, fmt.Errorf("%w: its parent %s has changed: %w", ErrAltered, rows.Table.Name, err)
	}
	for rows.Next() {
		for _, x := range parents {
			before, after, err := keysOf(rows, x.referenced)
			if err != nil {
				return nil, err
			}
			if slices.Equal(before, after) {
				continue
			}
			all = append(all, entry{key: before, parent: x})
			if after != nil {
				all = append(all, entry{key: after, parent: x, updated: true})
			}
		}
	}
	return all, nil
}

// childrenSQL returns a query for the keys of the rows that a parent's change may have reached. The
// target still has the old values, and the source has the new ones.
func (x *parent) childrenSQL(p *plan, e entry) string {
	if e.updated {
		return "SELECT " + p.sourceKey() + " FROM " + p.source.String() + " s WHERE " +
			join(x.columns, " AND ", func(i int, c pair) string { return c.from.lookup("s", e.key[i]) })
	}
	return "SELECT " + p.targetKey() + " FROM " + p.target.String() + " t WHERE " +
		join(x.columns, " AND ", func(i int, c pair) string { return c.to.lookup("t", e.key[i]) })
}

// constraint is a CHECK or FOREIGN KEY line of SHOW CREATE TABLE.
type constraint struct {
	// body follows the name.
	name, body string
}

func (k constraint) isForeignKey() bool { return strings.HasPrefix(k.body, "FOREIGN KEY") }

func (k constraint) String() string { return "CONSTRAINT " + value.Ident(k.name) + " " + k.body }

// constraintLine matches a table constraint. Line breaks in quoted text are escaped.
var constraintLine = regexp.MustCompile("(?m)^  CONSTRAINT `((?:[^`]|``)+)` (.+?),?$")

func loadConstraints(ctx context.Context, conn *client.Conn, c Change, table string) (out []constraint, _ error) {
	text, err := showCreate(ctx, conn, c, table)
	for _, m := range constraintLine.FindAllStringSubmatch(text, -1) {
		out = append(out, constraint{strings.ReplaceAll(m[1], "``", "`"), m[2]})
	}
	return out, err
}

// dropForeignKeysSQL returns the statement that drops the foreign keys among constraints, or "".
func (c Change) dropForeignKeysSQL(table string, constraints []constraint) string {
	keys := slices.DeleteFunc(slices.Clone(constraints), func(k constraint) bool { return !k.isForeignKey() })
	if len(keys) == 0 {
		return ""
	}
	return c.tag() + "ALTER TABLE " + c.qualified(table) + " " +
		join(keys, ", ", func(_ int, k constraint) string { return "DROP FOREIGN KEY " + value.Ident(k.name) })
}

// pinIndexes makes the indexes that foreign keys have created permanent. A server replaces such an
// index when a foreign key is added, which would change its name and could rebuild it.
func pinIndexes(ctx context.Context, conn *client.Conn, c Change, table string) error {
	indexes, err := diff.Indexes(ctx, conn, c.GetDatabase(), table)
	if indexes = slices.DeleteFunc(indexes, func(x move.Index) bool { return x.Unique }); len(indexes) == 0 {
		return err
	}
	return execAll(ctx, conn, c.tag()+"ALTER TABLE "+c.qualified(table)+" "+
		join(indexes, ", ", func(_ int, x move.Index) string {
			return "RENAME INDEX " + value.Ident(x.Name) + " TO " + value.Ident(x.Name)
		}))
}
