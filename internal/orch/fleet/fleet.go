// Package fleet keeps an eye on all tablets: a view of every keyspace by watches, and a status stream to each agent.
//
// It only observes. What comes in is kept in memory; nothing is written to the topology, and nothing is concluded.
package fleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
)

const (
	// maxReport bounds one message of an agent: a full status with the largest GTID set that is parsed fits.
	maxReport = 16 << 20
	// silence is how long a stream may send nothing before it is given up: agents send at least each 500 ms.
	silence = 5 * time.Second
	// firstPause and lastPause bound the wait before an agent is called again.
	firstPause = 200 * time.Millisecond
	lastPause  = 5 * time.Second
	// askTime bounds a question: a server that takes longer to answer is told of by the stream.
	askTime = 500 * time.Millisecond
)

// Dialer makes clients of agents; they share one HTTP/2 transport. Make it with NewDialer.
type Dialer struct {
	http *http.Client
	// bulk has connections of its own, so that no report waits behind rows.
	bulk *http.Client
}

// NewDialer makes a dialer. Close its idle connections by Close.
func NewDialer() *Dialer { return &Dialer{http: newClient(), bulk: newClient()} }

func newClient() *http.Client {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Client{Transport: &http.Transport{
		Protocols:   protocols,
		DialContext: (&net.Dialer{Timeout: 2 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
		// A peer that went without a word is noticed by a ping that it does not answer.
		HTTP2:           &http.HTTP2Config{SendPingTimeout: 3 * time.Second, PingTimeout: 3 * time.Second},
		IdleConnTimeout: time.Minute,
	}}
}

// Agent returns the client of a tablet's agent; it connects at the first call.
func (d *Dialer) Agent(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	// Reports are small and many: packing them would cost both sides more than it saves the network.
	return tabletv1connect.NewTabletServiceClient(d.http, url(t), connect.WithReadMaxBytes(maxReport), connect.WithAcceptCompression("gzip", nil, nil))
}

// Changes returns the client of the change feeds of a tablet's agent.
func (d *Dialer) Changes(t *topov1.Tablet) changev1connect.ChangeServiceClient {
	return changev1connect.NewChangeServiceClient(d.bulk, url(t), connect.WithReadMaxBytes(maxChanges), connect.WithAcceptCompression("gzip", nil, nil))
}

// maxChanges bounds a response of a change feed, in bytes: a row of the largest max_allowed_packet, 1 GiB, before and after an update.
const maxChanges = math.MaxInt32

func url(t *topov1.Tablet) string {
	return "http://" + net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(t.GetAgentPort()), 10))
}

// Close closes connections that are not in use.
func (d *Dialer) Close() {
	d.http.CloseIdleConnections()
	d.bulk.CloseIdleConnections()
}

// Agents reaches the agent of a tablet.
type Agents interface {
	Agent(tablet *topov1.Tablet) tabletv1connect.TabletServiceClient
}

// Fleet is the newest view of everything. Make it with New, start it with Run; the rest may be called at any time.
type Fleet struct {
	topo   *topo.Topo
	agents Agents
	log    *slog.Logger
	// Notify, if set before Run, is called after a keyspace's records have changed (with an empty shard), and after something was
	// heard of a shard that may matter at once. It must return soon.
	Notify func(keyspace, shard string)

	mu        sync.Mutex
	keyspaces map[string]*topo.KeyspaceView
	reports   map[string]report
	// listed is closed when the keyspaces are known for the first time.
	listed     chan struct{}
	listedOnce sync.Once
}

// report is the newest word of one agent.
type report struct {
	status      *tabletv1.FullStatus
	at          time.Time
	unreachable string
	// refused, since and triedAt are of the attempts to reach it again.
	refused        bool
	since, triedAt time.Time
}

// New makes a fleet that knows nothing yet.
func New(t *topo.Topo, agents Agents, log *slog.Logger) *Fleet {
	return &Fleet{
		topo: t, agents: agents, log: log,
		keyspaces: make(map[string]*topo.KeyspaceView), reports: make(map[string]report), listed: make(chan struct{}),
	}
}

// Run watches until ctx ends.
func (f *Fleet) Run(ctx context.Context) {
	var watchers tasks
	defer watchers.end()
	for names := range f.topo.WatchKeyspaces(ctx) {
		watchers.stopOthers(func(name string) bool { return slices.Contains(names, name) })
		for _, name := range names {
			if !watchers.going(name) {
				watchers.begin(ctx, name, func(ctx context.Context) { f.watchKeyspace(ctx, name) })
			}
		}
		f.listedOnce.Do(func() { close(f.listed) })
	}
}

// Listed is closed when the topology has been read once.
func (f *Fleet) Listed() <-chan struct{} { return f.listed }

// watchKeyspace keeps the view of a keyspace and a stream to each of its tablets.
func (f *Fleet) watchKeyspace(ctx context.Context, name string) {
	var streams tasks
	followed := make(map[string]*topov1.Tablet)
	for view := range f.topo.WatchKeyspace(ctx, name) {
		f.mu.Lock()
		f.keyspaces[name] = view
		f.mu.Unlock()
		f.notify(name, "")
		streams.stopOthers(func(alias string) bool { return view.Tablets[alias] != nil })
		for alias, t := range view.Tablets {
			if !streams.going(alias) || !sameAgent(t, followed[alias]) {
				followed[alias] = t
				streams.begin(ctx, alias, func(ctx context.Context) { f.follow(ctx, t) })
			}
		}
	}
	streams.end()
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

// follow keeps the status stream of one agent up.
func (f *Fleet) follow(ctx context.Context, t *topov1.Tablet) {
	defer f.forget(t.GetAlias())
	pause := firstPause
	for ctx.Err() == nil {
		heard, err := f.listen(ctx, t)
		if ctx.Err() != nil {
			return
		}
		f.unreachable(t, err)
		if heard {
			pause = firstPause
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause + rand.N(pause/2)): // not all agents of a cluster at the same moment
		}
		pause = min(2*pause, lastPause)
	}
}

// listen reads one stream to its end and says whether anything came.
func (f *Fleet) listen(ctx context.Context, t *topov1.Tablet) (heard bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	quiet := time.AfterFunc(silence, func() { cancel(fmt.Errorf("it sent nothing for %s", silence)) })
	defer quiet.Stop()
	stream, err := f.agents.Agent(t).WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		return false, reason(ctx, err)
	}
	defer stream.Close()
	for stream.Receive() {
		quiet.Reset(silence)
		heard = true
		f.hear(t, stream.Msg().GetStatus())
	}
	if err := stream.Err(); err != nil {
		return heard, reason(ctx, err)
	}
	return heard, errors.New("it ended its stream")
}

// hear takes a status as the newest.
func (f *Fleet) hear(t *topov1.Tablet, status *tabletv1.FullStatus) {
	f.mu.Lock()
	before := f.reports[t.GetAlias()]
	f.reports[t.GetAlias()] = report{status: status, at: time.Now()}
	f.mu.Unlock()
	if before.unreachable != "" || evidence.Stirred(before.status, status) {
		f.notify(t.GetKeyspace(), t.GetShard())
	}
}

// Ask has an agent say now how its server is, instead of when it does so by itself, and returns when it has, or has had askTime. It
// changes nothing if the stream of that agent is down, or has brought a newer status meanwhile.
func (f *Fleet) Ask(ctx context.Context, t *topov1.Tablet) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	answer, err := f.agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return // its stream says how it is
	}
	f.mu.Lock()
	last := f.reports[t.GetAlias()]
	f.mu.Unlock()
	if last.status != nil && last.unreachable == "" && answer.Msg.GetStatus().GetTakenAt().AsTime().After(last.status.GetTakenAt().AsTime()) {
		f.hear(t, answer.Msg.GetStatus())
	}
}

func reason(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

func (f *Fleet) unreachable(t *topov1.Tablet, err error) {
	now, refused := time.Now(), errors.Is(err, syscall.ECONNREFUSED)
	f.mu.Lock()
	r := f.reports[t.GetAlias()]
	first := r.unreachable == ""
	changed := first || r.refused != refused
	r.triedAt, r.refused, r.unreachable = now, refused, err.Error()
	if first {
		r.since = now
	}
	f.reports[t.GetAlias()] = r
	f.mu.Unlock()
	if first {
		f.log.Warn("agent cannot be heard", "tablet", t.GetAlias(), "error", err)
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

// Keyspaces returns the views of all keyspaces by name. The map is the caller's, the views are shared.
func (f *Fleet) Keyspaces() map[string]*topo.KeyspaceView {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.keyspaces)
}

// Shard observes the tablets of KEYSPACE/SHARD; none if there is no such shard.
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

// Observe puts the newest report beside a tablet's record.
func (f *Fleet) Observe(t *topov1.Tablet) evidence.Observation {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.reports[t.GetAlias()]
	return evidence.Observation{
		Record: t, Status: r.status, ReceivedAt: r.at, Unreachable: r.unreachable, Refused: r.refused, Since: r.since, TriedAt: r.triedAt,
	}
}
