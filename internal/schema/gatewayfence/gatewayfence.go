// Package gatewayfence stops gateways from running statements that were planned without a change of
// a vschema or a new global index. Gateways and control nodes share it, and it needs no agent.
//
// A fence records the database's generation on its primaries, where gateways read it on each new
// connection. It then lists the older connections. Each must end, or be confirmed by a gateway that
// knows the change and has no older statement left. Package gateway/planfence is the other side.
// See docs/design/fence.md.
package gatewayfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// ApplyTimeout is how long a caller waits that only warns if the fence does not end. It allows
	// for a gateway that is paused.
	ApplyTimeout = 30 * time.Second

	// replyDelay is how long a gateway that stays registered may fail to answer. It exceeds the
	// time in which the registration of a dead one expires.
	replyDelay = 15 * time.Second
	// rejoinDelay is how long a connection is spared although all registered gateways have
	// answered. After an outage of etcd, its gateway needs a moment to register again.
	rejoinDelay = 5 * time.Second
	// busyTimeout is how long a fence of a redefinition waits for older writes. New writes to the
	// tables wait meanwhile, and one of them may hold the lock that an older one waits for.
	busyTimeout = time.Second
	// serverTimeout limits each step on one server.
	serverTimeout     = 10 * time.Second
	maxParallelShards = 32
	// reparentTimeout is how long a fence starts again after errReparent.
	reparentTimeout = 10 * time.Second
)

// ErrBusy means that the fence of a redefinition has given up on an older write that is still
// running. The caller should let writes go on, and try again later.
var ErrBusy = errors.New("a write that was planned with the old definition of the table is still running")

// roundDelay returns the pause after a round of a fence. Each round costs a write to etcd for every
// gateway. The first pauses are short, because most old statements end within milliseconds.
func roundDelay(round int) time.Duration {
	return retry.Backoff{Min: 10 * time.Millisecond, Max: 3 * time.Second}.Delay(round)
}

// Change says what has changed in one database. Once Require has returned, no gateway starts any
// statement in that database with an older vschema. The fields select the statements and
// transactions that are already running, and for which Require waits.
type Change struct {
	Database string
	// Tables are those whose entries have changed. The views, triggers, routines and cascades that
	// reach them are implied.
	Tables []string
	// AllTables selects every statement in the database, and DDL every DDL statement.
	AllTables, DDL bool
	// Redefined says that Tables are those of a redefinition (see topo.Topo.Redefine). It selects
	// only the running writes whose plans depend on them, because a server makes DDL wait for open
	// transactions by itself. It must be the same in all changes of a fence.
	Redefined bool
	// AllWrites extends Redefined to the running writes that go unchanged to a server.
	AllWrites bool
	// UnknownCode also selects what topov1.Redefinition.UnknownCode holds, in the whole keyspace.
	// Such a redefinition must be open, because newer statements count too. The fence also waits
	// until the servers run no events at all. With Redefined, it means only what Swapping says.
	UnknownCode bool
	// KillsPrograms has the gateways kill the statements that Swapping selects. The fence still
	// waits until they have ended.
	KillsPrograms bool
	// Orphans also waits for the connections that isOrphanSQL selects. Fence.Dial must use the
	// account of administrators.
	Orphans bool `json:",omitempty"`
	// IndexTables are new tables of global indexes of Tables, which exist on all shards.
	IndexTables []string
	// Events also waits until the database's scheduled events have stopped. Agents stop them while
	// a redefinition with AllWrites is open, if the keyspace has a merged binlog.
	Events bool
	// OldShards are serving shards to which an older vschema sent statements, and which no longer
	// have the database, such as the previous home of a compact one.
	OldShards []string
	// OnlyShards, unless it is empty, limits the fence of a redefinition to the shards that have
	// the rows of Tables. No write of those rows can go to another shard.
	OnlyShards []string `json:",omitempty"`
}

// Swapping returns the Change that follows topo.Topo.RecordSwap in a cutover. It selects the older
// calls and compound statements that may use the database, and can cause ErrBusy.
func Swapping(database string) Change {
	return Change{Database: database, Redefined: true, UnknownCode: true}
}

// Between returns the Change of a database from one set of vschemas to another.
func Between(before, after *vschema.Cluster, database string) Change {
	old, next := before.Database(database), after.Database(database)
	if old == nil || next == nil {
		return Change{Database: database, AllTables: old != next}
	}
	c := Change{Database: database, DDL: old.Sharded != next.Sharded}
	c.Tables, c.AllTables = next.ChangedSince(old)
	for _, shard := range old.Shards {
		if !slices.ContainsFunc(next.Shards, func(s vschema.ShardInfo) bool { return s.Name == shard.Name }) {
			c.OldShards = append(c.OldShards, shard.Name)
		}
	}
	return c
}

// Fence runs fences. It is safe for concurrent use.
type Fence struct {
	Topo *topo.Topo
	// Dial opens a connection with the account of gateways or of administrators. See DialAs.
	Dial func(ctx context.Context, primary *topov1.Tablet) (*client.Conn, error)
	// Local is set in a gateway.
	Local *bus.LocalGateway
	// Idle, if set, keeps the connections of Require for the next call.
	Idle *IdleConns
	// Act, if set, runs each action that kills connections. A workflow passes run.Work.Act.
	Act func(ctx context.Context, shard, detail string, do func(context.Context) error) error
}

// DialAs returns a value for Fence.Dial.
func DialAs(login credentials.Login) func(context.Context, *topov1.Tablet) (*client.Conn, error) {
	return func(ctx context.Context, t *topov1.Tablet) (*client.Conn, error) {
		return client.DialReserved(ctx, client.Config{
			Addr: topo.ServerAddr(t), User: login.User, Password: login.On(t).Secret(),
			InitSQL: []string{SessionSQL},
		})
	}
}

// SessionSQL must have run on the connections of Fence.Dial.
const SessionSQL = "SET autocommit = 1, sql_select_limit = 18446744073709551615, sql_big_selects = 1"

// Require makes the servers require the vschemas that the databases have in the topology now. It
// returns when no gateway can run or commit a statement on the changed tables that was planned with
// an older one. The caller stores the vschemas first, and changes tables or rows afterward.
//
// If all gateways are registered and none has such a statement, Require takes one commit on each
// shard and one broadcast. It waits for open transactions that have written the tables, until ctx
// ends. It kills the idle connections of a gateway that is paused or cut off from etcd.
//
// Require can be repeated, and does that itself during a reparent. If a shard is down, it fences
// the others and then fails. Errors are ErrBusy or errcode.FenceIncomplete.
func (f Fence) Require(ctx context.Context, changes ...Change) error {
	err := f.require(ctx, changes)
	deadline := time.Now().Add(reparentTimeout)
	for attempt := 1; errors.Is(err, errReparent) && time.Now().Before(deadline); attempt++ {
		delay := retry.Backoff{Min: 100 * time.Millisecond, Max: time.Second}.Delay(attempt)
		if retry.Sleep(ctx, delay) != nil {
			break
		}
		err = f.require(ctx, changes)
	}
	if err != nil && !errors.Is(err, ErrBusy) {
		var names []string
		for _, c := range changes {
			names = append(names, c.Database)
		}
		// The cause is kept as text, because a server's error is no response to the caller's DDL.
		return errcode.New(errcode.FenceIncomplete, prose.List(names, 3), err.Error())
	}
	return err
}

// errReparent marks the failures that a reparent can cause. Clients must not notice a planned one.
var errReparent = errors.New("a primary may be changing")

func (f Fence) require(ctx context.Context, changes []Change) error {
	request := new(busv1.Fence)
	var databases []*topo.Database
	for _, c := range changes {
		d, err := f.Topo.Database(ctx, c.Database)
		if err != nil {
			return err
		}
		databases = append(databases, d)
		request.Databases = append(request.Databases, &busv1.Fence_Database{
			Name: &d.Name, Generation: &d.Generation, Tables: c.Tables, AllTables: &c.AllTables, Ddl: &c.DDL,
			IndexTables: c.IndexTables, Redefined: &c.Redefined, AllWrites: &c.AllWrites, UnknownCode: &c.UnknownCode,
			KillsPrograms: &c.KillsPrograms,
		})
	}
	servers, err := f.findServers(ctx, changes, databases)
	if err != nil {
		return err
	}
	defer func() {
		for _, s := range servers {
			f.Idle.keep(s)
		}
	}()
	each(ctx, servers, func(ctx context.Context, s *server) error { return s.open(ctx, f) })
	// This is a step of its own, because the commits above can use up a timeout on a busy server.
	each(ctx, servers, func(ctx context.Context, s *server) error { return s.findOld(ctx) })

	isRedefinition := slices.ContainsFunc(changes, func(c Change) bool { return c.Redefined })
	began := time.Now()
	for round := 1; ; round++ {
		request.Uptimes = map[string]*durationpb.Duration{}
		for _, s := range servers {
			if s.err == nil {
				request.Uptimes[s.primary.GetAlias()] = durationpb.New(time.Since(s.startedAt))
			}
		}
		var busy []string
		silent, err := bus.Fence(ctx, f.Topo, f.Local, request, func(gateway string, r *busv1.FenceReply) {
			hasOld := r.GetOldStatements() > 0
			if hasOld {
				busy = append(busy, gateway)
			}
			for _, s := range servers {
				s.old.answer(r.GetConnections()[s.primary.GetAlias()].GetIds(), hasOld, time.Now())
			}
		})
		if err != nil {
			return err
		}
		// The first round can take long because of a silent gateway, so it never gives up.
		hasWaited := round > 1 && time.Since(began) > busyTimeout
		if isRedefinition && hasWaited && len(busy) > 0 {
			return ErrBusy
		}
		killDelay := rejoinDelay
		if len(silent) > 0 {
			killDelay = replyDelay
		}
		each(ctx, servers, func(ctx context.Context, s *server) error { return s.review(ctx, f, killDelay) })

		// A gateway may have connections only to replicas, where no fence looks for them. It relies
		// on being waited for as long as it is registered. A redefinition concerns only writes.
		if isRedefinition || time.Since(began) > replyDelay {
			silent = nil
		}
		reason := describeWait(servers, busy, silent)
		if reason == "" {
			break
		}
		if retry.Sleep(ctx, roundDelay(round)) != nil {
			return fmt.Errorf("%s: %w", reason, context.Cause(ctx))
		}
	}

	if slices.ContainsFunc(changes, func(c Change) bool { return c.Events }) {
		each(ctx, servers, func(ctx context.Context, s *server) error { return s.awaitEvents(ctx) })
	}
	each(ctx, servers, func(ctx context.Context, s *server) error {
		if !s.holdsCode {
			return nil
		}
		return s.awaitAllEvents(ctx)
	})
	// An agent can still replay a transaction whose connection is gone.
	each(ctx, servers, func(ctx context.Context, s *server) error { return s.awaitRedoRecords(ctx) })
	for _, s := range servers {
		if s.mayBeReparented() {
			return fmt.Errorf("%w: %s: %w", errReparent, s.path(), s.err)
		}
		if s.err != nil {
			return fmt.Errorf("%s: %w", s.path(), s.err)
		}
	}
	// A successor may have taken statements on connections that this attempt has not seen.
	now, err := f.findServers(ctx, changes, databases)
	isSame := func(a, b *server) bool { return a.path() == b.path() && a.shard.GetTerm() == b.shard.GetTerm() }
	if err == nil && !slices.EqualFunc(servers, now, isSame) {
		err = fmt.Errorf("%w: a shard has a new primary or no longer serves", errReparent)
	}
	return err
}

// findServers returns the primaries of the serving shards that the changes concern, sorted by path.
func (f Fence) findServers(ctx context.Context, changes []Change, databases []*topo.Database) ([]*server, error) {
	keyspaces := map[string]map[string]*topo.ShardView{}
	byPath := map[string]*server{}
	for i, d := range databases {
		if keyspaces[d.Keyspace] == nil {
			views, err := f.Topo.ReadShards(ctx, d.Keyspace)
			if err != nil {
				return nil, err
			}
			keyspaces[d.Keyspace] = views
		}
		for name, view := range keyspaces[d.Keyspace] {
			isConcerned := d.BelongsOn(name) || slices.Contains(changes[i].OldShards, name)
			if only := changes[i].OnlyShards; len(only) > 0 {
				isConcerned = slices.Contains(only, name)
			}
			// A gateway that learns of a shard's first primary also has the earlier vschemas.
			hasServed := view.Shard.GetServing() && view.Shard.GetTerm() > 0
			if !isConcerned || !hasServed {
				continue
			}
			s := &server{shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]}
			if s.primary == nil {
				s.err = errcode.New(errcode.NoPrimary, s.path())
			}
			s = cmp.Or(byPath[s.path()], s)
			byPath[s.path()] = s
			s.databases = append(s.databases, d)
			s.holdsCode = s.holdsCode || changes[i].UnknownCode && !changes[i].Redefined
			s.awaitsOrphans = s.awaitsOrphans || changes[i].Orphans
			s.changed = append(s.changed, footprint.Named(changes[i].Tables...)...)
			if changes[i].AllTables {
				s.changed = footprint.Everything()
			}
			if len(changes[i].IndexTables) > 0 {
				s.indexed = append(s.indexed, changes[i].Tables...)
			}
		}
	}
	comparePaths := func(a, b *server) int { return cmp.Compare(a.path(), b.path()) }
	return slices.SortedFunc(maps.Values(byPath), comparePaths), nil
}

// each calls step for the servers that have not failed, and stores its errors.
func each(ctx context.Context, servers []*server, step func(context.Context, *server) error) {
	fanout.Do(maxParallelShards, servers, func(_ int, s *server) {
		if s.err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, serverTimeout)
		defer cancel()
		s.err = step(ctx, s)
	})
}

// describeWait returns what the fence is waiting for, or "". busy names the gateways with old
// statements, and silent those that are registered and have not answered.
func describeWait(servers []*server, busy, silent []string) string {
	if len(busy) > 0 {
		return "a statement or a transaction that uses the table is open on gateway " + prose.List(busy, 3)
	}
	if len(silent) > 0 {
		return "gateway " + prose.List(silent, 3) + " does not answer"
	}
	for _, s := range servers {
		switch {
		case s.err != nil:
		case s.altered != "":
			return fmt.Sprintf("DDL on table %s is running on %s", s.altered, s.path())
		case s.remaining > 0:
			return fmt.Sprintf("%s has %s for which no gateway answers", s.path(),
				prose.Count(s.remaining, "connection"))
		}
	}
	return ""
}
