// Package binlogs runs the merged binlogs of a control node. It writes those of the keyspaces that
// the node owns, serves them to gateways, and implements BinlogService. See
// docs/design/merged-binlog.md.
package binlogs

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// scanInterval is how soon a node notices a change of a keyspace's record or owner.
	scanInterval = 250 * time.Millisecond
	// topoTimeout limits a step that uses etcd, which makes up to topoRequests requests.
	topoTimeout, topoRequests = 5 * time.Second, 6
)

const (
	eventOpened      obs.EventName = "merged_binlog_opened"
	eventInterrupted obs.EventName = "merged_binlog_interrupted"
	eventSuperseded  obs.EventName = "merged_binlog_superseded"
	eventDeleted     obs.EventName = "merged_binlog_deleted"
)

// Config configures a Service.
type Config struct {
	Feed changefeed.Deps
	// Keyspaces returns the latest views, also while etcd is down.
	Keyspaces func() map[string]*topo.KeyspaceView
	// Storage has the default URL of a new log, which may be empty, and the key for all logs.
	Storage storage.Config
	// App is the gateways' server account. Callers prove that they know its password.
	App credentials.Login
	// Name is that of this control node, and Node has its certificate. Node may be nil.
	Name string
	Node *transport.Node
	Log  *slog.Logger
}

// Service implements BinlogService, LogService and WriterService. Its owner must call Run. It is
// safe for concurrent use.
type Service struct {
	cfg   Config
	topo  *topo.Topo
	peers *http.Client
	nodes atomic.Pointer[[]*orchv1.ControlNode]

	mu      sync.Mutex
	writers map[string]*writer // by keyspace
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, topo: cfg.Feed.Movement.Topo, writers: map[string]*writer{},
		peers: transport.Dialer{Node: cfg.Node, Role: certs.Control}.Client(),
	}
}

// ownerKey is the key whose owner writes the log of a keyspace.
func ownerKey(keyspace string) string { return topo.BinlogsRange + keyspace }

// Run writes the logs for whose keys owns returns true, and deletes those that no keyspace has,
// until ctx is done.
func (s *Service) Run(ctx context.Context, owns func(key string) bool) {
	defer s.peers.CloseIdleConnections()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.deleteDisabled(ctx, owns) })
	wg.Go(func() {
		for nodes := range s.topo.WatchNodes(ctx) {
			s.nodes.Store(&nodes)
		}
	})
	scan := time.NewTicker(scanInterval)
	defer scan.Stop()
	for {
		s.updateWriters(ctx, &wg, owns)
		select {
		case <-scan.C:
		case <-ctx.Done():
			return
		}
	}
}

// updateWriters makes the writers follow the keyspaces' records. Losing the ownership stops none,
// because a node also loses it when etcd is down. A writer goes on until its successor has opened
// the log.
func (s *Service) updateWriters(ctx context.Context, wg *sync.WaitGroup, owns func(key string) bool) {
	views := s.cfg.Keyspaces()
	s.mu.Lock()
	defer s.mu.Unlock()
	for keyspace, w := range s.writers {
		if view := views[keyspace]; recordOf(view).GetUuid() == w.uuid {
			w.follow(view)
		} else {
			w.stop()
		}
	}
	for keyspace, view := range views {
		if recordOf(view) == nil || s.writers[keyspace] != nil || !owns(ownerKey(keyspace)) {
			continue
		}
		writing, stop := context.WithCancel(ctx)
		w := newWriter(s, view, stop)
		s.writers[keyspace] = w
		wg.Go(func() {
			defer stop()
			w.run(writing, func() bool { return owns(ownerKey(keyspace)) })
			s.mu.Lock()
			delete(s.writers, keyspace)
			s.mu.Unlock()
			// The log may have been deleted just before this writer stored its last object.
			if ctx.Err() == nil {
				_ = s.register(ctx, keyspace, w.record()) // at worst, that object stays
			}
		})
	}
}

// recordOf returns the log of a keyspace, or nil. view may be nil.
func recordOf(view *topo.KeyspaceView) *topov1.MergedBinlog {
	if view == nil {
		return nil
	}
	return view.Record.GetBinlog()
}

// writerOf returns this node's writer of a log, or nil.
func (s *Service) writerOf(keyspace, uuid string) *writer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.writers[keyspace]; w != nil && w.uuid == uuid {
		return w
	}
	return nil
}

func (s *Service) openRepository(record *topov1.MergedBinlog) (*storage.Repository, error) {
	return storage.Open(storage.Config{URL: record.GetStorageUrl(), KeyFile: s.cfg.Storage.KeyFile})
}
