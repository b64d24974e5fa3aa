package indexes

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Keys of the facts of a build, besides those of package indexbuild.
const (
	// factCreated lists the index tables that the build fills, and factFilled those that are
	// complete. factTables lists the tables that they index.
	factCreated, factFilled, factTables = "index_tables", "filled", "tables"
	// factReplaces, followed by the name of an index table, is the one that it replaces.
	factReplaces = "replaces "
	// factRows, followed by the position of a table in the spec, counts its scanned rows.
	factRows = "rows "
	// factCheckpoint is the checkpoint of the table that is being scanned.
	factCheckpoint = "checkpoint"
	// factRunShards lists the shards that may have the table of sorted runs.
	factRunShards = "run_shards"
	// FactPause says what the fill has paused for. Unlike indexbuild.FactWaiting, it does not end
	// the wait of a client's DDL.
	FactPause = "pause"
)

// yieldInterval is how often a waiting build looks at the other workflows.
const yieldInterval = time.Second

// build is one workflow.
type build struct {
	Deps
	spec *reshardv1.IndexSpec
	// runTable is the helper table in which the fill sorts entries.
	runTable string
}

// yieldError interrupts work that must wait for another workflow.
type yieldError struct{ reason string }

func (e *yieldError) Error() string { return e.reason }

// yielding repeats attempt for as long as it returns a *yieldError, and records that in the
// journal. automatic is described at others.
func (b *build) yielding(ctx context.Context, w *run.Work, automatic bool, attempt func() error) error {
	for {
		o, err := b.readOthers(ctx, b.spec.GetKeyspace(), automatic, b.spec.GetForWorkflow())
		if err != nil {
			return err
		}
		reason := o.keyspaceObstacle()
		if err := recordWaiting(ctx, w, indexbuild.FactWaiting, reason); err != nil {
			return err
		}
		if reason == "" {
			err := attempt()
			if _, yields := errors.AsType[*yieldError](err); !yields {
				return err
			}
		}
		w.Progress()
		if err := retry.Sleep(ctx, yieldInterval); err != nil {
			return err
		}
	}
}

func recordWaiting(ctx context.Context, w *run.Work, key, reason string) error {
	if recorded, _ := w.Facts().Text(key); recorded == reason {
		return nil
	}
	var fact *workflowv1.Value
	if reason != "" {
		fact = workflow.Text(reason)
	}
	return errors.Join(w.Set(key, fact), w.Save(ctx))
}

// changeTables calls change with a new survey, at a time when it may run DDL on index tables.
func (b *build) changeTables(
	ctx context.Context, w *run.Work, change func(context.Context, *survey, *others) error,
) error {
	database := b.spec.GetKeyspace()
	return b.yielding(ctx, w, b.spec.GetAutomatic(), func() error {
		s, err := b.survey(ctx, database)
		if err != nil {
			return err
		}
		w.Progress()
		return b.WithIndexLock(ctx, database, func(ctx context.Context) error {
			// An operation may have started, and taken the lock, since the last look.
			o, err := b.readOthers(ctx, database, b.spec.GetAutomatic(), b.spec.GetForWorkflow())
			if err != nil {
				return err
			}
			if reason := o.keyspaceObstacle(); reason != "" {
				return &yieldError{reason}
			}
			return change(ctx, s, o)
		})
	})
}

// create gives each index that needs a build an index table on all shards.
func (b *build) create(ctx context.Context, w *run.Work) error {
	return b.changeTables(ctx, w, func(ctx context.Context, s *survey, o *others) error {
		if !s.allowsBuilds() {
			return w.Set(factCreated, nil)
		}
		var steps []globalindex.Step
		var names, tables []string
		var errs []error
		for _, table := range b.spec.GetTables() {
			for _, x := range s.wantedOf(table) {
				readable := x.Readable()
				if readable != nil && !b.spec.GetRebuild() {
					continue
				}
				if reason := o.tableObstacle(x.Table.Name); reason != "" {
					errs = append(errs, w.Set(indexbuild.FactSkipped, workflow.Text(reason)))
					continue
				}
				// A table that an interrupted attempt has left on only some shards is surplus, and
				// so not among those of x.
				name := globalindex.TableName(rand.Uint64())
				if existing := unfinished(x); existing != nil {
					name = existing.Name
				} else {
					steps = append(steps, globalindex.CreateStep(name, x.Identity))
				}
				names = append(names, name)
				tables = append(tables, x.Table.Name)
				if readable != nil {
					errs = append(errs, w.Set(factReplaces+name, workflow.Text(readable.Name)))
				}
			}
		}
		errs = append(errs,
			w.Set(factCreated, workflow.Texts(names)), w.Set(factTables, workflow.Texts(slices.Compact(tables))))
		if err := errors.Join(errs...); err != nil || len(steps) == 0 {
			return err
		}
		return b.RunIndexSteps(ctx, b.spec.GetKeyspace(), steps)
	})
}

// fence returns when no row can be committed any more without its entries in the new index tables.
func (b *build) fence(ctx context.Context, w *run.Work) error {
	facts := w.Facts()
	names, _ := facts.Texts(factCreated)
	tables, _ := facts.Texts(factTables)
	if len(names) == 0 {
		return nil
	}
	database := b.spec.GetKeyspace()
	b.AnnounceIndexTables(ctx, database, names)
	d, err := b.Topo.ResolveDatabase(ctx, database)
	if err != nil {
		return err
	}
	// A reshard has been reversed since the tables were created. Gateways do not look for index
	// tables in a database with one shard, so their answers would prove nothing.
	if len(d.Shards) < 2 {
		return w.Set(factCreated, nil)
	}
	f := gatewayfence.Fence{Topo: b.Topo, Dial: gatewayfence.DialAs(b.DBA), Act: w.Act}
	// The scan takes no locks, so it would miss a late commit of a dead gateway's statement.
	return f.Require(ctx, gatewayfence.Change{Database: database, Tables: tables, IndexTables: names, Orphans: true})
}

// publish makes the filled index tables readable.
func (b *build) publish(ctx context.Context, w *run.Work) error {
	facts := w.Facts()
	created, _ := facts.Texts(factCreated)
	filled, _ := facts.Texts(factFilled)
	if len(created) == 0 {
		return nil
	}
	database := b.spec.GetKeyspace()
	return b.changeTables(ctx, w, func(ctx context.Context, s *survey, _ *others) error {
		var steps []globalindex.Step
		var published, replaced []string
		for _, t := range s.indexTables() {
			// DDL or another workflow may have begun to drop the table. ReadableStep does nothing
			// if that happens from here on.
			if !slices.Contains(filled, t.Name) || t.Partial || t.State == catalog.Retired {
				continue
			}
			steps = append(steps, globalindex.ReadableStep(t.Name))
			published = append(published, t.Name)
			if old, replaces := facts.Text(factReplaces + t.Name); replaces {
				replaced = append(replaced, old)
			}
		}
		if len(published) < len(created) {
			reason := "the table changed while its index was being built"
			if err := w.Set(indexbuild.FactSkipped, workflow.Text(reason)); err != nil {
				return err
			}
		}
		if len(published) == 0 {
			return nil
		}
		if err := b.RunIndexSteps(ctx, database, steps); err != nil {
			return err
		}
		if err := w.Point("readable"); err != nil {
			return err
		}
		// Gateways should know the new table before they find the old one retired.
		b.AnnounceIndexTables(ctx, database, published)
		return b.DropIndexTables(ctx, database, replaced)
	})
}
