// Package mover runs the streams of rows that leave this tablet's shard, while the tablet reigns: the topology says which there are, and is asked again each time
// that a stream is taken up. What streams into the shard have left there, and nobody knows any more, it removes. It also answers change feeds, from the same reader of the log.
//
// It decides neither what is moved nor when other shards serve. It never writes to the targets of a movement that was stopped: a target refuses
// who has lost its stream, whatever that one believes.
package mover

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"

	"google.golang.org/protobuf/proto"
)

const (
	// lookEvery is the pause between two looks whether the tablet reigns: nothing else tells.
	lookEvery = 250 * time.Millisecond
	// retryFirst and retryMost bound the pause after a failure, hopeless is the one after an error that nothing but a person cures.
	retryFirst, retryMost, hopeless = 50 * time.Millisecond, 5 * time.Second, 30 * time.Second
	// firstReader is the server id of the first stream's reader, far above the numbers of tablets; the others follow.
	firstReader, readers = 4_200_000_000, 90_000_000
)

// Config says for whom a mover works.
type Config struct {
	Keyspace, Shard string
	Topo            *topo.Topo
	// Source opens a session on the tablet's own server as its administrator, who stays connected while applications are cut off.
	Source func(ctx context.Context, initial []string) (*client.Conn, error)
	// Tidy opens one to write there. Its account must be one that a server holds back which is read-only: a reign may end at any moment, and what is written after its last
	// position would be the server's own for ever. MariaDB lets an administrator write.
	Tidy func(ctx context.Context, initial []string) (*client.Conn, error)
	// Login is the account for other shards' servers.
	Login credentials.Login
	// Reigns says whether the tablet is the open primary of its shard now, HandsOver whether its reign was ended by a call and nobody else's has begun: then the rest
	// of what was written here is still to be moved.
	Reigns, HandsOver func() bool
	// Agent is the way to another tablet's agent.
	Agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient
	Log   *slog.Logger
}

// Mover runs streams. Make it with New and let it work with Run.
type Mover struct {
	cfg Config

	// gates says that tables of this shard may be moved, and so closed.
	gates atomic.Bool

	// hub is the one reader of the server's log for all streams and feeds; number counts those who have needed an id for reading it.
	hub    *dump.Hub
	number atomic.Uint32
	// feeds has a place for each change feed that is open.
	feeds chan struct{}

	mu      sync.Mutex
	streams map[string]*stream
	// undone is what change feeds leave out.
	undone []feed.Undone
}

// New makes a mover that runs nothing yet.
func New(cfg Config) *Mover {
	m := &Mover{cfg: cfg, streams: map[string]*stream{}, feeds: make(chan struct{}, mostFeeds)}
	m.hub = feed.NewHub(m.dialSource, m.readerID)
	return m
}

// dialSource opens a session on the tablet's own server for packages of move.
func (m *Mover) dialSource(ctx context.Context) (*client.Conn, error) {
	return m.cfg.Source(ctx, move.Session())
}

// readerID is a server id for one more reader of the log.
func (m *Mover) readerID() uint32 { return firstReader + m.number.Add(1)%readers }

// Run works until ctx ends.
func (m *Mover) Run(ctx context.Context) {
	views := m.cfg.Topo.WatchMovements(ctx)
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { m.tidy(ctx) })
	work.Go(func() { m.finish(ctx) })
	var list []*reshardv1.Movement
	known := false
	for {
		select {
		case v, ok := <-views:
			if !ok {
				<-ctx.Done()
				return
			}
			list, known = v, true
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if known {
			m.arrange(ctx, &work, list)
		}
	}
}

// arrange lets those streams run that are to run, and no others.
func (m *Mover) arrange(ctx context.Context, work *sync.WaitGroup, list []*reshardv1.Movement) {
	m.gates.Store(slices.ContainsFunc(list, func(mv *reshardv1.Movement) bool {
		return move.AcrossKeyspaces(mv) && slices.ContainsFunc(slices.Concat(mv.GetSources(), mv.GetTargets()), m.here)
	}))
	wanted := map[string]*stream{}
	if m.reads() {
		for _, mv := range list {
			source := slices.IndexFunc(mv.GetSources(), m.here)
			if source >= 0 && mv.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
				wanted[move.StreamID(mv, source)] = &stream{Mover: m, movement: mv, source: source}
			}
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, s := range m.streams {
		if wanted[id] == nil || !alike(wanted[id].movement, s.movement) {
			s.stop()
			delete(m.streams, id)
		}
	}
	for id, s := range wanted {
		if m.streams[id] != nil {
			continue
		}
		s.reader = m.readerID()
		running, stop := context.WithCancel(ctx)
		s.stop, m.streams[id] = stop, s
		work.Go(func() { s.run(running) })
	}
}

// alike says whether a stream may go on after a change of what is moved: not if that is another workflow's by now, which has the name of one that was cancelled.
func alike(a, b *reshardv1.Movement) bool {
	moves := func(m *reshardv1.Movement) *reshardv1.Movement {
		return &reshardv1.Movement{Leg: m.Leg, Sources: m.GetSources(), Targets: m.GetTargets(), Tables: m.GetTables(), OnDdl: m.OnDdl}
	}
	return proto.Equal(moves(a), moves(b))
}

// reads says whether this tablet's server is the one to read.
func (m *Mover) reads() bool { return m.cfg.Reigns() || m.cfg.HandsOver() }

// Report says how the streams are.
func (m *Mover) Report() *tabletv1.StreamsStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := &tabletv1.StreamsStatus{}
	for _, s := range m.streams {
		out.List = append(out.List, s.told.report(s.movement))
	}
	slices.SortFunc(out.List, func(a, b *tabletv1.StreamStatus) int { return cmpText(a.GetWorkflow(), b.GetWorkflow()) })
	return out
}

// stream is one stream to all its targets.
type stream struct {
	*Mover
	movement *reshardv1.Movement
	source   int
	reader   uint32
	stop     context.CancelFunc
	// undone is what the stream leaves out, since transactions of the source took it back.
	undone []feed.Undone

	told told
}

// errStopped says that the topology does not want the stream any more.
var errStopped = errors.New("the stream was stopped")

// never are errors that trying again does not cure.
var never = []error{
	copy.ErrAltered, copy.ErrNoKey, copy.ErrNowhere, move.ErrUnlike, feed.ErrPrepared, feed.ErrRolledBack, dump.ErrPurged, dump.ErrDiverged, event.ErrPartial, event.ErrFormat,
}

func neverHeals(err error) bool {
	return slices.ContainsFunc(never, func(e error) bool { return errors.Is(err, e) })
}

// run keeps the stream going until ctx ends.
func (s *stream) run(ctx context.Context) {
	log := s.cfg.Log.With("workflow", s.movement.GetWorkflow(), "leg", s.movement.GetLeg())
	log.Info("stream_begun", "targets", len(s.movement.GetTargets()))
	pause := retryFirst
	for {
		began := time.Now()
		err := s.once(ctx)
		if ctx.Err() != nil {
			log.Info("stream_ended")
			return
		}
		if errors.Is(err, copy.ErrAgain) {
			log.Info("stream_altered_table", obs.Err(err))
			continue
		}
		if undone, ok := errors.AsType[*feed.UndoneError](err); ok {
			s.undone = append(s.undone, undone.Undone...)
		}
		if time.Since(began) > retryMost {
			pause = retryFirst
		}
		if s.told.fails(err) {
			log.LogAttrs(ctx, slog.LevelWarn, "stream_stands_still", slog.Bool("never_heals", neverHeals(err)), obs.Err(err))
		}
		if neverHeals(err) {
			pause = hopeless
		}
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			timer.Stop()
		case <-timer.C:
		}
		pause = min(2*pause, retryMost)
	}
}
