package oltp

import (
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestLastName(t *testing.T) {
	// These are the examples of clause 4.3.2.3.
	for n, want := range map[int]string{371: "PRICALLYOUGHT", 40: "BARPRESBAR"} {
		if got := lastName(n); got != want {
			t.Errorf("lastName(%d) = %s, want %s", n, got, want)
		}
	}
}

// TestNURand checks that the distribution stays in range and skewed at every size. A uniform one
// would give the most frequent tenth of the items little more than a tenth of the draws.
func TestNURand(t *testing.T) {
	rng := testenv.Rand(t)
	for _, divisor := range []int{1, 10, MaxDivisor} {
		w := NewTPCC(1, divisor)
		counts, draws := make([]int, w.items), 10*w.items
		for range draws {
			counts[w.nuRand(rng, itemMask, itemOffset, 1, w.items)-1]++
		}
		slices.Sort(counts)
		frequent := 0
		for _, n := range counts[w.items*9/10:] {
			frequent += n
		}
		if share := float64(frequent) / float64(draws); math.Abs(share-0.6) > 0.2 {
			t.Errorf("divisor %d: the most frequent tenth of the items has %.2f of the draws", divisor, share)
		}
	}
}

func TestRemoteWarehouse(t *testing.T) {
	term := &terminal{TPCC: NewTPCC(3, MaxDivisor), rng: testenv.Rand(t), home: 2}
	seen := map[int]bool{}
	for range 100 {
		seen[term.remote()] = true
	}
	if len(seen) != 2 || !seen[1] || !seen[3] {
		t.Errorf("the remote warehouses of warehouse 2 are %v, want 1 and 3", seen)
	}
}

func TestVSchemaIsValid(t *testing.T) {
	v := NewVSchema()
	for _, w := range []Workload{NewTPCC(1, 1), NewORM("a_", 1, 1, false), NewORM("b_", 1, 1, true)} {
		w.Declare(v, "shop")
	}
	document, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	inputs := map[string]vschema.Input{"shop": {JSON: string(document)}}
	if _, problems := vschema.NewCluster(inputs, "", 1); len(problems) > 0 {
		t.Errorf("%s: %v", document, problems)
	}
}

// TestChecks runs both workloads on a server, and then shows that each check can fail.
func TestChecks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) { testChecks(t, s.Socket) })
}

func testChecks(t *testing.T, socket string) {
	const clients = 4
	ctx := t.Context()
	var conns []*client.Conn
	for range clients {
		c, err := client.Dial(ctx, client.Config{
			Network: "unix", Addr: socket, User: "root",
			InitSQL: []string{"CREATE DATABASE IF NOT EXISTS oltp", "USE oltp"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
	}
	c := conns[0]
	tpcc, orm := NewTPCC(2, MaxDivisor), NewORM("", 40, clients, true)
	for _, w := range []Workload{tpcc, orm} {
		if err := c.ExecAll(ctx, w.Schema()...); err != nil {
			t.Fatal(err)
		}
		if err := w.Load(ctx, c); err != nil {
			t.Fatal(err)
		}
		outcome, err := RunEach(ctx, w, conns, testenv.Seed(), 150)
		if err != nil || outcome.Completed < 10*outcome.Conflicts {
			t.Fatalf("%+v, %v", outcome, err)
		}
		if err := w.Check(ctx, c); err != nil {
			t.Fatal(err)
		}
	}

	violated := map[string]bool{}
	for _, tt := range []struct {
		w      Workload
		damage string
	}{
		{tpcc, "UPDATE warehouse SET w_ytd = w_ytd + 0.01 WHERE w_id = 2"},
		{tpcc, "UPDATE district SET d_next_o_id = d_next_o_id + 1"},
		{tpcc, "INSERT INTO new_order VALUES (1, 1, 1), (1, 1, 3)"},
		{tpcc, "DELETE FROM order_line WHERE ol_number = 1"},
		{tpcc, "DELETE FROM orders WHERE o_id = 1"},
		{tpcc, "DELETE FROM history LIMIT 1"},
		{tpcc, "UPDATE customer SET c_ytd_payment = 0, c_delivery_cnt = c_delivery_cnt + 1 LIMIT 1"},
		{tpcc, "UPDATE stock SET s_remote_cnt = s_remote_cnt + 1 LIMIT 1"},
		{tpcc, "UPDATE orders SET o_carrier_id = NULL WHERE o_id = 1"},
		{orm, "DELETE FROM posts LIMIT 1"},
		{orm, "UPDATE posts SET lock_version = lock_version + 1 LIMIT 1"},
		{orm, "UPDATE users SET posts_count = posts_count + 1 LIMIT 1"},
	} {
		if err := c.ExecAll(ctx, "BEGIN", tt.damage); err != nil {
			t.Fatal(err)
		}
		err := tt.w.Check(ctx, c)
		if err == nil {
			t.Fatalf("the check passes after %s", tt.damage)
		}
		for line := range strings.Lines(err.Error()) {
			name, _, _ := strings.Cut(line, " fails for ")
			violated[name] = true
		}
		if err := c.ExecAll(ctx, "ROLLBACK"); err != nil {
			t.Fatal(err)
		}
	}
	for _, cond := range tpcc.conditions() {
		if !violated[cond.name] {
			t.Errorf("no damage violates %s", cond.name)
		}
	}
}
