package control_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control/node"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestFullEtcd fills a real etcd with a small quota, and follows docs/runbooks/etcd-full.md.
func TestFullEtcd(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const quota, valueBytes = 16 << 20, 256 << 10
	log := slog.New(slog.DiscardHandler)
	topoConfig := embed.DefaultConfig()
	topoConfig.DataDir = filepath.Join(t.TempDir(), "topo")
	topoConfig.ClientPort = servers.FreePort(t)
	topoConfig.PeerPort = servers.FreePort(t)
	topoConfig.QuotaBytes = quota
	member, err := embed.Start(t.Context(), topoConfig, log)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { member.Stop() }()
	store, err := etcd.Open(etcd.Config{Endpoints: []string{topoConfig.Endpoint()}, Prefix: "/filler", Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	cfg := node.DefaultConfig()
	cfg.Listen = fmt.Sprint("127.0.0.1:", servers.FreePort(t))
	cfg.Etcd = []string{topoConfig.Endpoint()}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- node.Run(ctx, cfg, log) }()
	defer func() { cancel(); <-done }()
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	cluster := controlv1connect.NewClusterServiceClient(client, "http://"+cfg.Listen)
	keyspaces := controlv1connect.NewKeyspaceServiceClient(client, "http://"+cfg.Listen)

	awaitFinding := func(code string, want bool) {
		t.Helper()
		await(t, fmt.Sprintf("the finding %s to be %t", code, want), func() bool {
			resp, err := cluster.RunDoctor(t.Context(), connect.NewRequest(new(controlv1.RunDoctorRequest)))
			return err == nil && want == slices.ContainsFunc(resp.Msg.GetFindings(), func(f *controlv1.Finding) bool {
				return f.GetCode() == code
			})
		})
	}
	awaitWrites := func(keyspace string) {
		t.Helper()
		awaitFinding("topology_full", false)
		await(t, "a new keyspace", func() bool {
			_, err := keyspaces.CreateKeyspace(t.Context(),
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: &keyspace, Shards: []string{"0"}}))
			return err == nil
		})
	}
	value := make([]byte, valueBytes)
	rand.Read(value)
	put := func(key string) error {
		_, err := store.Txn(t.Context(), nil, []topo.Op{{Key: key, Value: value}})
		if err != nil && !errors.Is(err, topo.ErrFull) {
			t.Fatal(err)
		}
		return err
	}
	// fill adds records until etcd stays full. After a refusal, a member first tries to make room.
	keys := 0
	fill := func() {
		t.Helper()
		refusals := 0
		await(t, "records to fill the quota", func() bool {
			refusals++
			if put(fmt.Sprint("record", keys)) == nil {
				keys++
				refusals = 0
			}
			return refusals > 150 && int64(keys*valueBytes) > topoConfig.QuotaBytes*85/100
		})
		awaitFinding("topology_full", true)
	}
	awaitWrites("first")

	// The history is compacted long before its hour is over, and no write is refused.
	for written := 0; written < 3*quota; written += valueBytes {
		if err := put("rewritten"); err != nil {
			t.Fatalf("after %d bytes of history: %v", written, err)
		}
		// The member checks its space once a second. Waiting for its compaction could take forever:
		// what was written during the last one counts as records, and postpones the next.
		space, err := store.Space(t.Context())
		if err != nil || space.QuotaBytes != quota {
			t.Fatalf("the space is %+v, %v", space, err)
		}
		if space.UsedBytes >= quota/2 {
			if err := retry.Sleep(t.Context(), time.Second); err != nil {
				t.Fatal(err)
			}
		}
	}

	fill()
	resp, err := client.Get(topoConfig.Endpoint() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	metrics, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	for _, sample := range []string{
		"pelorus_topo_full 1", "etcd_mvcc_db_total_size_in_use_in_bytes ", "etcd_server_quota_backend_bytes ",
	} {
		if err != nil || !strings.Contains(string(metrics), "\n"+sample) {
			t.Errorf("the alerts lack the sample %q: %v", sample, err)
		}
	}

	// Raise the quota.
	member.Stop()
	topoConfig.QuotaBytes = quota * 9 / 8
	if member, err = embed.Start(t.Context(), topoConfig, log); err != nil {
		t.Fatal(err)
	}
	awaitWrites("second")
	awaitFinding("topology_nearly_full", true)

	// Remove records. That also works while etcd is full.
	fill()
	for i := range keys {
		if _, err := store.Txn(t.Context(), nil, []topo.Op{{Key: fmt.Sprint("record", i), Delete: true}}); err != nil {
			t.Fatal(err)
		}
	}
	awaitWrites("third")
	awaitFinding("topology_nearly_full", false)
}
