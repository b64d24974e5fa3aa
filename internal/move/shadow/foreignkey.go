package shadow

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// ancestors returns the tables whose writes could violate the foreign keys of a table or cascade
// into it. chained is true if a cascade can reach the table through another one.
func ancestors(keys []catalog.Reference, table string) (names []string, chained bool) {
	cascadesIn := map[string]bool{} // the parents whose changes cascade into the table
	for _, k := range keys {
		if k.ChildTable != table {
			continue
		}
		if !slices.Contains(names, k.ParentTable) {
			names = append(names, k.ParentTable)
		}
		if k.Cascades() {
			cascadesIn[k.ParentTable] = true
		}
	}
	// names grows during the loop, because a write to a grandparent can change a parent.
	for i := 0; i < len(names); i++ {
		for _, k := range keys {
			if k.ChildTable != names[i] || !k.Cascades() {
				continue
			}
			chained = chained || cascadesIn[k.ChildTable]
			if !slices.Contains(names, k.ParentTable) {
				names = append(names, k.ParentTable)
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
	for _, k := range p.source.Definition.ForeignKeys {
		dropped := len(k.Columns) == 0 // while the definition was read
		if !k.Cascades() || dropped {
			continue
		}
		t, err := tabledef.LoadOne(ctx, conn, p.source.Database, k.ParentTable)
		if err != nil {
			return nil, err
		}
		x := &parent{table: t, referenced: positions(t, k.ParentColumns)}
		for _, name := range k.Columns {
			column, ok := p.pairOf(name)
			if !ok {
				return nil, ddl.Refuse("foreign key " + k.Name + " cascades into the generated column " + name)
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
	foreignKey bool
}

// named returns the same constraint with another name.
func (k constraint) named(name string) constraint {
	k.name = name
	return k
}

func (k constraint) isForeignKey() bool { return k.foreignKey }

func (k constraint) String() string { return "CONSTRAINT " + value.Ident(k.name) + " " + k.body }

func loadConstraints(ctx context.Context, conn *client.Conn, c Change, table string) (out []constraint, _ error) {
	d, err := readDefinition(ctx, conn, c, table)
	if err != nil {
		return nil, err
	}
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.ForeignKeyDef:
			out = append(out, constraint{name: e.Name.Name, body: d.Through(e.Definition), foreignKey: true})
		case *parse.CheckDef:
			out = append(out, constraint{name: e.Name.Name, body: d.Through(e.Definition)})
		case *parse.Opaque:
			// It may be a constraint, which the new table would silently lack.
			return nil, ddl.Refuse(fmt.Sprintf("table %s has the unknown syntax %.60q", table, d.Through(e)))
		}
	}
	return out, nil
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
	t, err := tabledef.LoadOne(ctx, conn, c.GetDatabase(), table)
	if err != nil {
		return err
	}
	indexes := slices.DeleteFunc(t.IndexesByName(), func(x catalog.Index) bool { return x.Unique })
	if len(indexes) == 0 {
		return nil
	}
	return conn.ExecAll(ctx, c.tag()+"ALTER TABLE "+c.qualified(table)+" "+
		join(indexes, ", ", func(_ int, x catalog.Index) string {
			return "RENAME INDEX " + value.Ident(x.Name) + " TO " + value.Ident(x.Name)
		}))
}
