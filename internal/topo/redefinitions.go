package topo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

const (
	// maxClosedRedefinitions limits the history in a vschema record. A gateway that has missed more
	// checks the whole schema.
	maxClosedRedefinitions = 32
	// maxSwaps limits the tables whose swaps a vschema record tells apart.
	maxSwaps = 32
	// maxRedefineAttempts allows for many statements on other tables, which write the same record.
	maxRedefineAttempts = 50
)

// Redefine stores the opening or the closing of a redefinition, if conds hold. It replaces the open
// one of the same workflow, and gives the vschema a new generation. See docs/design/fence.md.
//
// A redefinition without tables closes the workflow's open one, and does nothing if there is none.
// A database that does not exist is no error, because nothing can write to it.
func (t *Topo) Redefine(ctx context.Context, database string, r *topov1.Redefinition, conds ...Cmp) error {
	return t.editRedefinitions(ctx, database, func(old *topov1.Redefinitions, generation uint64) *topov1.Redefinitions {
		return withRedefinition(old, r, generation)
	}, conds)
}

// RecordSwap stores a topov1.TableSwap for each table if conds hold, and gives the vschema a new
// generation. The caller must run a fence before it renames the tables.
func (t *Topo) RecordSwap(ctx context.Context, database string, tables []string, conds ...Cmp) error {
	return t.editRedefinitions(ctx, database, func(old *topov1.Redefinitions, generation uint64) *topov1.Redefinitions {
		next := old
		for _, table := range tables {
			next = withSwap(next, table, generation)
		}
		return next
	}, conds)
}

// MarkRenamingCode records, for as long as a database exists, that code which may rename tables has
// been on its servers. Every swap in the keyspace then counts for all of the keyspace's tables. The
// caller must run a fence before it relies on this. See docs/design/schema-changes.md.
func (t *Topo) MarkRenamingCode(ctx context.Context, database string) error {
	return t.editRedefinitions(ctx, database, func(old *topov1.Redefinitions, _ uint64) *topov1.Redefinitions {
		if HasRenamingCode(old.GetSwaps()) {
			return nil
		}
		swaps := append([]*topov1.TableSwap{{}}, old.GetSwaps()...)
		return &topov1.Redefinitions{List: old.GetList(), Forgotten: new(old.GetForgotten()), Swaps: swaps}
	}, nil)
}

// HasRenamingCode reports whether the swaps of a database start with the mark of MarkRenamingCode.
// That is a swap without a generation, which no snapshot precedes.
func HasRenamingCode(swaps []*topov1.TableSwap) bool {
	return len(swaps) > 0 && swaps[0].GetGeneration() == 0
}

// HasRenamingCode reports whether clients can use d, and it has the mark of MarkRenamingCode.
func (d *Database) HasRenamingCode() bool {
	return d.IsVisible() && HasRenamingCode(d.Redefinitions.GetSwaps())
}

// LastSwap returns the generation of a database's latest swap, or 0 if it has none. r may be nil.
func LastSwap(r *topov1.Redefinitions) uint64 {
	if swaps := r.GetSwaps(); len(swaps) > 0 {
		return swaps[len(swaps)-1].GetGeneration()
	}
	return 0
}

func withSwap(old *topov1.Redefinitions, table string, generation uint64) *topov1.Redefinitions {
	isSame := func(s *topov1.TableSwap) bool { return s.GetTable() == table }
	swaps := slices.DeleteFunc(slices.Clone(old.GetSwaps()), isSame)
	swaps = append(swaps, &topov1.TableSwap{Table: &table, Generation: &generation})
	if len(swaps) > maxSwaps {
		oldest := 0
		if HasRenamingCode(swaps) {
			oldest = 1
		}
		swaps = slices.Replace(swaps, oldest, oldest+2, &topov1.TableSwap{Generation: swaps[oldest+1].Generation})
	}
	return &topov1.Redefinitions{List: old.GetList(), Forgotten: new(old.GetForgotten()), Swaps: swaps}
}

// redefinitionsEdit returns the value for a new generation, or nil to store nothing.
type redefinitionsEdit func(old *topov1.Redefinitions, generation uint64) *topov1.Redefinitions

func (t *Topo) editRedefinitions(
	ctx context.Context, database string, edit redefinitionsEdit, conds []Cmp,
) (err error) {
	for range maxRedefineAttempts {
		err = t.inKeyspaceOf(ctx, database, func(keyspace string) error {
			return t.tryRedefine(ctx, keyspace, database, edit, conds)
		})
		if !errors.Is(err, ErrConflict) {
			break
		}
	}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return fmt.Errorf("record the change of tables in database %s: %w", database, err)
	}
	return nil
}

func (t *Topo) tryRedefine(ctx context.Context, keyspace, database string, edit redefinitionsEdit, conds []Cmp) error {
	key := vschemaKey(keyspace, database)
	stored := new(topov1.VSchema)
	revision, err := t.read(ctx, "vschema of "+database, key, stored)
	if err != nil {
		return err
	}
	next := nextVSchema(stored.GetJson(), stored)
	next.UpdatedAt = cmp.Or(stored.GetUpdatedAt(), next.UpdatedAt) // the document is the same
	next.Redefinitions = edit(stored.GetRedefinitions(), next.GetGeneration())
	if next.Redefinitions == nil {
		return nil
	}
	op, err := encode(key, next)
	if err != nil {
		return err
	}
	return t.Commit(ctx, Change{If: conds}, Change{If: []Cmp{{Key: key, Revision: revision}}, Do: []Op{op}})
}

// withRedefinition returns the result of Redefine, or nil if it changes nothing.
func withRedefinition(old *topov1.Redefinitions, r *topov1.Redefinition, generation uint64) *topov1.Redefinitions {
	r = proto.CloneOf(r)
	r.Generation = &generation
	next := &topov1.Redefinitions{Forgotten: new(old.GetForgotten()), Swaps: old.GetSwaps()}
	closed := 0
	for _, other := range old.GetList() {
		if other.GetOpen() && other.GetWorkflow() == r.GetWorkflow() {
			r.Tables = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.Tables, other.Tables))))
			// After the closing, the writes that were stopped need the new definitions.
			if !r.GetOpen() && other.GetAllWrites() {
				r.AllWrites = other.AllWrites
			}
			continue
		}
		next.List = append(next.List, other)
		if !other.GetOpen() {
			closed++
		}
	}
	if len(r.Tables) == 0 {
		return nil
	}
	if closed >= maxClosedRedefinitions && !r.GetOpen() {
		oldest := slices.IndexFunc(next.List, func(other *topov1.Redefinition) bool { return !other.GetOpen() })
		next.Forgotten = next.List[oldest].Generation
		next.List = slices.Delete(next.List, oldest, oldest+1)
	}
	next.List = append(next.List, r)
	return next
}

// Redefinitions that belong to no workflow have an owner in place of its ID, which starts with one
// of these. See gatewayfence.Stop.
const (
	// DirectDDLOwner runs a DDL statement without the journal.
	DirectDDLOwner = "direct-ddl:"
	// VSchemaOwner checks the rows of the tables for a new vschema. No server makes that check wait
	// for a write, so the redefinition stops all writes, and not only those that use the catalog.
	VSchemaOwner = "vschema-change:"
)

// StopsAllWrites reports whether r also stops the writes whose plans do not use the catalog.
func StopsAllWrites(r *topov1.Redefinition) bool {
	return r.GetAllWrites() || strings.HasPrefix(r.GetWorkflow(), VSchemaOwner)
}

// ReplaceVSchema stores the document after and closes the open redefinition of owner, in one write.
// It returns the record's new revision. It fails with ErrConflict if the document is no longer
// before, or if the redefinition has been closed, so that writes may have run again.
func (t *Topo) ReplaceVSchema(ctx context.Context, database, owner, before, after string) (int64, error) {
	keyspace, err := t.keyspaceOf(ctx, database)
	if err != nil {
		return 0, err
	}
	what, key := "vschema of "+database, vschemaKey(keyspace, database)
	for range maxRedefineAttempts {
		stored := new(topov1.VSchema)
		revision, err := t.read(ctx, what, key, stored)
		if err != nil {
			return 0, err
		}
		next := nextVSchema(after, stored)
		closing := &topov1.Redefinition{Workflow: &owner}
		next.Redefinitions = withRedefinition(stored.GetRedefinitions(), closing, next.GetGeneration())
		wasOpen := next.Redefinitions != nil
		if !wasOpen || stored.GetJson() != before {
			break
		}
		if revision, err = t.write(ctx, what, key, next, revision); !errors.Is(err, ErrConflict) {
			return revision, err
		}
	}
	return 0, fmt.Errorf("write %s: %w", what, ErrConflict)
}
