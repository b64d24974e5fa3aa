// Package backfill implements the workflow that populates a new lookup vindex from existing rows
// and then enables it for reads.
//
// Once the vindex is in the vschema as write_only, gateways maintain its table on every write. The
// workflow adds the missing rows in short transactions that lock the owner rows they read. It needs
// no binlog stream and never deletes rows.
package backfill

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "backfill"

const (
	// maxAttempts limits the attempts of steps whose servers may be unavailable.
	maxAttempts = 20
	// vschemaPropagationDelay is the time allowed for gateways to load the vindex, which normally
	// takes milliseconds. pollInterval is how often older transactions are checked.
	vschemaPropagationDelay, pollInterval = 2 * time.Second, 200 * time.Millisecond
	// factSince, followed by a shard name, is the key of the server time after which all new
	// transactions maintain the vindex.
	factSince = "since "
	// WriteOnly is the vindex parameter that a successful backfill removes.
	WriteOnly = "write_only"
)

// Deps holds the dependencies of the workflow.
type Deps struct {
	movement.Deps
	// VSchema compiles the current vschema of all keyspaces.
	VSchema func(ctx context.Context) (*vschema.Cluster, error)
}

// WorkflowID returns the ID of a vindex's backfill: KEYSPACE.VINDEX, as the operator has typed it.
// The ID is generated for a database other than the keyspace's first, and for a vindex whose name
// is not valid for a workflow.
func WorkflowID(keyspace, database, vindex string, now time.Time) string {
	if id := keyspace + "." + vindex; database == keyspace && topo.ValidateWorkflowID(id) == nil {
		return id
	}
	return run.NewID(keyspace, Kind, now)
}

// Kinds returns the backfill workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"it has no operation "+name)
	}
	spec := new(reshardv1.BackfillSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	j := &job{Deps: k.Deps, spec: spec}
	return run.Operation{Steps: movement.WithProgressTimeouts([]run.Step{
		{
			Step: workflow.Step{
				Name: "check", Changes: "checks that the vindex can be backfilled", ReadOnly: true, Tries: 2,
			},
			Do: func(ctx context.Context, _ *run.Work) error { _, err := j.resolveVindex(ctx); return err },
		},
		{
			Step: workflow.Step{
				Name: "wait", Changes: "waits for transactions that started before the vindex existed",
				ReadOnly: true, Tries: maxAttempts,
			},
			Do: j.waitForOldTransactions,
		},
		{
			Step: workflow.Step{
				Name: "fill", Changes: "inserts the missing rows into the lookup table", ReadOnly: true,
				Tries: maxAttempts,
			},
			Do: j.fill,
		},
		{
			Step: workflow.Step{
				Name: "enable vindex", Changes: "enables the vindex for query routing", Tries: maxAttempts,
			},
			Do: j.setWriteOnly(false), Undo: j.setWriteOnly(true),
		},
	})}, nil
}

// Unresolved returns the failed backfills that left their vindex unusable, each with its condition
// set. history holds the backfills of one keyspace, newest first, and docs the vschemas of its
// databases. A failure is resolved by a later backfill, or by removing or enabling the vindex.
func Unresolved(history []*workflowv1.Workflow, docs map[string]*vschema.Document) []*workflowv1.Workflow {
	var out []*workflowv1.Workflow
	seen := map[[2]string]bool{}
	for _, w := range history {
		spec := new(reshardv1.BackfillSpec)
		if w.GetSpec().UnmarshalTo(spec) != nil {
			continue
		}
		key := [2]string{spec.GetKeyspace(), spec.GetVindex()}
		doc := docs[spec.GetKeyspace()]
		if seen[key] || doc == nil {
			continue
		}
		seen[key] = true
		if w.GetState() == workflowv1.State_STATE_FAILED && doc.Vindexes[spec.GetVindex()].Params[WriteOnly] == "true" {
			w.Condition = workflow.NewCondition(workflow.Failed,
				"the backfill has failed: "+w.GetOperation().GetError(),
				fmt.Sprintf(
					"fix the cause and run `pelorus backfill %s.%s` again, or remove the vindex from the vschema",
					spec.GetKeyspace(), spec.GetVindex()))
			out = append(out, w)
		}
	}
	return out
}

type job struct {
	Deps
	spec *reshardv1.BackfillSpec
}

// lookupSpec describes the vindex to backfill, according to the current vschema.
type lookupSpec struct {
	// owner is the table that owns the vindex. Its primary vindex provides the keyspace IDs. from
	// lists its indexed columns.
	owner        *vschema.Table
	from         []string
	lookupVindex vindex.Lookup
	// table is the lookup table.
	table *vschema.Table
}

// resolveVindex finds the vindex in the vschema and checks that it can be backfilled.
func (j *job) resolveVindex(ctx context.Context) (*lookupSpec, error) {
	compiled, err := j.VSchema(ctx)
	if err != nil {
		return nil, err
	}
	name := j.spec.GetVindex()
	database := compiled.Database(j.spec.GetKeyspace())
	if database == nil || database.Vindex(name) == nil {
		return nil,
			run.Refused("database %s has no usable vindex %s; see `pelorus vschema show %[1]s` and `pelorus doctor`",
				j.spec.GetKeyspace(), name)
	}
	for _, t := range database.Tables() {
		for _, cv := range t.ColumnVindexes {
			if cv.Name != name || !cv.Owned {
				continue
			}
			lookup, ok := cv.Vindex.(vindex.Lookup)
			switch {
			case !ok:
				return nil, run.Refused("vindex %s is not a lookup vindex and needs no backfill", name)
			case !lookup.Table().WriteOnly:
				return nil,
					run.Refused("vindex %s is already used for reads; to backfill it, set the parameter write_only so "+
						"that gateways maintain it without relying on it", name)
			case cv.Lookup == nil:
				return nil, run.Refused("lookup table %s of vindex %s is not in any vschema", lookup.Table().Name, name)
			case t.Primary() == nil:
				return nil, run.Refused("table %s has no primary vindex", t)
			}
			return &lookupSpec{owner: t, from: cv.Columns, lookupVindex: lookup, table: cv.Lookup}, nil
		}
	}
	return nil, run.Refused("no table owns vindex %s; set its `owner` and add it to that table's column_vindexes", name)
}

// waitForOldTransactions waits for the transactions that may have been planned before gateways
// loaded the vindex. Their writes create no lookup rows.
func (j *job) waitForOldTransactions(ctx context.Context, w *run.Work) error {
	list, err := j.ServingPrimaries(ctx, j.spec.GetKeyspace())
	if err != nil || w.Dry() {
		return err
	}
	if err := retry.Sleep(ctx, vschemaPropagationDelay); err != nil {
		return err
	}
	for _, p := range list {
		// A retry keeps the first time, so that it does not also wait for newer transactions.
		since, ok := w.Facts().Text(factSince + p.Shard.GetName())
		if !ok {
			// InnoDB reports trx_started in the system time zone, whatever the session's is.
			rows, err := j.queryAsAdmin(ctx, p, "SELECT CONVERT_TZ(NOW(), @@SESSION.time_zone, 'SYSTEM')")
			if err != nil {
				return err
			}
			since = rows[0][0]
			if err := w.Set(factSince+p.Shard.GetName(), workflow.Text(since)); err != nil {
				return err
			}
		}
		for {
			rows, err := j.queryAsAdmin(ctx, p,
				"SELECT COUNT(*) FROM information_schema.innodb_trx WHERE trx_started <= '"+since+"'")
			if err != nil {
				return err
			}
			if rows[0][0] == "0" {
				break
			}
			if err := retry.Sleep(ctx, pollInterval); err != nil {
				return fmt.Errorf("%s transactions on %s have been open since %s: %w", rows[0][0], p.Path(), since, err)
			}
		}
	}
	return nil
}

// queryAsAdmin runs a query through the agent with the admin account.
func (j *job) queryAsAdmin(ctx context.Context, p *movement.Primary, sql string) ([][]string, error) {
	rows, err := (&movement.Job{Deps: j.Deps.Deps}).AdminQuery(ctx, p, sql)
	if err == nil && len(rows) == 0 {
		err = errors.New("no rows returned by " + sql)
	}
	return rows, err
}

// setWriteOnly returns a step function that sets or clears the write_only parameter of the vindex.
func (j *job) setWriteOnly(enabled bool) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		rec, rev, err := j.Topo.VSchema(ctx, j.spec.GetKeyspace())
		if err != nil {
			return err
		}
		doc, err := vschema.Parse(rec.GetJson())
		if err != nil {
			return run.Permanent(err)
		}
		v, ok := doc.Vindexes[j.spec.GetVindex()]
		if !ok {
			return run.Refused("vindex %s was removed from the vschema", j.spec.GetVindex())
		}
		if (v.Params[WriteOnly] == "true") == enabled {
			return nil
		}
		delete(v.Params, WriteOnly)
		if enabled {
			v.Params[WriteOnly] = "true"
		}
		text := doc.Encode()
		return w.Act(ctx, j.spec.GetKeyspace(), fmt.Sprintf("set write_only of vindex %s to %v",
			j.spec.GetVindex(), enabled), func(ctx context.Context) error {
			_, err := j.Topo.PutVSchema(ctx, j.spec.GetKeyspace(),
				&topov1.VSchema{Json: &text, UpdatedAt: timestamppb.Now()}, rev)
			return err
		})
	}
}
