// Package discovery collects topology records and tablet status for the control node.
//
// A Fleet keeps a continuously updated in-memory view: it watches every keyspace and streams status
// from every agent. A Refresher reads one shard directly from the topology and the agents, for
// workflows that must not act on cached data. The package never writes to the topology.
package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxStatusBytes limits the size of an agent message. It fits a full status with the largest
	// GTID set that the parser accepts.
	maxStatusBytes = 16 << 20
	// streamIdleTimeout is how long a status stream may be idle before it is closed. Agents report
	// at least every 500 ms.
	streamIdleTimeout = 5 * time.Second
	// minRetryDelay and maxRetryDelay bound the backoff before reconnecting to an agent.
	minRetryDelay = 200 * time.Millisecond
	maxRetryDelay = 5 * time.Second
	// pollTimeout limits a status poll. The status of a slower server arrives through the stream.
	pollTimeout = 500 * time.Millisecond
)

// Dialer creates agent clients that share an HTTP/2 transport. Use NewDialer to create one.
type Dialer struct {
	http *http.Client
	// bulk uses separate connections so that row data does not delay status reports.
	bulk *http.Client
}

// NewDialer creates a Dialer. A nil node means plaintext. Call Close to release its idle
// connections.
func NewDialer(node *transport.Node) *Dialer {
	d := transport.Dialer{Node: node, Role: certs.Tablet, HTTP2: true, Timeout: 2 * time.Second}
	return &Dialer{http: d.Client(), bulk: d.Client()}
}

// Agent returns a client for a tablet's agent. The client connects on first use.
func (d *Dialer) Agent(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	// Reports are small and frequent, so compression would cost more CPU than it saves bandwidth.
	return tabletv1connect.NewTabletServiceClient(d.http, agentURL(t), connect.WithReadMaxBytes(maxStatusBytes),
		connect.WithAcceptCompression("gzip", nil, nil), apierr.Typed(), external.CallOption(t))
}

// LatestStatus returns the status that a tablet's agent last collected. Unlike GetFullStatus, it
// succeeds even if the server hangs.
func (d *Dialer) LatestStatus(ctx context.Context, t *topov1.Tablet) (*tabletv1.FullStatus, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := d.Agent(t).WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		return nil, err
	}
	defer func() {
		cancel() // otherwise Close reads the stream to its end
		_ = stream.Close()
	}()
	if !stream.Receive() {
		return nil, stream.Err()
	}
	return stream.Msg().GetStatus(), nil
}

// Backups returns a backup client for a tablet's agent.
func (d *Dialer) Backups(t *topov1.Tablet) tabletv1connect.BackupServiceClient {
	return tabletv1connect.NewBackupServiceClient(d.http, agentURL(t), apierr.Typed())
}

// Definitions returns a client for the schema definitions of a tablet's agent.
func (d *Dialer) Definitions(t *topov1.Tablet) tabletv1connect.DefinitionServiceClient {
	return tabletv1connect.NewDefinitionServiceClient(d.bulk, agentURL(t), connect.WithReadMaxBytes(256<<20),
		apierr.Typed())
}

// Activity returns a client for the sessions and the load of a tablet's server.
func (d *Dialer) Activity(t *topov1.Tablet) activityv1connect.AgentActivityServiceClient {
	return activityv1connect.NewAgentActivityServiceClient(d.bulk, agentURL(t), connect.WithReadMaxBytes(16<<20),
		apierr.Typed())
}

// Undo returns a client for the transactions in a tablet's binlog.
func (d *Dialer) Undo(t *topov1.Tablet) undov1connect.AgentUndoServiceClient {
	return undov1connect.NewAgentUndoServiceClient(d.bulk, agentURL(t), connect.WithReadMaxBytes(maxChangeBytes),
		connect.WithAcceptCompression("gzip", nil, nil), apierr.Typed())
}

// Trash returns a client for the trash of a tablet's server.
func (d *Dialer) Trash(t *topov1.Tablet) tabletv1connect.AgentTrashServiceClient {
	return tabletv1connect.NewAgentTrashServiceClient(d.bulk, agentURL(t), connect.WithReadMaxBytes(64<<20),
		apierr.Typed())
}

// Changes returns a change feed client for a tablet's agent.
func (d *Dialer) Changes(t *topov1.Tablet) changev1connect.ChangeServiceClient {
	return changev1connect.NewChangeServiceClient(d.bulk, agentURL(t), connect.WithReadMaxBytes(maxChangeBytes),
		connect.WithAcceptCompression("gzip", nil, nil), apierr.Typed())
}

// maxChangeBytes limits the size of a change feed response. It fits the before and after images of
// a 1 GiB row, the largest max_allowed_packet.
const maxChangeBytes = math.MaxInt32

func agentURL(t *topov1.Tablet) string {
	return "http://" + topo.AgentAddr(t)
}

// Close closes connections that are not in use.
func (d *Dialer) Close() {
	d.http.CloseIdleConnections()
	d.bulk.CloseIdleConnections()
}

// Fleet caches the latest records and status of all tablets. Create it with NewFleet and start it
// with Run. The other methods may be called at any time.
type Fleet struct {
	topo   *topo.Topo
	agents Agents
	log    *slog.Logger
	// Notify, if set before Run, is called after a keyspace's records change (with an empty shard)
	// and after a significant status change in a shard. It must not block.
	Notify func(keyspace, shard string)

	mu        sync.Mutex
	keyspaces map[string]*topo.KeyspaceView
	reports   map[string]report
	// names lists the keyspaces. It is nil until they are first read.
	names []string
	// listed is closed once all of them have a view.
	listed     chan struct{}
	listedOnce sync.Once
}

// report is the latest status of one agent.
type report struct {
	status      *tabletv1.FullStatus
	at          time.Time
	unreachable string
	// refused, rejected, since and triedAt describe the reconnection attempts.
	refused, rejected bool
	since, triedAt    time.Time
	positions         positionHistory
	lastWrite         lastWrite
	semiSync          semiSyncStart
}

// NewFleet creates an empty Fleet.
func NewFleet(t *topo.Topo, agents Agents, log *slog.Logger) *Fleet {
	return &Fleet{
		topo: t, agents: agents, log: log,
		keyspaces: make(map[string]*topo.KeyspaceView), reports: make(map[string]report), listed: make(chan struct{}),
	}
}

// Run watches the topology and the agents until ctx is done.
func (f *Fleet) Run(ctx context.Context) {
	var watchers tasks
	defer watchers.stopAll()
	for names := range f.topo.WatchKeyspaces(ctx) {
		watchers.stopOthers(func(name string) bool { return slices.Contains(names, name) })
		for _, name := range names {
			if !watchers.running(name) {
				watchers.start(ctx, name, func(ctx context.Context) { f.watchKeyspace(ctx, name) })
			}
		}
		f.mu.Lock()
		f.names = names
		f.checkListed()
		f.mu.Unlock()
	}
}

// checkListed closes listed once every keyspace has a view. The caller must hold f.mu.
func (f *Fleet) checkListed() {
	if f.names != nil && !slices.ContainsFunc(f.names, func(name string) bool { return f.keyspaces[name] == nil }) {
		f.listedOnce.Do(func() { close(f.listed) })
	}
}

// Listed returns a channel that is closed after all keyspaces have first been read.
func (f *Fleet) Listed() <-chan struct{} { return f.listed }

// watchKeyspace maintains the view of a keyspace and a status stream to each of its tablets.
func (f *Fleet) watchKeyspace(ctx context.Context, name string) {
	var streams tasks
	watched := make(map[string]*topov1.Tablet)
	for view := range f.topo.WatchKeyspace(ctx, name) {
		f.mu.Lock()
		f.forgetSemiSync(f.keyspaces[name]) // the old policy has applied until now
		f.forgetSemiSync(view)
		f.keyspaces[name] = view
		f.checkListed()
		f.mu.Unlock()
		f.notify(name, "")
		streams.stopOthers(func(alias string) bool { return view.Tablets[alias] != nil })
		for alias, t := range view.Tablets {
			if !streams.running(alias) || !sameAgent(t, watched[alias]) {
				watched[alias] = t
				streams.start(ctx, alias, func(ctx context.Context) { f.watchAgent(ctx, t) })
			}
		}
	}
	streams.stopAll()
	f.mu.Lock()
	delete(f.keyspaces, name)
	f.mu.Unlock()
	f.notify(name, "")
}

func (f *Fleet) notify(keyspace, shard string) {
	if f.Notify != nil {
		f.Notify(keyspace, shard)
	}
}

func sameAgent(a, b *topov1.Tablet) bool {
	return a.GetHost() == b.GetHost() && a.GetAgentPort() == b.GetAgentPort()
}

// watchAgent reads an agent's status stream and reconnects with backoff until ctx is done.
func (f *Fleet) watchAgent(ctx context.Context, t *topov1.Tablet) {
	defer f.forget(t.GetAlias())
	backoff := retry.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
	for attempt := 1; ctx.Err() == nil; attempt++ {
		received, err := f.readStream(ctx, t)
		if ctx.Err() != nil {
			return
		}
		f.markUnreachable(t, err)
		if received {
			attempt = 1
		}
		delay := backoff.Delay(attempt)
		_ = retry.Sleep(ctx, delay+rand.N(delay/2)) // jitter spreads out reconnects
	}
}

// readStream reads one status stream until it ends and reports whether it received any message.
func (f *Fleet) readStream(ctx context.Context, t *topov1.Tablet) (received bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(streamIdleTimeout, func() {
		cancel(fmt.Errorf("the agent sent no status for %s", streamIdleTimeout))
	})
	defer idle.Stop()
	stream, err := f.agents.Agent(t).WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		return false, contextCauseOr(ctx, err)
	}
	defer stream.Close()
	for stream.Receive() {
		idle.Reset(streamIdleTimeout)
		received = true
		f.recordStatus(t, stream.Msg().GetStatus())
	}
	if err := stream.Err(); err != nil {
		return received, contextCauseOr(ctx, err)
	}
	return received, errors.New("the agent closed the status stream")
}

// recordStatus stores status as the tablet's latest report.
func (f *Fleet) recordStatus(t *topov1.Tablet, status *tabletv1.FullStatus) {
	f.mu.Lock()
	before := f.reports[t.GetAlias()]
	f.reports[t.GetAlias()] = report{
		status: status, at: time.Now(), positions: before.positions.with(status, time.Now()),
		lastWrite: before.lastWrite.with(status, time.Now()), semiSync: before.semiSync.with(status),
	}
	f.mu.Unlock()
	if before.unreachable != "" || evidence.SignificantChange(before.status, status) {
		f.notify(t.GetKeyspace(), t.GetShard())
	}
}

// Poll fetches an agent's status without waiting for its next report. It blocks for at most
// pollTimeout. The result is discarded if the agent's stream is down or has delivered a newer
// status.
func (f *Fleet) Poll(ctx context.Context, t *topov1.Tablet) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	resp, err := f.agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return // the stream reports reachability
	}
	f.mu.Lock()
	last := f.reports[t.GetAlias()]
	f.mu.Unlock()
	if last.status != nil && last.unreachable == "" &&
		resp.Msg.GetStatus().GetTakenAt().AsTime().After(last.status.GetTakenAt().AsTime()) {
		f.recordStatus(t, resp.Msg.GetStatus())
	}
}

func contextCauseOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

func (f *Fleet) markUnreachable(t *topov1.Tablet, err error) {
	now, refused := time.Now(), errors.Is(err, syscall.ECONNREFUSED)
	f.mu.Lock()
	r := f.reports[t.GetAlias()]
	first := r.unreachable == ""
	changed := first || r.refused != refused || r.rejected != transport.Rejected(err)
	r.triedAt, r.refused, r.unreachable = now, refused, err.Error()
	if first || r.rejected && changed {
		r.since = now
	}
	r.rejected = transport.Rejected(err)
	f.reports[t.GetAlias()] = r
	f.mu.Unlock()
	if first {
		f.log.Warn("agent is unreachable", "tablet", t.GetAlias(), "error", err)
	}
	if changed {
		f.notify(t.GetKeyspace(), t.GetShard())
	}
}

func (f *Fleet) forget(alias string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.reports, alias)
}

// Keyspaces returns the views of all keyspaces by name. The caller owns the map, but the views are
// shared.
func (f *Fleet) Keyspaces() map[string]*topo.KeyspaceView {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.keyspaces)
}

// Shard returns an observation for each tablet of KEYSPACE/SHARD, or nil if the shard does not
// exist.
func (f *Fleet) Shard(path string) (out []evidence.Observation) {
	keyspace, shard, _ := strings.Cut(path, "/")
	if view := f.Keyspaces()[keyspace]; view != nil {
		for _, t := range view.Tablets {
			if t.GetShard() == shard {
				out = append(out, f.Observe(t))
			}
		}
	}
	return out
}

// Observe combines a tablet record with the latest report from its agent.
func (f *Fleet) Observe(t *topov1.Tablet) evidence.Observation {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.reports[t.GetAlias()]
	return evidence.Observation{
		Record: t, Status: r.status, ReceivedAt: r.at, Unreachable: r.unreachable, Refused: r.refused, Since: r.since,
		TriedAt: r.triedAt, Rejected: r.rejected,
	}
}

// Status returns a tablet's current status, or nil if its agent has not reported lately.
func (f *Fleet) Status(t *topov1.Tablet) *tabletv1.FullStatus {
	o := f.Observe(t)
	if o.Stale(time.Now()) {
		return nil
	}
	return o.Status
}
