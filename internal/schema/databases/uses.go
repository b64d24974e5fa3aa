package databases

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// workflowTimeout is how long a drop waits for a running workflow to end. DDL starts short ones,
// which can outlast the statement.
const workflowTimeout, workflowInterval = 5 * time.Second, 100 * time.Millisecond

// checkUnused returns an error if something outside a database depends on it. The agents look for
// the foreign keys on the servers.
func (c Client) checkUnused(ctx context.Context, d *topo.Database, skipForeignKeys bool) error {
	cluster, err := c.vschemas(ctx)
	if err != nil {
		return err
	}
	if err := checkUnreferenced(cluster, d.Name, skipForeignKeys); err != nil {
		return err
	}
	asked := map[string]bool{}
	for began := time.Now(); ; {
		var user string
		var w *workflowv1.Workflow
		err := step(ctx, c.Topo, func(ctx context.Context) (err error) {
			user, w, err = findUser(ctx, c.Topo, d.Name)
			return err
		})
		if err != nil || user == "" {
			return err
		}
		// A finished ALTER TABLE must not keep its client from dropping the database.
		mayBeRevertible := w.GetState() == workflowv1.State_STATE_IDLE && altersTableOf(w, d.Name)
		if mayBeRevertible && !asked[w.GetId()] {
			asked[w.GetId()] = true
			// After a failure, the next pass reports the workflow.
			_ = bus.Call(ctx, c.Topo, &busv1.EndRevertWindow{Workflow: w.Id}, new(busv1.Done))
			began = time.Now()
			continue
		}
		isRunning := slices.Contains([]workflowv1.State{
			workflowv1.State_STATE_PENDING, workflowv1.State_STATE_RUNNING, workflowv1.State_STATE_UNDOING,
		}, w.GetState())
		mayEndSoon := isRunning && time.Since(began) < workflowTimeout
		if !mayEndSoon || retry.Sleep(ctx, workflowInterval) != nil {
			return errcode.New(errcode.DatabaseInUse, d.Name, user)
		}
	}
}

// findUser describes a workflow or a routing rule that uses a database, or returns "". It also
// returns the workflow if that is open.
func findUser(ctx context.Context, t *topo.Topo, database string) (user string, _ *workflowv1.Workflow, _ error) {
	open, err := t.OpenWorkflows(ctx, "")
	if err != nil {
		return "", nil, err
	}
	for _, entry := range open {
		if w := entry.Record; usesDatabase(w, database) {
			return "workflow " + w.GetId(), w, nil
		}
	}
	// This record outlives its workflow while an agent still has tables to remove.
	movements, err := t.Movements(ctx)
	if err != nil {
		return "", nil, err
	}
	for _, m := range movements {
		if !move.Reshards(m) && move.UsesDatabase(m, database) {
			return "workflow " + m.GetWorkflow(), nil, nil
		}
	}
	stored, _, err := t.RoutingRules(ctx)
	if err != nil {
		return "", nil, err
	}
	rules, err := vschema.ParseRules(stored.GetJson())
	if err != nil {
		return "", nil, nil // gateways ignore such rules too
	}
	isInDatabase := func(table string) bool {
		return strings.HasPrefix(strings.ReplaceAll(table, "`", ""), database+".")
	}
	for _, rule := range rules.Rules {
		if rule.ToDatabase == database || slices.ContainsFunc(rule.ToTables, isInDatabase) {
			return "the routing rule for " + rule.FromTable + rule.FromDatabase, nil, nil
		}
	}
	return "", nil, nil
}

func altersTableOf(w *workflowv1.Workflow, database string) bool {
	isInside := func(claim string) bool { return strings.HasPrefix(claim, topo.SchemaClaim(database, "")) }
	return slices.ContainsFunc(w.GetReservations(), isInside)
}

// usesDatabase reports whether an open workflow depends on a database.
func usesDatabase(w *workflowv1.Workflow, database string) bool {
	if altersTableOf(w, database) {
		return true
	}
	spec, err := w.GetSpec().UnmarshalNew()
	if err != nil {
		return false // a later release's workflow fails cleanly if its database disappears
	}
	switch spec.(type) {
	// These work on the shards of a keyspace, whatever databases come and go.
	case *reshardv1.ReshardSpec, *orchv1.RecoverySpec, *backupv1.BackupSpec, *backupv1.RestoreSpec,
		*backupv1.VerifySpec, *backupv1.PruneSpec:
		return false
	}
	message := spec.ProtoReflect()
	fields := message.Descriptor().Fields()
	names := []protoreflect.Name{"keyspace", "source", "target"}
	// The older specs call a database a keyspace. One that has both fields means a real keyspace.
	if fields.ByName("database") != nil {
		names = []protoreflect.Name{"database"}
	}
	return slices.ContainsFunc(names, func(name protoreflect.Name) bool {
		field := fields.ByName(name)
		return field != nil && message.Get(field).Interface() == any(database)
	})
}

// checkUnreferenced returns an error if the vschema of another database needs a table of this one.
func checkUnreferenced(cluster *vschema.Cluster, database string, skipForeignKeys bool) error {
	isInside := func(t *vschema.Table) bool { return t != nil && t.Database != nil && t.Database.Name == database }
	for _, db := range cluster.Databases() {
		if db.Name == database || !db.RefersToTables() && !db.HasForeignKeys {
			continue
		}
		for _, t := range db.Tables() {
			for _, key := range t.ForeignKeys {
				if isInside(key.Parent) && !skipForeignKeys {
					return errcode.New(errcode.DatabaseReferenced, database, key.Name, t.String())
				}
			}
			needed := []*vschema.Table{t.Source}
			if t.AutoIncrement != nil {
				needed = append(needed, t.AutoIncrement.Sequence)
			}
			for _, v := range t.ColumnVindexes {
				needed = append(needed, v.Lookup)
			}
			if slices.ContainsFunc(needed, isInside) {
				return errcode.New(errcode.DatabaseInUse, database, fmt.Sprint("the vschema of table ", t))
			}
		}
	}
	return nil
}
