// Package leftovers finds what workflows that move rows have left behind, in the topology and on the servers of all shards, and can remove it. Usually there is nothing: workflows
// clean up after themselves, and agents after workflows that could not.
//
// It changes nothing on servers: their agents do, who look under a lock whether a workflow wants it by then. In the topology it removes nothing that an open workflow owns. Tables and
// rows it only names.
package leftovers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
)

// Kinds of what is found.
const (
	// Movement is one without its workflow, Debt what an agent is still to remove, Stream one that nobody owns.
	Movement, Debt, Stream = "movement", "debt", "stream"
	// ClosedTable takes no writes although it should, Door is the same of a whole shard, or a shard that lets applications in although it does not serve.
	ClosedTable, Door = "closed_table", "door"
	// KeptTables are where no statement of applications finds them, and belong to no workflow.
	KeptTables = "kept_tables"
	// Rule is a routing rule that leads to a table that is not there.
	Rule = "routing_rule"
)

const (
	// atOnce is how many shards are asked at the same time, askTime what one of them may take.
	atOnce, askTime = 16, 10 * time.Second
	// closing is for how long a table is closed at most while a switch is under way.
	closing = 10 * time.Second
)

// Leftover is something that was found.
type Leftover struct {
	Kind string
	// Where is KEYSPACE/SHARD, or "topology".
	Where, What string
	// Cure says in words what removes it.
	Cure string
	// Remove removes it; nil if that is a person's to do, or happens by itself. What was found may have changed by then, so it looks again.
	Remove func(ctx context.Context) error
}

// finder is one search.
type finder struct {
	moves.Deps
	movements []*reshardv1.Movement

	mu sync.Mutex
	// tables are the names of those on serving shards, by keyspace.
	tables  map[string][]string
	found   []Leftover
	unknown []string
}

func (f *finder) add(l Leftover) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found = append(f.found, l)
}

// Find looks everywhere. unknown are the shards that could not be asked, and why.
func Find(ctx context.Context, d moves.Deps) (found []Leftover, unknown []string, err error) {
	f := &finder{Deps: d, tables: map[string][]string{}}
	if f.movements, err = d.Topo.Movements(ctx); err != nil {
		return nil, nil, err
	}
	// Asked for after the movements: a workflow is there before what it moves, and goes after it.
	open, err := d.Topo.OpenWorkflows(ctx, "")
	if err != nil {
		return nil, nil, err
	}
	for _, m := range f.movements {
		f.movement(m, slices.ContainsFunc(open, func(w topo.WorkflowEntry) bool { return w.Record.GetId() == m.GetWorkflow() }))
	}
	keyspaces, err := d.Topo.Keyspaces(ctx)
	if err != nil {
		return nil, nil, err
	}
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, k := range keyspaces {
		shards, err := d.Topo.Shards(ctx, k)
		if err != nil {
			return nil, nil, err
		}
		for _, s := range shards {
			if s.GetPrimary() == "" {
				continue // nobody has written there yet
			}
			g.Go(func() error {
				ctx, cancel := context.WithTimeout(ctx, askTime)
				defer cancel()
				if err := f.shard(ctx, k, s.GetName()); err != nil {
					f.mu.Lock()
					defer f.mu.Unlock()
					f.unknown = append(f.unknown, fmt.Sprintf("%s/%s: %v", k, s.GetName(), err))
				}
				return nil
			})
		}
	}
	_ = g.Wait() // each has noted its own error
	if err := f.routed(ctx, keyspaces); err != nil {
		return nil, nil, err
	}
	slices.SortFunc(f.found, func(a, b Leftover) int { return strings.Compare(a.Where+a.Kind+a.What, b.Where+b.Kind+b.What) })
	slices.Sort(f.unknown)
	return f.found, f.unknown, nil
}

// movement looks at one: it must have a workflow, or debts.
func (f *finder) movement(m *reshardv1.Movement, owned bool) {
	if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_OWED {
		for _, d := range m.GetDebts() {
			if len(d.GetIndex()) > 0 {
				f.add(Leftover{
					Kind: Debt, Where: d.GetKeyspace() + "/" + d.GetShard(), What: fmt.Sprintf("the tables %v, which workflow %s left there, may lack indexes", d.GetIndex(), m.GetWorkflow()),
					Cure: "the shard's agent makes them once it runs and reigns, which takes as long as the tables are large. If it says in its log that the server refuses one, drop the table or make another index",
				})
				continue
			}
			f.add(Leftover{
				Kind: Debt, Where: d.GetKeyspace() + "/" + d.GetShard(), What: fmt.Sprintf("workflow %s left streams and the tables %v there", m.GetWorkflow(), slices.Concat(d.GetDrop(), d.GetEmpty())),
				Cure:   "the shard's agent removes them within moments once it runs and reigns, but for tables that are newer. If the shard never comes back, `pelorus shard delete` forgets them",
				Remove: func(ctx context.Context) error { return f.settle(ctx, m, d) },
			})
		}
		return
	}
	if owned {
		return
	}
	f.add(Leftover{
		Kind: Movement, Where: "topology", What: fmt.Sprintf("%s moves rows from %d shards to %d, and there is no such workflow", m.GetWorkflow(), len(m.GetSources()), len(m.GetTargets())),
		Cure: "`pelorus workflow doctor --fix` stops it; the tables stay where they are", Remove: func(ctx context.Context) error { return f.end(ctx, m) },
	})
}

// settle forgets a debt whose agent has had its time: what it has left are tables that may be somebody's.
func (f *finder) settle(ctx context.Context, m *reshardv1.Movement, d *reshardv1.Debt) error {
	p, err := servers.Find(ctx, f.Topo, d.GetKeyspace(), d.GetShard())
	if err != nil {
		return err
	}
	if _, err := f.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err != nil {
		return fmt.Errorf("its agent does not run: %w", err)
	}
	if time.Since(d.GetSince().AsTime()) < time.Minute {
		return errors.New("its agent gets a minute for that")
	}
	now, _, err := f.Topo.Movement(ctx, m.GetWorkflow())
	if errors.Is(err, topo.ErrNotFound) || err == nil && now.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
		return nil // it was paid meanwhile, and another workflow may have the name
	}
	if err != nil {
		return err
	}
	return f.Topo.SettleDebt(ctx, m.GetWorkflow(), d.GetKeyspace(), d.GetShard())
}

// end stops a movement that nobody owns. Its streams are strays then, which agents remove.
func (f *finder) end(ctx context.Context, m *reshardv1.Movement) error {
	now, rev, err := f.Topo.Movement(ctx, m.GetWorkflow())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if _, _, err := f.Topo.Workflow(ctx, now.GetWorkflow()); !errors.Is(err, topo.ErrNotFound) {
		return errors.Join(err, errors.New("there is a workflow of this name by now"))
	}
	return f.Topo.DeleteMovement(ctx, now.GetWorkflow(), rev)
}

// shard looks at the primary of one.
func (f *finder) shard(ctx context.Context, keyspace, shard string) error {
	p, err := servers.Find(ctx, f.Topo, keyspace, shard)
	if err != nil {
		return err
	}
	conn, err := servers.Dial(ctx, p.Tablet, f.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	return errors.Join(f.streams(ctx, p, conn), f.closed(ctx, p, conn), f.kept(ctx, p, conn), f.door(ctx, p))
}

// streams finds those that a shard remembers and no movement has. A movement is known before its streams are made, so it is asked for after them.
func (f *finder) streams(ctx context.Context, p *servers.Primary, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreams())
	if err != nil {
		return err
	}
	for _, r := range rows {
		id := r[0].String()
		workflow, leg, ok := move.ParseStreamID(id)
		if !ok {
			continue
		}
		m, _, err := f.Topo.Movement(ctx, workflow)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		if err == nil && m.GetLeg() <= leg {
			continue
		}
		f.add(Leftover{Kind: Stream, Where: p.Path(), What: "the stream " + id + " belongs to no workflow", Cure: "the shard's agent removes it within moments"})
	}
	return nil
}

// closed finds tables that take no writes although no other keyspace serves them.
func (f *finder) closed(ctx context.Context, p *servers.Primary, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, gate.ListClosed())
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
		if seconds < closing || move.Closed(list, p.Shard.GetKeyspace(), p.Shard.GetName(), database, table) {
			continue
		}
		f.add(Leftover{
			Kind: ClosedTable, Where: p.Path(), What: fmt.Sprintf("table %s.%s takes no writes, and no workflow wants that", database, table), Cure: "the shard's agent opens it within moments",
		})
	}
	return nil
}

// kept finds tables on a shard that does not serve, and notes those of one that does.
func (f *finder) kept(ctx context.Context, p *servers.Primary, conn *client.Conn) error {
	owned := slices.ContainsFunc(f.movements, func(m *reshardv1.Movement) bool {
		return slices.ContainsFunc(slices.Concat(m.GetSources(), m.GetTargets()), func(e *reshardv1.MovementEnd) bool {
			return e.GetKeyspace() == p.Shard.GetKeyspace() && e.GetShard() == p.Shard.GetName()
		})
	})
	serves, only := p.Shard.GetServing(), " AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"
	if !serves && (owned || p.Shard.GetReads() != nil) {
		return nil
	}
	if serves { // a rule may lead to a view
		only = ""
	}
	database, err := f.Database(ctx, p.Shard.GetKeyspace())
	if err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+value.String(database)+only+" ORDER BY 1")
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
		f.tables[p.Shard.GetKeyspace()] = append(f.tables[p.Shard.GetKeyspace()], names...)
		return nil
	}
	f.add(Leftover{
		Kind: KeptTables, Where: p.Path(), What: fmt.Sprintf("the shard does not serve, and has the tables %.300s", strings.Join(names, ", ")),
		Cure: "they were kept by --keep-data, or made by a person: drop them there if nobody needs them, or `pelorus shard delete` the shard",
	})
	return nil
}

// routed finds routing rules that lead to no table, and tables on serving shards that rules lead past, or that only a materialized query had a use for. What is being moved is left alone.
func (f *finder) routed(ctx context.Context, keyspaces []string) error {
	moving, err := f.Topo.Movements(ctx) // before the rules, which a workflow removes first
	if err != nil {
		return err
	}
	moved := func(table string) bool {
		return slices.ContainsFunc(moving, func(m *reshardv1.Movement) bool {
			return slices.ContainsFunc(m.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetName() == table || t.GetInto() == table })
		})
	}
	rec, _, err := f.Topo.RoutingRules(ctx)
	if err != nil {
		return err
	}
	rules, err := vschema.ParseRules(rec.GetJson())
	if err != nil {
		return fmt.Errorf("the routing rules: %w", err)
	}
	used := map[string]bool{}
	for _, r := range rules.Rules {
		for _, to := range r.ToTables {
			used[strings.ReplaceAll(to, "`", "")] = true
		}
	}
	for _, r := range rules.Rules {
		if len(r.ToTables) != 1 {
			continue // it is for a keyspace, or closes a table
		}
		from, to := strings.ReplaceAll(r.FromTable, "`", ""), strings.ReplaceAll(r.ToTables[0], "`", "")
		keyspace, table, _ := strings.Cut(to, ".")
		if moved(table) {
			continue
		}
		if f.lacks(keyspace, table) || !slices.Contains(keyspaces, keyspace) {
			f.add(Leftover{
				Kind: Rule, Where: "topology", What: fmt.Sprintf("the routing rule for %s leads to %s, which is not there", r.FromTable, to),
				Cure: "take it out: `pelorus routing-rules show`, and then `apply`",
			})
		}
		if at, name, _ := strings.Cut(from, "."); !used[from] && slices.Contains(f.tables[at], name) {
			f.add(Leftover{
				Kind: KeptTables, Where: at, What: fmt.Sprintf("the shards have a table %s, and a routing rule leads statements for it to %s", name, to),
				Cure: "it was kept by --keep-data, or a workflow is gone: drop it on the shards' primaries if nobody needs it. Leave the rule: what is written now is in the other table",
			})
		}
	}
	for keyspace, names := range f.tables {
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if strings.HasPrefix(name, move.CopiedPrefix) && !moved(name) {
				f.add(Leftover{
					Kind: KeptTables, Where: keyspace, What: fmt.Sprintf("the shards have a table %s, from which no workflow makes a result any more", name), Cure: "drop it on the shards' primaries",
				})
			}
		}
	}
	return nil
}

// lacks says whether a keyspace certainly has no such table: all its shards have answered.
func (f *finder) lacks(keyspace, table string) bool {
	names, asked := f.tables[keyspace]
	return asked && !slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, table) }) &&
		!slices.ContainsFunc(f.unknown, func(u string) bool { return strings.HasPrefix(u, keyspace+"/") })
}

// door finds a primary that lets applications in where it should not, or not where it should.
func (f *finder) door(ctx context.Context, p *servers.Primary) error {
	resp, err := f.Agents.Agent(p.Tablet).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return fmt.Errorf("its agent: %w", err)
	}
	serves := p.Shard.GetServing()
	if s := resp.Msg.GetStatus(); s.Closed != nil && s.GetClosed() == serves {
		f.add(Leftover{
			Kind: Door, Where: p.Path(), What: fmt.Sprintf("the shard serves: %v, and its primary %s keeps applications out: %v", serves, p.Tablet.GetAlias(), s.GetClosed()),
			Cure: "the agent sets it right within a second; if it stays so, see the agent's log",
		})
	}
	return nil
}
