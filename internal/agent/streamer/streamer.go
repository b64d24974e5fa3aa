// Package streamer runs the row streams that leave this tablet's shard while the tablet is primary.
// It reads the set of streams from the topology and checks the topology again each time a stream
// resumes. It also removes orphaned objects left by streams into the shard, and serves change feeds
// from the same binlog reader.
//
// Workflows decide what to move and when to switch traffic. The streamer cannot write to the
// targets of a stopped movement, because a target rejects writes from a former owner of a stream.
package streamer

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// pollInterval is how often the streamer checks whether the tablet is primary. There is no
	// notification for this.
	pollInterval = 250 * time.Millisecond
	// minRetryDelay and maxRetryDelay bound the backoff after a failure. permanentErrorDelay
	// applies after an error that needs manual intervention.
	minRetryDelay, maxRetryDelay, permanentErrorDelay = 50 * time.Millisecond, 5 * time.Second, 30 * time.Second
	// firstReaderID is the start of the server_id range for binlog readers. It is far above the
	// server IDs of tablets.
	firstReaderID, readerIDCount = 4_200_000_000, 90_000_000
)

// Config configures a Streamer.
type Config struct {
	Keyspace, Shard string
	// Alias is the name of this tablet.
	Alias string
	Topo  *topo.Topo
	// DialSource opens a session on the local server with the admin account, which stays connected
	// when application sessions are killed.
	DialSource func(ctx context.Context, initial []string) (*client.Conn, error)
	// DialCleanup opens a session for writing to the local server. Its account must be subject to
	// read_only, which on MariaDB the admin account is not. The primary term can end at any time,
	// and a write after its final position would be an errant transaction.
	DialCleanup func(ctx context.Context, initial []string) (*client.Conn, error)
	// Login is the stream account of this tablet's shard. The agents of other shards supply their
	// passwords for it. SourceHolder opens the password of an import's source.
	Login, SourceHolder credentials.Login
	// IsPrimary reports whether the tablet is the writable primary of its shard. InPlannedReparent
	// reports whether the tablet was demoted on request and no other tablet has been promoted yet.
	// In that state the rest of its binlog must still be streamed.
	IsPrimary, InPlannedReparent func() bool
	// Acks is passed to the tailers whose output leaves the server.
	Acks *tailer.AckCheck
	// Trusted lists the server accounts that a cutover neither blocks nor kills.
	Trusted []string
	// Imported is set if the server is the source of an import, and lists its databases there. The
	// streamer leaves all else on that server alone.
	Imported []string
	// Sealer encrypts the row values in the errors of streams.
	Sealer rowdata.Sealer
	// Agent returns a client for another tablet's agent.
	Agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient
	Log   *slog.Logger
}

// Streamer runs the outgoing streams of a shard. Create it with New and start it with Run.
type Streamer struct {
	// copyRate is FullStatus.copy_rate.
	copyRate atomic.Pointer[float64]

	cfg Config

	// mayHaveWriteBlocks is true while this shard takes part in a cross-keyspace movement, which
	// can block writes to its tables.
	mayHaveWriteBlocks atomic.Bool
	// blockSearch is used only by cleanupLoop.
	blockSearch blockSearch

	// movements holds the watched records. It is nil at first.
	movements atomic.Pointer[[]*reshardv1.Movement]
	// schemaChanges holds the watched records that include this shard. It is nil at first.
	schemaChanges atomic.Pointer[[]*migrationv1.SchemaChange]

	// hub is the binlog reader shared by all streams and feeds. readerSeq counts the server IDs
	// assigned to readers.
	hub       *dump.Hub
	readerSeq atomic.Uint32
	// passwords has those of the targets.
	passwords passwordCache
	// feedSlots is a semaphore that limits the number of open change feeds.
	feedSlots chan struct{}

	mu      sync.Mutex
	streams map[string]*stream
	// caches holds the partCache of each stream that may run again, by ID.
	caches map[string]*partCache
	// shadows holds the streams of online schema changes, by ID.
	shadows map[string]*shadowStream
	// rolledBack lists the rolled-back events that change feeds skip.
	rolledBack []tailer.RolledBackRange
}

// New creates a Streamer without starting it.
func New(cfg Config) *Streamer {
	m := &Streamer{cfg: cfg, streams: map[string]*stream{}, feedSlots: make(chan struct{}, maxFeeds)}
	m.shadows = map[string]*shadowStream{}
	m.readerSeq.Store(rand.Uint32N(readerIDCount)) // several agents can read one external server
	m.hub = tailer.NewHub(m.dialSource, m.nextReaderID)
	return m
}

// dialSource opens a session on the local server, initialized with move.SessionSQL.
func (m *Streamer) dialSource(ctx context.Context) (*client.Conn, error) {
	return m.cfg.DialSource(ctx, move.SessionSQL())
}

// nextReaderID returns a server_id for a new binlog reader.
func (m *Streamer) nextReaderID() uint32 { return firstReaderID + m.readerSeq.Add(1)%readerIDCount }

// ReaderID returns a server_id for a binlog reader outside this package.
func (m *Streamer) ReaderID() uint32 { return m.nextReaderID() }

// Run runs streams and background cleanup until ctx is done.
func (m *Streamer) Run(ctx context.Context) {
	updates := m.cfg.Topo.WatchMovements(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.cleanupLoop(ctx) })
	if m.cfg.Imported == nil {
		wg.Go(func() { m.indexBuildLoop(ctx) })
		wg.Go(func() { m.schemaChangeLoop(ctx) })
	}
	var list []*reshardv1.Movement
	known := false
	for {
		select {
		case v, ok := <-updates:
			if !ok {
				<-ctx.Done()
				return
			}
			list, known = v, true
			m.movements.Store(&v)
		case <-pollIf(len(list) > 0):
		case <-ctx.Done():
			return
		}
		// Before the first update, an empty list would mean that there are no movements.
		if known {
			m.reconcile(ctx, &wg, list)
		}
	}
}

// pollIf returns a channel that receives at the next poll, or never if there are no records. A poll
// only notices a change of the tablet's role, which matters only for the streams of a record.
func pollIf(hasRecords bool) <-chan time.Time {
	if !hasRecords {
		return nil
	}
	return retry.NextTick(pollInterval)
}

// reconcile starts and stops streams to match the movements in list.
func (m *Streamer) reconcile(ctx context.Context, wg *sync.WaitGroup, list []*reshardv1.Movement) {
	m.mayHaveWriteBlocks.Store(slices.ContainsFunc(list, func(mv *reshardv1.Movement) bool {
		return !move.Reshards(mv) && slices.ContainsFunc(slices.Concat(mv.GetSources(), mv.GetTargets()),
			m.isLocalShard)
	}))
	wanted := map[string]*stream{}
	caches := map[string]*partCache{}
	// Another tablet may change the targets meanwhile, so the caches go too.
	if !m.canStream() {
		list = nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, mv := range list {
		source := slices.IndexFunc(mv.GetSources(), m.isLocalShard)
		if source < 0 {
			continue
		}
		id := move.StreamID(mv, source)
		caches[id] = m.caches[id]
		if caches[id] == nil || caches[id].resumes != mv.GetResumes() {
			caches[id] = &partCache{resumes: mv.GetResumes()}
		}
		if mv.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING && !move.PausesStreams(mv) {
			wanted[id] = &stream{Streamer: m, movement: mv, source: source, cache: caches[id]}
		}
	}
	m.caches = caches
	for id, s := range m.streams {
		next := wanted[id]
		// A poll has the same record as the previous one, and a record can be large.
		isSame := next != nil && (next.movement == s.compared || sameMovement(next.movement, s.movement))
		if !isSame || !s.status.acceptResume(next.movement.GetResumes()) {
			s.stop()
			delete(m.streams, id)
			if next != nil {
				next.builds = s.builds
			} else {
				s.builds.stop()
			}
			continue
		}
		s.compared = next.movement
	}
	for id, s := range wanted {
		if m.streams[id] != nil {
			continue
		}
		s.serverID, s.status.resumes = m.nextReaderID(), s.movement.GetResumes()
		if s.builds == nil {
			s.builds = newIndexBuilds(ctx, wg)
		}
		streamCtx, stop := context.WithCancel(ctx)
		s.stop, m.streams[id] = stop, s
		wg.Go(func() { s.run(streamCtx) })
	}
}

// sameMovement reports whether a stream can keep running after its movement record changed from a
// to b. It cannot if, for example, a new workflow has reused the name of a canceled one.
func sameMovement(a, b *reshardv1.Movement) bool {
	spec := func(m *reshardv1.Movement) *reshardv1.Movement {
		return &reshardv1.Movement{
			Generation: m.Generation, Sources: m.GetSources(), Targets: m.GetTargets(), Tables: m.GetTables(),
			OnDdl: m.OnDdl, Recopies: m.Recopies,
		}
	}
	return proto.Equal(spec(a), spec(b)) && slices.EqualFunc(a.GetDatabases(), b.GetDatabases(), sameTables)
}

// canStream reports whether streams should read from this tablet's server.
func (m *Streamer) canStream() bool { return m.cfg.IsPrimary() || m.cfg.InPlannedReparent() }

// CopyRate returns FullStatus.copy_rate, or nil if it is unknown.
func (m *Streamer) CopyRate() *float64 { return m.copyRate.Load() }

// Report returns the status of all streams.
func (m *Streamer) Report() *tabletv1.StreamsStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := &tabletv1.StreamsStatus{}
	for _, s := range m.streams {
		out.List = append(out.List, s.status.report(s.movement, m.cfg.Sealer))
	}
	for _, s := range m.shadows {
		out.List = append(out.List, s.status.report(s.movement, m.cfg.Sealer))
	}
	slices.SortFunc(out.List, func(a, b *tabletv1.StreamStatus) int {
		return strings.Compare(a.GetWorkflow(), b.GetWorkflow())
	})
	return out
}

// stream sends the rows of one source shard to all of its targets.
type stream struct {
	*Streamer
	movement *reshardv1.Movement
	source   int
	// compared is the last record that reconcile has found equivalent to movement.
	compared *reshardv1.Movement
	cache    *partCache
	builds   *indexBuilds
	serverID uint32
	stop     context.CancelFunc
	// rolledBack lists the events that the stream skips because their source transaction rolled
	// them back.
	rolledBack []tailer.RolledBackRange
	// mixedFlavors is true if the source and the targets run different flavors.
	mixedFlavors bool
	// dialed maps each target shard to the alias of the tablet that the current run connected to.
	dialed sync.Map
	// suspend and skipBinlog are passed to the copier.Recovery of the next run.
	suspend    map[string]string
	skipBinlog string

	status streamStatus
}

// errStopped indicates that the stream is no longer marked as running in the topology.
var errStopped = errors.New("the stream was stopped")

// run runs the stream until ctx is done, restarting it with backoff after errors.
func (s *stream) run(ctx context.Context) {
	log := s.cfg.Log.With("workflow", s.movement.GetWorkflow(), "generation", s.movement.GetGeneration())
	log.Info("stream_started", "targets", len(s.movement.GetTargets()))
	backoff := retry.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
	failures := 0
	for {
		start := time.Now()
		err := s.runUntilReparent(ctx)
		if ctx.Err() != nil {
			log.Info("stream_ended")
			return
		}
		// This is no failure. The run has ended so that the next one loads the new definitions.
		if errors.Is(err, copier.ErrRestart) {
			log.Info("stream_altered_table", obs.Err(err))
			continue
		}
		if s.recoverFrom(err) {
			log.LogAttrs(ctx, slog.LevelWarn, "stream_suspended_tables", obs.Err(err))
			_ = retry.Sleep(ctx, minRetryDelay) // the loop checks ctx
			continue
		}
		if rolledBack, ok := errors.AsType[*tailer.RollbackError](err); ok {
			s.rolledBack = append(s.rolledBack, rolledBack.Ranges...)
		}
		// A run that has lasted this long has made progress, so its error is a new one.
		if time.Since(start) > maxRetryDelay {
			backoff.Min, failures = minRetryDelay, 0
		}
		remedy := s.remedy(err)
		changed, permanent := s.status.setError(err, remedy)
		if permanent { // the operator may alter the targets
			s.cache.parts.Clear()
		}
		if changed {
			log.LogAttrs(ctx, slog.LevelWarn, "stream_stalled", slog.Bool("error_permanent", permanent),
				obs.Err(err))
		}
		failures++
		delay := backoff.Delay(failures)
		// The same event would fail again until an operator changes the workflow.
		if remedy != "" && remedy != move.RemedyFixServer {
			delay = permanentErrorDelay
			backoff.Min = maxRetryDelay // retry slowly until the stream recovers
		}
		_ = retry.Sleep(ctx, delay) // the loop checks ctx
	}
}
