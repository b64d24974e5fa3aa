// Package orphans finds objects that data movement workflows left behind in the topology and on the
// primaries. Normally there are none: workflows clean up after themselves, and agents finish the
// cleanups that workflows could not.
//
// The package can remove topology records that no open workflow owns. It leaves objects on servers
// to the agents, which recheck under a lock that no workflow needs them. Tables are only reported.
package orphans

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Kinds of orphans.
const (
	// Movement is a movement without a workflow. PendingCleanup is work left to an agent. Stream is
	// a stream without a movement.
	Movement, PendingCleanup, Stream = "movement", "pending_cleanup", "stream"
	// BlockedTable is a table with a stale write block. AccountLock is a serving shard whose
	// application account is locked, or a non-serving shard whose account is unlocked.
	BlockedTable, AccountLock = "blocked_table", "account_lock"
	// KeptTables are tables that no application query can reach and that no workflow owns.
	KeptTables = "kept_tables"
	// Rule is a routing rule that points to a missing table.
	Rule = "routing_rule"
	// SourceAccounts are the temporary accounts of a finished import on its source.
	SourceAccounts = "source_accounts"
)

const (
	// maxConcurrentShards limits how many shards are checked at once. shardTimeout limits the check
	// of one shard.
	maxConcurrentShards, shardTimeout = 16, 10 * time.Second
	// maxCutoverBlock is the longest time for which a running cutover blocks a table.
	maxCutoverBlock = 10 * time.Second
)

// Orphan describes one orphaned object.
type Orphan struct {
	Kind string
	// Where is KEYSPACE/SHARD, the address of an import's source, or "topology".
	Where, What string
	// Hint explains how the object gets removed.
	Hint string
	// Kept is true for data that an operator may have kept on purpose.
	Kept bool
	// Remove rechecks the object and removes it. It is nil if removal is automatic or requires the
	// operator.
	Remove func(ctx context.Context) error
}

// finder holds the state of one call to Find.
type finder struct {
	movement.Deps
	movements []*reshardv1.Movement

	mu sync.Mutex
	// tables lists the tables on serving shards, by database. It has the first databases and those
	// that routing rules name.
	tables  map[string][]string
	found   []Orphan
	unknown []string
}

func (f *finder) add(o Orphan) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found = append(f.found, o)
}

// Find checks the topology and all shards. unknown lists the shards that could not be checked, with
// the reason.
func Find(ctx context.Context, d movement.Deps) (found []Orphan, unknown []string, err error) {
	f := &finder{Deps: d, tables: map[string][]string{}}
	if f.movements, err = d.Topo.Movements(ctx); err != nil {
		return nil, nil, err
	}
	// Read the workflows after the movements. A workflow is created before its movement and ends
	// after it.
	open, err := d.Topo.OpenWorkflows(ctx, "")
	if err != nil {
		return nil, nil, err
	}
	for _, m := range f.movements {
		f.checkMovement(m,
			slices.ContainsFunc(open, func(w topo.WorkflowEntry) bool { return w.Record.GetId() == m.GetWorkflow() }))
	}
	keyspaces, err := d.Topo.Keyspaces(ctx)
	if err != nil {
		return nil, nil, err
	}
	var all []*topov1.Shard
	for _, k := range keyspaces {
		list, err := d.Topo.Shards(ctx, k)
		if err != nil {
			return nil, nil, err
		}
		all = append(all, list...)
	}
	fanout.Do(maxConcurrentShards, all, func(_ int, s *topov1.Shard) {
		if s.GetPrimary() == "" {
			return // the shard has never been written to
		}
		ctx, cancel := context.WithTimeout(ctx, shardTimeout)
		defer cancel()
		if err := f.checkShard(ctx, s.GetKeyspace(), s.GetName()); err != nil {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.unknown = append(f.unknown, fmt.Sprintf("%s/%s: %v", s.GetKeyspace(), s.GetName(), err))
		}
	})
	if err := f.checkRoutingRules(ctx, keyspaces); err != nil {
		return nil, nil, err
	}
	if err := f.checkImports(ctx, open); err != nil {
		return nil, nil, err
	}
	slices.SortFunc(f.found, func(a, b Orphan) int {
		return strings.Compare(a.Where+a.Kind+a.What, b.Where+b.Kind+b.What)
	})
	slices.Sort(f.unknown)
	return f.found, f.unknown, nil
}

// checkMovement reports the pending cleanups of a movement, or the movement itself if it has no
// workflow.
func (f *finder) checkMovement(m *reshardv1.Movement, owned bool) {
	if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
		for _, d := range m.GetPendingCleanups() {
			if len(d.GetIndex()) > 0 {
				f.add(Orphan{
					Kind: PendingCleanup, Where: d.GetKeyspace() + "/" + d.GetShard(),
					What: fmt.Sprintf("tables %v, left by workflow %s, may lack indexes",
						d.GetIndex(), m.GetWorkflow()),
					Hint: "the agent of the shard's primary builds them once it is running, which can take long for " +
						"large tables; if its log shows that the server rejects an index, drop the table or create a " +
						"different index",
				})
				continue
			}
			f.add(Orphan{
				Kind: PendingCleanup, Where: d.GetKeyspace() + "/" + d.GetShard(),
				What: fmt.Sprintf("workflow %s left streams and tables %v on this shard",
					m.GetWorkflow(), slices.Concat(d.GetDrop(), d.GetEmpty())),
				Hint: "the agent of the shard's primary removes them shortly after it starts, except for tables " +
					"created since; if the shard is permanently lost, `pelorus shard delete` discards the cleanup",
				Remove: func(ctx context.Context) error { return f.discardPendingCleanup(ctx, m, d) },
			})
		}
		return
	}
	if owned {
		return
	}
	f.add(Orphan{
		Kind: Movement, Where: "topology", What: fmt.Sprintf("movement %s from %d shards to %d has no workflow",
			m.GetWorkflow(), len(m.GetSources()), len(m.GetTargets())),
		Hint:   "run `pelorus workflow doctor --fix` to stop it; the tables are kept",
		Remove: func(ctx context.Context) error { return f.deleteMovement(ctx, m) },
	})
}

// discardPendingCleanup drops a pending cleanup after the agent has had time to perform it. Any
// tables that remain may belong to an application.
func (f *finder) discardPendingCleanup(ctx context.Context, m *reshardv1.Movement, d *reshardv1.PendingCleanup) error {
	p, err := shards.FindPrimary(ctx, f.Topo, d.GetKeyspace(), d.GetShard())
	if err != nil {
		return err
	}
	if _, err := f.Agents.Agent(p.Tablet).GetFullStatus(ctx,
		connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err != nil {
		return fmt.Errorf("the shard's agent is unreachable: %w", err)
	}
	if time.Since(d.GetSince().AsTime()) < time.Minute {
		return errors.New("the shard's agent has one minute to clean up; retry later")
	}
	current, _, err := f.Topo.Movement(ctx, m.GetWorkflow())
	if errors.Is(err, topo.ErrNotFound) ||
		err == nil && current.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
		return nil // already done, and a new workflow may have reused the name
	}
	if err != nil {
		return err
	}
	return f.Topo.RemovePendingCleanup(ctx, m.GetWorkflow(), d.GetKeyspace(), d.GetShard())
}

// deleteMovement deletes a movement that has no workflow. The agents then remove its orphaned
// streams.
func (f *finder) deleteMovement(ctx context.Context, m *reshardv1.Movement) error {
	current, rev, err := f.Topo.Movement(ctx, m.GetWorkflow())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if _, _, err := f.Topo.Workflow(ctx, current.GetWorkflow()); !errors.Is(err, topo.ErrNotFound) {
		return errors.Join(err, errors.New("a workflow with this name now exists"))
	}
	return f.Topo.DeleteMovement(ctx, current.GetWorkflow(), rev)
}

// checkShard checks the primary of one shard.
func (f *finder) checkShard(ctx context.Context, keyspace, shard string) error {
	p, err := shards.FindPrimary(ctx, f.Topo, keyspace, shard)
	if err != nil {
		return err
	}
	conn, err := shards.Dial(ctx, p.Tablet, f.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	return errors.Join(f.checkStreams(ctx, p, conn), f.checkWriteBlocks(ctx, p, conn), f.checkKeptTables(ctx, p, conn),
		f.checkKeptCopies(ctx, p, conn), f.checkAccountLock(ctx, p))
}

// checkStreams finds streams that belong to no movement. It reads the movements after the streams,
// because a movement is created before its streams.
func (f *finder) checkStreams(ctx context.Context, p *shards.Primary, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreamsSQL())
	if err != nil {
		return err
	}
	for _, r := range rows {
		id := r[0].String()
		workflow, generation, ok := move.ParseStreamID(id)
		if !ok {
			continue
		}
		m, _, err := f.Topo.Movement(ctx, workflow)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		// A cutover leaves the streams of the previous generation, but never those of a later one.
		if err == nil && m.GetGeneration() <= generation {
			continue
		}
		f.add(Orphan{
			Kind: Stream, Where: p.Path(), What: "the stream " + id + " belongs to no workflow",
			Hint: "the shard's agent will remove it shortly",
		})
	}
	return nil
}

// checkWriteBlocks finds tables that reject writes although no other keyspace serves them.
func (f *finder) checkWriteBlocks(ctx context.Context, p *shards.Primary, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, move.ListWriteBlocksSQL())
	if err != nil || len(rows) == 0 {
		return err
	}
	list, err := f.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, r := range rows {
		database, table := r[0].String(), r[1].String()
		seconds, err := time.ParseDuration(r[2].String() + "s")
		if err != nil {
			return err
		}
		if seconds < maxCutoverBlock || move.RequiresWriteBlock(list, p.Keyspace, p.Shard,
			database, table) {
			continue
		}
		f.add(Orphan{
			Kind: BlockedTable, Where: p.Path(),
			What: fmt.Sprintf("table %s.%s has a write block that no workflow requires", database, table),
			Hint: "the shard's agent will remove the block shortly",
		})
	}
	return nil
}

// checkKeptTables reports the tables of a non-serving shard, and records those of a serving shard
// in f.tables.
func (f *finder) checkKeptTables(ctx context.Context, p *shards.Primary, conn *client.Conn) error {
	owned := slices.ContainsFunc(f.movements, func(m *reshardv1.Movement) bool {
		return slices.ContainsFunc(slices.Concat(m.GetSources(), m.GetTargets()), func(e *reshardv1.MovementEnd) bool {
			return e.GetKeyspace() == p.Keyspace && e.GetShard() == p.Shard
		})
	})
	serves := p.Record.GetServing()
	only := " AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"
	if !serves && (owned || p.Record.GetReads() != nil) {
		return nil
	}
	if serves { // a rule may point to a view
		only = ""
	}
	if !serves {
		if err := f.checkKeptDatabases(ctx, p, conn); err != nil {
			return err
		}
	}
	database, err := f.Database(ctx, p.Keyspace)
	if err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(database)+only+" ORDER BY 1")
	if err != nil || len(rows) == 0 && !serves {
		return err
	}
	names := make([]string, len(rows))
	for i, r := range rows {
		names[i] = r[0].String()
	}
	if serves {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.tables[p.Keyspace] = append(f.tables[p.Keyspace], names...)
		return nil
	}
	f.add(Orphan{
		Kind: KeptTables, Kept: true, Where: p.Path(),
		What: fmt.Sprintf("the shard is not serving but has tables %.300s",
			strings.Join(names, ", ")),
		Hint: "they were kept by --keep-data or created manually; if they are not needed, drop them or remove the " +
			"shard with `pelorus shard delete`",
	})
	return nil
}

// checkKeptCopies reports the shadow tables that canceled migrations have kept.
func (f *finder) checkKeptCopies(ctx context.Context, p *shards.Primary, conn *client.Conn) error {
	// With LIKE, MariaDB answers from the names of the files.
	query := "SELECT table_schema, table_name FROM information_schema.tables WHERE table_name LIKE " +
		"'" + reserved.KeptTablePrefix + "%'"
	return conn.EachRow(ctx, query, func(row []string) {
		if reserved.IsGeneratedTable(row[1]) {
			f.add(Orphan{
				Kind: KeptTables, Kept: true, Where: p.Path(),
				What: "table " + row[0] + "." + row[1] + " is the incomplete copy of a canceled migration",
				Hint: "it was kept by --keep-data; if it is not needed, drop it on the shard's primary",
			})
		}
	})
}

// checkRoutingRules finds routing rules that point to missing tables, tables that a rule hides, and
// staging tables of former materialize workflows. It ignores tables that are being moved.
func (f *finder) checkRoutingRules(ctx context.Context, keyspaces []string) error {
	moving, err := f.Topo.Movements(ctx) // before the rules, which a workflow removes first
	if err != nil {
		return err
	}
	moved := func(table string) bool {
		return slices.ContainsFunc(moving, func(m *reshardv1.Movement) bool {
			return slices.ContainsFunc(m.GetTables(), func(t *reshardv1.MovedTable) bool {
				return t.GetName() == table || t.GetInto() == table
			})
		})
	}
	rec, _, err := f.Topo.RoutingRules(ctx)
	if err != nil {
		return err
	}
	rules, err := vschema.ParseRules(rec.GetJson())
	if err != nil {
		return fmt.Errorf("parse routing rules: %w", err)
	}
	databases, err := f.listRoutedDatabases(ctx, rules, keyspaces)
	if err != nil {
		return err
	}
	used := map[string]bool{}
	for _, r := range rules.Rules {
		for _, to := range r.ToTables {
			used[strings.ReplaceAll(to, "`", "")] = true
		}
	}
	for _, r := range rules.Rules {
		if len(r.ToTables) != 1 {
			continue // a keyspace rule, or a rule that denies a table
		}
		from := strings.ReplaceAll(r.FromTable, "`", "")
		to := strings.ReplaceAll(r.ToTables[0], "`", "")
		database, table, _ := strings.Cut(to, ".")
		if moved(table) {
			continue
		}
		routine := strings.HasPrefix(table, vschema.FunctionPrefix) || strings.HasPrefix(table, vschema.ProcedurePrefix)
		missing := !routine && f.tableMissing(database, strings.TrimPrefix(table, vschema.ViewPrefix))
		if missing || !databases[database] {
			f.add(Orphan{
				Kind: Rule, Where: "topology",
				What: fmt.Sprintf("the routing rule for %s points to %s, which does not exist", r.FromTable, to),
				Hint: "remove the rule with `pelorus vschema routing-rules show` and `apply`",
			})
		}
		if at, name, _ := strings.Cut(from, "."); !used[from] && slices.Contains(f.tables[at], name) {
			f.add(Orphan{
				Kind: KeptTables, Kept: true, Where: at,
				What: fmt.Sprintf("table %s exists, but a routing rule sends its queries to %s", name, to),
				Hint: "it was kept by --keep-data or left by a deleted workflow; if it is not needed, drop it on the " +
					"primaries, but keep the rule, because current data is in the other table",
			})
		}
	}
	for keyspace, names := range f.tables {
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if strings.HasPrefix(name, reserved.StagingTablePrefix) && !moved(name) {
				f.add(Orphan{
					Kind: KeptTables, Where: keyspace,
					What: fmt.Sprintf("staging table %s belongs to no materialize workflow", name),
					Hint: "drop it on the shards' primaries",
				})
			}
		}
	}
	return nil
}

// tableMissing reports whether a keyspace is known to lack a table, which requires that all of its
// shards responded.
func (f *finder) tableMissing(keyspace, table string) bool {
	names, listed := f.tables[keyspace]
	return listed && !slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, table) }) &&
		!slices.ContainsFunc(f.unknown, func(u string) bool { return strings.HasPrefix(u, keyspace+"/") })
}

// checkAccountLock finds a primary whose application account lock does not match the shard's
// serving state.
func (f *finder) checkAccountLock(ctx context.Context, p *shards.Primary) error {
	resp, err := f.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return fmt.Errorf("read agent status: %w", err)
	}
	serves := p.Record.GetServing()
	if s := resp.Msg.GetStatus(); s.AppAccountLocked != nil && s.GetAppAccountLocked() == serves {
		f.add(Orphan{
			Kind: AccountLock, Where: p.Path(),
			What: fmt.Sprintf("shard serving: %v, but application account on primary %s locked: %v",
				serves, p.Tablet.GetAlias(), s.GetAppAccountLocked()),
			Hint: "the agent corrects this within a second; if it persists, check the agent's log",
		})
	}
	return nil
}
