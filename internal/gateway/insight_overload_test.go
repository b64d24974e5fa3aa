package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// queues has a hot row on both gateways, a block from fake crashes, and a fake gateway that hangs.
func (b insightFixture) queues(t *testing.T) {
	const update = "UPDATE sbtest1 SET email = 'secret' WHERE id = 1"
	holder := b.dial(t, "shop")
	mustExec(t, holder, "BEGIN; "+update)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer mustExec(t, holder, "ROLLBACK")
	for range hotrows.Turns + 3 {
		for _, gateway := range []*fixture{b.fixture, b.peer} {
			c := gateway.login(t, "app", "shop")
			clients.Go(func() { succeeds(t, c, update) })
		}
	}

	var strikes []blame.Strike
	for i, server := range []string{"a:1", "b:1"} {
		at := time.Now().Add(time.Duration(i-2) * time.Minute)
		strikes = append(strikes, blame.Strike{
			ID: server, Subject: blame.Subject{User: "app", Database: "shop", Digest: 0xbad}, Values: 1,
			Text: "SELECT fatal(?)", Loss: blame.Loss{Server: server, Opened: at, Sent: at, Lost: at.Add(time.Second)},
		})
	}
	if err := insight.ChangeStrikes(t.Context(), b.topo, strikes, nil); err != nil {
		t.Fatal(err)
	}

	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	addr := silent.Addr().String()
	hung := &bus.Member{
		Topo: b.topo, Log: b.gw.log, Joined: func(uint32) {},
		Describe: func() bus.Gateway { return bus.Gateway{Name: "hung", HTTP: addr, InsightKey: "k"} },
	}
	var member sync.WaitGroup
	t.Cleanup(member.Wait)
	member.Go(func() { hung.Run(t.Context()) })

	var res *controlv1.GetOverloadResponse
	awaitCatalog(t, "the hot row, the block and the hung gateway", func() bool {
		res, _ = b.cluster.Overload(t.Context(), "shop")
		isHung := func(g *controlv1.MissingGateway) bool { return g.GetName() == "hung" }
		hasAllWaiters := len(res.GetHotRows()) == 1 && res.GetHotRows()[0].GetWaiting() == 6
		return hasAllWaiters && len(res.GetProblems()) == 2 &&
			slices.ContainsFunc(res.GetGateways().GetMissing(), isHung)
	})
	// The report has the block as soon as either gateway has it.
	awaitCatalog(t, "the block on this gateway", func() bool { return len(b.gw.crashes.Status()) > 0 })
	scrape, err := http.Get("http://" + b.gw.cfg.HTTP + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer scrape.Body.Close()
	metrics, _ := io.ReadAll(scrape.Body)
	got := fmt.Sprintf("%v\n%s", res, metrics)
	for _, want := range []string{
		"shop.sbtest1", "statement " + digestOf(update) + " of user app", "SELECT fatal(?)", "rule delete crash-",
		"pelorus_gateway_hot_row_waiting 3", `pelorus_gateway_hot_row_wait_seconds{digest="` + digestOf(update),
		`pelorus_gateway_crash_block{digest="0000000000000bad",rule="crash-`,
		`pelorus_gateway_admission_events_total{event="shed",keyspace="shop",shard="-80",tablet="`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("neither the metrics nor the report has %s: %v", want, res)
		}
	}
	if strings.Contains(got, "secret") {
		t.Errorf("a literal is exposed:\n%s", got)
	}
}
