package ddljournal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file stops the writes whose plans depend on the definitions that a statement changes. A hold
// is not enough for that, because a gateway can miss it, and because it does not reach a write that
// is already running. See docs/design/fence.md.

// redefined returns the tables whose old definitions no write may use after the statement.
func (d *decision) redefined() (tables []name) {
	x := d.x.ddl
	add := func(n name) {
		db := d.before.VSchema.Database(n.Database)
		if constraint.NeedsDefinitions(db, n.Table) || d.hasGatewayTriggers(n.Database) {
			tables = append(tables, n)
		}
	}
	hasKeys := len(parse.ElementsOf[*parse.ForeignKeyDef](x.Elements())) > 0
	isNeeded := false
	for _, o := range d.x.objects {
		current := d.before.Catalog.Database(o.Database)
		if o.Kind == "TRIGGER" { // DROP TRIGGER does not name its table
			if table := tableOfTrigger(current, o.Name); table != "" {
				add(name{o.Database, table})
				isNeeded = true
			}
		}
		// The plan for a parent depends on its children, whose rows may have to move with it.
		isParent := hasKeys && !o.IsTarget
		if o.Kind != ddl.TableKind || !o.IsTarget && !isParent {
			continue
		}
		add(d.nameOf(o))
		// No write has a plan for a table that does not exist yet.
		if def := current.Table(o.Name); def != nil {
			keepsPlans := x.Verb == "TRUNCATE" || onlyCreates(x) || ddl.KeepsWritePlans(x, def)
			isNeeded = isNeeded || isParent || !keepsPlans
		}
	}
	if !isNeeded {
		return nil
	}
	return distinct(tables)
}

// hasGatewayTriggers reports whether gateways fire triggers in a database, before or after the
// statement.
func (d *decision) hasGatewayTriggers(database string) bool {
	return d.before.Catalog.Database(database).HasGatewayTriggers() ||
		d.After.Catalog.Database(database).HasGatewayTriggers()
}

// changesFiring reports whether the statement may change for which writes gateways fire triggers.
// A write that a gateway has left to its only server then depends on the catalog too.
func (d *decision) changesFiring() bool {
	x := d.x.ddl
	changesTriggersOfName := x.Object == "TRIGGER" || x.Object == "VIEW" || ddl.Renames(x)
	return changesTriggersOfName && d.hasGatewayTriggers(d.x.database)
}

// stopWritesForLog makes p stop all writes to its tables, if a merged binlog must have x after the
// old rows of all shards and before any new row. While the shards differ, one transaction could
// write rows of both kinds, and no position of x would be right.
func (p *plan) stopWritesForLog(x *parse.DDLStmt) {
	main := p.main()
	isOnOneServer := len(main.Shards) < 2 || p.isUnsharded()
	if len(main.SQL) == 0 || isOnOneServer || statement.FitsOldRows(x) {
		return
	}
	for _, o := range main.Objects {
		if o.IsTarget && o.IsTable {
			p.IsAwaitedByLog = true
			p.Redefined = distinct(append(p.Redefined, name{o.Database, o.Name}))
		}
	}
}

// tableOfTrigger returns the table that has a trigger, or "". db may be nil.
func tableOfTrigger(db *catalog.Database, trigger string) string {
	isNamed := func(t catalog.Trigger) bool { return strings.EqualFold(t.Name, trigger) }
	for _, def := range db.Tables() {
		for _, version := range def.Versions() {
			if slices.ContainsFunc(version.AllTriggers(), isNamed) {
				return def.Name
			}
		}
	}
	return ""
}

// redefinitionFences returns the fence of a redefinition of some tables, sorted by database.
func redefinitionFences(tables []name) (changes []gatewayfence.Change) {
	names := byDatabase(tables)
	for _, database := range slices.Sorted(maps.Keys(names)) {
		changes = append(changes, gatewayfence.Change{Database: database, Tables: names[database], Redefined: true})
	}
	return changes
}

// writeStop identifies the redefinitions that an owner has opened.
type writeStop struct {
	workflow string
	// owns holds while the owner has its lock. After that, they may be those of its successor.
	owns []topo.Cmp
}

// stopWrites returns when no gateway can run a write that depends on the redefined tables, until
// resumeWrites or closeRedefinitions. An older write that does not end causes a lock wait timeout.
func (j *job) stopWrites(ctx context.Context, w *run.Work) error {
	changes := redefinitionFences(j.plan.Redefined)
	if len(changes) == 0 {
		return nil
	}
	j.stopped = &writeStop{workflow: w.ID(), owns: w.Fence()}
	stopsAll := j.plan.main().Keeps || j.plan.IsAwaitedByLog || j.plan.ChangesFiring
	for i, c := range changes {
		changes[i].AllWrites = stopsAll
		changes[i].Events = j.plan.IsAwaitedByLog
		// The trash must not make the statement depend on a shard that lacks its tables.
		if j.plan.StopsOnlyForCopies {
			changes[i].OnlyShards = j.plan.doomedShards(c.Database)
		}
		r := &topov1.Redefinition{
			Workflow: new(w.ID()), Tables: c.Tables, Open: new(true), AllWrites: &stopsAll,
		}
		if err := j.topo.Redefine(ctx, c.Database, r, w.Fence()...); err != nil {
			return err
		}
	}
	err := j.fence(ctx, changes)
	switch {
	case !errors.Is(err, gatewayfence.ErrBusy):
		return err
	// The write would run with its old plan after UNLOCK TABLES, and cannot end before that.
	case j.holdsLocks():
		return errcode.New(errcode.Unsupported, "changing a table while another session's write waits for it",
			"run UNLOCK TABLES first")
	// Only the trash may have to wait, as for a long CALL that can reach the table. The plan for a
	// rename limits that wait, and the statement then runs without the trash.
	case j.plan.main().Keeps && !j.plan.MayRename && j.first != nil:
		j.first.Progress.needsRenameSince = time.Now()
		return fmt.Errorf("%w: %s", errStale, err.Error())
	}
	return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
}

// checkRowsAgain repeats the checks of the rows after stopWrites. A write that has committed since
// the first check may have added a duplicate on another shard, which no server would notice.
func (j *job) checkRowsAgain(ctx context.Context) error {
	// A successor cannot plan the statement. It need not, because the writes have stayed stopped.
	if !j.plan.ChecksRows || j.first == nil {
		return nil
	}
	return j.first.planned.Check(j.first.query(ctx))
}

// resumeWrites lets the writes go on after an attempt has failed. If that fails too, a later step
// or the next owner closes the redefinitions.
func (j *job) resumeWrites(ctx context.Context) {
	// Gateways enforce a unique key only once all shards have it. Until then, the check of the rows
	// holds only while nothing writes them, however long a shard is down.
	protectsCheck := j.plan != nil && j.plan.ChecksRows && j.isChecked
	// Rows that may return from the trash must find their parents and their keys as they were.
	protectsKeptRows := j.plan != nil && j.plan.MayRename && j.isChecked
	if j.stopped == nil || protectsCheck || protectsKeptRows {
		return
	}
	// The agents do not copy a table again, so a later attempt would remove rows that they lack.
	if j.plan.main().Keeps && j.mayBeKept() {
		return
	}
	// The shards may differ now; see stopWritesForLog.
	if j.plan.IsAwaitedByLog && j.isChecked && j.hasRun() != fact.False {
		return
	}
	ctx, cancel := j.topo.WithTimeout(context.WithoutCancel(ctx), topoTimeout, 3*len(j.plan.Redefined))
	defer cancel()
	if err := j.closeStop(ctx, *j.stopped, false); err != nil {
		j.log.Warn("writes to a table wait until its DDL statement has ended", "error", err)
	}
}

// closeRedefinitions lets the writes go on. Each gateway first reads the tables again. If hasRun is
// set, gateways must do that even if an earlier attempt has closed the redefinitions.
func (j *job) closeRedefinitions(ctx context.Context, w *run.Work, hasRun bool) error {
	return j.closeStop(ctx, writeStop{workflow: w.ID(), owns: w.Fence()}, hasRun)
}

func (j *job) closeStop(ctx context.Context, stop writeStop, hasRun bool) (err error) {
	// An owner that stops before it has recorded its plan leaves only the name of the database.
	changes := []gatewayfence.Change{{Database: j.spec.GetDatabase()}}
	if j.plan != nil {
		changes = redefinitionFences(j.plan.Redefined)
	}
	for _, c := range changes {
		r := &topov1.Redefinition{Workflow: &stop.workflow}
		if hasRun {
			r.Tables = c.Tables
		}
		err = cmp.Or(err, j.topo.Redefine(ctx, c.Database, r, stop.owns...))
	}
	if err == nil {
		j.stopped = nil
	}
	return err
}
