package planner_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

func findOrderedLock(o plan.Op) *plan.OrderedLock {
	if found, ok := o.(*plan.OrderedLock); ok {
		return found
	}
	for _, input := range o.Inputs() {
		if found := findOrderedLock(input); found != nil {
			return found
		}
	}
	return nil
}

// TestLockQueries plans the texts of an OrderedLock as the executor does. A claim must go to the
// shards of its keys, and the candidates must take no locks.
func TestLockQueries(t *testing.T) {
	env := plan.Env{VSchema: ruleCluster(t), Catalog: ruleCatalog("9.0.0"), Database: "shop"}
	for _, test := range []struct{ sql, filter string }{
		{"select * from event where kind = 1 or kind = 2 order by id limit 2 for update skip locked",
			"`event`.`id` IN (1, 4)"},
		{"select * from event use index (primary) limit 1 /*!80000 for update skip locked */", "`event`.`id` IN (1)"},
		{"select e.id from event e join customer c on c.id = e.kind order by e.id limit 1 for update skip locked",
			"(`e`.`id` = 1 AND `c`.`id` = 4)"},
		{"with event as (select id from event order by id limit 3 for update skip locked) select * from event",
			"`event`.`id` IN (1)"},
		{"with a as (select age from customer for share), n (x) as (select id from event where kind in " +
			"(select age from a) order by -id limit 3 for update skip locked) select * from n", "`event`.`id` IN (1)"},
		{"with n as (select id from event limit 3 for update skip locked) update event join n using (id) set kind = 1",
			"`event`.`id` IN (1)"},
		{"update event set kind = 1 where id between 4 and 5 or id > 9", "`event`.`id` IN (4)"},
		{"update event set label = uuid() where kind in (select age from customer) order by id limit 2",
			"`event`.`id` IN (1)"},
		{
			"delete from orders where id in (1, 2) order by created",
			"(`orders`.`customer_id` = 1 AND `orders`.`id` = 2)",
		},
	} {
		sql, filter := test.sql, test.filter
		src := []byte(sql)
		slots, _ := parse.Slots(src, env.Mode)
		stmt, err := parse.Parse(src, env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		p, err := planner.Build(src, slots, stmt, env)
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		op := findOrderedLock(p.Root)
		if op == nil {
			t.Errorf("%s has the plan\n%s", sql, p.Explain())
			continue
		}
		explain := func(text *plan.Text, suffix string) string {
			query := text.Fill(nil, plan.Bindings{Src: src, Slots: slots, Filter: []byte(filter)})
			root, err := planner.BuildLockQuery(append(query, suffix...), p.Env, false)
			if err != nil {
				t.Fatalf("%s: %v", query, err)
			}
			return strings.Join(plan.Annotate(root, func(plan.Op) string { return "" }), "\n")
		}
		if got := explain(op.Candidates, " LIMIT 32"); strings.Contains(got, "Route lock") {
			t.Errorf("the candidates of %s take locks:\n%s", sql, got)
		}
		queries := []*plan.Text{op.Claim}
		if op.Final != nil {
			queries = append(queries, op.Final)
		}
		if len(op.Joined) > 0 {
			filter := []byte(op.Keys[op.Joined[1].From].Name + " IN (4)")
			query := op.Joined[1].Claim.Fill(nil, plan.Bindings{Src: src, Slots: slots, Filter: filter})
			const want = "SELECT 1 FROM customer c FORCE INDEX (PRIMARY)  WHERE `c`.`id` IN (4) AND "
			if !strings.HasPrefix(string(query), want) || !strings.HasSuffix(string(query), " FOR UPDATE SKIP LOCKED") {
				t.Errorf("%s claims a customer with %s", sql, query)
			}
		}
		for _, text := range queries {
			got := explain(text, "")
			if !strings.Contains(got, "Route lock shop by ") || strings.Contains(got, "by key, in the order") {
				t.Errorf("%s does not lock by key:\n%s", sql, got)
			}
		}
	}
}
