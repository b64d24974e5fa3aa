package mover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/index"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"

	"golang.org/x/sync/errgroup"
)

func cmpText(a, b string) int { return strings.Compare(a, b) }

const (
	// leastSessions and mostSessions bound what sessions says.
	leastSessions, mostSessions = 2, 8
	// othersEvery is the pause between two looks how far other sources are.
	othersEvery = time.Second
)

// sessions is how many read the rows of a copy, and how many write to all targets together, of which each has one at least: one for each two processors.
func sessions() int { return min(max(runtime.GOMAXPROCS(0)/2, leastSessions), mostSessions) }

// once connects, takes the stream up where it was, and goes on until something fails.
func (s *stream) once(ctx context.Context) error {
	source, err := s.dialSource(ctx)
	if err != nil {
		return err
	}
	defer source.Close()
	cfg := copy.Config{
		Dial: s.dialSource, Readers: sessions(), ServerID: s.reader, Hub: s.hub, Undone: s.undone, Into: s.movement.GetTargets()[0].GetDatabase(), Allowed: s.allowed, Told: s.told.goes,
		OnDDL: onDDL[s.movement.GetOnDdl()], Owner: s.movement.GetWorkflow(), Waits: s.told.waitsFor,
		Finish: func(ctx context.Context) error { return s.indexes(ctx, source) },
	}
	pacer := &pacer{stream: s, conn: source}
	if cfg.Pace, cfg.Backlog = pacer.pace, pacer.backlog; s.movement.GetFullSpeed() {
		cfg.Pace, cfg.Backlog = pacer.yield, nil
	}
	defer func() {
		for _, t := range cfg.Targets {
			for _, c := range append(t.Lanes, t.Conn) {
				_ = c.Close() // what was not committed is written again
			}
		}
	}()
	places, err := move.TargetsOf(s.movement, s.source)
	if err != nil {
		return err
	}
	files := true
	for _, i := range places {
		takes, err := s.connect(ctx, &cfg, i, sessions()/len(places))
		if err != nil {
			to := s.movement.GetTargets()[i]
			return fmt.Errorf("the target %s/%s: %w", to.GetKeyspace(), to.GetShard(), err)
		}
		files = files && takes
	}
	described, database := source, s.movement.GetSources()[s.source].GetDatabase()
	if cfg.OnDDL != copy.StopAtDDL {
		described, database = cfg.Targets[0].Conn, cfg.Into
	}
	if cfg.Tables, err = s.tables(ctx, source, described, database); err != nil {
		return err
	}
	for i := range cfg.Tables {
		if files {
			cfg.Tables[i].Table = cfg.Tables[i].Filed()
		}
	}
	err = copy.Run(ctx, cfg)
	if ctx.Err() != nil && cfg.OnDDL == copy.ApplyDDL {
		for _, i := range places {
			s.endIndexes(ctx, s.movement.GetTargets()[i])
		}
	}
	return err
}

// onDDL are the policies; any other one stops.
var onDDL = map[reshardv1.OnDdl]copy.OnDDL{reshardv1.OnDdl_ON_DDL_APPLY: copy.ApplyDDL, reshardv1.OnDdl_ON_DDL_IGNORE: copy.IgnoreDDL}

// connect adds a target of the movement to those of a copy, with its share of so many sessions, and says whether it takes rows as files. The caller closes the sessions, also after an error.
func (s *stream) connect(ctx context.Context, cfg *copy.Config, at, sessions int) (files bool, err error) {
	to := s.movement.GetTargets()[at]
	into, err := move.StreamsInto(s.movement)
	if err != nil {
		return false, err
	}
	grouped := slices.ContainsFunc(s.movement.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetInto() != "" })
	t := copy.Target{Stream: move.StreamID(s.movement, s.source), Unnoted: grouped, Dial: func(ctx context.Context) (*client.Conn, error) { return s.dial(ctx, to) }}
	for _, other := range into[at] {
		if other != s.source {
			t.Others = append(t.Others, move.StreamID(s.movement, other))
		}
	}
	if t.Range, err = vindex.ParseShardName(to.GetShard()); err != nil {
		return false, err
	}
	if t.Conn, err = s.dial(ctx, to); err != nil {
		return false, err
	}
	defer func() { cfg.Targets = append(cfg.Targets, t) }()
	_, takes, err := t.Conn.QueryAll(ctx, "SELECT @@GLOBAL.local_infile")
	if err != nil {
		return false, err
	}
	epoch, err := apply.Newest(ctx, t.Conn, t.Stream)
	if err != nil {
		return false, err
	}
	cfg.Epoch = max(cfg.Epoch, epoch+1)
	for !grouped && 1+len(t.Lanes) < sessions/len(into[at]) { // sessions whose rows count into the same groups would stand in each other's way
		lane, err := s.dial(ctx, to)
		if err != nil {
			return false, err
		}
		t.Lanes = append(t.Lanes, lane)
	}
	return takes[0][0].String() == "1", nil
}

// indexes makes the indexes that were left for later, on all targets at the same time. Where several sources write into a target, the first of them does it for all.
func (s *stream) indexes(ctx context.Context, source *client.Conn) error {
	into, err := move.StreamsInto(s.movement)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	var reading sync.Mutex
	for i, to := range s.movement.GetTargets() {
		if len(to.GetMade()) == 0 || len(into[i]) == 0 || into[i][0] != s.source {
			continue
		}
		g.Go(func() error {
			conn, err := s.dial(ctx, to)
			if err != nil {
				return fmt.Errorf("the target %s/%s: %w", to.GetKeyspace(), to.GetShard(), err)
			}
			defer conn.Close()
			if err := s.others(ctx, conn, into[i][1:]); err != nil {
				return err
			}
			reading.Lock()
			clauses, err := index.Plan(ctx, source, s.movement.GetSources()[s.source].GetDatabase(), conn, to.GetDatabase(), to.GetMade())
			reading.Unlock()
			if err == nil {
				err = index.Build(ctx, s.movement.GetWorkflow(), conn, clauses)
			}
			if ctx.Err() != nil {
				s.endIndexes(ctx, to)
			}
			return err
		})
	}
	return g.Wait()
}

// others waits until a target has all rows of other sources too.
func (s *stream) others(ctx context.Context, target *client.Conn, sources []int) error {
	for _, source := range sources {
		id := move.StreamID(s.movement, source)
		for {
			p, err := copy.ReadProgress(ctx, target, id)
			if err != nil {
				return err
			}
			if p.Copied {
				break
			}
			s.told.waitsFor("the rows of " + s.movement.GetSources()[source].GetShard())
			if err := sleep(ctx, othersEvery); err != nil {
				return err
			}
		}
	}
	s.told.waitsFor("")
	return nil
}

// endIndexes ends what a target would go on with although nobody waits for it any more.
func (s *stream) endIndexes(ctx context.Context, to *reshardv1.MovementEnd) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), retryMost)
	defer cancel()
	conn, err := s.dial(ctx, to)
	if err == nil {
		defer conn.Close()
		err = index.End(ctx, s.movement.GetWorkflow(), conn)
	}
	if err != nil {
		s.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "index_goes_on", slog.String("shard", to.GetKeyspace()+"/"+to.GetShard()), obs.Err(err))
	}
}

// allowed asks the topology itself whether the stream may run: what was stopped was stopped there first, and then taken from whoever had it.
func (s *stream) allowed(ctx context.Context) error {
	now, _, err := s.cfg.Topo.Movement(ctx, s.movement.GetWorkflow())
	switch {
	case errors.Is(err, topo.ErrNotFound):
		return errStopped
	case err != nil:
		return err
	case !alike(now, s.movement) || now.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING || !s.reads():
		return errStopped
	}
	return nil
}

// tables are those that this source has to move. They are described as a server has them in a database. It notes how large they are.
func (s *stream) tables(ctx context.Context, conn, described *client.Conn, in string) ([]copy.Table, error) {
	database := s.movement.GetSources()[s.source].GetDatabase()
	var names []string
	how := map[string]*reshardv1.MovedTable{}
	for _, t := range s.movement.GetTables() {
		if t.GetOnSources() != nil || s.source == 0 {
			names = append(names, t.GetName())
			how[t.GetName()] = t
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	list, err := diff.Tables(ctx, described, in, names)
	if err != nil {
		return nil, err
	}
	sizes, err := diff.Sizes(ctx, conn, database)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(sizes, func(name string, _ uint64) bool { return how[name] == nil })
	s.told.begins(sizes)
	out := make([]copy.Table, 0, len(list))
	for _, t := range list {
		t = t.As(database, "")
		place, err := t.Placed(how[t.Name].GetOnTargets())
		if err != nil {
			return nil, err
		}
		if own := how[t.Name].GetOnSources(); own != nil && len(s.movement.GetSources()) > 1 {
			t = t.Shared(own.GetColumns())
		}
		fixed := slices.Concat(how[t.Name].GetOnSources().GetColumns(), how[t.Name].GetOnTargets().GetColumns())
		out = append(out, copy.Table{Table: t, Place: place, Into: how[t.Name].GetInto(), Fixed: fixed, Whole: how[t.Name].GetOnSources() == nil})
	}
	return out, nil
}

// primary is the tablet that reigns over a shard.
func (s *stream) primary(ctx context.Context, to *reshardv1.MovementEnd) (*topov1.Tablet, error) {
	shard, _, err := s.cfg.Topo.Shard(ctx, to.GetKeyspace(), to.GetShard())
	if err != nil {
		return nil, err
	}
	if shard.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, to.GetKeyspace()+"/"+to.GetShard())
	}
	t, _, err := s.cfg.Topo.Tablet(ctx, to.GetKeyspace(), to.GetShard(), shard.GetPrimary())
	return t, err
}

// dial opens a session on the primary of a shard. One that does not reign refuses what is written.
func (s *stream) dial(ctx context.Context, to *reshardv1.MovementEnd) (*client.Conn, error) {
	t, err := s.primary(ctx, to)
	if err != nil {
		return nil, err
	}
	// A server whose peer's host has vanished must not keep its locks for hours; copy.Run says a word to it before this time is up.
	session := append(apply.Session(), "SET SESSION wait_timeout = 60")
	return client.Dial(ctx, client.Config{
		Addr: net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(t.GetMysqlPort()), 10)), User: s.cfg.Login.User, Password: s.cfg.Login.Password,
		FoundRows: true, LocalFiles: true, InitSQL: session,
	})
}
