package keeper

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// memberVariable makes the test binary run as an etcd member. Its value holds the name, data
// directory, client URL, peer URL and initial cluster.
const memberVariable = "PELORUS_TEST_MEMBER"

func TestMain(m *testing.M) {
	if words := strings.Fields(os.Getenv(memberVariable)); len(words) == 5 {
		if err := runMember(words[0], words[1], words[2], words[3], words[4]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// runMember runs an etcd member. It prints a line when it is ready and returns when stdin is
// closed.
func runMember(name, dir, clients, peers, cluster string) error {
	c := embed.NewConfig()
	c.Name, c.Dir, c.InitialCluster, c.UnsafeNoFsync = name, dir, cluster, true
	for text, to := range map[string][]*[]url.URL{
		clients: {&c.ListenClientUrls, &c.AdvertiseClientUrls}, peers: {&c.ListenPeerUrls, &c.AdvertisePeerUrls},
	} {
		u, err := url.Parse(text)
		if err != nil {
			return err
		}
		*to[0], *to[1] = []url.URL{*u}, []url.URL{*u}
	}
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(etcd.ZapLogger(slog.New(slog.NewTextHandler(os.Stderr, nil)),
		slog.LevelError))
	e, err := embed.StartEtcd(c)
	if err != nil {
		return err
	}
	select {
	case <-e.Server.ReadyNotify():
		fmt.Println("ready")
	case err := <-e.Err():
		return err
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// member is a member of etcd in a process of its own.
type member struct {
	endpoint string
	process  *os.Process
	client   *clientv3.Client
}

func startMembers(t *testing.T, n int) []member {
	t.Helper()
	members := make([]member, n)
	peers, cluster := make([]string, n), make([]string, n)
	for i := range members {
		members[i].endpoint = fmt.Sprintf("http://127.0.0.1:%d", servers.FreePort(t))
		peers[i] = fmt.Sprintf("http://127.0.0.1:%d", servers.FreePort(t))
		cluster[i] = fmt.Sprintf("m%d=%s", i, peers[i])
	}
	exe, err := os.Executable()
	must(t, err)
	var ready []*bufio.Reader
	for i := range members {
		m := &members[i]
		cmd := exec.Command(exe)
		cmd.Env = append(os.Environ(), fmt.Sprintf("%s=m%d %s %s %s %s",
			memberVariable, i, t.TempDir(), m.endpoint, peers[i], strings.Join(cluster, ",")))
		cmd.Stderr = t.Output()
		in, err := cmd.StdinPipe()
		must(t, err)
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		t.Cleanup(func() { in.Close(); _ = cmd.Wait() }) // one of them is killed
		client, err := clientv3.New(clientv3.Config{
			Endpoints: []string{m.endpoint}, Logger: etcd.ZapLogger(slog.New(slog.DiscardHandler), slog.LevelError),
		})
		must(t, err)
		t.Cleanup(func() { client.Close() })
		m.process, m.client, ready = cmd.Process, client, append(ready, bufio.NewReader(out))
	}
	for _, r := range ready {
		_, err := r.ReadString('\n')
		must(t, err)
	}
	return members
}

// leader waits for an etcd leader, and returns its index and the IDs of all members.
func leader(ctx context.Context, t *testing.T, members []member) (lead int, ids []uint64) {
	t.Helper()
	for {
		lead, ids = -1, nil
		for i, m := range members {
			s, err := m.client.Status(ctx, m.endpoint)
			must(t, err)
			ids = append(ids, s.Header.MemberId)
			if s.Leader == s.Header.MemberId {
				lead = i
			}
		}
		if lead >= 0 {
			return lead, ids
		}
		wait(10 * time.Millisecond)
	}
}

// renewals is a topology store that reports the start time of each successful lease renewal.
type renewals struct {
	topo.Store
	began chan time.Time
}

func (r renewals) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	began := time.Now()
	left, err := r.Store.KeepAlive(ctx, id)
	if err == nil {
		r.began <- began
	}
	return left, err
}

// waitSince waits for a renewal that started after the given time.
func (r renewals) waitSince(ctx context.Context, t *testing.T, moment time.Time) {
	t.Helper()
	for {
		select {
		case began := <-r.began:
			if began.After(moment) {
				return
			}
		case <-ctx.Done():
			t.Fatal("the lease is not renewed any more")
		}
	}
}

// TestLeaseSurvivesEtcdLeaderChange moves the etcd leader several times and then kills it. The
// primary must keep the same lease throughout, and its server must not be fenced.
func TestLeaseSurvivesEtcdLeaderChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	members := startMembers(t, 3)
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.endpoint)
	}
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	store, err := etcd.Open(etcd.Config{Endpoints: endpoints, Logger: log})
	must(t, err)
	defer store.Close()
	renewed := renewals{Store: store, began: make(chan time.Time, 1000)}
	tp := topo.New(renewed)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
	must(t,
		tp.CreateShard(ctx, &topov1.Shard{
			Keyspace: new("shop"), Name: new("-80"), Term: proto.Uint64(1),
			Primary: new("zone1-1"),
		}))

	k := New(Config{
		// On a busy machine this test may pause for longer than the default lease TTL.
		Alias: "zone1-1", Keyspace: "shop", Shard: "-80", Lease: 2 * leadership.LeaseTTL, Topo: tp,
		Changed: func() {}, Log: log,
		Fence: func(_ context.Context, _ uint64, why string) { t.Errorf("fenced: %s", why) },
		RequestGrant: func(context.Context, string, uint64) (*tabletv1.ConfirmLeadershipResponse, error) {
			return &tabletv1.ConfirmLeadershipResponse{ConfirmedFor: durationpb.New(leadership.GrantTTL)}, nil
		},
	})
	done := make(chan struct{})
	go func() { k.Run(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	k.SetPeers([]string{"zone1-2", "zone1-3"})
	k.Campaign(1, false)
	must(t, k.Await(ctx, 1))
	_, taken, err := tp.Lease(ctx, "shop", "-80")
	must(t, err)
	same := func(after string) {
		t.Helper()
		if _, rev, err := tp.Lease(ctx, "shop", "-80"); err != nil || rev != taken {
			t.Fatalf("after %s the lease is of revision %d, was of %d: %v", after, rev, taken, err)
		}
	}

	for range 4 {
		lead, ids := leader(ctx, t, members)
		_, err := members[lead].client.MoveLeader(ctx, ids[(lead+1)%len(ids)])
		must(t, err)
		moved := time.Now()
		renewed.waitSince(ctx, t, moved)
		t.Logf("leadership moved from member %d; the lease was renewed within %s", lead, time.Since(moved))
		same("a change of leader")
	}

	lead, _ := leader(ctx, t, members)
	must(t, members[lead].process.Kill())
	killed := time.Now()
	leader(ctx, t, slices.Delete(members, lead, lead+1))
	elected := time.Now()
	renewed.waitSince(ctx, t, elected)
	t.Logf("killed leader %d; a new leader was elected after %s, and the lease was renewed after %s",
		lead, elected.Sub(killed), time.Since(killed))
	same("the death of a leader")
}
