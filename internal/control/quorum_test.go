package control_test

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// quorumStore blocks all reads once lost is set, like etcd without a quorum.
type quorumStore struct {
	topo.Store
	lost atomic.Bool
}

func (q *quorumStore) Get(ctx context.Context, key string) (topo.KV, error) {
	if q.lost.Load() {
		<-ctx.Done()
		return topo.KV{}, ctx.Err()
	}
	return q.Store.Get(ctx, key)
}

func (q *quorumStore) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	if q.lost.Load() {
		<-ctx.Done()
		return nil, 0, ctx.Err()
	}
	return q.Store.List(ctx, prefix)
}

// TestWithoutQuorum checks that the calls operators use during an outage return promptly and name
// the topology as the cause.
func TestWithoutQuorum(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		store := &quorumStore{Store: mem.New()}
		defer store.Close()
		log := slog.New(slog.DiscardHandler)
		tp := topo.New(store).WithLogger(log)
		if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
			t.Fatal(err)
		}
		dialer := discovery.NewDialer(nil)
		defer dialer.Close()
		watch := discovery.NewFleet(tp, dialer, log)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); watch.Run(ctx) }()
		defer func() { cancel(); <-done }()
		runner, err := run.New(run.Config{Topo: tp, Owner: "test", Kinds: []run.Kind{blockingKind{}}, Log: log})
		if err != nil {
			t.Fatal(err)
		}
		h := control.New(control.Parts{
			Topo: tp, Fleet: watch, Agents: dialer, Log: log, Name: "test", Workflows: runner,
		}).Handler()
		<-watch.Listed()
		synctest.Wait() // until the fleet has read the keyspaces too
		store.lost.Store(true)
		for procedure, want := range map[string]string{
			"ClusterService/RunDoctor": "topology_unreachable", "OrchestratorService/GetPolicy": "PLR1701",
			"WorkflowService/ListWorkflows": "PLR1701",
			"KeyspaceService/ListKeyspaces": "PLR1701", "ClusterService/GetStatus": "shop",
		} {
			req := httptest.NewRequest("POST", "http://localhost/pelorus.control.v1."+procedure,
				strings.NewReader("{}"))
			req.Header.Set("Content-Type", "application/json")
			res, began := httptest.NewRecorder(), time.Now()
			h.ServeHTTP(res, req)
			if took := time.Since(began); took > 10*time.Second || !strings.Contains(res.Body.String(), want) {
				t.Errorf("%s: after %v %s; want %s within 10 s", procedure, took, res.Body, want)
			}
		}
	})
}
