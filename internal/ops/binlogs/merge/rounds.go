package merge

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A round reads the position of every primary. Once a shard's commits up to there have been
// received, none is missing that was visible when the round began. That needs neither a write nor
// a clock, so an idle shard holds nothing back.

const (
	// roundInterval is the pause after a round. None runs unless a transaction waits for it.
	roundInterval = 50 * time.Millisecond
	// roundTimeout limits the query on one primary.
	roundTimeout = 2 * time.Second
	// maxTargets limits the incomplete rounds of a shard.
	maxTargets = 32
)

// target is the position of one shard in one round.
type target struct {
	round    int64
	began    time.Time
	position gtid.Position
}

// completeRounds notes the rounds whose positions have been received.
func (s *shard) completeRounds() {
	// A failover can lose the position of a round, so a later one can be complete without it.
	for i, t := range slices.Backward(s.targets) {
		if s.received.Contains(t.position).IsTrue() {
			s.completeRound = t.round
			s.completeUntil = t.began
			s.targets = slices.Delete(s.targets, 0, i+1)
			return
		}
	}
}

// primaryConn is the connection of the rounds to one shard.
type primaryConn struct {
	tablet *topov1.Tablet
	conn   *client.Conn // nil until it is needed
}

func (p *primaryConn) close() {
	if p.conn != nil {
		p.conn.Close()
		p.conn = nil
	}
}

func (m *Merger) runRounds(ctx context.Context) {
	conns := map[string]*primaryConn{}
	defer func() {
		for _, p := range conns {
			p.close()
		}
	}()
	for {
		select {
		case <-m.wantsRound:
		case <-ctx.Done():
			return
		}
		m.runRound(ctx, conns)
		select {
		case <-time.After(roundInterval):
		case <-m.hurries:
		case <-ctx.Done():
			return
		}
	}
}

func (m *Merger) runRound(ctx context.Context, conns map[string]*primaryConn) {
	m.mu.Lock()
	m.rounds++
	round := target{round: m.rounds, began: time.Now()}
	m.mu.Unlock()

	// A shard that no longer serves completes no round. Its successors may have commits, and those
	// are read only after its end.
	primaries := servingPrimaries(m.view.Load())
	maps.DeleteFunc(conns, func(shard string, p *primaryConn) bool {
		isReplaced := p.tablet.GetAlias() != primaries[shard].GetAlias()
		if isReplaced {
			p.close()
		}
		return isReplaced
	})
	shards := slices.Collect(maps.Keys(primaries))
	for _, shard := range shards {
		if conns[shard] == nil {
			conns[shard] = &primaryConn{}
		}
		conns[shard].tablet = primaries[shard]
	}
	positions := make([]gtid.Position, len(shards))
	// A shard that fails completes a later round. The status names it meanwhile.
	_ = fanout.Errors(fanout.Shards, shards, func(i int, _ string) (err error) {
		positions[i], err = m.readPosition(ctx, conns[shards[i]])
		return err
	})

	still := servingPrimaries(m.view.Load())
	m.mu.Lock()
	defer m.mu.Unlock()
	for q, s := range m.shards {
		i := slices.Index(shards, q.shard)
		if i < 0 || !positions[i].Known() || still[q.shard].GetAlias() != primaries[q.shard].GetAlias() {
			continue
		}
		round.position = positions[i]
		s.targets = append(s.targets[max(0, len(s.targets)-maxTargets):], round)
		s.completeRounds()
	}
	signal(m.wake)
}

// servingPrimaries returns the primaries by the names of their shards.
func servingPrimaries(view *topo.KeyspaceView) map[string]*topov1.Tablet {
	primaries := map[string]*topov1.Tablet{}
	for name, shard := range view.Shards {
		if tablet := view.Tablets[shard.GetPrimary()]; tablet != nil && shard.GetServing() {
			primaries[name] = tablet
		}
	}
	return primaries
}

// readPosition returns a position that includes all visible commits of a writable primary.
func (m *Merger) readPosition(ctx context.Context, p *primaryConn) (_ gtid.Position, err error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if p.conn == nil {
		if p.conn, err = shards.Dial(ctx, p.tablet, m.cfg.Feed.Movement.Login); err != nil {
			return gtid.Position{}, err
		}
	}
	// MySQL shows a commit just before it adds it to gtid_executed, and lists it as owned until
	// then. So the order of the two variables matters.
	flavor, query := gtid.MySQL, "SELECT @@GLOBAL.gtid_owned, @@GLOBAL.gtid_executed, @@GLOBAL.read_only + 0"
	if p.conn.IsMariaDB() {
		flavor, query = gtid.MariaDB, "SELECT '', @@GLOBAL.gtid_binlog_pos, @@GLOBAL.read_only + 0"
	}
	_, rows, err := p.conn.QueryAll(ctx, query)
	if err != nil {
		p.close()
		return gtid.Position{}, err
	}
	// A fenced server may have a successor with further commits.
	if rows[0][2].String() != "0" {
		return gtid.Position{}, errors.New("the server is read-only")
	}
	owned := ownerSuffix.ReplaceAllString(rows[0][0].String(), "")
	if owned == "" {
		return gtid.Parse(flavor, rows[0][1].String())
	}
	return gtid.Parse(flavor, owned+","+rows[0][1].String())
}

// ownerSuffix matches the thread after each GTID in gtid_owned.
var ownerSuffix = regexp.MustCompile(`#[0-9]+`)

// readClock returns the current stamp.
func (m *Merger) readClock(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	view, err := m.clockKeyspace(ctx)
	if err != nil {
		return 0, err
	}
	primaries := servingPrimaries(view)
	if len(primaries) == 0 {
		return 0, fmt.Errorf("no shard of keyspace %s has a primary", view.Name)
	}
	shard := stamp.ClockShard(slices.Collect(maps.Keys(primaries)))
	conn, err := shards.Dial(ctx, primaries[shard], m.cfg.Feed.Movement.Login)
	if err != nil {
		return 0, fmt.Errorf("connect to the primary of shard %s: %w", shard, err)
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, stamp.ClockSQL)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(rows[0][0].String(), 10, 64)
}

// clockKeyspace returns the keyspace whose clock the gateways follow. It must be called with a
// context that ends.
func (m *Merger) clockKeyspace(ctx context.Context) (*topo.KeyspaceView, error) {
	t := m.cfg.Feed.Movement.Topo
	names, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	logs := map[string]*topov1.MergedBinlog{}
	for _, name := range names {
		record, _, err := t.Keyspace(ctx, name)
		if err != nil {
			return nil, err
		}
		if record.GetBinlog() != nil {
			logs[name] = record.GetBinlog()
		}
	}
	name := stamp.ClockKeyspace(logs)
	if name == "" || name == m.cfg.Keyspace {
		return m.view.Load(), nil
	}
	select {
	case view := <-t.WatchKeyspace(ctx, name):
		if view != nil {
			return view, nil
		}
	case <-ctx.Done():
	}
	return nil, fmt.Errorf("read keyspace %s: %w", name, context.Cause(ctx))
}
