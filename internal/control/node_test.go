package control_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/control/node"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestConfigValidate(t *testing.T) {
	if err := node.DefaultConfig().Validate(); err != nil {
		t.Fatalf("the default is invalid: %v", err)
	}
	for name, change := range map[string]func(*node.Config){
		"no port":    func(c *node.Config) { c.Listen = "localhost" },
		"no etcd":    func(c *node.Config) { c.Etcd = nil },
		"bad prefix": func(c *node.Config) { c.Prefix = "pelorus" },
	} {
		cfg := node.DefaultConfig()
		change(&cfg)
		if cfg.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// TestRun runs a node against a real etcd and restarts etcd. The status must stay available during
// the outage, and the node must recover afterward.
func TestRun(t *testing.T) {
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	store := embed.DefaultConfig()
	store.DataDir, store.ClientPort, store.PeerPort = filepath.Join(t.TempDir(), "topo"), servers.FreePort(t),
		servers.FreePort(t)
	member, err := embed.Start(t.Context(), store, log)
	if err != nil {
		t.Fatal(err)
	}
	cfg := node.DefaultConfig()
	cfg.Listen = net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
	cfg.Etcd = []string{store.Endpoint()}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- node.Run(ctx, cfg, log) }()

	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	url := "http://" + cfg.Listen
	healthy := func() bool {
		resp, err := client.Get(url + "/healthz")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	}
	await(t, "readiness", healthy)
	keyspaces := controlv1connect.NewKeyspaceServiceClient(client, url)
	cluster := controlv1connect.NewClusterServiceClient(client, url)
	call(t, keyspaces.CreateKeyspace, &controlv1.CreateKeyspaceRequest{
		Name: new("shop"), Shards: []string{"0"},
	})
	seen := func() int { return len(call(t, cluster.GetStatus, &controlv1.GetStatusRequest{}).GetKeyspaces()) }
	await(t, "the keyspace in the status", func() bool { return seen() == 1 })

	member.Stop()
	await(t, "the node to report unhealthy", func() bool { return !healthy() })
	if seen() != 1 {
		t.Error("the status is unavailable while etcd is down")
	}
	if member, err = embed.Start(t.Context(), store, log); err != nil {
		t.Fatal(err)
	}
	defer member.Stop()
	await(t, "the node to recover", healthy)
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestRunRejectsShortToken(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("short\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := node.DefaultConfig()
	cfg.TokenFile = file
	if err := node.Run(t.Context(), cfg, slog.New(slog.DiscardHandler)); err == nil {
		t.Error("a token of five bytes was accepted")
	}
}
