package ddljournal

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/constraint"
)

// An agent keeps a large table by exchanging it for an empty one, and returns it if the statement
// then fails. In between, a client could delete the parents of its rows, or insert their keys
// again. This file extends a plan so that no gateway runs such a write, even if the owner dies.

// planRenames makes p stop all writes to the statement's tables and to their ancestors.
func (o *firstOwner) planRenames(ctx context.Context, p *plan) error {
	var family []name
	for _, part := range p.doomedTables() {
		for _, table := range part.GetTables() {
			family = append(family, name{part.GetDatabase(), table})
		}
	}
	doomed := len(family)
	for i := 0; i < len(family); i++ {
		schema, err := o.client.Schema(ctx, []string{family[i].Database}, nil)
		if err != nil {
			return err
		}
		// A write to a more distant ancestor reaches a parent only through cascades.
		for _, parent := range parentsOf(schema, family[i], i >= doomed) {
			if !slices.Contains(family, parent) && schema.VSchema.Database(parent.Database) != nil {
				family = append(family, parent)
			}
		}
	}
	p.MayRename = true
	p.Ancestors = family[doomed:]
	p.Redefined = distinct(slices.Concat(p.Redefined, family))
	// Open transactions on the ancestors must end first. Otherwise their next write would wait for
	// the statement, and the statement for their metadata locks.
	p.Buffered = distinct(slices.Concat(p.Buffered, p.Ancestors))
	return nil
}

// parentsOf returns the tables to which the local and remote foreign keys of child refer.
func parentsOf(schema constraint.Schema, child name, onlyCascading bool) (parents []name) {
	if def := schema.Catalog.Table(child.Database, child.Table); def != nil {
		for _, key := range def.ForeignKeys {
			if key.Cascades() || !onlyCascading {
				parents = append(parents, name{cmp.Or(key.ParentDatabase, child.Database), key.ParentTable})
			}
		}
	}
	// A gateway's plan names every table that its own cascades reach.
	if t := schema.VSchema.Database(child.Database).Table(child.Table); t != nil && !onlyCascading {
		for _, key := range t.ForeignKeys {
			parents = append(parents, name{key.Parent.Database.Name, key.Parent.Name})
		}
	}
	return parents
}
