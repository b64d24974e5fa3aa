package shadow

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file follows the changes of parents. There are two reasons to copy a row again when its
// parent changes. A cascade may have changed the row, which the binlog does not show: MySQL 9.7
// logs cascades, but not for sessions that were reset, as pooled ones are. Or the row may now
// violate a foreign key that only the target's definition has.

// link is a foreign key along which a stream follows changes.
type link struct {
	foreignKey
	// columns has the referring columns. Their from is nil unless cascades is true.
	columns []pair
	// cascades is true for a key of the source, and false for one that the target gains.
	cascades bool
}

// gainedKeys returns the keys of the target's definition that the source does not enforce.
func (p *plan) gainedKeys(serving, receiving []foreignKey) []foreignKey {
	return slices.DeleteFunc(slices.Clone(receiving), func(k foreignKey) bool {
		return slices.ContainsFunc(serving, func(enforced foreignKey) bool {
			parentColumns := enforced.ParentColumns
			if enforced.refersTo(p.source.Name) {
				parentColumns = p.targetNames(parentColumns)
			}
			sameParent := enforced.ParentTable == k.ParentTable && sameNames(parentColumns, k.ParentColumns)
			return sameParent && sameNames(p.targetNames(enforced.Columns), k.Columns)
		})
	})
}

func sameNames(a, b []string) bool { return slices.EqualFunc(a, b, strings.EqualFold) }

// findLinks sets p.links and p.selfLinks.
func (p *plan) findLinks() error {
	var all []link
	for _, k := range p.enforced {
		if !k.Cascades() {
			continue
		}
		x := link{foreignKey: k, cascades: true}
		for _, name := range k.Columns {
			if column, ok := p.pairOf(name); ok {
				x.columns = append(x.columns, column)
			}
		}
		switch {
		case len(x.columns) == len(k.Columns):
			all = append(all, x)
		case len(x.columns) == 0 && k.OnDelete != catalog.Cascade: // it changes nothing that is copied
		default:
			return needsBlock("foreign key " + k.Name + " cascades through a column that is not copied")
		}
	}
	for _, k := range p.gained {
		x := link{foreignKey: k}
		for _, name := range k.Columns {
			x.columns = append(x.columns, pair{to: p.target.column(name)})
		}
		if k.refersTo(p.source.Name) {
			x.ParentColumns = p.sourceNames(k.ParentColumns) // one that is empty matches no key
		}
		all = append(all, x)
	}
	for _, x := range all {
		if x.refersTo(p.source.Name) {
			p.selfLinks = append(p.selfLinks, x)
		} else {
			p.links = append(p.links, x)
		}
	}
	return nil
}

// parent is the other table of a link.
type parent struct {
	link
	table *move.Table
	// referenced holds the positions of the referenced columns.
	referenced []int
}

func loadParents(ctx context.Context, conn *client.Conn, p *plan) (out []*parent, _ error) {
	for _, x := range p.links {
		loaded := &parent{link: x}
		if err := loaded.load(ctx, conn, p.source.Database); err != nil {
			return nil, err
		}
		out = append(out, loaded)
	}
	return out, nil
}

func (x *parent) load(ctx context.Context, conn *client.Conn, database string) (err error) {
	if x.table, err = tabledef.LoadOne(ctx, conn, database, x.ParentTable); err != nil {
		return err
	}
	if x.referenced = positions(x.table, x.ParentColumns); slices.Contains(x.referenced, -1) {
		return fmt.Errorf("%w: its parent %s has lost a column of foreign key %s", ErrAltered, x.ParentTable, x.Name)
	}
	return nil
}

// positionsIn defines the referenced columns of a table map, and returns their positions. The
// parent may have been altered between the event and the start of the stream, in either order.
func (x *parent) positionsIn(logged *event.Table) (found []int, _ error) {
	mismatch := x.table.Define(logged)
	if mismatch == nil {
		return x.referenced, nil
	}
	for _, i := range x.referenced {
		c := x.table.Columns[i]
		found = append(found, logged.DefineColumn(event.Definition{Name: c.Name, Type: c.SQL, Charset: c.Charset}))
	}
	if slices.Contains(found, -1) {
		return nil, fmt.Errorf("%w: its parent %s has changed: %w", ErrAltered, logged.Name, mismatch)
	}
	return found, nil
}

// survives reports whether a statement on the parent is known to keep all its rows, the referenced
// columns and their index.
func (x *parent) survives(q tailer.Statement) bool {
	text := []byte(q.Text)
	if rest, isSwap := strings.CutPrefix(q.Text, marker.SwapComment); isSwap {
		submitted, _, _ := strings.Cut(rest, " ")
		text, _ = hex.DecodeString(submitted) // feedComment has encoded it
	}
	stmt, err := parse.Parse(text, q.Mode())
	alter, isDDL := stmt.(*parse.DDLStmt)
	if err != nil || !isDDL || !ddl.AltersTable(alter) {
		return false
	}
	discards := alter.Ignore || alter.OrReplace
	isOrdinary := !discards && alter.ShardBy == nil && len(alter.Opaque) == 0
	return isOrdinary && !slices.ContainsFunc(alter.Clauses, x.mayBreak)
}

// mayBreak is the opposite of survives for one clause.
func (x *parent) mayBreak(clause parse.AlterClause) bool {
	isReferenced := func(column parse.Ident) bool {
		return slices.ContainsFunc(x.ParentColumns, func(c string) bool { return strings.EqualFold(c, column.Name) })
	}
	switch c := clause.(type) {
	case *parse.AddClause, *parse.MethodClause, *parse.SetClause:
		return false
	case *parse.OptionsClause:
		return slices.ContainsFunc(c.Options, func(o parse.Option) bool { return !ddl.OnlyDescribesTable(o) })
	case *parse.ChangeClause:
		return isReferenced(c.Old)
	case *parse.RenameClause:
		return c.Part == parse.PartColumn && isReferenced(c.Old)
	case *parse.DropClause:
		if c.Part == parse.PartIndex || c.Part == parse.PartConstraint {
			return strings.EqualFold(c.Name.Name, "PRIMARY") || !x.refersToPrimaryKey()
		}
		return c.Part == parse.PartColumn && isReferenced(c.Name)
	}
	return true
}

func (x *parent) refersToPrimaryKey() bool {
	isSame := func(part catalog.IndexPart, name string) bool { return strings.EqualFold(part.Column, name) }
	return slices.ContainsFunc(x.table.Definition.Indexes, func(index catalog.Index) bool {
		return index.Name == "PRIMARY" && slices.EqualFunc(index.Parts, x.ParentColumns, isSame)
	})
}

// decodeParentRows adds entries for deleted parent rows and for changed referenced values, and
// those of the routes.
func (d *decoder) decodeParentRows(all []entry, rows *event.Rows) (_ []entry, err error) {
	// A new parent row has no children yet, so an insert cannot cascade.
	parents := slices.DeleteFunc(slices.Clone(d.parents), func(x *parent) bool {
		return rows.Change == event.Insert || !isTable(x.table, rows.Table)
	})
	var routeDecoders []func([]entry) ([]entry, error)
	for _, r := range d.routes {
		if isTable(r.table, rows.Table) {
			decode, err := r.rowDecoder(rows)
			if err != nil {
				return nil, err
			}
			routeDecoders = append(routeDecoders, decode)
		}
	}
	if len(parents)+len(routeDecoders) == 0 {
		return all, nil
	}
	referenced := make([][]int, len(parents))
	for i, x := range parents {
		if referenced[i], err = x.positionsIn(rows.Table); err != nil {
			return nil, err
		}
	}
	for rows.Next() {
		for _, decode := range routeDecoders {
			if all, err = decode(all); err != nil {
				return nil, err
			}
		}
		for i, x := range parents {
			before, after, err := keysOf(rows, referenced[i])
			if err != nil {
				return nil, err
			}
			if slices.Equal(before, after) {
				continue
			}
			cascadesUpdate := after != nil && !rows.NoForeignKeyChecks && catalog.ChangesChildren(x.OnUpdate)
			all = append(all, entry{key: before, parent: x, cascadesUpdate: cascadesUpdate})
			if after != nil && x.cascades {
				all = append(all, entry{key: after, parent: x, updated: true, cascadesUpdate: cascadesUpdate})
			}
		}
	}
	return all, nil
}

// childrenSQL returns a query for the keys of the rows that a parent's change may have reached. The
// target still has the old values, and the source has the new ones.
func (x *parent) childrenSQL(p *plan, e entry) string {
	if e.updated {
		return "SELECT " + p.sourceKey() + " FROM " + aliased(p.source, sourceAlias) + " WHERE " +
			join(x.columns, " AND ", func(i int, c pair) string { return c.from.lookup(sourceAlias, e.key[i]) })
	}
	return "SELECT " + p.targetKey() + " FROM " + aliased(p.target, "t") + " WHERE " +
		join(x.columns, " AND ", func(i int, c pair) string { return c.to.lookup("t", e.key[i]) })
}

// keyPositions returns the position in key of each column to which a self-reference refers. It
// returns nil unless those columns are exactly the key.
func (x link) keyPositions(key []pair) (out []int) {
	for _, name := range x.ParentColumns {
		out = append(out, slices.IndexFunc(key, func(k pair) bool { return strings.EqualFold(k.from.Name, name) }))
	}
	if len(out) != len(key) || slices.Contains(out, -1) {
		return nil
	}
	return out
}

// childrenOfRemoved returns the target's rows that refer to those of the given rows which the
// source no longer has. It asks the source and not the binlog, because a cascade can remove a whole
// subtree, including rows that the target has never had. A key in vacated counts as removed, even
// if the source has a new row with it.
func (s *stream) childrenOfRemoved(
	ctx context.Context, keys []move.Key, vacated map[string]bool,
) (children []move.Key, _ error) {
	p := s.plan
	if len(p.selfLinks) == 0 {
		return nil, nil
	}
	for batch := range slices.Chunk(keys, maxKeys) {
		present, err := s.queryKeys(ctx, s.conn, "SELECT "+p.sourceKey()+p.fromSource()+" WHERE "+p.inSource(batch))
		if err != nil {
			return nil, err
		}
		removed := slices.DeleteFunc(slices.Clone(batch), func(key move.Key) bool {
			isPresent := slices.ContainsFunc(present, func(k move.Key) bool { return slices.Equal(k, key) })
			return isPresent && !vacated[key.String()]
		})
		if len(removed) == 0 {
			continue
		}
		for _, x := range p.selfLinks {
			at := x.keyPositions(p.key)
			refersToRemoved := join(removed, " OR ", func(n int, key move.Key) string {
				return join(x.columns, " AND ", func(i int, c pair) string {
					return c.to.lookup("t", c.to.distinctLiteral(key[at[i]], n))
				})
			})
			found, err := s.queryKeys(ctx, s.conn,
				"SELECT "+p.targetKey()+" FROM "+aliased(p.target, "t")+" WHERE "+refersToRemoved)
			if err != nil {
				return nil, err
			}
			children = append(children, found...)
		}
	}
	return children, nil
}

// orphans returns a join and a condition for the target's rows that violate a gained key. self is
// the table in which a self-reference finds its parents: the source or the target.
func (p *plan) orphans(k foreignKey, self *table) (parentJoin, condition string) {
	parent := value.Ident(p.source.Database) + "." + value.Ident(k.ParentTable)
	referenced := k.ParentColumns
	isSelf := k.refersTo(p.source.Name)
	if isSelf {
		parent = self.String()
		if self == p.source {
			referenced = p.sourceNames(referenced)
		}
	}
	child := func(name string) string { return "t." + value.Ident(name) }
	on := join(k.Columns, " AND ", func(i int, name string) string {
		if isSelf { // the source may have another collation
			return self.column(referenced[i]).lookup("p", child(name))
		}
		return "p." + value.Ident(referenced[i]) + " = " + child(name)
	})
	hasValues := join(k.Columns, " AND ", func(_ int, name string) string { return child(name) + " IS NOT NULL" })
	return " LEFT JOIN " + parent + " p" + move.NoView + " ON " + on,
		hasValues + " AND p." + value.Ident(referenced[0]) + " IS NULL"
}

// checkParents returns the error for a row that violates a gained key, among the source's rows
// that satisfy a condition. They must just have been copied.
func (s *stream) checkParents(ctx context.Context, conn *client.Conn, selected string) error {
	p := s.plan
	for _, k := range p.gained {
		parentJoin, isOrphan := p.orphans(k, p.source)
		// The application may have changed a row, and then deleted its parent. One statement sees
		// both changes or neither.
		for _, x := range p.copied {
			if slices.Contains(k.Columns, x.to.Name) && x.keepsValues() {
				isOrphan += " AND " + x.from.equal(x.from.in(sourceAlias), x.to.in("t"))
			}
		}
		keys, err := s.queryKeys(ctx, conn, "SELECT "+p.sourceKey()+p.fromSource()+" STRAIGHT_JOIN "+p.aliasedTarget()+
			" ON "+p.findTarget(sourceRef)+parentJoin+" WHERE "+selected+" AND "+isOrphan+" LIMIT 1")
		if err != nil {
			return err
		}
		if len(keys) > 0 {
			return s.rowError(keys[0], s.orphanError(k))
		}
	}
	return nil
}

// orphanError returns the error with which a server refuses to add a key that a row violates.
func (c Change) orphanError(k foreignKey) error {
	e := wire.Errorf(errno.NoParentRow, "Cannot add or update a child row: a foreign key constraint fails (%s, %s)",
		c.qualified(c.GetTable()), k)
	return &rewordedError{cause: e, text: e.Message}
}
