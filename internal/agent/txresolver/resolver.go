// Package txresolver resolves cross-shard transactions that were abandoned because a gateway or
// server crashed or a connection was lost. It runs in the agent of each shard's primary. It finds
// orphaned redo records and reads their decision from the coordinator's shard, recording an abort
// if there is none. It then ends the transaction if that still waits on the server, and otherwise
// replays it or deletes the record. It also deletes
// decisions that are no longer needed.
//
// Until the coordinator responds, a transaction stays unresolved with its row locks held. A record
// whose replay fails is never deleted automatically. Except during BeforeOpen, writes use
// accounts that a fenced server rejects.
package txresolver

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// ErrNoShard is returned by Shards for a shard that no longer exists.
var ErrNoShard = errors.New("no such shard")

// Shards locates shard primaries.
type Shards interface {
	// Primary returns the HOST:PORT of the primary server of a shard, given as KEYSPACE/SHARD.
	Primary(ctx context.Context, shard string) (addr string, err error)
}

// Timings holds the resolver's intervals and timeouts.
type Timings struct {
	// Poll is the interval between checks for redo records. BusyPoll replaces it while records
	// exist.
	Poll, BusyPoll time.Duration
	// Grace is the age at which the resolver checks whether a record with a live connection is
	// still locked. It covers the time between saving a record and locking it.
	Grace time.Duration
	// KillAfter is the age at which a transaction is taken from a gateway that is still connected.
	KillAfter time.Duration
	// RemoteTimeout bounds one exchange with another shard.
	RemoteTimeout time.Duration
	// OpenTimeout is how long the replays of BeforeOpen may make no progress.
	OpenTimeout time.Duration
	// Collect is the interval between garbage collections of decisions. Commit decisions are
	// eligible after KeepCommit, and abort decisions after KeepAbort.
	Collect, KeepCommit, KeepAbort time.Duration
}

// DefaultTimings returns the production settings.
func DefaultTimings() Timings {
	return Timings{
		Poll: 500 * time.Millisecond, BusyPoll: 100 * time.Millisecond, Grace: 2 * time.Second,
		KillAfter:     30 * time.Second,
		RemoteTimeout: 5 * time.Second, OpenTimeout: 10 * time.Second,
		Collect: 10 * time.Second, KeepCommit: time.Minute, KeepAbort: time.Hour,
	}
}

const (
	// maxHeaders limits the redo records read in one poll.
	maxHeaders = 256
	// maxJobs limits concurrent jobs, each of which uses one connection (max_connections defaults
	// to 151). Up to maxWaiting of them may wait for a coordinator with their locks held. The rest
	// are reserved for jobs that can finish.
	maxJobs, maxWaiting = 120, 100
	// lockWaitSeconds is how long a replay waits for a row lock. The holder may in turn be waiting
	// for the replay's rows.
	lockWaitSeconds = 5
	// localTimeout bounds one statement on the local server, except replayed statements.
	localTimeout = 5 * time.Second
	// replayTimeout bounds one replayed statement, which may change millions of rows. A replay that
	// is cut short can only start again, so the limit is generous.
	replayTimeout = time.Hour
	// commitTimeout bounds the wait for a replay's commit, which may block on a semi-sync ACK. The
	// commit continues on the server after a timeout.
	commitTimeout = 3 * time.Second
)

// Config configures a Resolver.
type Config struct {
	// TLS applies to all connections. It may be nil.
	TLS client.TLSPolicy
	// Network and Addr locate the local server: "unix" and a path, or "tcp" and HOST:PORT.
	Network, Addr string
	// App and Admin are the accounts of the gateways and the agent on the local server. Peer is
	// flavor.ClusterPeerAccount, for the primaries of all shards.
	App, Admin, Peer credentials.Login
	// Sealer lets an admin read why a replay has failed, as in "Duplicate entry".
	Sealer  rowdata.Sealer
	Shards  Shards
	Log     *slog.Logger
	Timings Timings
	// ClockSteps has the jumps of the host's clock, which must not age a row. It may be nil.
	ClockSteps *hostpause.Steps
	// Dir receives the statements of discarded transactions. If it is empty, they are not saved.
	Dir string
	// Registerer registers the metrics. It may be nil.
	Registerer prometheus.Registerer
}

// Resolver resolves transactions on one server. Create it with New and release it with Close.
type Resolver struct {
	cfg     Config
	metrics *metrics
	// base is the parent context of all jobs.
	base   context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	// commits is held for reading while a job commits, and for writing by Stop, so that nothing is
	// committed by the recovery account once a demotion has begun.
	commits sync.RWMutex

	// released is true if no replay of BeforeOpen can exist; see ReleaseLocks.
	released atomic.Bool

	mu      sync.Mutex
	phase   phase
	jobs    map[string]*job
	retries map[string]*retryState
	// takeover is nil unless BeforeOpen has started replays whose end has not been reported.
	takeover *takeover
	// unreachable maps each coordinator shard that failed to respond to the time of the last
	// attempt.
	unreachable map[string]time.Time
	// fullySaved has the transactions with parts whose record a job has read; see noteFullySaved.
	fullySaved map[string]bool

	// local is the polling connection. Only Run uses it.
	local *client.Conn
}

// phase is the server's role as seen by the resolver.
type phase int

const (
	phaseIdle    phase = iota // not the primary: no work is done
	phaseOpening              // fenced primary: only BeforeOpen acts
	phaseOpen                 // writable primary
)

// retryState tracks a transaction that could not be resolved yet.
type retryState struct {
	acceptsDifference bool // see Resolver.Retry
	attempts          int
	next              time.Time
	err               error
	// replayFailed is true if the decision is commit but the replay fails. This requires manual
	// intervention.
	replayFailed bool
}

// New creates an idle resolver. See Start, BeforeOpen and Run.
func New(cfg Config) *Resolver {
	r := &Resolver{
		cfg: cfg, jobs: map[string]*job{}, retries: map[string]*retryState{}, unreachable: map[string]time.Time{},
		fullySaved: map[string]bool{}, metrics: newMetrics(cfg.Registerer),
	}
	r.base, r.cancel = context.WithCancel(client.WithTLSPolicy(context.Background(), cfg.TLS))
	return r
}

// Close cancels all jobs and waits for them. Unresolved transactions are left for the next
// resolver.
func (r *Resolver) Close() {
	r.cancel()
	r.wg.Wait()
}

// Start enables recovery. Call it when the server is its shard's writable primary.
func (r *Resolver) Start() {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The rows may have their times from another primary, or from before a restart of the host.
	if r.phase != phaseOpen {
		r.cfg.ClockSteps.Doubt()
	}
	r.phase = phaseOpen
	r.dropTakeover()
}

// dropTakeover ends the wait for replays, but not their jobs. The caller must hold r.mu.
func (r *Resolver) dropTakeover() {
	if r.takeover != nil {
		r.takeover.cancel()
		r.takeover = nil
	}
}

// Stop disables recovery at the end of a primary term. It waits up to commitTimeout for running
// commits. After it returns no job commits. Transactions keep their row locks until the server is
// fenced, or until ReleaseLocks.
func (r *Resolver) Stop() {
	r.commits.Lock()
	defer r.commits.Unlock()
	r.cancelJobs(phaseIdle)
}

// cancelJobs switches to the next phase, cancels all jobs and returns them.
func (r *Resolver) cancelJobs(next phase) []*job {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.phase = next
	r.dropTakeover()
	jobs := make([]*job, 0, len(r.jobs))
	for _, j := range r.jobs {
		j.cancel()
		jobs = append(jobs, j)
	}
	clear(r.retries)
	return jobs
}

func (r *Resolver) isOpen() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.phase == phaseOpen
}

// State summarizes the resolver for status reports.
type State struct {
	// Working counts the transactions that are being resolved or are waiting for their coordinator
	// with their locks held.
	Working int
	// Failing counts the committed transactions whose replay fails here; Error is the newest
	// reason.
	Failing int
	Error   string
}

// State returns the current state.
func (r *Resolver) State() State {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := State{Working: len(r.jobs)}
	for _, t := range r.retries {
		if t.replayFailed {
			s.Failing++
		}
		// A failed replay needs an operator, so its error takes precedence.
		if t.err != nil && (t.replayFailed || s.Error == "") {
			s.Error = t.err.Error()
		}
	}
	return s
}

// Run polls for abandoned transactions while the server is the writable primary, until ctx is done.
func (r *Resolver) Run(ctx context.Context) {
	defer r.dropLocal()
	timer := time.NewTimer(r.cfg.Timings.Poll)
	defer timer.Stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.gcLoop(ctx) })
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		next := r.cfg.Timings.Poll
		if r.isOpen() {
			n, err := r.poll(ctx)
			if n > 0 {
				next = r.cfg.Timings.BusyPoll
			}
			if (err != nil) != failing && ctx.Err() == nil {
				failing = err != nil
				r.cfg.Log.Warn("health of cross-shard transaction recovery changed", "failing", failing, "error", err)
			}
		} else {
			r.dropLocal()
		}
		timer.Reset(retry.UntilTick(next))
	}
}

// poll reads the redo records once and starts jobs for them. It returns the number of records.
func (r *Resolver) poll(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	heads, err := r.listHeaders(ctx)
	if waiting := r.awaitedShards(); err == nil && len(heads) == maxHeaders && len(waiting) > 0 {
		var others []header // records crowded out by those of unreachable coordinators
		others, err = r.listHeaders(ctx, waiting...)
		heads = append(heads, others...)
	}
	if err != nil || len(heads) == 0 {
		r.pruneRetries(heads)
		return 0, err
	}
	alive, err := r.liveSessions(ctx, heads)
	if err == nil {
		err = r.readHolds(ctx, heads)
	}
	if err != nil {
		return len(heads), err
	}
	r.pruneRetries(heads)
	for _, h := range heads {
		if h.mayBeAbandoned(alive[h.connID], r.cfg.Timings) {
			r.startJob(h, nil)
		}
	}
	return len(heads), nil
}

// pruneRetries drops the retry state of transactions whose records no longer exist.
func (r *Resolver) pruneRetries(heads []header) {
	if len(heads) >= maxHeaders {
		return // the list is incomplete
	}
	present := make(map[string]bool, len(heads))
	for _, h := range heads {
		present[h.txnID] = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.retries {
		if !present[id] {
			delete(r.retries, id)
		}
	}
	r.metrics.state(len(r.jobs), len(r.retries))
}
