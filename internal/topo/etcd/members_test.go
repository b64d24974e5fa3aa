package etcd_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// startMembers starts an in-process etcd cluster with n members.
func startMembers(t *testing.T, n int) []*embed.Etcd {
	t.Helper()
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	configs := make([]*embed.Config, n)
	var cluster []string
	for i := range configs {
		at := func() []url.URL {
			return []url.URL{{Scheme: "http", Host: fmt.Sprintf("127.0.0.1:%d", servers.FreePort(t))}}
		}
		c := embed.NewConfig()
		c.Name, c.Dir = fmt.Sprintf("m%d", i), t.TempDir()
		c.ListenClientUrls, c.ListenPeerUrls = at(), at()
		c.AdvertiseClientUrls, c.AdvertisePeerUrls = c.ListenClientUrls, c.ListenPeerUrls
		c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(etcd.ZapLogger(quiet, slog.LevelError))
		c.UnsafeNoFsync = true
		cluster = append(cluster, c.Name+"="+c.ListenPeerUrls[0].String())
		configs[i] = c
	}
	members := make([]*embed.Etcd, n)
	for i, c := range configs {
		c.InitialCluster = strings.Join(cluster, ",")
		e, err := embed.StartEtcd(c)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(e.Close)
		members[i] = e
	}
	for _, e := range members {
		select {
		case <-e.Server.ReadyNotify():
		case <-time.After(time.Minute):
			t.Fatal("etcd did not become ready")
		}
	}
	return members
}

// hangDisk simulates a hung disk. The member cannot apply committed entries but still responds to
// heartbeats and pings.
func hangDisk(e *embed.Etcd) (resume func()) {
	tx := e.Server.Backend().BatchTx()
	tx.LockOutsideApply()
	return tx.Unlock
}

// put updates a key that has no other writers. After a lost response it reads the key to find out
// whether the write was applied.
func put(ctx context.Context, s *etcd.Store, rev int64, value string) (int64, error) {
	for first := true; ; first = false {
		next, err := s.Txn(ctx, []topo.Cmp{{Key: "n", Revision: rev}}, []topo.Op{{Key: "n", Value: []byte(value)}})
		if err == nil || ctx.Err() != nil {
			return next, err
		}
		if first && errors.Is(err, topo.ErrConflict) {
			return 0, fmt.Errorf("the only writer got a conflict: %w", err)
		}
		kv, readErr := s.Get(ctx, "n")
		switch {
		case readErr != nil && !errors.Is(readErr, topo.ErrNotFound):
			return 0, readErr
		case string(kv.Value) == value:
			return kv.ModRevision, nil
		case kv.ModRevision != rev:
			return 0, fmt.Errorf("the earlier write of %s was applied twice: %w", kv.Value, err)
		}
	}
}

// pausableProxy is a TCP proxy that simulates a suspended process. While paused, it accepts
// connections but forwards nothing.
type pausableProxy struct {
	pause sync.RWMutex
}

// open starts forwarding connections to target and returns the proxy's address.
func (g *pausableProxy) open(t *testing.T, target string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			in, err := ln.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				in.Close()
				continue
			}
			go g.forward(in, out)
			go g.forward(out, in)
		}
	}()
	return ln.Addr().String()
}

func (g *pausableProxy) forward(from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	buf := make([]byte, 16<<10)
	for {
		n, err := from.Read(buf)
		g.pause.RLock()
		_, werr := to.Write(buf[:n])
		g.pause.RUnlock()
		if err != nil || werr != nil {
			return
		}
	}
}

// TestHungMember hangs each of three members in turn, which includes the one that serves the watch.
// Writes and the watch must not stall for long, and each change must be delivered exactly once.
func TestHungMember(t *testing.T) {
	testenv.Require(t, testenv.Full)
	members := startMembers(t, 3)
	var direct, proxied []string
	proxies := make([]pausableProxy, len(members))
	for i, e := range members {
		addr := e.Config().ListenClientUrls[0].Host
		direct, proxied = append(direct, addr), append(proxied, proxies[i].open(t, addr))
	}
	disk := func(i int) func() { return hangDisk(members[i]) }
	process := func(i int) func() { proxies[i].pause.Lock(); return proxies[i].pause.Unlock }
	t.Run("disk", func(t *testing.T) { testHung(t, direct, false, disk) })
	t.Run("process", func(t *testing.T) { testHung(t, proxied, false, process) })
	t.Run("disk, watch only", func(t *testing.T) { testHung(t, direct, true, disk) })
}

// monitorLog forwards a store's log and records whether a member was marked as unresponsive.
type monitorLog struct {
	out          io.Writer
	unresponsive atomic.Bool
}

func (l *monitorLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("etcd member is unresponsive")) {
		l.unresponsive.Store(true)
	}
	return l.out.Write(line)
}

// openStore opens a store with a key prefix unique to the test.
func openStore(t *testing.T, log io.Writer, endpoints []string) *etcd.Store {
	t.Helper()
	s, err := etcd.Open(etcd.Config{
		Endpoints: endpoints, Prefix: "/" + t.Name(), Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// testHung writes and watches while each member hangs in turn. If idle is true, the writes use a
// separate store that excludes the hung member.
func testHung(t *testing.T, endpoints []string, idle bool, hang func(member int) (resume func())) {
	const (
		writes = 30
		// limit bounds the writes and their events while a member hangs.
		limit = time.Minute
	)
	log := &monitorLog{out: t.Output()}
	s := openStore(t, log, endpoints)
	rev, err := put(t.Context(), s, 0, "0")
	if err != nil {
		t.Fatal(err)
	}
	events, err := s.Watch(t.Context(), "n", rev)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	runRound := func(i int) {
		writer := s
		if idle {
			writer = openStore(t, t.Output(), slices.Delete(slices.Clone(endpoints), i, i+1))
		}
		defer hang(i)()
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		began := time.Now()
		for range writes {
			n++
			if rev, err = put(ctx, writer, rev, strconv.Itoa(n)); err != nil {
				t.Fatalf("write %d while member %d hangs: %v", n, i, err)
			}
		}
		for want := n - writes + 1; want <= n; want++ {
			select {
			case batch := <-events:
				if len(batch) != 1 || string(batch[0].KV.Value) != strconv.Itoa(want) {
					t.Fatalf("event %v, want one of write %d", batch, want)
				}
			case <-ctx.Done():
				t.Fatalf("while member %d hangs the watch does not see write %d", i, want)
			}
		}
		t.Logf("member %d hangs: %d writes and their events took %s", i, writes, time.Since(began))
	}
	for i := range endpoints {
		runRound(i)
	}
	// The etcd client alone also abandons a suspended process, but only after 13s.
	if !log.unresponsive.Load() {
		t.Error("the store never marked a hung member as unresponsive")
	}
}
