package embed_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
)

func TestMembersRejoinWithoutTheirData(t *testing.T) {
	testenv.Require(t, testenv.Full)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	ca := certstest.NewCA(t)
	dir := certstest.Issue(t, ca, "localhost")
	configs := []embed.Config{config(t), config(t), config(t)}
	var members []string
	for i, cfg := range configs {
		members = append(members, fmt.Sprintf("m%d=localhost:%d", i, cfg.PeerPort))
	}
	nodes := make([]*embed.Node, len(configs))
	var group errgroup.Group
	for i := range configs {
		cfg := &configs[i]
		cfg.Name = fmt.Sprint("m", i)
		cfg.Host = "localhost"
		cfg.Members = members
		cfg.Security.CertsDir = string(dir)
		group.Go(func() (err error) {
			nodes[i], err = embed.Start(ctx, *cfg, quiet)
			return err
		})
	}
	must(t, group.Wait())
	store := openAs(t, certstest.Node(t, dir, certs.Control), configs[0].Endpoint())
	eventually(t, "a key is written", func() bool {
		return second(store.Txn(ctx, nil, []topo.Op{{Key: "users/a"}})) == nil
	})

	stranger := transport.Dialer{Node: certstest.Node(t, certstest.Issue(t, ca, "other"), certs.Topo), Role: certs.Topo}
	resp, err := stranger.Client().Post(fmt.Sprintf("http://localhost:%d/pelorus/readmit?member=localhost:%d",
		configs[0].PeerPort, configs[1].PeerPort), "", nil)
	must(t, err)
	resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("a request to replace the member of another host got status %d", resp.StatusCode)
	}

	for i, cfg := range configs {
		nodes[i].Stop()
		cfg.DataDir = t.TempDir()
		cfg.Join = true
		node, err := embed.Start(ctx, cfg, quiet)
		must(t, err)
		defer node.Stop()
	}
	eventually(t, "the new members return the key", func() bool { return second(store.Get(ctx, "users/a")) == nil })
}
