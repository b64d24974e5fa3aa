package insight

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestHistoryAndHotKeys runs with mutual TLS, where etcd limits what a gateway may write.
func TestHistoryAndHotKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--keyspace=shop", "--replicas=0"}})
			f := fixture{c, t}
			f.run(1, "CREATE TABLE orders (tenant VARCHAR(20), id INT, PRIMARY KEY (tenant, id)) SHARD BY (tenant)")
			f.hotKeys()
			f.history()
		})
	}
}

func (f fixture) run(times int, statement string, args ...any) {
	f.t.Helper()
	db := f.DB("shop")
	defer db.Close()
	for range times {
		if _, err := db.Exec(statement, args...); err != nil {
			f.t.Fatal(err)
		}
	}
}

// hotKeys uses one key on the fast path, in a prepared statement, in a list and in inserted rows.
func (f fixture) hotKeys() {
	f.run(1, "INSERT INTO orders VALUES ('secret', 1), ('secret', 2), ('other', 1)")
	f.run(1, "INSERT INTO orders VALUES ('secret', 3)")
	f.run(10, "SELECT id FROM orders WHERE tenant = 'secret'")
	f.run(20, "UPDATE orders SET id = id WHERE tenant = ? AND id = 0", "secret")
	f.run(3, "SELECT id FROM orders WHERE tenant IN ('secret', 'other')")
	var rows int
	if err := f.DB("shop:-80").QueryRow("SELECT SUM(id = 3) IS TRUE FROM orders").Scan(&rows); err != nil {
		f.t.Fatal(err)
	}
	shard := map[int]string{0: "80-", 1: "-80"}[rows]
	words := func(args ...string) string { return strings.Join(strings.Fields(f.Pelorus(args...)), " ") }
	want := fmt.Sprintf(`SHARE shop.orders tenant "secret" shop/%s 36 90.0%% shop.orders tenant "other"`, shard)
	if got := words("queries", "hot"); !strings.Contains(got, want) {
		f.t.Errorf("queries hot: want %s in %s", want, got)
	}
	access := f.Access()
	got := words("queries", "hot", "--json", "--control-ca", access.Certs.CA(), "--token", access.ViewerToken)
	if strings.Contains(got, "secret") || strings.Contains(got, "value") || !strings.Contains(got, shard) {
		f.t.Errorf("a viewer gets %s", got)
	}
	f.WaitFor("the load of the database", func() error {
		if got := words("queries", "hot", "--database=shop"); !strings.Contains(got, "TOTAL SHARE shop ") {
			return fmt.Errorf("queries hot: %s", got)
		}
		return nil
	})
}

func (f fixture) history() {
	const report = "SELECT COUNT(*) AS report FROM orders"
	store, err := etcd.Open(f.EtcdConfig())
	if err != nil {
		f.t.Fatal(err)
	}
	defer store.Close()
	var digest string
	wantCalls := func(when string, want uint64) {
		f.t.Helper()
		f.WaitFor("the calls "+when, func() error {
			res := new(controlv1.ListDigestsResponse)
			out, err := f.Try("queries", "top", "--since=1d", "--search=report", "--json")
			if err == nil {
				err = protojson.Unmarshal([]byte(out), res)
			}
			if err != nil || len(res.GetDigests()) != 1 || res.GetDigests()[0].GetCalls() < want {
				return fmt.Errorf("queries top: %s, %v", out, err)
			}
			if calls := res.GetDigests()[0].GetCalls(); calls > want {
				f.t.Fatalf("%d calls %s, want %d", calls, when, want)
			}
			digest = res.GetDigests()[0].GetDigest()
			return nil
		})
	}
	f.run(7, report)
	wantCalls("in the gateway", 7)
	f.Pelorus("local", "restart", "gateway-1", "--dir", f.Dir)
	wantCalls("after the gateway's restart", 7)
	f.says("queries show "+digest, report)

	// A crash loses nothing that has been collected.
	f.run(4, report)
	f.WaitFor("the collection", func() error {
		wantCalls("during the collection", 11)
		left, _, err := store.List(f.t.Context(), topo.DigestBacklogsRange)
		if stored := f.storedCalls(store, report); err != nil || len(left) > 0 || stored < 11 {
			return fmt.Errorf("%d backlogs and %d stored calls: %v", len(left), stored, err)
		}
		return nil
	})
	wantCalls("after the collection", 11)
	f.Kill("gateway-1")
	f.WaitFor("status to report the gateway", func() error {
		if out := f.Pelorus("status"); !strings.Contains(out, "down: it has crashed") {
			return errors.New(out)
		}
		return nil
	})
	f.Kill("control-1")
	f.Up()
	if out := f.Pelorus("status"); strings.Contains(out, "has crashed") {
		f.t.Errorf("the restarted gateway is still reported:\n%s", out)
	}
	wantCalls("after the crashes", 11)
	if out := f.Pelorus("queries", "top", "--since=3d", "--until=2d"); strings.Contains(out, digest) {
		f.t.Errorf("an earlier period has the digest:\n%s", out)
	}
}

// storedCalls returns the calls of a statement in the buckets of the history.
func (f fixture) storedCalls(store topo.Store, text string) (calls uint64) {
	kvs, _, err := store.List(f.t.Context(), topo.DigestHistoryRange+"buckets/")
	if err != nil {
		f.t.Fatal(err)
	}
	for _, kv := range kvs {
		summary := new(gatewayv1.Summary)
		if err := topo.Unmarshal(kv.Value, summary); err != nil || strings.Contains(summary.String(), "secret") {
			f.t.Fatalf("%s has %v: %v", kv.Key, summary, err)
		}
		for _, row := range summary.GetRows() {
			if row.GetText() == text {
				calls += row.GetCalls()
			}
		}
	}
	return calls
}
