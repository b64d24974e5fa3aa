package ddljournal

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// MayRename reports whether a statement can give the rows of a table another name.
func MayRename(stmt parse.Statement) bool {
	x := ddl.Of(stmt)
	if x == nil || x.Verb != "RENAME" && x.Verb != "ALTER" {
		return false
	}
	isUnchanged := func(o ddl.Object) bool { return o.Kind != ddl.TableKind || !o.IsTarget }
	return len(slices.DeleteFunc(ddl.Objects(x, ""), isUnchanged)) > 1
}

// CarrySwaps keeps older snapshots away from the migrated tables that a statement is about to
// rename. It must precede a statement that satisfies MayRename and does not go through Run, as in
// a repair of some shards. It uses only st.SQL, Tree, Database, Swaps, Interrupt and Progress.
// After an error, which is errcode.DDLNeedsEtcd or that of a fence, the statement must not run.
func (r *Runner) CarrySwaps(ctx context.Context, c Client, st *Statement) error {
	schema, err := c.Schema(ctx, nil, nil)
	if err != nil {
		return err
	}
	d := decision{x: newExecution(r, c, st), before: schema}
	return d.carrySwaps(ctx)
}

// carrySwaps must precede a statement that can give the rows of a table another name. Gateways know
// a migration's copy only by its name, so it records a swap for the new names if any of the
// statement's tables has one. See docs/design/schema-changes.md.
func (d *decision) carrySwaps(ctx context.Context) error {
	x := d.x
	var tables []name
	for _, o := range x.objects {
		if o.Kind == ddl.TableKind && o.IsTarget && d.before.VSchema.Database(o.Database) != nil {
			tables = append(tables, d.nameOf(o))
		}
	}
	if !MayRename(x.Tree) || len(tables) < 2 {
		return nil
	}
	names := byDatabase(tables)
	limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 5*len(names))
	defer cancel()
	hasCopy := false
	for database, tables := range names {
		swaps, err := x.swapsOf(limited, database)
		if err != nil {
			return x.withoutEtcd(err)
		}
		hasCopy = hasCopy || slices.ContainsFunc(swaps, func(swap *topov1.TableSwap) bool {
			if swap.GetGeneration() <= x.Progress.carried[database] {
				return false
			}
			if swap.Table == nil { // it covers every name, but only in its own database
				return len(names) > 1
			}
			return slices.ContainsFunc(tables, func(t string) bool { return strings.EqualFold(t, swap.GetTable()) })
		})
	}
	if !hasCopy {
		return nil
	}
	// With renaming code, names do not matter, and another swap would roll back the transactions of
	// the whole keyspace.
	db := d.before.VSchema.Database(tables[0].Database)
	all, err := x.runner.Topo.Databases(limited, cmp.Or(db.Keyspace, db.Name))
	if err != nil {
		return x.withoutEtcd(err)
	}
	if slices.ContainsFunc(all, (*topo.Database).HasRenamingCode) {
		return nil
	}
	// The swap of a name that no table has counts for all tables, so it must not be renewed.
	if x.ddl.Verb == "RENAME" {
		tables = nil
		for i, table := range x.ddl.Tables {
			n := d.nameOf(ddl.Object{Database: cmp.Or(table.Schema.Name, x.Database), Name: table.Name.Name})
			tables = slices.DeleteFunc(tables, func(other name) bool { return other == n })
			if isNewName := i%2 == 1; isNewName && names[n.Database] != nil {
				tables = append(tables, n)
			}
		}
	} else if ddl.Renames(x.ddl) {
		tables = tables[1:]
	}
	var changes []gatewayfence.Change
	for database, tables := range byDatabase(tables) {
		if err := x.runner.Topo.RecordSwap(limited, database, tables); err != nil {
			return x.withoutEtcd(err)
		}
		// Without tables, the fence waits for no statement.
		changes = append(changes, gatewayfence.Change{Database: database, Redefined: true})
	}
	x.Progress.carried = map[string]uint64{}
	for database := range names {
		db, err := x.runner.Topo.Database(limited, database)
		if err != nil {
			return x.withoutEtcd(err)
		}
		x.Progress.carried[database] = db.Generation
	}
	fencing, stop := context.WithTimeout(x.Interrupt, gatewayfence.ApplyTimeout)
	defer stop()
	return x.client.Fence(fencing, changes...)
}

// MayHideRenames reports whether a statement defines, drops or is a program that can contain DDL.
func MayHideRenames(stmt parse.Statement) bool {
	if x := ddl.Of(stmt); x != nil {
		return x.Object == "PROCEDURE" || x.Object == "PACKAGE" || x.Object == "EVENT"
	}
	return props.IsCompound(props.Body(stmt))
}

// WidenSwaps is like CarrySwaps for a statement that satisfies MayHideRenames, and uses st.Mode.
// st.Database must be that of the program. If the program may rename tables, the keyspace's past
// and future swaps count for all tables; see topo.Topo.MarkRenamingCode.
func (r *Runner) WidenSwaps(ctx context.Context, c Client, st *Statement) error {
	if st.Progress.hasWidened || !props.MayRenameTables(parse.Lexemes(st.SQL, st.Mode)) {
		return nil
	}
	x := &execution{Statement: st, runner: r, client: c, database: st.Database}
	isCompound := ddl.Of(st.Tree) == nil
	// An application may send these all the time, so only the first runs a fence.
	_, isFenced := r.fencedMarks.Load(st.Database)
	isMarked := st.Swaps != nil && topo.HasRenamingCode(st.Swaps(st.Database))
	if isCompound && isMarked && isFenced {
		return nil
	}
	schema, err := c.Schema(ctx, nil, nil)
	if err != nil {
		return err
	}
	switch exists := schema.VSchema.Database(st.Database) != nil; {
	case !exists && isCompound:
		return errcode.New(errcode.Unsupported, "a compound statement that may rename tables outside a database",
			"select a database with USE")
	case !exists: // the statement fails by itself
		return nil
	}
	limited, cancel := r.Topo.WithTimeout(ctx, topoTimeout, 3)
	defer cancel()
	r.fencedMarks.Delete(st.Database)
	if err := r.Topo.MarkRenamingCode(limited, st.Database); err != nil {
		return x.withoutEtcd(err)
	}
	fencing, stop := context.WithTimeout(st.Interrupt, gatewayfence.ApplyTimeout)
	defer stop()
	err = c.Fence(fencing, gatewayfence.Change{Database: st.Database, Redefined: true})
	st.Progress.hasWidened = err == nil
	if err == nil && isCompound {
		r.fencedMarks.Store(st.Database, nil)
	}
	return err
}

func (x *execution) swapsOf(ctx context.Context, database string) ([]*topov1.TableSwap, error) {
	if x.Swaps != nil {
		return x.Swaps(database), nil
	}
	db, err := x.runner.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	return db.Redefinitions.GetSwaps(), nil
}
