package schematrack

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const withTrigger = " with a trigger"

// readerOf reads a schema with one table, whose column has the given name. With the suffix
// withTrigger, the table also has a trigger that gateways fire.
func readerOf(column string) shardschema.Reader {
	column, hasTrigger := strings.CutSuffix(column, withTrigger)
	return shardschema.Reader{DBName: "shop", Query: func(sql string, row func([]string)) error {
		switch {
		case strings.Contains(sql, ".SCHEMATA"):
			row([]string{"10.11.14-MariaDB"})
		case strings.Contains(sql, ".TABLES"):
			row([]string{"t"})
		case strings.Contains(sql, ".TRIGGERS") && hasTrigger:
			body := catalog.InertPrefix + "DO 1" + catalog.InertSuffix
			row([]string{"t", "audit", "AFTER", "INSERT", body, "", "ann@%", "utf8mb4", "utf8mb4_bin", "utf8mb4_bin"})
		case strings.Contains(sql, ".COLUMNS"):
			row([]string{"t", "1", column, "int"})
		}
		return nil
	}}
}

func schemaWith(t *testing.T, column string) *shardschema.Schema {
	t.Helper()
	schema, err := readerOf(column).Update(nil, shardschema.Changes{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return schema
}

// model runs the decisions of a database against servers whose reads return at once.
type model struct {
	t   *testing.T
	k   *database
	now time.Time
	// columns has the column of the table on each shard's server, or "" if that is down.
	columns map[string]string
	// liar names a shard that gets every read which it can answer, or is empty.
	liar string
}

func (m *model) isLiar(c candidate) bool { return c.shard.target.Name == m.liar }

func newModel(t *testing.T, shards int) *model {
	topology := &discovery.Database{Name: "shop", DBName: "shop", Keyspace: &discovery.Keyspace{Name: "shop"}}
	watch := &versionWatch{keyspace: "shop", versions: map[string]*bus.SchemaVersions{}}
	m := &model{t: t, k: newDatabase(topology, watch, servers{}), now: time.Unix(1e9, 0), columns: map[string]string{}}
	for i := range shards {
		name := fmt.Sprint(i)
		primary := &discovery.Endpoint{Alias: name, Pool: new(pool.Pool)}
		topology.Shards = append(topology.Shards, &discovery.Shard{Name: name, Primary: primary})
	}
	m.k.follow(topology, m.now)
	m.alter("a")
	m.announce("a")
	m.k.activate(m.now, true)
	return m
}

// selected returns the given shards, or all if there are none.
func (m *model) selected(shards []string) []string {
	if len(shards) == 0 {
		for _, s := range m.k.shards {
			shards = append(shards, s.target.Name)
		}
	}
	return shards
}

func (m *model) alter(column string, shards ...string) {
	for _, name := range m.selected(shards) {
		m.columns[name] = column
	}
}

func (m *model) announce(column string, shards ...string) {
	summary := schemaWith(m.t, column).Summary()
	for _, name := range m.selected(shards) {
		m.k.watch.versions[name] = &bus.SchemaVersions{
			Databases: map[string]*bus.SchemaVersion{"shop": {Summary: summary}},
		}
	}
}

// notify announces ALTER TABLE as a gateway would.
func (m *model) notify(shard string, succeeded bool) {
	c := bus.SchemaChange{Shard: shard, Verb: "ALTER", Object: "TABLE", Names: []string{"t"}, Succeeded: succeeded}
	m.k.note(c, m.k.newTicket(), m.now)
}

// expect runs the due reads, and checks their number and the column that each shard is taken to
// have.
func (m *model) expect(what string, reads int, columns ...string) {
	m.t.Helper()
	if count := m.runReads(); count != reads {
		m.t.Errorf("%s: %d reads, want %d", what, count, reads)
	}
	for i, s := range m.k.shards {
		want := columns[min(i, len(columns)-1)]
		if got := s.schema.Tables["t"].Columns[0].Name; got != want {
			m.t.Fatalf("%s: shard %d has column %s, want %s", what, i, got, want)
		}
	}
}

// runReads runs the due reads, and returns their number.
func (m *model) runReads() (count int) {
	tracker := &Tracker{log: slog.New(slog.DiscardHandler)}
	for started := true; started; {
		m.k.review(m.now, true)
		due := m.k.startReads(m.t.Context(), m.now)
		started = len(due) > 0
		for _, r := range due {
			count++
			out := outcome{err: errors.New("down")}
			if at := slices.IndexFunc(r.candidates, m.isLiar); at > 0 {
				r.candidates[0], r.candidates[at] = r.candidates[at], r.candidates[0]
			}
			for _, c := range r.candidates {
				if column := m.columns[c.shard.target.Name]; column != "" {
					out = outcome{from: c, schema: schemaWith(m.t, column)}
					break
				}
			}
			tracker.finish(m.k, r, out, m.now)
			r.cancel()
		}
	}
	return count
}

func (m *model) wait(d time.Duration) {
	m.now = m.now.Add(d)
	m.k.used.Store(true)
	m.k.tick(m.now)
}

func TestReadsDoNotGrowWithShards(t *testing.T) {
	m := newModel(t, 1024)
	m.alter("", "0", "1", "2")
	m.expect("first use, with shards down", 1, "a")
	m.wait(pollInterval)
	m.expect("in use", 0, "a")

	m.alter("b")
	m.notify("", true)
	m.expect("DDL through a gateway", 1, "b")
	m.announce("b")
	m.expect("its versions", 0, "b")

	m.wait(2 * bus.VersionDelay)
	m.alter("c")
	m.announce("c", "0")
	m.expect("the first version after direct DDL", 1, "c", "b")
	m.announce("c")
	m.expect("the other versions", 0, "c")
	m.k.merge()
	if len(m.k.variants) != 1 {
		t.Errorf("%d variants", len(m.k.variants))
	}
}

// A version can be older than what a gateway has read. It must not undo acknowledged DDL, even if
// it matches the schema of another shard.
func TestLateVersion(t *testing.T) {
	m := newModel(t, 2)
	m.expect("first use", 1, "a")
	m.alter("b", "1")
	m.notify("1", true)
	m.expect("DDL on one shard", 1, "a", "b")
	m.announce("a", "1")
	m.expect("a late version", 1, "a", "b")
	m.announce("b", "1")
	m.wait(2 * bus.VersionDelay)
	m.expect("the right version", 0, "a", "b")
}

func TestShardsThatDiffer(t *testing.T) {
	m := newModel(t, 3)
	m.expect("first use", 1, "a")

	m.alter("b", "0")
	m.notify("", false)
	m.expect("DDL that failed on some shards", 3, "b", "a")

	// The gateway assumes the same result on the last shard, until the version stays as it was.
	m.alter("c", "0", "1")
	m.announce("c", "0", "1")
	m.expect("direct DDL", 2, "c", "c", "a")
	m.alter("d")
	m.announce("d")
	m.expect("all agree", 2, "d")
	m.alter("e", "0", "1")
	m.alter("", "2")
	m.notify("", true)
	m.expect("a wrong announcement", 1, "e")
	m.alter("d", "2")
	m.announce("e", "0", "1")
	m.wait(2 * bus.VersionDelay)
	m.expect("the versions disagree", 1, "e", "e", "d")
}

func TestShardWithoutVersionIsPolled(t *testing.T) {
	m := newModel(t, 3)
	m.expect("first use", 1, "a")
	delete(m.k.watch.versions, "0")
	m.expect("the agent has died", 0, "a")
	m.alter("b", "0")
	polled := m.k.shards[0]
	server := m.k.servers.of(polled.primary())
	tracker := &Tracker{woken: map[*database]bool{}}
	m.wait(pollInterval)
	tracker.finishPoll(server, []polledShard{{m.k, polled}}, nil)
	m.expect("a poll that finds the same counters", 0, "a")
	server.last.counted.Alters++
	tracker.finishPoll(server, []polledShard{{m.k, polled}}, nil)
	m.expect("a poll that finds DDL", 1, "b", "a")

	for range idlePolls {
		m.k.tick(m.now)
	}
	if m.k.active {
		t.Error("a keyspace without statements is still followed")
	}
}

func TestOnePollChecksFewDatabases(t *testing.T) {
	server := servers{}.of(new(pool.Pool))
	server.last.counted.Alters++
	target := &discovery.Shard{Primary: &discovery.Endpoint{Pool: server.pool}}
	var shards []polledShard
	for range 2000 {
		shards = append(shards, polledShard{&database{active: true}, &shard{target: target}})
	}
	tracker := &Tracker{woken: map[*database]bool{}}
	tracker.finishPoll(server, shards, nil)
	if len(tracker.woken) != maxChecksPerPoll {
		t.Errorf("%d databases are checked, want %d", len(tracker.woken), maxChecksPerPoll)
	}
}

func TestEvictions(t *testing.T) {
	all := map[string]*database{}
	for i, db := range []*database{
		{name: "first", isFirst: true}, {name: "busy", active: true}, {name: "awaited", waiters: 1},
		{name: "oldest"}, {name: "older"}, {name: "recent"},
	} {
		db.idleSince = time.Unix(int64(i), 0)
		all[db.name] = db
	}
	size := all["recent"].size()
	if got := evictions(all, 3*size); len(got) > 0 {
		t.Errorf("%d databases are evicted although all fit", len(got))
	}
	if got := evictions(all, size); !slices.Equal(got, []*database{all["oldest"], all["older"]}) {
		t.Errorf("%d databases are evicted, want the two that have been idle longest", len(got))
	}
}

func TestBorrowedSchemaIsConfirmed(t *testing.T) {
	forged := schemaWith(t, "forged")
	target := schemaWith(t, "a").Summary()
	target.Buckets = forged.Summary().Buckets // a collision of 32 bits
	r := read{base: forged, target: target}
	schema, err := r.update(readerOf("a"), shardschema.Changes{})
	if err != nil || schema.Tables["t"].Columns[0].Name != "a" {
		t.Errorf("got %+v, %v", schema.Tables["t"], err)
	}
}
