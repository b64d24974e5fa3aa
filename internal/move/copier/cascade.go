package copier

import (
	"errors"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// maxCascadeDepth is InnoDB's limit for nested cascades.
	maxCascadeDepth = 15
	// maxValuesPerCondition limits the values that one statement looks for.
	maxValuesPerCondition = 500
	// cascadePageRows limits the parent keys that are held for each level of a cascade.
	cascadePageRows = 10_000
)

// Cascades repeats the effects of foreign keys on the targets, where the binlog lacks them.
// Streams write with foreign key checks off, so it runs explicit statements at the place of the
// parent's change. See docs/design/whole-schemas.md. It is immutable, and nil means no cascades.
type Cascades struct {
	links []*link
	// byParent indexes the links by the ID of the parent, and bySource by its database and name.
	// children holds the IDs of their children.
	byParent map[string][]*link
	bySource map[[2]string][]*link
	children map[string]bool
	// keys and others are the arguments of NewCascades.
	keys   []catalog.Reference
	others []Table
}

// link is a foreign key with its tables resolved.
type link struct {
	catalog.Reference
	parent Table
	// child is the table on the source, and target the same table on the targets.
	child  Table
	target *move.Table
	// referenced belongs to the parent, and columns to the child.
	referenced, columns move.ColumnSet
	// foreign is true if another stream writes the child, so that this one only looks through it.
	foreign bool
	// owner is set if the children of one parent can come from several sources.
	owner *Owner
	// below lists the links whose parent is this link's child.
	below []*link
	// reach holds the IDs of all tables that a cascade through this link can change.
	reach map[string]bool
}

// NewCascades resolves foreign keys, which name their tables by ID. tables are those that the
// stream copies. others are those that another source supplies, although this source has them too.
// Keys with any other table are ignored.
func NewCascades(keys []catalog.Reference, tables, others []Table, targetDatabase string) *Cascades {
	all := slices.Concat(tables, others)
	out := &Cascades{keys: keys, others: others}
	byID := make(map[string]int, len(all))
	for i, t := range all {
		if t.TargetName == "" || t.IsShadow {
			byID[t.ID()] = i
		}
	}
	for _, k := range keys {
		parent, hasParent := byID[k.ParentTable]
		child, hasChild := byID[k.ChildTable]
		if !hasParent || !hasChild {
			continue
		}
		l := &link{
			Reference: k, parent: all[parent], child: all[child], foreign: child >= len(tables),
			target: all[child].WithName(targetDatabase, all[child].TargetName), reach: map[string]bool{},
		}
		// Each source has its own copy of such a parent, and applies its cascades only to its own
		// rows.
		if all[parent].Owner == nil {
			l.owner = l.child.Owner
		}
		var parentErr, childErr error
		l.referenced, parentErr = l.parent.ColumnSet(k.ParentColumns...)
		l.columns, childErr = l.child.ColumnSet(k.Columns...)
		if parentErr != nil || childErr != nil {
			continue // the stream has yet to reach the statement that adds the column and its key
		}
		out.links = append(out.links, l)
	}
	out.index()
	for _, l := range out.links {
		l.below = out.byParent[l.ChildTable]
	}
	for _, l := range out.links {
		l.addReach(l.reach)
	}
	// Looking through the tables of other streams is useful only on the way to one of this stream.
	out.links = slices.DeleteFunc(out.links, func(l *link) bool {
		for table := range l.reach {
			if byID[table] < len(tables) {
				return false
			}
		}
		return true
	})
	out.index()
	return out
}

// index builds the indexes of c.links.
func (c *Cascades) index() {
	c.byParent = map[string][]*link{}
	c.bySource = map[[2]string][]*link{}
	c.children = map[string]bool{}
	for _, l := range c.links {
		source := [2]string{l.parent.Database, l.parent.Name}
		c.byParent[l.ParentTable] = append(c.byParent[l.ParentTable], l)
		c.bySource[source] = append(c.bySource[source], l)
		c.children[l.ChildTable] = true
	}
}

// suspendDescendants suspends the tables that a cascade from a suspended table can reach, because
// the stream no longer sees those cascades.
func (c *Cascades) suspendDescendants(p Progress, r *Recovery) Progress {
	// A suspended child can be a parent too, so the loop runs until nothing changes.
	for again := c != nil; again; {
		again = false
		for _, k := range c.keys {
			_, isMoved := r.Requests[k.ChildTable]
			if isMoved && r.isSuspended(p, k.ParentTable) && !r.isSuspended(p, k.ChildTable) {
				p = p.withSuspended(k.ChildTable, "it has a cascading foreign key to table "+k.ParentTable)
				again = true
			}
		}
	}
	return p
}

// among returns the cascades between some of the tables.
func (c *Cascades) among(tables []Table, targetDatabase string) *Cascades {
	if c == nil {
		return nil
	}
	return NewCascades(c.keys, tables, c.others, targetDatabase)
}

func (l *link) addReach(reach map[string]bool) {
	if !reach[l.ChildTable] {
		reach[l.ChildTable] = true
		for _, next := range l.below {
			next.addReach(reach)
		}
	}
}

// changes reports whether a cascade can change a table.
func (c *Cascades) changes(table string) bool {
	return c != nil && c.children[table]
}

// cascade is a change to parent rows that a link passes on.
type cascade struct {
	*link
	// old holds the keys of the parents. If to is nil they were deleted. Otherwise there is one,
	// and it changed to that value.
	old    []move.Key
	to     move.Key
	recopy recopyRule
	// onTarget is the index of the target to which the cascade is applied.
	onTarget int
	// fetched holds the rows that were copied again. prepared is true once it and recopy are set.
	fetched  []Change
	prepared bool
}

// cascadeDecoder collects the cascades of one row event.
type cascadeDecoder struct {
	all     *Cascades
	links   []*link
	deleted map[*link]*cascade
	changes []Change
	size    int
}

// decoder returns a decoder for an event, or nil if the event causes no cascade.
func (c *Cascades) decoder(rows *event.Rows) *cascadeDecoder {
	if c == nil {
		return nil
	}
	// With foreign_key_checks = 0 the server does not cascade. If it logs the cascaded rows, they
	// arrive as ordinary changes.
	if rows.Change == event.Insert || rows.NoForeignKeyChecks || rows.LogsCascades {
		return nil
	}
	links := c.bySource[[2]string{rows.Table.Database, rows.Table.Name}]
	if len(links) == 0 {
		return nil
	}
	return &cascadeDecoder{all: c, links: links, deleted: map[*link]*cascade{}}
}

// add records the cascades of one row change. after is nil for a delete.
func (d *cascadeDecoder) add(before, after *event.Row) error {
	for i := 0; d != nil && i < len(d.links); i++ {
		l := d.links[i]
		cascades := catalog.ChangesChildren(l.OnDelete)
		if after != nil {
			cascades = catalog.ChangesChildren(l.OnUpdate) && !l.referenced.Unchanged(before, after)
		}
		if !cascades {
			continue
		}
		old, err := l.referenced.FromEvent(before)
		if err != nil {
			return err
		}
		// No child refers to a key that contains NULL.
		if old.HasNull() {
			continue
		}
		// The deletes of one event share a cascade, and thus its statements. Each update needs its
		// own.
		x := d.deleted[l]
		if x == nil {
			x = &cascade{link: l}
			d.changes = append(d.changes, Change{From: noTarget, To: noTarget, cascade: x})
		}
		if after == nil {
			d.deleted[l] = x
		} else if x.to, err = l.referenced.FromEvent(after); err != nil {
			return err
		}
		x.old, d.size = append(x.old, old), d.size+changeOverheadBytes+2*len(old.String())
	}
	return nil
}

// appendTo appends the collected cascades to changes, and adds their memory to size.
func (d *cascadeDecoder) appendTo(changes []Change, size int) ([]Change, int) {
	if d == nil {
		return changes, size
	}
	return append(changes, d.changes...), size + d.size
}

// decodeOnly is Router.Decode for a table that the stream does not copy.
func (d *cascadeDecoder) decodeOnly(decoded []Change, rows *event.Rows) (_ []Change, size int, err error) {
	if d == nil {
		return decoded, 0, nil
	}
	if err := d.links[0].parent.Define(rows.Table); err != nil {
		var children []Table
		for _, l := range d.links {
			for _, o := range d.all.links {
				if l.reach[o.ChildTable] && !o.foreign {
					children = append(children, o.child)
				}
			}
		}
		return nil, 0, suspend("its parent table "+rows.Table.Name+" was altered", children...)
	}
	for err == nil && rows.Next() {
		err = d.add(rows.Before(), rows.After())
	}
	decoded, size = d.appendTo(decoded, 0)
	return decoded, size, errors.Join(err, rows.Err())
}

// apply changes the children on one target, and their descendants before them.
func (x cascade) apply(s move.Session, depth int) error {
	for old := range slices.Chunk(x.old, maxValuesPerCondition) {
		where := x.columns.In(old...)
		if x.owner != nil && x.to != nil { // updated rows can equal the old value under their collation
			where += " AND NOT " + x.columns.Identical(x.to)
		}
		for more := depth < maxCascadeDepth; more; {
			conditions, left, err := x.owner.conditions(s, x.target, where)
			for i := 0; err == nil && i < len(conditions); i++ {
				err = x.applyWhere(s, conditions[i], depth)
			}
			if err != nil {
				return err
			}
			more = left
		}
	}
	return nil
}

// assigned returns the new value of the child's columns, or nil if the children are deleted.
func (x cascade) assigned() move.Key {
	switch {
	case x.to == nil && x.OnDelete == catalog.Cascade:
		return nil
	case x.to != nil && x.OnUpdate == catalog.Cascade:
		return x.to
	}
	return slices.Repeat(move.Key{"NULL"}, x.columns.Len())
}

// recopies reports whether the children are copied again instead of being updated.
func (x cascade) recopies() bool {
	return x.to != nil && !x.to.HasNull() && x.recopy.covers(x.link, x.columns.Changed(x.old[0], x.to))
}

// recopyRule selects the children that an update deletes, because they are read from the source
// again. That is needed if they can move to another target, or into the part of a table that is
// already copied.
type recopyRule struct{ moved, rekeyed bool }

// covers reports whether the rule selects the children of a link, whose given columns change.
func (r recopyRule) covers(l *link, changed move.ColumnSet) bool {
	// Only rows that this stream writes and can identify are copied again.
	if l.OnUpdate != catalog.Cascade || !l.child.HasKey() || l.foreign {
		return false
	}
	p := l.child.Placement
	mayChangeTarget := p != nil && p.Columns().Overlaps(changed)
	// The stream of the child's new shard may already have written it, or deleted it again.
	mayChangeSource := l.child.Owner != nil && l.child.Owner.Placement.Columns().Overlaps(changed)
	if r.moved && (mayChangeTarget || mayChangeSource) {
		return true
	}
	return r.rekeyed && changed.OverlapsKey()
}

// reaches is like covers, but includes the descendants.
func (r recopyRule) reaches(l *link, changed move.ColumnSet, depth int) bool {
	if l.OnUpdate != catalog.Cascade || changed.Len() == 0 || depth >= maxCascadeDepth {
		return false
	}
	return r.covers(l, changed) || slices.ContainsFunc(l.below, func(next *link) bool {
		return r.reaches(next, next.referenced.Corresponding(changed, next.columns), depth+1)
	})
}

func (x cascade) applyWhere(s move.Session, where string, depth int) error {
	// Descendants come first, because they are found through the rows that are about to change.
	if err := x.descend(s, x.target, where, func(next cascade) error { return next.apply(s, depth+1) }); err != nil {
		return err
	}
	sql := "DELETE FROM " + x.target.String()
	if v := x.assigned(); v != nil && !x.recopies() {
		// Only a row that was copied ahead of the stream can conflict.
		sql = "UPDATE IGNORE " + x.target.String() + " SET " + x.columns.Assign(v)
	}
	// The other stream changes these rows. This one needed them only to find their descendants.
	if x.foreign {
		return nil
	}
	if _, err := s.Exec(move.HoldTablesSQL(x.target.String())); err != nil {
		return err
	}
	_, err := s.Exec(sql + " WHERE " + where)
	return err
}

// descend calls visit for the cascades that the change to some rows of the child sets off.
func (x cascade) descend(s move.Session, t *move.Table, where string, visit func(cascade) error) error {
	v := x.assigned()
	for _, l := range x.below {
		cascades := catalog.ChangesChildren(l.OnDelete)
		if v != nil { // the rows are updated, which SET NULL also does for a deleted parent
			cascades = catalog.ChangesChildren(l.OnUpdate) && l.referenced.Overlaps(x.columns)
		}
		// The child can be in a database that this target does not have.
		if !cascades || !l.child.isOn(x.onTarget) {
			continue
		}
		err := eachPage(s, l.referenced, t, where, func(keys []move.Key) (err error) {
			if v == nil {
				return visit(cascade{link: l, old: keys, onTarget: x.onTarget})
			}
			for i := 0; err == nil && i < len(keys); i++ {
				if to := l.referenced.After(keys[i], x.columns, v); !slices.Equal(to, keys[i]) {
					err = visit(cascade{link: l, old: keys[i : i+1], to: to, recopy: x.recopy, onTarget: x.onTarget})
				}
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// eachPage calls visit for the distinct values of some columns, except for those with a NULL.
func eachPage(s move.Session, columns move.ColumnSet, t *move.Table, where string, visit func([]move.Key) error) error {
	for offset := 0; ; offset += cascadePageRows {
		var page []move.Key
		err := s.Query("SELECT DISTINCT "+columns.Select()+" FROM "+t.String()+move.NoView+" WHERE "+where+" ORDER BY "+
			columns.Select()+" LIMIT "+strconv.Itoa(offset)+", "+strconv.Itoa(cascadePageRows),
			func(row [][]byte) error {
				page = append(page, columns.FromText(row))
				return nil
			})
		// The length counts before the NULL keys are removed, which would make a full page look
		// short.
		last := len(page) < cascadePageRows
		if page = slices.DeleteFunc(page, move.Key.HasNull); err == nil && len(page) > 0 {
			err = visit(page)
		}
		if err != nil || last {
			return err
		}
	}
}
