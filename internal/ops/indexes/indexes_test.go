package indexes

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// testSurvey has a table t that wants one index. If state is not empty, it has an index table.
func testSurvey(t *testing.T, state catalog.IndexState, more ...*catalog.Table) *survey {
	t.Helper()
	v, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {JSON: `{"sharded": true,
		"vindexes": {"h": {"type": "hash"}},
		"tables": {"t": {"column_vindexes": [{"column": "s", "name": "h"}]}}}`}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	db := v.Database("shop")
	db.Shards = make([]vschema.ShardInfo, 2)
	shard := catalogtest.Shard(catalogtest.MySQL, "shop", "CREATE TABLE t (id INT PRIMARY KEY, s INT)")
	read := func() *survey {
		s := constraint.Schema{VSchema: v, Catalog: catalog.New(1, catalog.Merge("shop", shard))}
		return &survey{Comparison: globalindex.Compare(s, "shop"), schema: s, database: db}
	}
	if state != "" {
		more = append(more, catalogtest.IndexTable(globalindex.TableName(0), state, read().Wanted[0].Identity))
	}
	for _, table := range more {
		shard.Tables[table.Name] = table
	}
	return read()
}

func TestPlanBuilds(t *testing.T) {
	s := testSurvey(t, "")
	o := &others{database: "shop", keyspace: "shop", automatic: true, now: time.Now()}
	var p planner
	expect := func(when string, want ...string) {
		t.Helper()
		if got := p.plan(s, o).build; !slices.Equal(got, want) {
			t.Errorf("%s: builds %v, want %v", when, got, want)
		}
	}
	expect("at first", "t")
	p.noteBuild([]string{"t"}, o.now)
	expect("right after a build that has failed")
	o.now = o.now.Add(minBuildDelay)
	expect("after the delay", "t")

	o.holders = []*workflowv1.Holder{{Id: new("shop.split"), Claims: claim.Reshard("shop", nil)}}
	expect("during an operation of a reshard")
	o.holders[0].IdleSince = timestamppb.New(o.now.Add(-time.Hour))
	expect("between the operations of a reshard")
	o.holders = nil
	expect("after a reshard", "t")
	o.open = []*workflowv1.Workflow{{Id: new("shop.index"), Reservations: []string{reservation("shop", "t")}}}
	expect("during another build")
	o.open = nil
	s = testSurvey(t, catalog.Readable)
	expect("with a readable index")
	if p.isWaiting {
		t.Error("the planner wants to be called again")
	}
}

// DDL creates an index table before its table, and the planner must not drop it in between.
func TestPlanDrops(t *testing.T) {
	name := globalindex.TableName(1)
	early := catalogtest.IndexTable(name, catalog.Building, catalog.IndexIdentity{Table: "u", Key: "00"})
	s := testSurvey(t, catalog.Readable, early)
	o := &others{database: "shop", keyspace: "shop", automatic: true, now: time.Now()}
	var p planner
	if drop := p.plan(s, o).drop; len(drop) > 0 {
		t.Errorf("drops %v at once", drop)
	}
	o.now = o.now.Add(surplusDelay)
	if drop := p.plan(s, o).drop; !slices.Equal(drop, []string{name}) {
		t.Errorf("drops %v, want %s", drop, name)
	}
}

func TestPlanSweep(t *testing.T) {
	const rows = 1000
	s := testSurvey(t, catalog.Readable)
	o := &others{database: "shop", keyspace: "shop", automatic: true, now: time.Now()}
	var p planner
	sweeps := func(entries uint64) bool {
		return len(p.planSweep(s, o, map[string]uint64{"t": rows, globalindex.TableName(0): entries})) > 0
	}
	const limit = sweepFactor*rows + minOrphans
	if sweeps(limit) || !sweeps(limit+1) {
		t.Error("a sweep must start only above the limit")
	}
	if sweeps(limit + 1) {
		t.Error("a wrong estimate starts one sweep after the other")
	}
	o.now = o.now.Add(sweepInterval)
	if !sweeps(limit + 1) {
		t.Error("no sweep starts after the interval")
	}
}

func TestOrderOfDatabases(t *testing.T) {
	now := time.Now()
	k := &watcher{databases: map[string]*database{}}
	add := func(name string, db database) {
		db.name = name
		db.isValid = true
		db.surveyedAt = cmp.Or(db.surveyedAt, now)
		k.databases[name] = &db
	}
	changed := func(ago time.Duration) database {
		return database{changedSince: now.Add(-ago), changedAt: now.Add(-ago)}
	}
	add("complete", database{})
	add("settling", changed(0))
	add("just changed", changed(settleTime))
	add("after a failover", changed(time.Hour))
	add("waiting", database{planner: planner{isWaiting: true}})
	add("periodic", database{surveyedAt: now.Add(-2 * resurveyInterval)})
	for _, want := range []string{"just changed", "after a failover", "waiting", "periodic"} {
		_, db, _ := k.next(now)
		if db == nil || db.name != want {
			t.Fatalf("got %+v, want %s", db, want)
		}
		delete(k.databases, want)
	}
	if replans, db, _ := k.next(now); db != nil || len(replans) > 0 {
		t.Errorf("%+v has work", db)
	}
}
