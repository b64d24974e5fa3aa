package ddljournal

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has the agents put the rows of DROP TABLE and TRUNCATE into the trash, directly before
// the statement runs. See docs/design/trash.md.

const (
	// keepTimeout limits the wait for the agents, which need a few statements for each table.
	keepTimeout = 5 * time.Minute
	// maxKeptStatement limits the text of a statement in the trash.
	maxKeptStatement = 1000
	// maxKeepFailures is how often a statement starts again because its tables could not be kept.
	// It then runs without the trash, which waits for locks that the statement may not need.
	maxKeepFailures = 3
)

// RemovesRows reports whether the trash applies to DDL with this verb and kind of object.
func RemovesRows(verb, object string) bool {
	return verb == "TRUNCATE" || verb == "DROP" && object == "TABLE"
}

// wantsKeeping reports whether the rows of the statement's tables must go to the trash. If they
// should but cannot, it says so in the log or in x.notices.
func (x *execution) wantsKeeping(ctx context.Context) bool {
	if !RemovesRows(x.ddl.Verb, x.ddl.Object) || x.Direct {
		return false
	}
	schema, err := x.client.Schema(ctx, nil, nil)
	if err != nil { // planning reports it
		return false
	}
	db := schema.VSchema.Database(x.database)
	if db == nil || !x.mayHaveRows(ctx, schema.VSchema) {
		return false
	}

	limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 1)
	defer cancel()
	keyspace, _, err := x.runner.Topo.Keyspace(limited, db.Keyspace)
	switch {
	case err == nil && trash.Period(keyspace) == 0:
	// An outage of these is no concern of applications, some of which take warnings for errors.
	case err != nil, !x.hasControlNode(ctx):
		x.runner.Log.Warn("tables_not_kept", "statement", x.title(), "error", "no control node is reachable")
	case len(x.Progress.keepFailures) >= maxKeepFailures:
		x.notices = append(x.notices, errcode.New(errcode.NotKept, x.Progress.keepFailures[0]))
	case x.HoldsLocks: // the agent would wait for this session
		x.notices = append(x.notices, errcode.New(errcode.NotKept, "the session holds table locks"))
	case x.NotUTF8 && !x.hasASCIINames():
		x.notices = append(x.notices, errcode.New(errcode.NotKept, "a name is neither ASCII nor UTF-8"))
	default:
		return true
	}
	return false
}

// mayHaveRows is false if all tables of the statement are empty or missing on all shards.
func (x *execution) mayHaveRows(ctx context.Context, vschemas *vschema.Cluster) bool {
	for _, o := range x.objects {
		db := vschemas.Database(o.Database)
		if db == nil {
			continue
		}
		shards := shardNames(db)
		if t := db.Resolve(o.Name); x.AtHome && t != nil && t.Placement() == vschema.Unsharded {
			shards = []string{shardOf(db, t.KeyspaceID())}
		}
		counts, err := countRows(ctx, x.client, db.Name, shards, []string{o.Name}, 1)
		// The statement itself reports a view. A damaged table cannot be kept.
		isUnknown := err != nil && !isRefusal(err)
		if isUnknown || slices.ContainsFunc(counts, func(n int) bool { return n > 0 }) {
			return true
		}
	}
	return false
}

// doomedTables returns the tables that the statements of the plan drop or empty.
func (p *plan) doomedTables() (parts []*busv1.DoomedTables) {
	for _, s := range p.Statements {
		kind := trash.DropTable
		if s.Verb == "TRUNCATE" {
			kind = trash.Truncate
		}
		for _, o := range s.Objects {
			isRemoved := o.IsTarget && o.Kind == ddl.TableKind && !o.IsTemporary
			if !s.Keeps || !isRemoved {
				continue
			}
			i := slices.IndexFunc(parts, func(d *busv1.DoomedTables) bool { return d.GetDatabase() == o.Database })
			if i < 0 {
				i = len(parts)
				text := prose.Clip(strings.ToValidUTF8(string(s.SQL), "?"), maxKeptStatement)
				parts = append(parts,
					&busv1.DoomedTables{Database: &o.Database, Kind: &kind, Statement: &text, Shards: s.Shards})
			}
			// The owner of a lookup table is truncated twice.
			if !slices.Contains(parts[i].Tables, o.Name) {
				parts[i].Tables = append(parts[i].Tables, o.Name)
			}
		}
	}
	return parts
}

// stopWritesForCopies makes p stop all writes to the tables that the agents copy. The statement
// would remove a later row, and the copy would lack it. A hold does not prevent that row, because a
// gateway can miss the hold, and because it expires when its owner dies or is paused.
func (p *plan) stopWritesForCopies() {
	p.StopsOnlyForCopies = len(p.Redefined) == 0
	for _, part := range p.doomedTables() {
		for _, table := range part.GetTables() {
			p.Redefined = append(p.Redefined, name{part.GetDatabase(), table})
		}
	}
	p.Redefined = distinct(p.Redefined)
}

// doomedShards returns the shards on which the plan drops or empties tables of a database.
func (p *plan) doomedShards(database string) (shards []string) {
	for _, s := range p.Statements {
		isTarget := func(o object) bool { return o.IsTarget && o.Database == database }
		if s.Keeps && slices.ContainsFunc(s.Objects, isTarget) {
			shards = append(shards, s.Shards...)
		}
	}
	return shards
}

// findTemporary marks the tables that the session's temporary tables hide from the statement.
func (j *job) findTemporary(ctx context.Context) error {
	main := j.plan.main()
	if !main.Keeps || j.first == nil || !j.first.MayHaveTemporary {
		return nil
	}
	for _, t := range j.targets[0] {
		for i, o := range main.Objects {
			text, err := showCreate(ctx, t.conn, o.sql())
			if err != nil && !isRefusal(err) {
				return err
			}
			if x := parse.ParseHeader([]byte(text), j.plan.Mode); x != nil && x.Temporary {
				main.Objects[i].IsTemporary = true
			}
		}
	}
	return nil
}

// keep has the agents keep the rows of the tables. If the servers refuse, the statement runs
// without that, since it may be the only way to get rid of a table.
func (j *job) keep(ctx context.Context, w *run.Work) error {
	parts := j.plan.doomedTables()
	// MariaDB drops the other tables of a statement that fails for one.
	dropsNothing := len(parts) > 0 && j.chosen.isDoomed && !j.chosen.conn.IsMariaDB()
	if len(parts) == 0 || dropsNothing {
		return nil
	}
	if j.plan.MayRename {
		if isRefused, err := j.willBeRefused(ctx); isRefused || err != nil {
			return err
		}
	}
	user := j.plan.By
	if account := j.spec.GetUser(); account != nil {
		user = account.GetName()
	}
	request := &busv1.KeepTables{
		Id: new(trash.ID(w.ID())), User: &user, SkipForeignKeyChecks: new(!j.plan.ChecksKeys), Parts: parts,
		MayHaveBegun: new(j.mayBeKept()), OnlyCopies: new(!j.plan.MayRename),
	}
	kept := new(busv1.TablesKept)
	err := callTrash(ctx, func(ctx context.Context) error {
		err := bus.Call(ctx, j.topo, request, kept)
		if errors.Is(err, bus.ErrNoReply) {
			request.MayHaveBegun = new(true)
		}
		return err
	})
	// The node that was registered has died.
	if errcode.Has(err, errcode.NoControlNode) && !request.GetMayHaveBegun() {
		j.log.Warn("tables_not_kept", "workflow", w.ID(), "error", err)
		return nil
	}
	j.hasCalledKeep = true
	j.isReturned = kept.Refusal != nil
	if err != nil {
		return j.failKeeping(err)
	}
	if kept.GetNeedsRename() {
		// A control node cannot plan the statement again, and must not drop the rows for good.
		if j.first == nil {
			return run.Permanent(errcode.New(errcode.DDLAbandoned, w.ID(), "its first owner has stopped"))
		}
		j.first.Progress.needsRenameSince = time.Now()
		return fmt.Errorf("%w: %s", errStale, kept.GetRefusal())
	}
	if kept.Refusal != nil {
		j.log.Warn("tables_not_kept", "workflow", w.ID(), "error", kept.GetRefusal())
		j.result.Notices = append(j.result.Notices, errcode.New(errcode.NotKept, kept.GetRefusal()))
	}
	return w.Point("kept")
}

// failKeeping returns the error with which a statement starts again after the trash has failed.
func (j *job) failKeeping(cause error) error {
	if j.first != nil {
		j.cannotComplete = true
		j.first.Progress.keepFailures = append(j.first.Progress.keepFailures, cause.Error())
	}
	// The cause is kept as text, because a server's error is no response to the statement.
	return fmt.Errorf("%w: keep the tables in the trash: %s", errStale, cause.Error())
}

// mayBeKept reports whether this owner or an earlier one may have left tables in the trash.
func (j *job) mayBeKept() bool { return !j.isReturned && (j.hasCalledKeep || j.first == nil) }

// giveBack reverses keep for the tables that the statement has not removed.
func (j *job) giveBack(ctx context.Context, w *run.Work) error {
	if j.plan == nil || !j.mayBeKept() {
		return nil
	}
	request := &busv1.ReturnTables{Id: new(trash.ID(w.ID())), Parts: j.plan.doomedTables()}
	if len(request.GetParts()) == 0 {
		return nil
	}
	if err := callTrash(ctx, func(ctx context.Context) error {
		return bus.Call(ctx, j.topo, request, new(busv1.Done))
	}); err != nil {
		return fmt.Errorf("return the tables from the trash: %s", err.Error())
	}
	j.isReturned = true
	return nil
}

// callTrash repeats a call of the bus, which lasts only some seconds, for as long as the agents are
// working on its request.
func callTrash(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, keepTimeout)
	defer cancel()
	for {
		if err := call(ctx); !errors.Is(err, bus.ErrNoReply) || ctx.Err() != nil {
			return err
		}
	}
}
