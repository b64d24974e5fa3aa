package indexes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// killDelay is how long no gateway must have answered for a connection before it is killed. It
	// lets a gateway that is only slow answer a later request.
	killDelay = 15 * time.Second

	processListSQL = "SELECT id, user, command, LEFT(info, 4096) FROM information_schema.processlist"
	redoSQL        = "SELECT DISTINCT txn_id FROM " + flavor.Sidecar + ".redo"
)

// roundDelay returns the pause after a round of a fence. Each round costs a write to etcd for every
// gateway.
func roundDelay(round int) time.Duration {
	return retry.Backoff{Min: 100 * time.Millisecond, Max: 3 * time.Second}.Delay(round)
}

// process is a row of the process list.
type process struct {
	user, command, statement string
}

// oldConnections tracks the connections that a server had after the index tables were created. A
// gateway can write on those without having looked for the tables. It maps the ID of each to the
// time at which a gateway last answered for it, or at which the fence began.
type oldConnections map[uint32]time.Time

func newOldConnections(list map[uint32]process, now time.Time) oldConnections {
	old := oldConnections{}
	for id := range list {
		old[id] = now
	}
	return old
}

// answer records a gateway's reply. If it has no old write left, its connections are safe.
func (old oldConnections) answer(ids []uint32, hasOldWrites bool, now time.Time) {
	for _, id := range ids {
		if _, isOld := old[id]; isOld && hasOldWrites {
			old[id] = now
		} else {
			delete(old, id)
		}
	}
}

// review compares the connections with a new process list. It returns how many may still write
// without the index, and those of them to kill.
func (old oldConnections) review(list map[uint32]process, now time.Time) (remaining int, kill []uint32) {
	for id, answeredAt := range old {
		p, exists := list[id]
		isIdle := p.command == "Sleep"
		isUser := strings.HasPrefix(p.user, flavor.UserAccountPrefix)
		// Inside stored code the list can show the definer, and during a change of user anything.
		// The command of a scheduled event is Connect.
		runsForUser := strings.HasPrefix(p.user, flavor.AccountPrefix) && p.command != "Connect"
		switch {
		case !exists, isIdle && !isUser:
			delete(old, id)
		case isIdle:
			remaining++
			if now.Sub(answeredAt) >= killDelay {
				kill = append(kill, id)
			}
		// A busy connection is not killed, because it may hold the row locks of a transaction that
		// has been decided. The agent resolves that one, and the connection becomes idle.
		case runsForUser, p.command == "Change user":
			remaining++
		}
	}
	return remaining, kill
}

// fencedServer is one primary during a fence.
type fencedServer struct {
	*movement.Primary
	conn *client.Conn
	// startedAt is when the server started, on this node's clock.
	startedAt time.Time
	old       oldConnections
	// remaining is the last result of review. altered is a table on which DDL was then running.
	remaining int
	altered   string
}

// fence returns when no row can be committed any more without its entries in the new index tables.
func (b *build) fence(ctx context.Context, w *run.Work) error {
	facts := w.Facts()
	names, _ := facts.Texts(factCreated)
	tables, _ := facts.Texts(factTables)
	if len(names) == 0 {
		return nil
	}
	keyspace := b.spec.GetKeyspace()
	b.AnnounceIndexTables(ctx, keyspace, names)
	primaries, err := b.ServingPrimaries(ctx, keyspace)
	if err != nil {
		return err
	}
	// A reshard has been reversed since the tables were created. Gateways do not track the writes
	// to a keyspace with one shard, so their answers would prove nothing.
	if len(primaries) < 2 {
		return w.Set(factCreated, nil)
	}
	servers := make([]*fencedServer, len(primaries))
	for i, p := range primaries {
		servers[i] = &fencedServer{Primary: p}
	}
	defer func() {
		for _, s := range servers {
			if s.conn != nil {
				_ = s.conn.Close() // it has no transaction
			}
		}
	}()
	each := func(fn func(s *fencedServer) error) error {
		return cmp.Or(movement.ForEach(ctx, len(servers), func(i int) error {
			return onShard(primaries[i], fn(servers[i]))
		})...)
	}
	if err := each(func(s *fencedServer) error { return s.open(ctx, b.Deps) }); err != nil {
		return err
	}

	for round := 1; ; round++ {
		request := &busv1.FenceIndexes{
			Keyspace: &keyspace, IndexTables: names, Tables: tables, Uptimes: map[string]*durationpb.Duration{},
		}
		for _, s := range servers {
			request.Uptimes[s.Tablet.GetAlias()] = durationpb.New(time.Since(s.startedAt))
		}
		var busy []string
		if err := bus.FenceIndexes(ctx, b.Topo, request, func(gateway string, r *busv1.IndexFence) {
			if r.GetOldWrites() > 0 {
				busy = append(busy, gateway)
			}
			for _, s := range servers {
				s.old.answer(r.GetConnections()[s.Tablet.GetAlias()].GetIds(), r.GetOldWrites() > 0, time.Now())
			}
		}); err != nil {
			return err
		}
		if err := each(func(s *fencedServer) error { return s.review(ctx, w, tables) }); err != nil {
			return err
		}
		reason := describeWait(servers, busy)
		if reason == "" {
			break
		}
		if err := retry.Sleep(ctx, roundDelay(round)); err != nil {
			return fmt.Errorf("%s: %w", reason, context.Cause(ctx))
		}
	}

	// An agent can still replay a transaction whose connection is gone.
	if err := each(func(s *fencedServer) error { return s.awaitRedoRecords(ctx) }); err != nil {
		return err
	}
	// A successor may have taken writes that this attempt has not seen.
	return b.checkPrimaries(ctx, keyspace, primaries)
}

// describeWait returns what the fence is waiting for, or "". busy names the gateways with old
// writes.
func describeWait(servers []*fencedServer, busy []string) string {
	for _, s := range servers {
		switch {
		case s.altered != "":
			return fmt.Sprintf("DDL on table %s is running on %s", s.altered, s.Path())
		case s.remaining > 0 && len(busy) > 0:
			return "a transaction that has written to the table is open on gateway " + prose.List(busy, 3)
		case s.remaining > 0:
			return fmt.Sprintf("%s has %s for which no gateway answers", s.Path(),
				prose.Count(s.remaining, "connection"))
		}
	}
	return ""
}

func (s *fencedServer) open(ctx context.Context, d Deps) (err error) {
	if s.conn, err = movement.Dial(ctx, s.Tablet, d.DBA); err != nil {
		return err
	}
	// A server that is not writable yet may lack the index tables, and admit gateways later.
	if _, err := movement.ExecutedPosition(ctx, s.conn, true); err != nil {
		return err
	}
	uptime, err := readStatus(ctx, s.conn, "Uptime")
	if err != nil {
		return err
	}
	s.startedAt = time.Now().Add(-time.Duration(uptime) * time.Second)
	list, err := s.list(ctx)
	s.old = newOldConnections(list, time.Now())
	return err
}

// list returns the process list by connection ID.
func (s *fencedServer) list(ctx context.Context) (map[uint32]process, error) {
	_, rows, err := s.conn.QueryAll(ctx, processListSQL)
	if err != nil {
		return nil, fmt.Errorf("read the process list: %w", err)
	}
	list := map[uint32]process{}
	for _, row := range rows {
		id, err := strconv.ParseUint(row[0].String(), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("read the process list: %w", err)
		}
		// Clients know only 32 bits of their connection ID.
		list[uint32(id)] = process{user: row[1].String(), command: row[2].String(), statement: row[3].String()}
	}
	return list, nil
}

// review kills the connections that no gateway answers for, and updates remaining and altered.
func (s *fencedServer) review(ctx context.Context, w *run.Work, tables []string) error {
	list, err := s.list(ctx)
	if err != nil {
		return err
	}
	// DDL drops the indexes whose values it changes before it starts. It has not dropped this one,
	// so the scan must see its result.
	s.altered = ""
	for _, p := range list {
		for _, name := range backup.ChangedObjects(p.statement) {
			if slices.ContainsFunc(tables, func(table string) bool { return strings.EqualFold(table, name) }) {
				s.altered = name
			}
		}
	}
	var kill []uint32
	s.remaining, kill = s.old.review(list, time.Now())
	if len(kill) == 0 {
		return nil
	}
	detail := fmt.Sprintf("kill %s for which no gateway answers", prose.Count(len(kill), "connection"))
	return w.Act(ctx, s.Shard.GetName(), detail, func(ctx context.Context) error {
		var errs []error
		for _, id := range kill {
			errs = append(errs, s.conn.KillSession(ctx, uint64(id), true))
		}
		return errors.Join(errs...)
	})
}

// awaitRedoRecords waits until the cross-shard transactions that are committing now are resolved.
func (s *fencedServer) awaitRedoRecords(ctx context.Context) error {
	var awaited map[string]bool
	for round := 1; ; round++ {
		_, rows, err := s.conn.QueryAll(ctx, redoSQL)
		if err != nil {
			return fmt.Errorf("list the redo records: %w", err)
		}
		present := map[string]bool{}
		for _, row := range rows {
			present[row[0].String()] = true
		}
		if round == 1 {
			awaited = present
		}
		maps.DeleteFunc(awaited, func(id string, _ bool) bool { return !present[id] })
		if len(awaited) == 0 {
			return nil
		}
		if err := retry.Sleep(ctx, roundDelay(round)); err != nil {
			return fmt.Errorf("%s unresolved; see `pelorus transaction list`: %w",
				prose.Count(len(awaited), "transaction"), context.Cause(ctx))
		}
	}
}
