// Package mirror is the gateway's part of a rehearsal. It takes samples of clients' statements,
// runs the reads among them on the serving side and on the other side, and counts the outcomes by
// digest.
//
// A client's session only copies a sample into a queue, which drops it if it is full. Control nodes
// start and end rehearsals, and say when the other side has caught up. See
// docs/design/rehearsal.md.
package mirror

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// workers is how many samples of one rehearsal run at once. One more worker does the rechecks.
	workers = 4
	// Connections is how many connections a rehearsal needs to one server.
	Connections = 2 * (workers + 1)
	maxQueued   = 512
	// firstSamples statements of each digest are taken whatever the share, so that a rare one is
	// not missed.
	firstSamples = 3
	// syncTimeout ends a rehearsal whose control nodes are gone.
	syncTimeout = time.Minute
)

// Config connects a Service to its gateway.
type Config struct {
	// Clients is the state of the clients' sessions.
	Clients *session.Shared
	// NewWatcher returns a watcher with pools of its own, and completes its configuration for that.
	NewWatcher func(discovery.Config) *discovery.Watcher
	// NewShared returns the state for mirrors that use targets. shadow may be nil.
	NewShared func(targets *discovery.Watcher, shadow *rewrite.Shadow) *session.Shared
	// Superuser returns the account for the statements of a log.
	Superuser func() (grant.Name, error)
}

// Service implements GatewayRehearsalService. Its calls fail until Run has begun.
type Service struct {
	mu   sync.Mutex
	cfg  Config
	ctx  context.Context // nil unless Run is running
	runs map[string]*run // by name
	wg   sync.WaitGroup
}

// Run lets rehearsals run until ctx is done, and waits for their workers.
func (s *Service) Run(ctx context.Context, cfg Config) {
	s.mu.Lock()
	s.cfg, s.ctx, s.runs = cfg, ctx, map[string]*run{}
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	s.ctx = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// run is one rehearsal on this gateway.
type run struct {
	id string
	// record is the first one that the gateway got. The fields that change are copied below.
	record *rehearsalv1.Rehearsal
	// threshold is the share, scaled so that a random 32-bit number can be compared with it.
	threshold atomic.Uint64
	// taken counts the first samples by a hash of the digest.
	taken [4096]atomic.Uint32
	// mirrors is false once no more samples are wanted. Service.mu guards it.
	mirrors bool

	queue chan *session.Sample
	// active counts the samples that are queued or running.
	active   atomic.Int64
	tally    tally
	suspects suspects

	done   <-chan struct{}
	cancel context.CancelFunc
	expiry *time.Timer
}

// update starts, changes or ends a rehearsal, and returns its run. That is nil if the rehearsal is
// over, or has stopped before the gateway heard of it.
func (s *Service) update(rec *rehearsalv1.Rehearsal) (*run, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the gateway is starting or stopping"))
	}
	defer s.publishTaps()
	r := s.runs[rec.GetName()]
	if r != nil && (r.record.GetId() != rec.GetId() || rec.GetState() == rehearsal.Finished) {
		s.end(r)
		r = nil
	}
	if r == nil && rec.GetState() != rehearsal.Running {
		return nil, nil
	}
	if r == nil {
		r = s.start(rec)
	}
	r.mirrors = rec.GetState() == rehearsal.Running && rec.GetShare() > 0
	r.threshold.Store(uint64(rec.GetShare() * (1 << 32)))
	r.expiry.Reset(syncTimeout)
	return r, nil
}

// start begins a run. The caller must hold s.mu.
func (s *Service) start(rec *rehearsalv1.Rehearsal) *run {
	ctx, cancel := context.WithCancel(s.ctx)
	r := &run{
		id: rand.Text(), record: rec, queue: make(chan *session.Sample, maxQueued), done: ctx.Done(), cancel: cancel,
		suspects: suspects{due: make(chan struct{}, 1), byDigest: map[uint64]int{}},
	}
	r.expiry = time.AfterFunc(syncTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.end(r)
		s.publishTaps()
	})
	s.runs[rec.GetName()] = r
	cfg := s.cfg
	s.wg.Go(func() { r.work(ctx, cfg) })
	return r
}

// end stops a run and forgets it. The caller must hold s.mu.
func (s *Service) end(r *run) {
	r.cancel()
	r.expiry.Stop()
	maps.DeleteFunc(s.runs, func(_ string, other *run) bool { return other == r })
}

// publishTaps shows the clients' sessions the runs that want samples. The caller must hold s.mu.
func (s *Service) publishTaps() {
	var taps []session.Tap
	for _, r := range s.runs {
		if r.mirrors {
			taps = append(taps, r)
		}
	}
	s.cfg.Clients.Taps.Store(&taps)
}

// SyncRehearsal implements the API.
func (s *Service) SyncRehearsal(
	_ context.Context, req *connect.Request[rehearsalv1.SyncRehearsalRequest],
) (*connect.Response[rehearsalv1.SyncRehearsalResponse], error) {
	r, err := s.update(req.Msg.GetRehearsal())
	if err != nil {
		return nil, err
	}
	res := new(rehearsalv1.SyncRehearsalResponse)
	if r != nil {
		res.Run = &r.id
		res.Mark = new(r.suspects.advance(req.Msg.GetReached()[r.id]))
		// This precedes the report, which thus has every sample of a gateway that is not busy.
		res.Busy = new(r.active.Load() > 0)
		res.Report = r.tally.report(req.Msg.GetWithDigests())
	}
	return connect.NewResponse(res), nil
}

// MirrorStatements implements the API.
func (s *Service) MirrorStatements(
	ctx context.Context, req *connect.Request[rehearsalv1.MirrorStatementsRequest],
) (*connect.Response[rehearsalv1.MirrorStatementsResponse], error) {
	r, err := s.update(req.Msg.GetRehearsal())
	if err != nil {
		return nil, err
	}
	ended := errcode.Refused("the rehearsal has ended")
	if r == nil {
		return nil, ended
	}
	account, err := s.cfg.Superuser()
	if err != nil {
		return nil, err
	}
	for _, st := range req.Msg.GetStatements() {
		sample := s.cfg.Clients.NewSample(st.GetSql(), st.GetDatabase(), account)
		if len(sample.SQL) > session.MaxSampleBytes {
			sample.SQL, sample.Obstacle = nil, "the statement is too long"
		}
		r.active.Add(1)
		select {
		case r.queue <- sample:
		case <-r.done:
			return nil, ended
		case <-ctx.Done():
			r.active.Add(-1)
			return nil, ctx.Err()
		}
	}
	return connect.NewResponse(new(rehearsalv1.MirrorStatementsResponse)), nil
}

// Wants implements session.Tap.
func (r *run) Wants(snap *discovery.Snapshot, p *plan.Plan, digest uint64) bool {
	taken := &r.taken[digest%uint64(len(r.taken))]
	isNew := taken.Load() < firstSamples
	isDrawn := uint64(mathrand.Uint32()) < r.threshold.Load()
	if !isNew && !isDrawn || !r.concerns(snap, p) {
		return false
	}
	// This spares the client the copy.
	if len(r.queue) == cap(r.queue) {
		r.tally.dropped.Add(1)
		return false
	}
	if isNew {
		taken.Add(1)
	}
	return true
}

// Offer implements session.Tap.
func (r *run) Offer(sample *session.Sample) {
	r.active.Add(1)
	select {
	case r.queue <- sample:
	default:
		r.active.Add(-1)
		r.tally.dropped.Add(1)
	}
}

// concerns reports whether a plan uses a table that the rehearsal is about. It does not allocate.
func (r *run) concerns(snap *discovery.Snapshot, p *plan.Plan) bool {
	for _, qualified := range p.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		if r.covers(snap, database, table) {
			return true
		}
	}
	return false
}

func (r *run) covers(snap *discovery.Snapshot, database, table string) bool {
	if moved := r.record.GetPlacement(); moved != nil {
		return database == moved.GetDatabase() && moved.GetShadows()[table] != ""
	}
	if only := r.record.GetDatabases(); len(only) > 0 {
		return slices.Contains(only, database)
	}
	ks := snap.KeyspaceOf(database)
	return ks != nil && ks.Name == r.record.GetKeyspace()
}
