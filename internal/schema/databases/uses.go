package databases

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// workflowTimeout is how long a drop waits for a running workflow to end. DDL starts short ones,
// which can outlast the statement.
const workflowTimeout, workflowInterval = 5 * time.Second, 100 * time.Millisecond

// checkUnused returns an error if something outside a database depends on it. The agents look for
// the foreign keys on the servers.
func (c Client) checkUnused(ctx context.Context, d *topo.Database, o DropOptions) error {
	cluster, err := c.vschemas(ctx)
	if err != nil {
		return err
	}
	if err := checkUnreferenced(cluster, d.Name, o.SkipForeignKeyChecks); err != nil {
		return err
	}
	if err := c.awaitUnclaimed(ctx, d, o.Workflow); err != nil {
		return err
	}
	var user string
	if err := step(ctx, c.Topo, func(ctx context.Context) (err error) {
		user, err = findReference(ctx, c.Topo, d.Name)
		return err
	}); err != nil || user == "" {
		return err
	}
	return errcode.New(errcode.DatabaseInUse, d.Name, user)
}

func dropClaim(d *topo.Database) *claim.Claim {
	return claim.Drops.On(claim.Path{Keyspace: d.Keyspace, Database: d.Name})
}

// stillUnclaimed returns the comparisons under which no operation excludes the request. The error
// is errOvertaken if one has begun since awaitUnclaimed.
func (r *request) stillUnclaimed(ctx context.Context) ([]topo.Cmp, error) {
	if r.claim == nil {
		return nil, nil
	}
	holders, unchanged, err := r.topo.Holders(ctx, r.claim)
	if err == nil && len(claim.Check([]*claim.Claim{r.claim}, holders, r.workflow, time.Now())) > 0 {
		err = errOvertaken
	}
	return unchanged, err
}

// awaitUnclaimed returns errcode.DatabaseInUse unless the claims that exclude a drop end soon.
func (c Client) awaitUnclaimed(ctx context.Context, d *topo.Database, self string) error {
	wanted := dropClaim(d)
	asked := map[string]bool{}
	for began := time.Now(); ; {
		var conflicts claim.Conflicts
		if err := step(ctx, c.Topo, func(ctx context.Context) (err error) {
			conflicts, err = run.Conflicts(ctx, c.Topo, self, wanted)
			return err
		}); err != nil || len(conflicts) == 0 {
			return err
		}
		// A finished ALTER TABLE must not keep its client from dropping the database. But a drop
		// that is refused must not cost a revert window.
		at := slices.IndexFunc(conflicts, func(c claim.Conflict) bool { return !asked[c.Holder.GetId()] })
		if conflicts.Answer() != claim.Yield {
			conflicts = conflicts.With(claim.Wait, claim.Refuse)
		} else if at >= 0 {
			id := conflicts[at].Holder.GetId()
			asked[id] = true
			// After a failure, a later pass reports the workflow.
			_ = bus.Call(ctx, c.Topo, &busv1.EndRevertWindow{Workflow: &id}, new(busv1.Done))
			began = time.Now()
			continue
		}
		isIdle := func(c claim.Conflict) bool { return c.Holder.GetIdleSince() != nil }
		mayEndSoon := !slices.ContainsFunc(conflicts, isIdle) && time.Since(began) < workflowTimeout
		if !mayEndSoon || retry.Sleep(ctx, workflowInterval) != nil {
			return errcode.Wrap(errcode.DatabaseInUse, errors.New(conflicts.String()), d.Name, "another operation")
		}
	}
}

// findReference describes a pending cleanup or a routing rule that names a database, or returns "".
func findReference(ctx context.Context, t *topo.Topo, database string) (string, error) {
	// This record outlives its workflow while an agent still has tables to remove.
	movements, err := t.Movements(ctx)
	if err != nil {
		return "", err
	}
	for _, m := range movements {
		if !move.Reshards(m) && move.UsesDatabase(m, database) {
			return "workflow " + m.GetWorkflow(), nil
		}
	}
	stored, _, err := t.RoutingRules(ctx)
	if err != nil {
		return "", err
	}
	rules, err := vschema.ParseRules(stored.GetJson())
	if err != nil {
		return "", nil // gateways ignore such rules too
	}
	isInDatabase := func(table string) bool {
		return strings.HasPrefix(strings.ReplaceAll(table, "`", ""), database+".")
	}
	for _, rule := range rules.Rules {
		if rule.ToDatabase == database || slices.ContainsFunc(rule.ToTables, isInDatabase) {
			return "the routing rule for " + rule.FromTable + rule.FromDatabase, nil
		}
	}
	return "", nil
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
