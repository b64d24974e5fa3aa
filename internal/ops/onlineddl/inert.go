package onlineddl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file hands existing triggers over to the gateways, by making them inert on the servers, and
// returns them. No write runs from before the first DROP TRIGGER until all shards have all triggers
// in their new form. See docs/design/placement.md.

const (
	inertStepName  = "hand triggers to the gateways"
	returnStepName = "return triggers to the servers"
	// factTriggers has a []shadow.NewTriggers as JSON, while some shard may lack those triggers.
	factTriggers = "inert triggers"
	// replayTimeout limits the wait for the cross-shard commits that rely on the triggers' form.
	replayTimeout = 2 * time.Second
)

// tableChooser returns the tables whose triggers must become inert in a schema.
type tableChooser func(w *run.Work, s constraint.Schema) ([]string, error)

// inertStep returns the step that makes triggers inert. They stay so if a later step fails, because
// gateways can fire them under any placement.
func (j *job) inertStep(choose tableChooser) run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: inertStepName, Tries: maxAttempts,
			Changes: "lets the gateways fire the triggers that the servers could no longer run",
		},
		Do: func(ctx context.Context, w *run.Work) error {
			if w.Dry() {
				return nil
			}
			if _, hasBegun := w.Facts().Data(factTriggers); hasBegun {
				return j.completeTriggers(ctx, w)
			}
			all, err := j.planInert(ctx, w, choose)
			if err != nil {
				return err
			}
			return j.replaceTriggers(ctx, w, all)
		},
		Undo: j.completeTriggers,
	}
}

// returnStep returns the step that gives the servers all inert triggers of the database that they
// can fire. Gateways can go on firing them, so the step gives up with a warning unless it has begun
// to replace them.
func (j *job) returnStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: returnStepName, Tries: manyAttempts,
			Changes: "returns to the servers the triggers that no longer need the gateways",
		},
		Do: func(ctx context.Context, w *run.Work) error {
			if w.Dry() {
				return nil
			}
			if _, hasBegun := w.Facts().Data(factTriggers); hasBegun {
				return j.completeTriggers(ctx, w)
			}
			all, err := j.planReturn(ctx, w)
			if err == nil {
				err = j.replaceTriggers(ctx, w, all)
			}
			_, hasBegun := w.Facts().Data(factTriggers)
			givesUp := !hasBegun && (run.IsPermanent(err) || w.Attempt() >= cleanupAttempts)
			if err == nil || !givesUp || ctx.Err() != nil {
				return err
			}
			w.Warn("gateways may go on firing triggers that the servers could fire; repeat the statement later: " +
				prose.OneLine(err.Error()))
			return j.completeTriggers(ctx, w)
		},
	}
}

// planReturn claims the database, and reads the triggers that need not be inert.
func (j *job) planReturn(ctx context.Context, w *run.Work) ([]shadow.NewTriggers, error) {
	d, err := j.deps.resolve(ctx, j.spec.GetKeyspace())
	if err != nil {
		return nil, err
	}
	s, err := j.deps.Schemas.ReadRelated(ctx, d.Name)
	if err != nil {
		return nil, err
	}
	tables := s.NeedlesslyInert(d.Name)
	if len(tables) == 0 {
		return nil, nil
	}
	// A change of any table or routine that a trigger reaches can rely on its being inert.
	if err := j.claimTriggers(ctx, w, returnStepName, pathOf(d), tables); err != nil {
		return nil, err
	}
	if s, err = j.deps.Schemas.ReadRelated(ctx, d.Name); err != nil {
		return nil, err
	}
	if !slices.Equal(s.NeedlesslyInert(d.Name), tables) {
		return nil, fmt.Errorf("the schema of database %s has just changed", d.Name)
	}
	return j.readTriggers(ctx, s, d, tables, false)
}

// requestedTables is the tableChooser of a spec with spread.
func (j *job) requestedTables(*run.Work, constraint.Schema) ([]string, error) {
	return j.spec.GetInertTables(), nil
}

// tablesToHandOver is the tableChooser of a change of placement.
func (m *mover) tablesToHandOver(w *run.Work, s constraint.Schema) ([]string, error) {
	all, err := m.routesOf(w)
	if err != nil {
		return nil, err
	}
	change, err := placement.PlanHold(s, m.database, m.ID, all.goals()...)
	if err != nil {
		return nil, run.Permanent(err)
	}
	return change.Inert, reportObstacles(change, nil)
}

// planInert claims the tables, and reads their triggers.
func (j *job) planInert(ctx context.Context, w *run.Work, choose tableChooser) ([]shadow.NewTriggers, error) {
	database := j.spec.GetKeyspace()
	plan := func() (_ constraint.Schema, tables []string, _ error) {
		s, err := j.deps.Schemas.ReadRelated(ctx, database)
		if err == nil {
			tables, err = choose(w, s)
		}
		if err != nil {
			return s, nil, err
		}
		// The step before may have spread the database.
		if tables = slices.Concat(tables, s.NeedingInert(database)); len(tables) == 0 {
			return s, nil, nil
		}
		if tables, err = placement.PlanInert(s, database, tables); err != nil {
			return s, nil, run.Permanent(err)
		}
		return s, tables, nil
	}
	_, claimed, err := plan()
	if err != nil || len(claimed) == 0 {
		return nil, err
	}
	d, err := j.deps.resolve(ctx, database)
	if err != nil {
		return nil, err
	}
	if err := j.claimTriggers(ctx, w, inertStepName, pathOf(d, claimed...), claimed); err != nil {
		return nil, err
	}
	// The statements for which the claims have waited may have changed the triggers.
	s, tables, err := plan()
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		if !slices.Contains(claimed, table) {
			return nil, fmt.Errorf("the triggers of table %s have just changed", table)
		}
		if err := j.checkDefiners(ctx, d.Keyspace, s.Catalog.Table(database, table)); err != nil {
			return nil, err
		}
	}
	return j.readTriggers(ctx, s, d, tables, true)
}

// checkDefiners refuses a trigger whose definer only the servers know. Gateways run a trigger with
// the grants of a user, and would fail every write.
func (j *job) checkDefiners(ctx context.Context, keyspace string, def *catalog.Table) error {
	records, err := j.Topo.Users(ctx)
	if err != nil {
		return err
	}
	var accounts []*users.Account
	for _, record := range records {
		for _, account := range users.Accounts(record) {
			accounts = append(accounts, &account)
		}
	}
	for _, trigger := range def.Triggers {
		at := max(strings.LastIndexByte(trigger.Definer, '@'), 0)
		name := grant.Name{User: trigger.Definer[:at], Host: strings.TrimPrefix(trigger.Definer[at:], "@")}
		if users.FindDefiner(accounts, name, []string{keyspace}) == nil {
			return refuseConversion(def.Name, "the definer of trigger "+trigger.Name+" is no user; "+
				"run `pelorus schema apply --reassign-definers`")
		}
	}
	return nil
}

func refuseConversion(table, reason string) error {
	return run.Refused("the triggers of table %s cannot pass between the servers and the gateways, because %s",
		table, reason)
}

// claimTriggers keeps DDL and new migrations away from a path during a step that converts the
// triggers of some tables in it.
func (j *job) claimTriggers(ctx context.Context, w *run.Work, step string, path claim.Path, tables []string) error {
	// The workflows that exclude a change of placement drop and create triggers themselves, or have
	// been planned for their present form. A materialization depends only on those of its result.
	checkWorkflows := func() error {
		conflicts, err := run.Conflicts(ctx, j.Topo, j.ID, claim.Places.On(path))
		others := slices.DeleteFunc(conflicts.With(claim.Refuse), func(c claim.Conflict) bool {
			mode := claim.Mode(c.Held.GetMode())
			isHeld := func(table string) bool { return slices.Contains(c.Held.GetTables(), table) }
			return mode == claim.Feeds || mode == claim.Fills && !slices.ContainsFunc(tables, isHeld)
		})
		if len(others) > 0 {
			return refuseConversion(anyOf(tables), others.String())
		}
		return err
	}
	if step == returnStepName { // it is optional, so it does not wait for another move
		if err := checkWorkflows(); err != nil {
			return err
		}
	}
	claims := claim.Statement(path)
	if len(path.Tables) == 0 { // for a statement, that means no object instead of all
		claims = append(claims, claim.Defines.On(path))
	}
	for _, c := range claims {
		c.Step = &step
	}
	if err := w.Claim(ctx, claims...); err != nil {
		return err
	}
	// If an earlier operation has added the claims, the step has got them without a check.
	return cmp.Or(checkWorkflows(), run.CheckClaims(ctx, j.Topo, j.ID, claim.Defines.On(path)))
}

// readTriggers returns the triggers of some tables of s in their inert or their original form.
func (j *job) readTriggers(
	ctx context.Context, s constraint.Schema, d *topo.ResolvedDatabase, tables []string, inert bool,
) ([]shadow.NewTriggers, error) {
	shards := shardNames(d)
	plans := make([][]shadow.NewTriggers, len(shards))
	err := forEach(shards, func(i int, shard string) (err error) {
		plans[i], err = j.readTriggersOn(ctx, d, shard, tables, inert)
		return err
	})
	if err != nil {
		return nil, err
	}
	// All shards get the triggers of the first, whose server could report any text and definer.
	for at, table := range tables {
		if drift := s.Catalog.Table(d.Name, table).Drift; drift != nil && drift.Writes {
			return nil, refuseConversion(table, "its shards differ: "+drift.Detail+"; see SHOW PELORUS DRIFT")
		}
		for i, plan := range plans {
			if !plan[at].SameCode(plans[0][at], d.DBName) {
				return nil, refuseConversion(table, "they differ between shards "+shards[0]+" and "+shards[i]+
					"; drop them, and create them again")
			}
		}
	}
	return plans[0], nil
}

func (j *job) readTriggersOn(
	ctx context.Context, d *topo.ResolvedDatabase, shard string, tables []string, inert bool,
) (all []shadow.NewTriggers, _ error) {
	p, conn, err := j.deps.connect(ctx, d.Keyspace, shard)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for _, table := range tables {
		next, reasons, err := shadow.PlanTriggers(ctx, conn, j.admin(p), changeOf(d, table), inert)
		if err != nil {
			return nil, err
		}
		if len(reasons) > 0 {
			return nil, refuseConversion(table, strings.Join(reasons, ", and "))
		}
		all = append(all, next)
	}
	return all, nil
}

// changeOf names a table for package shadow.
func changeOf(d *topo.ResolvedDatabase, table string) shadow.Change {
	return shadow.Change{SchemaChange: &migrationv1.SchemaChange{Database: &d.DBName, Table: &table}}
}

// completeTriggers finishes what an earlier attempt has begun, and lets the writes go on. It is
// also the rollback, because a dropped trigger must come back in one form or the other.
func (j *job) completeTriggers(ctx context.Context, w *run.Work) error {
	var all []shadow.NewTriggers
	if data, hasBegun := w.Facts().Data(factTriggers); hasBegun {
		if err := json.Unmarshal(data, &all); err != nil {
			return run.Permanent(fmt.Errorf("decode the saved triggers: %w", err))
		}
	}
	return j.replaceTriggers(ctx, w, all)
}

// replaceTriggers gives all shards the triggers. After a failure, the writes stay stopped only if
// factTriggers is set. Without triggers, it only ends a stop that a crash has left.
func (j *job) replaceTriggers(ctx context.Context, w *run.Work, all []shadow.NewTriggers) error {
	resumeWrites := func() error {
		ctx, cancel := j.Topo.WithTimeout(context.WithoutCancel(ctx), fenceTimeout, attemptRequests)
		defer cancel()
		return j.Topo.Redefine(ctx, j.spec.GetKeyspace(), &topov1.Redefinition{Workflow: &j.ID}, w.Fence()...)
	}
	if len(all) == 0 {
		return resumeWrites()
	}
	d, err := j.deps.resolve(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	servers, err := j.connectAll(ctx, d)
	defer closeAll(servers)
	if err != nil {
		return err
	}
	var tables []string
	for _, next := range all {
		tables = append(tables, next.Table)
	}
	return j.whileHeld(ctx, d.Name, tables, nil, servers, func() error {
		if _, hasBegun := w.Facts().Data(factTriggers); !hasBegun {
			if err := j.stopFiring(ctx, w, d.Name, tables, servers); err != nil {
				_ = resumeWrites() // the next attempt or the rollback repeats it
				return err
			}
			data, err := json.Marshal(all)
			if err != nil {
				return err
			}
			if err := w.Set(factTriggers, workflow.Data(data)); err != nil {
				return err
			}
		}
		if err := w.Save(ctx); err != nil {
			return err
		}
		for _, next := range all {
			if err := forEach(servers, func(_ int, s keyServer) error {
				return onShard(s.shard, j.replaceOnShard(ctx, d, s.shard, next))
			}); err != nil {
				return err
			}
			if err := w.Point("triggers replaced"); err != nil {
				return err
			}
		}
		// No attempt may drop a trigger again once the writes go on.
		if err := w.Set(factTriggers, nil); err != nil {
			return err
		}
		if err := w.Save(ctx); err != nil {
			return err
		}
		return resumeWrites()
	})
}

// connectAll opens a session on each shard of a database. The caller must call closeAll.
func (j *job) connectAll(ctx context.Context, d *topo.ResolvedDatabase) ([]keyServer, error) {
	servers := make([]keyServer, len(d.Shards))
	return servers, forEach(shardNames(d), func(i int, shard string) error {
		_, conn, err := j.deps.connect(ctx, d.Keyspace, shard)
		if err != nil {
			return err
		}
		servers[i] = keyServer{shard: shard, conn: conn}
		// A statement that waits for a metadata lock blocks all other users of the table.
		return onShard(shard, conn.ExecAll(ctx, "USE "+value.Ident(d.DBName), "SET SESSION lock_wait_timeout = 1"))
	})
}

func closeAll(servers []keyServer) {
	for _, s := range servers {
		if s.conn != nil {
			_ = s.conn.Close()
		}
	}
}

// stopFiring returns when no write can reach the tables that expects the triggers' present form.
func (j *job) stopFiring(
	ctx context.Context, w *run.Work, database string, tables []string, servers []keyServer,
) error {
	r := &topov1.Redefinition{Workflow: &j.ID, Tables: tables, Open: new(true), AllWrites: new(true)}
	if err := j.Topo.Redefine(ctx, database, r, w.Fence()...); err != nil {
		return err
	}
	change := gatewayfence.Change{Database: database, Tables: tables, Redefined: true, AllWrites: true}
	if err := j.deps.fence(ctx, change); err != nil {
		return err
	}
	// The fence does not wait for open transactions, and a gateway can have missed the hold. Such a
	// transaction could otherwise write its redo record after the wait below.
	if err := shards.Lock(len(servers), func(i int) error {
		return awaitUnused(ctx, servers[i].conn, tables...)
	}); err != nil {
		return err
	}
	// A replay repeats the statements that a gateway has sent, which include those of the triggers
	// only if they were inert. With the other form, it would miss or repeat their writes.
	return forEach(servers, func(_ int, s keyServer) error {
		err := applier.WaitForCrossShardCommits(ctx, s.conn, footprint.Named(tables...), replayTimeout)
		return onShard(s.shard, err)
	})
}

func (j *job) replaceOnShard(
	ctx context.Context, d *topo.ResolvedDatabase, shard string, next shadow.NewTriggers,
) error {
	p, err := j.Primary(ctx, d.Keyspace, shard)
	if err != nil {
		return err
	}
	conn, err := shards.Dial(ctx, p.Tablet, j.deps.DBA)
	if err != nil {
		return err
	}
	defer conn.Close()
	c := &shadow.Cutover{Change: changeOf(d, next.Table), Conn: conn, Admin: j.admin(p), Exempt: j.deps.Trusted}
	return c.ReplaceTriggers(ctx, next)
}
