package ddljournal

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// This file hands statements over to the workflows of control nodes.

// maxSmallRows is the number of rows per shard up to which a table is tried and altered while its
// statements wait.
const maxSmallRows = 20_000

// errHasRows means that a table got rows after it was found to be empty.
var errHasRows = errors.New("the table is no longer empty")

// delegate runs the statement as a migration if it needs one, and then returns true.
func (x *execution) delegate(ctx context.Context, d *decision) (done bool, _ error) {
	spreads, err := x.needsSpreading(ctx, d)
	if err != nil {
		return false, err
	}
	// On one shard the journal could spread the database itself. But only the workflow hands the
	// events of the other databases to the gateways.
	if len(d.Spread) > 0 && len(spreads) == 0 {
		hasEvents, err := x.hasEventsBeside(ctx, d.db)
		if err != nil {
			return false, err
		}
		if hasEvents {
			return false, x.spread(ctx, d, d.Spread)
		}
	}
	switch {
	case d.Moves != nil && (len(spreads) > 0 || x.movesRows(ctx, d)):
		return true, x.move(ctx, d)
	case len(spreads) > 0:
		return false, x.spread(ctx, d, spreads)
	case len(d.Inert) > 0:
		return false, x.handTriggersOver(ctx, d)
	case d.Moves == nil && ddl.AltersTable(x.ddl):
		return x.alterOnline(ctx, d)
	}
	return false, nil
}

// needsSpreading returns the databases that must first be defined on more shards.
func (x *execution) needsSpreading(ctx context.Context, d *decision) (databases []string, _ error) {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 1+len(d.Spread))
	defer cancel()
	for _, database := range d.Spread {
		shards, err := x.runner.Topo.Shards(ctx, d.before.VSchema.Database(database).Keyspace)
		if err != nil {
			return nil, x.withoutEtcd(err)
		}
		serving := 0
		for _, shard := range shards {
			if shard.GetServing() {
				serving++
			}
		}
		if serving > 1 {
			databases = append(databases, database)
		}
	}
	return databases, nil
}

// spread has a control node spread the databases, and returns ErrRestart.
func (x *execution) spread(ctx context.Context, d *decision, databases []string) error {
	if x.HoldsLocks { // the workflow could wait for the session itself
		return errcode.New(errcode.Unsupported, "creating the first sharded table of a database under LOCK TABLES",
			"run UNLOCK TABLES first")
	}
	for _, database := range databases {
		limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 3)
		stored, err := x.runner.Topo.ResolveDatabase(limited, database)
		cancel()
		if err != nil {
			return x.withoutEtcd(err)
		}
		// stored.Spread is also true for a first database that merely is on several shards.
		doc, invalid := vschema.Parse(stored.VSchema)
		if invalid == nil && doc.Sharded { // this process has yet to learn of that
			return errStale
		}
		if err := x.migrate(ctx, d, &migrationv1.Spec{Keyspace: &database, Spread: new(true)}, ""); err != nil {
			return err
		}
	}
	return ErrRestart
}

// handTriggersOver has a control node make the triggers of d.Inert inert, and returns errStale.
// Only a control node has an account that can create them again with their definers.
func (x *execution) handTriggersOver(ctx context.Context, d *decision) error {
	// A statement that is refused anyway must leave the triggers alone.
	if err := d.check(ctx); err != nil {
		return err
	}
	what := "a change after which gateways fire the triggers of table " + d.Inert[0]
	if x.HoldsLocks { // the workflow would wait for the session itself
		return errcode.New(errcode.Unsupported, what+" under LOCK TABLES", "run UNLOCK TABLES first")
	}
	if !x.hasControlNode(ctx) {
		return errcode.New(errcode.Unsupported, what+" without a control node",
			"start one, or drop those triggers and create them again afterward")
	}
	spec := &migrationv1.Spec{Keyspace: &x.database, Spread: new(true), InertTables: d.Inert}
	return cmp.Or(x.migrate(ctx, d, spec, ""), errStale)
}

// returnsTriggers reports whether the statement is a SHARD BY after which a control node can return
// inert triggers to the servers. It then needs a migration even if it moves no rows.
func (x *execution) returnsTriggers(ctx context.Context, d *decision) bool {
	isShardBy := ddl.AltersTable(x.ddl) && len(x.ddl.ShardBy) > 0
	if !isShardBy || x.HoldsLocks || len(d.Obstacles) > 0 {
		return false
	}
	// Only the journal forgets the former placement of a table that stays where it is.
	onlyEditsVSchema := d.Moves == nil && len(d.Documents) > 0
	if onlyEditsVSchema || len(d.After.NeedlesslyInert(x.database)) == 0 {
		return false
	}
	// The statement must not fail for the sake of the triggers, as it would during a reshard.
	conflicts, err := x.conflicts(ctx, claim.Places.On(d.pathOf(x.database, d.nameOf(x.objects[0]).Table)))
	return err == nil && conflicts.Answer() != claim.Refuse && x.hasControlNode(ctx)
}

// movesRows reports whether a change of placement needs the workflow that moves rows.
func (x *execution) movesRows(ctx context.Context, d *decision) bool {
	if len(d.db.Shards) == 1 {
		return false
	}
	// The journal's note for a merged binlog orders the rows of only one table.
	if len(x.ddl.ShardBy) > 1 {
		return true
	}
	// The workflow adds its own obstacles, so that the client gets them all in one report.
	if len(d.Obstacles) > 0 {
		return x.hasControlNode(ctx)
	}
	// The workflow also reports why the table cannot be read.
	largest, err := x.largestShard(ctx, d, 1)
	return largest > 0 || err != nil
}

// largestShard returns the number of rows, up to limit, on the fullest shard of the table.
func (x *execution) largestShard(ctx context.Context, d *decision, limit int) (int, error) {
	counts, err := countRows(ctx, x.client, x.database, shardNames(d.db), []string{d.nameOf(x.objects[0]).Table}, limit)
	return slices.Max(append(counts, 0)), err
}

func (x *execution) move(ctx context.Context, d *decision) error {
	if x.HoldsLocks { // the cutover would wait for the session itself
		return ddl.Refuse("the session holds table locks")
	}
	// The workflow would take this move for the start of a detour that has failed earlier.
	for _, table := range d.MovedTables() {
		if f := d.db.Document().FormerOf(table); f != nil && f.Converting && d.db.Resolve(table).Primary() != nil {
			if err := x.storeFormer(ctx, table, nil); err != nil {
				return err
			}
		}
	}
	// The variables of SET STATEMENT are left out. They would limit a server's statement, and no
	// server runs this one.
	spec := &migrationv1.Spec{Keyspace: &x.database, Sql: new(x.withoutSettings())}
	table := d.nameOf(x.objects[0]).Table
	if d.Moves != nil {
		table = d.Moves[0].From.Name
	}
	return x.migrate(ctx, d, spec, table)
}

// migrate runs a migration after the statements that have its table. table may be empty.
func (x *execution) migrate(ctx context.Context, d *decision, spec *migrationv1.Spec, table string) error {
	if !x.hasControlNode(ctx) {
		return errcode.New(errcode.NoControlNode)
	}
	path := d.pathOf(spec.GetKeyspace(), table)
	if d.Moves != nil {
		path.Tables = d.MovedTables()
	}
	if err := x.awaitClaims(ctx, claim.Defines.On(path)); err != nil {
		return err
	}
	waiting, cancel := x.interruptible(ctx)
	defer cancel()
	err := x.client.Migrate(waiting, spec, table)
	if !errcode.Has(err, errcode.WorkflowConflict) {
		return err
	}
	// Another statement may have come first. It may even have finished already.
	if err := x.awaitClaims(ctx, claim.Defines.On(path)); err != nil {
		return err
	}
	wanted := claim.Alters.On(path)
	switch {
	case spec.GetSpread():
		wanted = claim.Spreads.On(d.pathOf(path.Database))
	case d.Moves != nil:
		wanted = claim.Places.On(path)
	}
	conflicts, readErr := x.conflicts(ctx, wanted)
	// The next of several statements may have the table by now. A restart waits for it.
	statements, _ := x.conflicts(ctx, claim.Defines.On(path)) // without etcd, the first error stands
	mayPass := conflicts.Answer() != claim.Refuse || len(statements) > 0
	if readErr == nil && mayPass && x.Progress.restarts < maxRestarts {
		return errStale
	}
	return err
}

// alterOnline runs an ALTER TABLE as an online schema change if the journal would stall its table
// for long, or could not get it right. It returns false if the journal must run it, and
// errcode.WouldBlock if that would block a large table without the client's consent.
func (x *execution) alterOnline(ctx context.Context, d *decision) (done bool, _ error) {
	table := d.nameOf(x.objects[0]).Table
	if shard := d.onlyShardOf(table); shard != "" {
		return x.alterOnOneServer(ctx, d, table, shard)
	}
	isKnown := d.before.Catalog.Table(x.database, table) != nil && d.db.Resolve(table) != nil
	if !isKnown || !d.needsJournal {
		return false, nil
	}
	trial, readsRows := d.trial()
	growsWithRows := d.growsWithRows()
	largest, err := x.largestShard(ctx, d, maxSmallRows+1)
	needsSize := growsWithRows && !x.Direct && !x.mayBlock()
	if needsSize && x.mayWaitForLock(ctx, err) {
		return false, cmp.Or(context.Cause(x.Interrupt), ErrRestart)
	}
	if err != nil || largest == 0 { // the journal reports a shard that is down
		return false, nil
	}
	d.isLarge = largest > maxSmallRows

	assessment, refusal := x.assess(d, table)
	if x.Direct || errors.Is(refusal, ddl.ErrDirect) {
		return false, nil
	}
	isSlow := d.isLarge && growsWithRows
	// A trial reads the rows with the client's account, and a server needs no SELECT for DDL.
	lacksTrial := trial.Obstacle != "" || readsRows && x.MayNotRead
	if !isSlow && !assessment.Numbers && !lacksTrial {
		return false, nil
	}

	if err := x.awaitDatabase(ctx, d); err != nil {
		return false, err
	}
	if refusal == nil {
		refusal = x.migratePlain(ctx, d, table, assessment)
	}
	if !isOffline(refusal) {
		return true, refusal
	}
	if assessment.Numbers {
		x.onlineErr = refusal
	}
	if isSlow {
		return false, x.admitOffline(ctx, d, table, refusal)
	}
	return false, nil
}

// trial returns the trial of an ALTER TABLE, and whether a row could make the statement fail.
func (d *decision) trial() (_ *ddl.Trial, readsRows bool) {
	trial := ddl.TrialOf(parse.NewSource(d.x.SQL, d.x.Mode), d.x.ddl, d.x.checksKeys)
	return trial, d.Rows.Kind != vindex.DestNone && trial.ReadsRows()
}

// growsWithRows reports whether the journal could keep writes waiting while the servers read all
// rows of the altered table.
func (d *decision) growsWithRows() bool {
	_, readsRows := d.trial()
	indexes := parse.ElementsOf[*parse.IndexDef](d.x.ddl.Elements())
	// Servers build an ordinary index online, but another clause can make the writes wait for that.
	stopsWritesForIndex := len(indexes) > 0 && len(d.redefined()) > 0
	isFullText := func(index *parse.IndexDef) bool { return index.Kind == "FULLTEXT" }
	waitsForIndex := stopsWritesForIndex || slices.ContainsFunc(indexes, isFullText)
	return readsRows || ddl.RedefinesColumns(d.x.ddl) || waitsForIndex
}

// mayWaitForLock reports whether a count of rows or a trial has failed on another session's lock,
// for which the statement may still wait. Each such attempt has waited for a second.
func (x *execution) mayWaitForLock(ctx context.Context, failure error) bool {
	return errno.IsLockConflict(failure) && time.Now().Before(x.lockDeadline(ctx))
}

// withoutSettings returns the statement without an enclosing SET STATEMENT.
func (x *execution) withoutSettings() string {
	if _, isSet := x.Tree.(*parse.SetStmt); isSet {
		return string(x.SQL[x.ddl.Start:])
	}
	return string(x.SQL)
}

// assess judges an ALTER TABLE as a migration. The error is ddl.ErrDirect if it rewrites no table,
// and errcode.NotOnline if no migration can run it. Without a catalog, the assessment is empty.
func (x *execution) assess(d *decision, table string) (assessment ddl.Assessment, _ error) {
	alter, err := ddl.ParseAlter(x.withoutSettings(), x.Mode)
	set, isSet := x.Tree.(*parse.SetStmt)
	switch def := d.before.Catalog.Table(x.database, table); {
	case err != nil:
	case isSet && !onlyLimitsTime(set):
		err = ddl.Refuse("a migration would not have the variables of SET STATEMENT")
	// The workflow can neither convert a key, nor look for orphans after its cutover.
	case len(d.Conversions) > 0 || !d.KnowsNewKeys():
		err = ddl.Refuse("it also changes a foreign key across shards, which needs a statement of its own")
	case def != nil:
		assessment = alter.Assess(x.database, def)
	}
	return assessment, err
}

// migratePlain runs an ALTER TABLE as a migration that acts like the statement itself.
func (x *execution) migratePlain(ctx context.Context, d *decision, table string, assessment ddl.Assessment) error {
	if err := x.onlineObstacle(ctx, d, table, assessment); err != nil {
		return err
	}
	return x.migrate(ctx, d, &migrationv1.Spec{
		Keyspace: &x.database, Sql: new(x.withoutSettings()), Plain: new(true),
		AllowBlocking: new(!d.isLarge || x.mayBlock()),
	}, table)
}

// isOffline reports whether an error of migratePlain means that nothing has changed, and that the
// servers may run the statement instead.
func isOffline(err error) bool {
	return errcode.Has(err, errcode.NotOnline) || errcode.Has(err, errcode.NoControlNode)
}

// onlyLimitsTime reports whether SET STATEMENT only carries a driver's query timeout.
func onlyLimitsTime(set *parse.SetStmt) bool {
	return len(set.Items) == 1 && set.Items[0].Var.Name == "max_statement_time"
}

// onlineObstacle returns errcode.NotOnline if the workflow would refuse the table. It returns
// ErrRestart after it has waited for a traffic switch.
func (x *execution) onlineObstacle(ctx context.Context, d *decision, table string, assessment ddl.Assessment) error {
	if assessment.Obstacle != "" {
		return ddl.Refuse(assessment.Obstacle)
	}
	if x.HoldsLocks { // the cutover would wait for the session itself
		return ddl.Refuse("the session holds table locks")
	}
	conflicts, err := x.conflicts(ctx, claim.Alters.On(d.pathOf(x.database, table)))
	// If the journal ran the statement instead, it would make another migration of the table fail.
	lasting := slices.DeleteFunc(conflicts.With(claim.Refuse), func(c claim.Conflict) bool {
		return claim.Mode(c.Held.GetMode()) == claim.Alters
	})
	if len(lasting) > 0 {
		return ddl.Refuse(lasting.String())
	}
	switches := slices.DeleteFunc(conflicts.With(claim.Wait), func(c claim.Conflict) bool {
		return claim.Mode(c.Held.GetMode()) != claim.SwitchesShards
	})
	if len(switches) == 0 || conflicts.Answer() == claim.Refuse {
		return err
	}
	// A switch can verify rows for hours, and an instant change needs no migration. After a failure
	// of the trial, the migration reports the cause.
	if onlyMetadata, _ := x.changesOnlyMetadata(ctx, d, table); onlyMetadata && d.isLarge {
		return ddl.Refuse(switches.String())
	}
	return x.await(ctx, switches)
}
