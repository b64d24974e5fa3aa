package embed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	etcdtransport "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/support"
)

// reopenStagger separates the times at which the members reopen etcd after the CAs have changed.
const reopenStagger = 5 * time.Second

var errNewCAs = errors.New("the trusted CAs have changed")

// Run runs the member until ctx ends or etcd fails.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	for {
		node, err := Start(ctx, cfg, log)
		if err == nil {
			log.InfoContext(ctx, "topology store ready", "endpoint", cfg.Endpoint(), "data_dir", cfg.DataDir)
			select {
			case <-ctx.Done():
			case err = <-node.failed:
			case <-node.etcd.Server.StopNotify():
				err = errors.New("topo: etcd stopped unexpectedly")
			}
			node.Stop()
		}
		if !errors.Is(err, errNewCAs) {
			return err
		}
		log.InfoContext(ctx, "reopening etcd so that it trusts the new CAs")
	}
}

// Node is a running etcd member.
type Node struct {
	cfg       Config
	etcd      *embed.Etcd
	transport *transport.Node
	audit     *audit.Log
	failed    chan error
	// clients and peers end the tasks that run before and while etcd shuts down.
	clients, peers []func()
}

// Start starts the member and waits until it is ready, which needs a majority of the members.
func Start(ctx context.Context, cfg Config, log *slog.Logger) (_ *Node, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	n, names := &Node{cfg: cfg, failed: make(chan error, 1)}, []string(nil)
	if len(cfg.Members) > 0 {
		names = []string{certs.PeerName, cfg.peerHost()}
	} else {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, readyTimeout)
		defer cancel()
	}
	if n.transport, err = transport.Open(cfg.Security, certs.Topo, log, names...); err != nil {
		return nil, fmt.Errorf("topo: %w", err)
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("topo: create the data directory: %w", err)
	}
	if n.audit, err = audit.Open(cfg.AuditLog, log); err != nil {
		return nil, fmt.Errorf("topo: %w", err)
	}
	if err := n.start(ctx, log); err != nil {
		n.Stop()
		return nil, fmt.Errorf("topo: start etcd on %s: %w", cfg.Endpoint(), err)
	}
	return n, nil
}

func (n *Node) start(ctx context.Context, log *slog.Logger) error {
	// Listen first: a second process would wait forever for the lock on the data.
	ln, err := net.Listen("tcp", n.cfg.addr(n.cfg.ClientPort))
	if err != nil {
		return err
	}
	n.peers = append(n.peers, func() { ln.Close() })
	trusted := n.transport.TrustedCAs()
	etcdConfig := n.cfg.etcd(log)
	if n.cfg.Join && !wal.Exist(datadir.ToWALDir(etcdConfig.Dir)) {
		if err := n.awaitReadmission(ctx, log); err != nil {
			return err
		}
	}
	if n.etcd, err = embed.StartEtcd(etcdConfig); err != nil {
		return err
	}
	if len(n.cfg.Members) > 0 {
		if err := n.servePeers(); err != nil {
			return err
		}
		n.clients = append(n.clients, n.run(func(ctx context.Context) error { return n.awaitNewCAs(ctx, trusted) }))
		log.InfoContext(ctx, "waiting for a majority of the etcd members", "members", n.cfg.Members)
	}
	select {
	case <-n.etcd.Server.ReadyNotify():
	case err := <-n.failed:
		return err
	case <-n.etcd.Server.StopNotify():
		return errors.New("etcd stopped unexpectedly")
	case <-ctx.Done():
		return ctx.Err()
	}
	keeper := &spaceKeeper{server: n.etcd.Server, log: log}
	n.clients = append(n.clients, n.run(keeper.run))
	if err := n.checkOrigin(ctx, datadir.ToMemberDir(etcdConfig.Dir), log); err != nil {
		return err
	}
	n.serveClients(ln, keeper, log)
	return nil
}

// run starts a task whose error ends the member. The returned function stops the task.
func (n *Node) run(task func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		err := task(ctx)
		if ctx.Err() == nil {
			select {
			case n.failed <- err:
			default:
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

// awaitNewCAs returns errNewCAs when it is this member's turn to reopen etcd, which reads the CAs
// for its outgoing peer connections only once.
func (n *Node) awaitNewCAs(ctx context.Context, trusted []byte) error {
	var due time.Time
	return retry.Poll(ctx, reload.Interval, func() (bool, error) {
		switch {
		case bytes.Equal(trusted, n.transport.TrustedCAs()):
		case due.IsZero():
			due = time.Now().Add(time.Duration(n.cfg.index()) * reopenStagger)
		case time.Now().After(due) && n.transport.Report().ReloadError == "":
			return false, errNewCAs
		}
		return false, nil
	})
}

// servePeers opens the peer port. With certificates it admits only role topo, in every mode.
func (n *Node) servePeers() error {
	server, want := n.etcd.Server, n.cfg.url(n.cfg.peerAddr())
	if m := server.Cluster().Member(server.MemberID()); m != nil && !slices.Contains(m.PeerURLs, want.String()) {
		return fmt.Errorf(
			"the data in %s belongs to the member at %v, not %s; use an empty directory and `pelorus cluster topo "+
				"import`",
			n.cfg.DataDir, m.PeerURLs, &want)
	}
	ln, err := etcdtransport.NewTimeoutListener(n.cfg.addr(n.cfg.PeerPort), "http", nil, rafthttp.ConnReadTimeout,
		rafthttp.ConnWriteTimeout)
	if err != nil {
		return err
	}
	raft := etcdhttp.NewPeerHandler(n.etcd.GetLogger(), server)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		member := n.transport.Mode() == transport.Off || transport.PeerOf(r.Context()).Identity.Role == certs.Topo
		if !member || n.transport.CheckHeaders(r) != nil {
			// A member takes status 403 to mean that it was removed, and exits.
			w.Header().Set("Connection", "close")
			http.Error(w, "a topo certificate is required", http.StatusUnauthorized)
			return
		}
		if r.Method == http.MethodPost && r.URL.Path == readmitPath {
			n.serveReadmission(w, r)
			return
		}
		raft.ServeHTTP(w, r)
	})
	n.peers = append(n.peers, n.run(func(ctx context.Context) error { return n.transport.Serve(ctx, ln, handler, 0) }))
	return nil
}

func (n *Node) serveClients(ln net.Listener, keeper *spaceKeeper, log *slog.Logger) {
	e := &enforcer{cfg: n.cfg, server: n.etcd.Server, audit: n.audit, holders: map[int64]certs.Identity{}}
	calls := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "pelorus_topo_call_seconds",
		Help:    "Duration of unary etcd calls in seconds, by procedure and gRPC status code.",
		Buckets: []float64{0.001, 0.01, 0.1, 1, 10},
	}, []string{"procedure", "code"})
	measured := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
		began := time.Now()
		resp, err := e.unary(ctx, req, info, h)
		calls.WithLabelValues(info.FullMethod, status.Code(err).String()).Observe(time.Since(began).Seconds())
		return resp, err
	}
	rpc := v3rpc.Server(n.etcd.Server, nil, measured, grpc.ChainStreamInterceptor(e.stream))
	own := prometheus.NewRegistry()
	own.MustRegister(calls, obs.BuildInfo("topo")) // etcd registers the Go and process metrics
	own.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pelorus_topo_full", Help: "1 while etcd refuses writes because this member has reached its quota.",
	}, func() float64 {
		if keeper.isFull() {
			return 1
		}
		return 0
	}))
	n.transport.Register(own)
	mux := http.NewServeMux()
	mux.Handle("/", rpc)
	etcdhttp.HandleHealth(n.etcd.GetLogger(), mux, n.etcd.Server)
	metrics := prometheus.Gatherers{prometheus.DefaultGatherer, own}
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.Handle("GET /diagnostics", support.Reporter{Log: log, Metrics: metrics})
	mux.Handle("GET /security", n.transport.ReportHandler())
	handler := access.NewGuard(n.transport, access.TopoRules(), nil, n.audit).Wrap(mux)
	n.clients = append(n.clients,
		n.run(func(ctx context.Context) error { return n.transport.Serve(ctx, ln, handler, 0) }), rpc.Stop)
}

// Stop shuts down the member and waits for it to finish. Clients are disconnected, so the outcome
// of in-flight writes is unknown.
func (n *Node) Stop() {
	for _, stop := range n.clients {
		stop()
	}
	if n.etcd != nil {
		n.etcd.Close() // a leader first transfers its leadership
	}
	for _, stop := range n.peers {
		stop()
	}
	n.audit.Close()
}
