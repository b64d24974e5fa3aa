package shadow

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// route is one foreign key on the way by which a delete cascades through other tables to the
// source. The last one is a link of the plan.
type route struct {
	parent
	// child is the table that has the key. It is empty for a link of the plan.
	child string
	// owners names the columns of the parent table through which a cascade can delete its rows.
	owners []string
	// byReferenced is the parent table with the referenced columns as its key, if it has owners.
	byReferenced *move.Table
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(name string) bool {
		return slices.ContainsFunc(b, func(other string) bool { return strings.EqualFold(name, other) })
	})
}

// updatesAny reports whether the cascades of a key can change one of some columns of its table.
func updatesAny(k catalog.Reference, columns []string) bool {
	changesColumns := k.OnDelete == "SET NULL" || catalog.ChangesChildren(k.OnUpdate)
	return changesColumns && overlap(k.Columns, columns)
}

// findRoutes returns the routes without their tables. all has the keys of the whole database. Its
// errors satisfy NeedsBlock, and name a cascade that a stream cannot follow.
func (p *plan) findRoutes(all []catalog.Reference) (routes []*route, _ error) {
	var queue []*route
	for _, x := range p.links {
		queue = append(queue, &route{parent: parent{link: x}})
	}
	queued := map[int]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		r := queue[0]
		followsDeletes := !r.cascades || catalog.ChangesChildren(r.OnDelete)
		followsUpdates := !r.cascades || catalog.ChangesChildren(r.OnUpdate)
		for _, k := range all {
			if k.ChildTable == r.ParentTable && k.OnDelete == catalog.Cascade && followsDeletes {
				r.owners = append(r.owners, k.Columns...)
			}
		}
		for i, k := range all {
			if k.ChildTable != r.ParentTable {
				continue
			}
			// A key that can give a row another owner decides which delete reaches it.
			isRoute := followsDeletes && k.OnDelete == catalog.Cascade || updatesAny(k, r.owners)
			isUnwatched := k.ParentDatabase != "" || k.ParentTable == p.source.Name
			hidesUpdate := updatesAny(k, r.ParentColumns) && (followsUpdates || len(r.owners) > 0)
			if hidesUpdate || isRoute && isUnwatched {
				return nil, r.refusal()
			}
			if isRoute && !queued[i] {
				queued[i] = true
				x := link{foreignKey: foreignKey{k.ForeignKey}, cascades: true}
				queue = append(queue, &route{parent: parent{link: x}, child: k.ChildTable})
			}
		}
		if r.child != "" || len(r.owners) > 0 {
			routes = append(routes, r)
		}
	}
	return routes, nil
}

func (r *route) refusal() error {
	return needsBlock("cascades reach table " + r.ParentTable + ", the parent of foreign key " + r.Name +
		", and the binlog does not show them")
}

// loadRoutes is findRoutes with the definitions of the tables.
func loadRoutes(ctx context.Context, conn *client.Conn, p *plan, all []catalog.Reference) ([]*route, error) {
	routes, err := p.findRoutes(all)
	if err != nil {
		return nil, err
	}
	for _, r := range routes {
		if r.isMoving() || len(r.ParentColumns) == 0 {
			return nil, ErrParentIsMoving
		}
		if err := r.load(ctx, conn, p.source.Database); err != nil {
			return nil, err
		}
		index := catalog.Index{Name: r.Name, Unique: true}
		for _, name := range r.ParentColumns {
			// The literals of these types can miss the values from which they were printed.
			if r.column(name).is("timestamp", "float", "double") {
				return nil, r.refusal()
			}
			index.Parts = append(index.Parts, catalog.IndexPart{Column: name})
		}
		if len(r.owners) == 0 {
			continue
		}
		if slices.Contains(positions(r.table, r.owners), -1) { // DDL has run since all was read
			return nil, errAncestorAltered
		}
		if r.byReferenced = r.table.WithKey(index); !r.byReferenced.HasKey() {
			return nil, r.refusal()
		}
	}
	return routes, nil
}

// column returns a column of the parent table.
func (r *route) column(name string) *column { return (&table{r.table}).column(name) }

// rowDecoder returns a function that adds the entries for the current row of an event of the parent
// table. It skips the rows that an older snapshot still shows with the right values and owners.
func (r *route) rowDecoder(rows *event.Rows) (func([]entry) ([]entry, error), error) {
	referenced, err := r.positionsIn(rows.Table)
	if err != nil {
		return nil, err
	}
	// In another definition of the table, any update counts as a change of owner.
	isAltered := r.table.Define(rows.Table) != nil
	var owners []int
	if !isAltered {
		owners = positions(r.table, r.owners)
	}
	return func(all []entry) ([]entry, error) {
		before, after, err := keysOf(rows, referenced)
		if err != nil {
			return nil, err
		}
		oldOwners, newOwners, err := keysOf(rows, owners)
		if err != nil {
			return nil, err
		}
		isRekeyed := !slices.Equal(before, after)
		if before != nil && isRekeyed {
			all = append(all, entry{route: r, key: before, startsCascade: after == nil && r.child != ""})
		}
		differs := isRekeyed || isAltered || !slices.Equal(oldOwners, newOwners)
		if after != nil && differs && len(r.owners) > 0 {
			all = append(all, entry{route: r, key: after})
		}
		return all, nil
	}, nil
}

// mayChangeKeys reports whether a statement may add or remove a foreign key of the table it names.
func mayChangeKeys(q tailer.Statement, table string) bool {
	stmt, err := parse.Parse([]byte(q.Text), q.Mode())
	alter, isDDL := stmt.(*parse.DDLStmt)
	if err != nil || !isDDL || !ddl.AltersTable(alter) {
		return true
	}
	mayAdd := len(alter.Opaque) > 0 || len(addedKeys(q, table)) > 0
	return mayAdd || slices.ContainsFunc(alter.Clauses, func(clause parse.AlterClause) bool {
		c, isDrop := clause.(*parse.DropClause)
		return isDrop && (c.Part == parse.PartForeignKey || c.Part == parse.PartConstraint)
	})
}
