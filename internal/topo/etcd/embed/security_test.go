package embed_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return cond(), nil }) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

func openAs(t *testing.T, node *transport.Node, endpoints ...string) *topo.Topo {
	s, err := etcd.Open(etcd.Config{Endpoints: endpoints, Node: node, Logger: quiet})
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return topo.New(s)
}

func second[T any](_ T, err error) error { return err }

func tablet(uid uint32, shard, host string) *topov1.Tablet {
	return &topov1.Tablet{
		Alias: new(topo.Alias("z", uid)), Cell: new("z"), Uid: &uid, Keyspace: new("k"), Shard: &shard, Host: &host,
	}
}

func TestWritesAreAuthorized(t *testing.T) {
	ctx, cfg, ca := t.Context(), config(t), certstest.NewCA(t)
	dir := certstest.Issue(t, ca, "127.0.0.1")
	cfg.Security.CertsDir = string(dir)
	defer start(t, cfg).Stop()
	as := func(host string, r certs.Role) *topo.Topo {
		return openAs(t, certstest.Node(t, certstest.Issue(t, ca, host), r), cfg.Endpoint())
	}
	control, owner, other, gateway := as("c", certs.Control), as("a", certs.Tablet), as("b", certs.Tablet),
		as("a", certs.Gateway)
	put := func(s *topo.Topo, key, value string) error {
		return second(s.Txn(ctx, nil, []topo.Op{{Key: key, Value: []byte(value)}}))
	}
	shard, err := proto.Marshal(&topov1.Shard{Primary: new("z-1"), Term: new(uint64(1))})
	must(t, err)
	must(t, put(control, topo.ShardKey("k", "0"), string(shard)))
	must(t, second(owner.RegisterTablet(ctx, tablet(1, "-80", "a"), false)))
	must(t, second(owner.RegisterTablet(ctx, tablet(1, "0", "a"), false)))
	held, err := owner.Grant(ctx, time.Hour)
	must(t, err)
	spare, err := other.Grant(ctx, time.Hour)
	must(t, err)
	lease := &topov1.Lease{Alias: new("z-1"), Term: new(uint64(1))}
	must(t, owner.AcquireLease(ctx, "k", "0", lease, held))
	must(t, second(owner.KeepAlive(ctx, held)))
	must(t, put(gateway, "users/ann", "x"))
	announce := func(s *topo.Topo, name string, id topo.LeaseID) error {
		return second(s.Txn(ctx, nil, []topo.Op{{Key: topo.SchemaVersionsRange + name, Lease: id}}))
	}
	announced, err := owner.Grant(ctx, time.Hour)
	must(t, err)
	must(t, announce(owner, "k/z-1", announced))
	must(t, announce(owner, "k/z-1/7", announced))
	must(t, second(owner.KeepAlive(ctx, announced)))
	movement := &reshardv1.Movement{
		Workflow: new("k.w"), PendingCleanups: []*reshardv1.PendingCleanup{
			{Keyspace: new("k"), Shard: new("0")}, {Keyspace: new("k"), Shard: new("-")},
		},
	}
	revision, err := control.PutMovement(ctx, movement, 0)
	must(t, err)
	movement.Tables = []*reshardv1.MovedTable{{Name: new("secret")}}
	denied := map[string]error{
		"user by agent":      put(owner, "users/eve", "x"),
		"vschema by agent":   put(owner, topo.VSchemaKey("k", "k"), "x"),
		"tablet by gateway":  second(gateway.RegisterTablet(ctx, tablet(2, "0", "a"), false)),
		"tablet elsewhere":   second(other.RegisterTablet(ctx, tablet(2, "0", "a"), false)),
		"takeover":           second(other.RegisterTablet(ctx, tablet(1, "0", "b"), false)),
		"takeover with move": second(other.RegisterTablet(ctx, tablet(1, "80-", "b"), false)),
		"deletion":           other.DeleteTablet(ctx, "z-1"),
		"acquisition":        other.AcquireLease(ctx, "k", "0", lease, spare),
		"renewal":            second(other.KeepAlive(ctx, held)),
		"revocation":         gateway.Revoke(ctx, held),
		"attachment": second(gateway.Txn(ctx, nil,
			[]topo.Op{{Key: topo.BusPrefix + "x", Lease: held}})),
		"movement":              second(owner.PutMovement(ctx, movement, revision)),
		"movement deletion":     owner.DeleteMovement(ctx, "k.w", revision),
		"suspension by gateway": put(gateway, lineage.StateKey, `{"phase":"lost"}`),
		"import":                put(owner, lineage.StateKey, `{"phase":"imported"}`),
		"read by operator":      second(as("a", certs.Operator).Get(ctx, "users/ann")),
	}
	denied["another tablet's schema"] = announce(other, "k/z-1", spare)
	denied["another keyspace's schema"] = announce(owner, "other/z-1", announced)
	denied["schema by gateway"] = announce(gateway, "k/z-1", spare)
	denied["schema without a lease"] = announce(owner, "k/z-1", 0)
	for _, key := range []string{
		topo.ShardKey("k", "0"), topo.KeyspaceKey("k"), "routing_rules", "orchestrator_policy", "workflows/open/k.w",
		topo.QueryRulesRange, topo.ClusterVersionKey, "_meta/finalizing",
		"bus/without-a-lease", "locks/x", "nodes/x", "lease_blocks/k/0/1", "tablets/z-1", "_meta/copies/z-1", "new",
		"losses/k",
	} {
		denied["agent "+key], denied["gateway "+key] = put(owner, key, "x"), put(gateway, key, "x")
	}
	maps.Copy(denied, rawRequests(t, dir, cfg.Endpoint()))
	for name, err := range denied {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := denied["gateway workflows/open/k.w"]; !strings.Contains(fmt.Sprint(err), "--restrict-gateways") {
		t.Errorf("a denied journal record does not name the likely cause: %v", err)
	}
	if _, err := owner.PutMovement(ctx, movement, revision-1); !errors.Is(err, topo.ErrConflict) {
		t.Errorf("an outdated write gives %v", err)
	}
	must(t, owner.RemovePendingCleanup(ctx, "k.w", "k", "0"))
	must(t, owner.RemovePendingCleanup(ctx, "k.w", "k", "-"))
	must(t, owner.Revoke(ctx, held))
	if _, err := openAs(t, nil, fmt.Sprint("127.0.0.1:", cfg.ClientPort)).Get(ctx,
		"users/ann"); status.Code(err) != codes.Unauthenticated {
		t.Errorf("an anonymous read gives %v", err)
	}
}

// rawRequests uses a gateway's certificate with etcd's own client.
func rawRequests(t *testing.T, dir certs.Dir, endpoint string) map[string]error {
	pair, err := tls.LoadX509KeyPair(dir.Cert(certs.Gateway), dir.Key(certs.Gateway))
	must(t, err)
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{endpoint}, Logger: zap.NewNop(),
		TLS: &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true},
	})
	must(t, err)
	defer c.Close()
	ctx, write := t.Context(), clientv3.OpPut("/pelorus/routing_rules", "x")
	must(t, second(c.Get(ctx, "/pelorus/routing_rules")))
	return map[string]error{
		"put":    second(c.Do(ctx, write)),
		"else":   second(c.Txn(ctx).Else(write).Commit()),
		"nested": second(c.Txn(ctx).Then(clientv3.OpTxn(nil, []clientv3.Op{write}, nil)).Commit()),
		"range": second(
			c.Txn(ctx).Then(clientv3.OpDelete("/pelorus/bus/", clientv3.WithFromKey())).Commit()),
		"other prefix": second(c.Txn(ctx).Then(clientv3.OpPut("/other/users/x", "x")).Commit()),
		"member":       second(c.MemberAdd(ctx, []string{"https://evil:1"})),
	}
}

func TestThreeMembersRotateTheirCA(t *testing.T) {
	testenv.Require(t, testenv.Full)
	ca := certstest.NewCA(t)
	dir := certstest.Issue(t, ca, "127.0.0.1")
	configs := []embed.Config{config(t), config(t), config(t)}
	var members, endpoints []string
	for i, cfg := range configs {
		members = append(members, fmt.Sprintf("m%d=127.0.0.1:%d", i, cfg.PeerPort))
		endpoints = append(endpoints, fmt.Sprint("https://127.0.0.1:", cfg.ClientPort))
	}
	var starts readyCounter
	run := func(i int) (stop func()) {
		cfg := configs[i]
		cfg.Name, cfg.Members, cfg.Security.CertsDir = fmt.Sprint("m", i), members, string(dir)
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() {
			err := embed.Run(ctx, cfg, slog.New(slog.NewTextHandler(&starts, nil)))
			if ctx.Err() == nil {
				t.Errorf("member %d: %v", i, err)
			}
		})
		stop = func() { cancel(); wg.Wait() }
		t.Cleanup(stop)
		return stop
	}
	stops := []func(){run(0), run(1), run(2)}
	store := openAs(t, certstest.Node(t, dir, certs.Gateway), endpoints...)
	writeUntil := func(n int32) {
		eventually(t, fmt.Sprint("members have started ", n, " times"), func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := store.Txn(ctx, nil, []topo.Op{{Key: "users/a"}})
			if err != nil {
				t.Log(err)
			}
			return err == nil && starts.Load() >= n
		})
	}
	writeUntil(3)
	for node, want := range map[*transport.Node]int{
		nil: 401, certstest.Node(t, dir, certs.Control): 401, certstest.Node(t, dir, certs.Topo): 200,
	} {
		resp, err := transport.Dialer{Node: node, Role: certs.Topo}.Client().Get(
			fmt.Sprintf("http://127.0.0.1:%d/members", configs[0].PeerPort))
		must(t, err)
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("the peer port answers %d, want %d", resp.StatusCode, want)
		}
	}
	must(t, ca.AddCA(dir))
	writeUntil(6)
	must(t, ca.SwitchCA(0, dir))
	stops[0]()
	run(0) // it becomes ready only if the others trust its new certificate
	writeUntil(7)
	must(t, ca.RetireCA(dir))
	writeUntil(10)
	stops[1]()
	writeUntil(10)
}

// readyCounter is a log that counts how often a member became ready.
type readyCounter struct{ atomic.Int32 }

func (c *readyCounter) Write(line []byte) (int, error) {
	c.Add(int32(bytes.Count(line, []byte("topology store ready"))))
	return len(line), nil
}
