package gateway

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/blog"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// blogCost is the cost of one of the twelve operations.
type blogCost struct{ statements, commits, sequentialRoundTrips, sequentialCommits int }

// blogLimits returns the highest cost of each operation on four shards.
func blogLimits() map[string]blogCost {
	return map[string]blogCost{
		"user_by_id":       {1, 0, 1, 0},
		"user_by_email":    {2, 0, 1, 0},
		"post_by_id":       {2, 0, 1, 0},
		"post_with_author": {2, 0, 1, 0},

		// The first round trip has the probes that follow a commit across shards.
		"comments_sorted":  {6, 0, 4, 0},
		"comments_grouped": {6, 0, 4, 0},

		"update_post": {3, 1, 2, 1},

		"update_two_users": {9, 3, 7, 3},
		"delete_post":      {11, 3, 9, 3},

		"insert_user":    {6, 2, 4, 2},
		"insert_post":    {6, 2, 4, 2},
		"insert_comment": {16, 2, 5, 2},
	}
}

func blogCostOf(trace tally.Trace) blogCost {
	return blogCost{trace.Counts().Statements, trace.Counts().Commits, trace.Path.RoundTrips, trace.Path.Commits}
}

func (c blogCost) max(d blogCost) blogCost {
	return blogCost{
		max(c.statements, d.statements), max(c.commits, d.commits),
		max(c.sequentialRoundTrips, d.sequentialRoundTrips), max(c.sequentialCommits, d.sequentialCommits),
	}
}

// TestTwelveOperations limits the costs of a web application's operations, on a gateway that has
// read their rows before. It logs the statements of each in its worst placement, by round trip.
func TestTwelveOperations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			ks := evenKeyspace(t, "blog", 4)
			ks.vschema = `{"sharded": true}`
			cluster := layout{servers: 4, keyspaces: []keyspaceLayout{ks}, hasProxies: true}
			b := newFixtureOn(t, flavor, cluster, func(*Config) {})
			r := &blogRun{data: blog.Data{Users: 200}, conn: b.dial(t, ks.name), network: b.network}
			for _, statement := range append(blog.Schema(true), r.data.Load()...) {
				mustExec(t, r.conn, statement)
			}
			r.meter = tally.New(t, tally.Of(b.servers...)...)
			for _, op := range blog.Operations() {
				t.Run(op.Name, func(t *testing.T) { r.expectAtMost(t, op, blogLimits()[op.Name]) })
			}
		})
	}
}

type blogRun struct {
	data    blog.Data
	conn    *client.Conn
	network *tally.Network
	meter   *tally.Meter
	runs    uint64
}

func (r *blogRun) expectAtMost(t *testing.T, op blog.Operation, limit blogCost) {
	const placements = 12
	// The seed is fixed, so that every run includes the placements from which the limits are taken.
	random := rand.New(rand.NewPCG(1, 1))
	// A gateway's first use of a table also reserves values and loads a collation's weights.
	r.trace(t, op, r.data.RandomKeys(random), 0)
	var highest blogCost
	var traces []tally.Trace
	for range placements {
		got := r.traceWithin(t, op, r.data.RandomKeys(random), limit)
		highest = highest.max(blogCostOf(got))
		traces = append(traces, got)
	}
	worst := slices.MaxFunc(traces, func(a, b tally.Trace) int {
		return cmp.Or(a.Path.RoundTrips-b.Path.RoundTrips, a.Counts().Statements-b.Counts().Statements)
	})
	t.Logf("%s: highest %+v, limit %v\n%v", op.Name, highest, limit, worst)
}

// traceWithin repeats an operation on the same rows until it is within the limit.
func (r *blogRun) traceWithin(t *testing.T, op blog.Operation, keys blog.Keys, limit blogCost) tally.Trace {
	const maxRuns = 200
	var got tally.Trace
	for attempt, run := 0, 0; attempt <= tally.MaxRepeats && run < maxRuns; run++ {
		next := r.trace(t, op, keys, attempt)
		// An insert gets another ID each time, and must not pass because of a better placement.
		if next.Counts().Servers < got.Counts().Servers && op.GeneratesID {
			continue
		}
		got = next
		if limit.max(blogCostOf(got)) == limit {
			return got
		}
		attempt++
	}
	t.Fatalf("want at most %+v; got %v", limit, got)
	return got
}

func (r *blogRun) trace(t *testing.T, op blog.Operation, keys blog.Keys, attempt int) tally.Trace {
	r.runs++
	keys.Unique = r.runs
	run := func(op blog.Operation) {
		if err := op.Run(t.Context(), r.conn, keys); err != nil {
			t.Fatal(err)
		}
	}
	run(blog.UserByEmail())
	run(blog.PostByID())
	got := r.meter.Trace(t, r.network, attempt, func() { run(op) })
	if op.DeletesPost {
		for _, statement := range r.data.InsertPosts(keys.Post) {
			mustExec(t, r.conn, statement)
		}
	}
	return got
}
