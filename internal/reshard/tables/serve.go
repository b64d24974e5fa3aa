package tables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"golang.org/x/sync/errgroup"
)

const (
	// drain is how long a transaction in progress gets to end by itself before its connection is cut.
	drain = time.Second
	// sessions is how many tables of a server are closed or opened at the same time. Each takes some writes of the server's disk, which they share.
	sessions = 16
	// tableTime is what a table takes at most to be closed or opened: three statements that change definitions. reopenTime is for whoever does not answer, as in package moves.
	tableTime, reopenTime = 80 * time.Millisecond, time.Second
	// settleTime is how long transactions across shards get that are being committed when the tables are closed.
	settleTime = 2 * time.Second
	// errTriggerExists is the servers' answer if somebody has closed the table already.
	errTriggerExists = 1359
)

// tabletTypes are the names of tablet types in routing rules.
var tabletTypes = map[topov1.TabletType]string{
	topov1.TabletType_TABLET_TYPE_PRIMARY: vschema.Primary, topov1.TabletType_TABLET_TYPE_REPLICA: vschema.Replica, topov1.TabletType_TABLET_TYPE_RDONLY: vschema.ReadOnly,
}

// rules are the routing rules as they are now, and their revision.
func (j *job) rules(ctx context.Context) (*vschema.Rules, int64, error) {
	rec, rev, err := j.Topo.RoutingRules(ctx)
	if err != nil {
		return nil, 0, err
	}
	rules, err := vschema.ParseRules(rec.GetJson())
	if err != nil {
		return nil, 0, refused("the routing rules can't be read: %v", err)
	}
	return rules, rev, nil
}

// reroute is a change of the rules for each table of a movement; an empty one if they are so already.
func (j *job) reroute(ctx context.Context, m *reshardv1.Movement, change func(rules *vschema.Rules, table string)) (topo.Change, error) {
	rules, rev, err := j.rules(ctx)
	if err != nil {
		return topo.Change{}, err
	}
	before := rules.Encode()
	for _, name := range moves.TableNames(m) {
		change(rules, name)
	}
	text := rules.Encode()
	if text == before {
		return topo.Change{}, nil
	}
	return topo.RoutingRulesChange(&topov1.RoutingRules{Json: &text}, rev)
}

// Lead implements moves.Front by routing rules.
func (j *job) Lead(ctx context.Context, _ *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool) (topo.Change, error) {
	to := m.GetSources()[0].GetKeyspace()
	if targets {
		to = m.GetTargets()[0].GetKeyspace()
	}
	return j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		where := homesOf(rules, j.spec.GetSource(), table)
		for _, t := range types {
			where[tabletTypes[t]] = to
		}
		lead(rules, j.spec.GetSource(), j.spec.GetTarget(), table, where)
	})
}

// write makes a change of the rules.
func (j *job) write(ctx context.Context, w *run.Work, detail string, change topo.Change) error {
	if len(change.Do) == 0 {
		return nil
	}
	return w.Act(ctx, "routing rules", detail, func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}

// factRules are the rules for the tables that were there before.
const factRules = "rules"

// route leads all statements to the source, before the target has tables of these names.
func (j *job) route(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil && err == nil {
		m, err = j.Plan(ctx)
	}
	if err != nil {
		return err
	}
	source, target := j.spec.GetSource(), j.spec.GetTarget()
	var before vschema.Rules
	change, err := j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		before.Rules = append(before.Rules, without(rules, source, target, table)...)
		lead(rules, source, target, table, homes{vschema.Primary: source, vschema.Replica: source, vschema.ReadOnly: source})
	})
	if err != nil {
		return err
	}
	if _, known := w.Facts().Text(factRules); !known { // an earlier attempt may have changed them already
		if err := errors.Join(w.Set(factRules, workflow.Text(before.Encode())), w.Save(ctx)); err != nil {
			return err
		}
	}
	return j.write(ctx, w, "statements for these tables go to "+source, change)
}

// unroute puts back the rules that were there before.
func (j *job) unroute(ctx context.Context, w *run.Work) error {
	text, known := w.Facts().Text(factRules)
	if !known { // nothing was changed yet
		return nil
	}
	before, err := vschema.ParseRules(text)
	if err != nil {
		return run.NeverHeals(fmt.Errorf("the routing rules that were there before: %w", err))
	}
	return j.forget(ctx, w, before)
}

// forget takes the workflow's rules away, and adds others.
func (j *job) forget(ctx context.Context, w *run.Work, others *vschema.Rules) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	change, err := j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		without(rules, j.spec.GetSource(), j.spec.GetTarget(), table)
		for _, r := range others.Rules {
			if own(r, j.spec.GetSource(), j.spec.GetTarget(), table) {
				rules.Rules = append(rules.Rules, r)
			}
		}
	})
	if err != nil {
		return err
	}
	return j.write(ctx, w, "these tables are not routed specially any more", change)
}

// lift takes away what kept applications from the side that does not serve.
func (j *job) lift(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	err = j.Cleanup(ctx, w, m.GetTargets(), "open what is left of the tables", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		return j.open(ctx, w, p, conn, m.GetTargets()[at].GetDatabase(), moves.TableNames(m), false)
	})
	if err != nil {
		return err
	}
	switch keep, cancels, err := j.keepsRules(w); {
	case err != nil || keep:
		return err
	case cancels:
		return j.unroute(ctx, w)
	}
	return j.forget(ctx, w, &vschema.Rules{})
}

// keepsRules says whether the routing rules outlive the workflow, and whether it is cancelled.
func (j *job) keepsRules(w *run.Work) (keep, cancels bool, err error) {
	cancel := new(reshardv1.CancelArgs)
	if under, err := w.Cancelling(cancel); under || err != nil {
		return cancel.GetKeepRoutingRules(), true, err
	}
	complete := new(reshardv1.CompleteArgs)
	if err := w.Args(complete); err != nil {
		return false, false, err
	}
	if complete.KeepRoutingRules != nil {
		return complete.GetKeepRoutingRules(), false, nil
	}
	return complete.GetKeepData() && (!complete.GetRenameTables() || complete.GetForceUnreachable()), false, nil
}

// lifted can't say that no table was closed meanwhile; running the step again does no harm.
func (j *job) lifted(context.Context, *run.Work) fact.Truth { return fact.Unknown }

// Look implements moves.Front.
func (j *job) Look(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() {
		return nil
	}
	if len(j.spec.GetTables()) == 0 && m.GetSources()[0].GetKeyspace() == j.spec.GetSource() {
		err := j.Each(ctx, w, m.GetSources()[:1], "leaves nothing behind", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
			others, err := moves.Strangers(ctx, conn, m.GetSources()[at].GetDatabase(), m)
			if err != nil {
				return err
			}
			if others, err = j.notSequences(ctx, p.Shard.GetKeyspace(), others); err != nil || len(others) == 0 {
				return err
			}
			return refused("%s has tables that were made after %s began to move all, and are not moved: %s. Drop them, or cancel and begin anew", p.Path(), j.ID, strings.Join(others, ", "))
		})
		if err != nil {
			return err
		}
	}
	if err := j.lookups(ctx, m); err != nil {
		return err
	}
	return j.count(ctx, w, m, false)
}

func (j *job) notSequences(ctx context.Context, keyspace string, names []string) ([]string, error) {
	doc, err := j.Document(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(names, func(n string) bool { return doc.Tables[n].Type == vschema.TypeSequence }), nil
}

// Close implements moves.Front: the servers themselves refuse writes to these tables.
func (j *job) Close(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	err := j.Each(ctx, w, m.GetSources(), "takes no more writes to these tables", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		if err := j.shut(ctx, p, m.GetSources()[at].GetDatabase(), moves.TableNames(m)); err != nil {
			return err
		}
		if err := moves.Decided(ctx, conn, settleTime); err != nil {
			return err
		}
		now, err := feed.Position(ctx, conn)
		if err != nil {
			return err
		}
		return moves.Ended(w, p.Shard.GetName(), now.String())
	})
	if err != nil || w.Dry() {
		return err
	}
	return j.count(ctx, w, m, true)
}

// shut closes tables of a server.
func (j *job) shut(ctx context.Context, p *servers.Primary, database string, names []string) error {
	return j.perTable(ctx, p, database, names, func(ctx context.Context, conn *client.Conn, name string) error {
		return close(ctx, conn, database, name, j.deps.Trusted)
	})
}

// perTable acts on tables of a server that must not be used meanwhile. Whoever uses one gets a moment to end that.
func (j *job) perTable(ctx context.Context, p *servers.Primary, database string, names []string, fn func(ctx context.Context, conn *client.Conn, name string) error) error {
	done := make(chan error, 1)
	go func() { done <- j.eachTable(ctx, p, names, fn) }()
	timer := time.NewTimer(drain)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
	}
	return errors.Join(j.evict(ctx, p, database, names), <-done)
}

// eachTable acts on tables of a server, each in a session of its own.
func (j *job) eachTable(ctx context.Context, p *servers.Primary, names []string, fn func(ctx context.Context, conn *client.Conn, name string) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(sessions)
	for _, name := range names {
		g.Go(func() error {
			conn, err := servers.Dial(ctx, p.Tablet, j.Login)
			if err != nil {
				return err
			}
			defer conn.Close()
			return fn(ctx, conn, name)
		})
	}
	return g.Wait()
}

// lock keeps everybody else from a table until the session ends.
func lock(ctx context.Context, conn *client.Conn, database, name string) error {
	// A server keeps the lock of a session whose host has vanished until it gives it up.
	for _, sql := range []string{"SET SESSION lock_wait_timeout = 2, wait_timeout = 5", "LOCK TABLES " + value.Ident(database) + "." + value.Ident(name) + " WRITE"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("lock table %s: %w", name, err)
		}
	}
	return nil
}

// close closes one table. It takes its lock once for all that it changes.
func close(ctx context.Context, conn *client.Conn, database, name string, trusted []string) error {
	if err := lock(ctx, conn, database, name); err != nil {
		return err
	}
	open := gate.Open(database, name)
	for i, sql := range gate.Close(database, name, trusted...) {
		_, err := conn.Exec(ctx, sql)
		if answer, ok := errors.AsType[*wire.MySQLError](err); ok && answer.Errno == errTriggerExists {
			// It is made anew: agents open tables that have been closed for long.
			if _, err = conn.Exec(ctx, open[i]); err == nil {
				_, err = conn.Exec(ctx, sql)
			}
		}
		if err != nil {
			return fmt.Errorf("close table %s: %w", name, err)
		}
	}
	return nil
}

// evict cuts the connections of those off who have been in a transaction for longer than they may, if they do nothing just then or use one of the tables.
func (j *job) evict(ctx context.Context, p *servers.Primary, database string, names []string) error {
	conn, err := servers.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return err
	}
	trusted := make([]string, len(j.deps.Trusted))
	for i, t := range j.deps.Trusted {
		trusted[i] = value.String(t)
	}
	rows, err := j.AskAdministrator(ctx, p, "SELECT p.id, p.command, COALESCE(p.info, '') FROM information_schema.innodb_trx t JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.db = "+value.String(database)+" AND p.user NOT IN ("+
		strings.Join(trusted, ", ")+", 'system user', 'event_scheduler') AND t.trx_started <= CONVERT_TZ(NOW(), @@SESSION.time_zone, 'SYSTEM') - INTERVAL "+fmt.Sprint(int(drain.Seconds()))+" SECOND")
	for _, r := range rows {
		if r[1] != "Sleep" && !slices.ContainsFunc(names, func(n string) bool { return move.Mentions(r[2], n) }) {
			continue
		}
		id, err := strconv.ParseUint(r[0], 10, 64)
		if err != nil {
			return fmt.Errorf("the id of a session: %w", err)
		}
		_, gone := j.AskAdministrator(ctx, p, fl.Kill(id))
		_ = gone // it has ended by itself; whoever still holds a table keeps it from being closed, which says so
	}
	return err
}

// Reopen implements moves.Front. It takes as long as there are tables.
func (j *job) Reopen(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reopenTime+time.Duration(len(m.GetTables()))*tableTime/sessions)
	defer cancel()
	return j.letIn(ctx, w, m)
}

// Opened implements moves.Front: tables that were closed when the other side began to serve are opened.
func (j *job) Opened(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.letIn(ctx, w, m)
}

func (j *job) letIn(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.Each(ctx, w, m.GetSources(), "takes writes to these tables", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		return moves.Await(ctx, func() error {
			return j.open(ctx, w, p, conn, m.GetSources()[at].GetDatabase(), moves.TableNames(m), true)
		})
	})
}

// open opens those of some tables that are closed. If it is urgent nobody who uses one keeps the others waiting for long.
func (j *job) open(ctx context.Context, w *run.Work, p *servers.Primary, conn *client.Conn, database string, names []string, urgent bool) error {
	_, rows, err := conn.QueryAll(ctx, gate.ListClosed())
	if err != nil {
		return err
	}
	var closed []string
	for _, r := range rows {
		if r[0].String() == database && slices.Contains(names, r[1].String()) {
			closed = append(closed, r[1].String())
		}
	}
	open := func(ctx context.Context, conn *client.Conn, name string) error {
		if err := lock(ctx, conn, database, name); err != nil {
			return err
		}
		if err := j.Owns(ctx, w); err != nil { // whoever has it from now on closes the table behind this lock
			return err
		}
		return apply.Open(ctx, conn, database, name)
	}
	if !urgent {
		return j.eachTable(ctx, p, closed, open)
	}
	return j.perTable(ctx, p, database, closed, open)
}
