package sqlfuzz

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file overlaps DDL on one gateway with a write on another. The result must be one that the
// reference server gives for some order of the statements.

// overlapSchema creates the tables of each round. The key 1 belongs on the first shard, and 4 and 6
// on the second. A gateway takes the writes to member apart, and forwards those to badge.
var overlapSchema = []string{
	"DROP TABLE IF EXISTS member, badge, team",
	"CREATE TABLE team (id INT PRIMARY KEY)",
	`CREATE TABLE member (id INT PRIMARY KEY, team INT, code INT DEFAULT 7 UNIQUE, n INT,
		tag VARCHAR(8) COLLATE utf8mb4_bin UNIQUE, FOREIGN KEY (team) REFERENCES team (id) ON UPDATE CASCADE)
		/*!999999 SHARD BY (team) */`,
	"CREATE TABLE badge (id INT PRIMARY KEY, code INT, tag VARCHAR(8), UNIQUE (id, tag)) /*!999999 SHARD BY (id) */",
	"INSERT INTO team VALUES (1), (4)",
	"INSERT INTO member VALUES (1, 1, 1, 1, 'a'), (2, 4, 2, 2, 'b')",
	"INSERT INTO badge VALUES (1, 1, 'aa'), (6, 6, 'bb')",
}

// overlapChecks read the result. Those by key miss a row that is on the wrong shard.
var overlapChecks = []string{
	"SELECT * FROM team ORDER BY id", "SELECT * FROM member ORDER BY id", "SELECT * FROM badge ORDER BY id, code",
	"SELECT * FROM badge WHERE id = 1 ORDER BY code", "SELECT * FROM badge WHERE id = 4 ORDER BY code",
}

// overlapTable has the statements for one table. Each change is DDL and a statement that follows.
type overlapTable struct {
	changes [][2]string
	writes  []string
}

const (
	addColumn, fillColumn = "ALTER TABLE member ADD v INT DEFAULT 0", "UPDATE member SET v = 42"
	changeDefault         = "ALTER TABLE member ALTER code SET DEFAULT 1"
	addUnique             = "ALTER TABLE badge ADD UNIQUE (code)"
	cascade, moveRow      = "UPDATE team SET id = 6 WHERE id = 1", "UPDATE member SET team = 4 WHERE id = 1"
	omitColumn            = "INSERT INTO member (id, team, n, tag) VALUES (3, 4, 1, 'A')"
	repeatCode            = "INSERT INTO badge VALUES (4, 1, 'ab')"
	nothing               = "DO 0"
)

var overlapTables = []overlapTable{{
	changes: [][2]string{
		{addColumn, fillColumn}, {changeDefault, nothing},
		{"ALTER TABLE member MODIFY tag VARCHAR(8) COLLATE utf8mb4_general_ci", nothing},
		{"ALTER TABLE member ADD UNIQUE (n)", nothing},
		{"ALTER TABLE member DROP n", nothing},
		{"ALTER TABLE member MODIFY n DECIMAL(5, 2) FIRST", "UPDATE member SET n = n + 0.5"},
		{"CREATE TRIGGER numbered BEFORE INSERT ON member FOR EACH ROW SET NEW.n = 9", nothing},
		{"ALTER TABLE team ADD name CHAR(1) DEFAULT 'x'", "UPDATE team SET name = 'y'"},
	},
	writes: []string{
		cascade, moveRow, omitColumn, "UPDATE member SET n = 1, tag = 'A' WHERE id = 2",
		"REPLACE INTO member (id, team, code, n) VALUES (1, 4, 5, 2)",
		"INSERT INTO member (id, team) VALUES (1, 1) ON DUPLICATE KEY UPDATE team = 4",
	},
}, {
	changes: [][2]string{
		{addUnique, nothing}, {"CREATE UNIQUE INDEX initial ON badge (tag(1))", nothing},
		{"ALTER TABLE badge DROP PRIMARY KEY, ADD PRIMARY KEY (code)", nothing},
		{"ALTER TABLE badge DROP KEY id, ADD UNIQUE (tag)", nothing},
		{"ALTER TABLE badge MODIFY code INT FIRST", nothing},
	},
	writes: []string{
		repeatCode, "INSERT INTO badge VALUES (1, 4, 'bb')", "UPDATE badge SET code = 1, tag = 'aa' WHERE id = 6",
		"UPDATE badge SET id = 4 WHERE id = 1",
	},
}}

// delay says what keeps a write from finishing before the DDL starts.
type delay string

const (
	noDelay         delay = "nothing"
	rowLock         delay = "a row lock"
	openTransaction delay = "its transaction"
	shortPause      delay = "a short pause of its gateway"
	// longPause lasts until the DDL and the next statement have ended.
	longPause delay = "a long pause of its gateway"
)

type overlap struct {
	ddl, next, write string
	delay            delay
}

// overlapper runs overlaps. second is the gateway of the writes.
type overlapper struct {
	*cluster
	second *pauser
	// bypassesFence sends the DDL directly to the shards, so that nothing stops an old plan.
	bypassesFence bool
}

func (f *fleet) overlappingDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	o := f.startOverlapper(t)
	needFence := []overlap{
		{addUnique, nothing, repeatCode, openTransaction}, {changeDefault, nothing, omitColumn, longPause},
		{addUnique, nothing, repeatCode, longPause},
	}
	// A write that moves a row also compares the columns with the server's, so these are correct
	// even without the fence.
	checkColumns := []overlap{{addColumn, fillColumn, cascade, rowLock}, {addColumn, fillColumn, moveRow, longPause}}
	rounds, delays := 20, []delay{noDelay, rowLock, openTransaction, shortPause}
	if testenv.AtLeast(testenv.Long) {
		rounds, delays = 300, append(delays, longPause)
	}
	all := slices.Concat(needFence, checkColumns)
	rng := testenv.Rand(t)
	for range rounds {
		table := oneOf(rng, overlapTables)
		change := oneOf(rng, table.changes)
		all = append(all, overlap{change[0], change[1], oneOf(rng, table.writes), oneOf(rng, delays)})
	}
	for _, x := range all {
		if difference := o.run(x); difference != "" {
			t.Errorf("%q: %s", x, difference)
		}
	}

	// The checker must notice what happens without the fence.
	o.bypassesFence = true
	for _, x := range needFence {
		if o.run(x) == "" {
			t.Errorf("%q: no difference without the fence", x)
		}
	}
}

func oneOf[T any](rng *rand.Rand, list []T) T { return list[rng.IntN(len(list))] }

func (f *fleet) startOverlapper(t *testing.T) *overlapper {
	all := f.take(t, 3)
	store := mem.New()
	top := topo.New(store)
	o := &overlapper{cluster: &cluster{t: t, reference: all[0]}, second: &pauser{Store: store}}
	o.shards = o.second.interpose(t, all[1:])
	must(t, clusterversion.Create(t.Context(), top, upgrade.Own()))
	o.createKeyspace(top, script.Sharded, `{"sharded": true}`, 100)
	_, err := top.PutUser(t.Context(), userstest.Root(), 0)
	must(t, err)
	cfg := gateway.DefaultConfig()
	cfg.TCPOnly = true
	o.addr = f.startGatewayWith(t, top, cfg)
	o.secondAddr = f.startGateway(t, topo.New(o.second))
	return o
}

// outcome has the error numbers of an overlap's statements, and the results of overlapChecks.
type outcome struct {
	ddl, next, write string
	rows             string
}

// run returns how the gateways' outcome differs from those of the reference server, or "".
func (o *overlapper) run(x overlap) string {
	got := o.overlap(x)
	c := o.connect(o.reference.Addr).conn
	defer c.Close()
	// A pause can cost a gateway its connections, and the client then gets an error of any kind.
	mayBeLost := (x.delay == shortPause || x.delay == longPause) && got.write != "ok"
	const never = -1
	var allowed []outcome
	// position is the number of the other statements that precede the write.
	for _, position := range []int{0, 2, 1, never} {
		execute(o.t, c, overlapSchema...)
		want := outcome{write: "not run"}
		for i, step := range []func(){
			func() { want.ddl = o.try(c, x.ddl) }, func() { want.next = o.try(c, x.next) },
			func() { want.rows = o.readTables(c) },
		} {
			if i == position {
				want.write = o.try(c, x.write)
			}
			step()
		}
		if mayBeLost {
			want.write = got.write
		}
		if want == got {
			return ""
		}
		allowed = append(allowed, want)
	}
	return fmt.Sprintf("got\n%+v\nwant one of\n%+v", got, allowed)
}

// overlap runs x through the gateways.
func (o *overlapper) overlap(x overlap) (got outcome) {
	first, writer, locker := o.connect(o.addr).conn, o.connect(o.secondAddr).conn, o.connect(o.addr).conn
	defer first.Close()
	defer writer.Close()
	defer locker.Close()
	execute(o.t, first, overlapSchema...)
	// The second gateway must have the old definitions, and connections to both shards.
	execute(o.t, writer, "DELETE FROM member WHERE n = 99", "DELETE FROM badge WHERE code = 99",
		"DELETE FROM member WHERE id IN (91, 92, 93, 94, 95, 96)")

	release := func() {}
	switch x.delay {
	case rowLock:
		execute(o.t, locker, "BEGIN", "SELECT * FROM team FOR UPDATE")
		release = func() { execute(o.t, locker, "COMMIT") }
	case openTransaction:
		execute(o.t, writer, "BEGIN")
	case shortPause, longPause:
		release = o.second.pause()
		defer release()
	}
	written := make(chan string, 1)
	go func() { written <- o.try(writer, x.write) }()
	// These waits only make the intended order likely. The checker accepts any.
	const headStart, holdTime = 200 * time.Millisecond, 1500 * time.Millisecond
	if x.delay != noDelay {
		_ = retry.Sleep(o.t.Context(), headStart)
	}
	changed := make(chan struct{})
	go func() {
		defer close(changed)
		got.ddl = o.runDDL(first, x.ddl)
		got.next = o.try(first, x.next)
	}()
	var timeout <-chan time.Time
	if x.delay != longPause {
		timeout = time.After(holdTime)
	}
	select {
	case <-changed:
	case <-timeout:
	}
	release()
	got.write = <-written
	if x.delay == openTransaction {
		execute(o.t, writer, "COMMIT")
	}
	<-changed
	got.rows = o.readTables(first)
	return got
}

func (o *overlapper) runDDL(c *client.Conn, sql string) (result string) {
	if !o.bypassesFence {
		return o.try(c, sql)
	}
	for _, s := range o.shards {
		execute(o.t, s.conn, "USE "+script.Sharded)
		result = o.try(s.conn, sql)
	}
	return result
}

// try returns "ok", or the number of a statement's error.
func (o *overlapper) try(c *client.Conn, sql string) string {
	ctx, cancel := context.WithTimeout(o.t.Context(), hangTimeout)
	defer cancel()
	if _, err := c.Exec(ctx, sql); err != nil {
		o.t.Logf("%s: %v", sql, err)
		return fmt.Sprint("error ", errno.Of(err))
	}
	return "ok"
}

func (o *overlapper) readTables(c *client.Conn) string {
	var text strings.Builder
	for _, sql := range overlapChecks {
		_, rows, err := c.QueryAll(o.t.Context(), sql)
		must(o.t, err)
		for _, row := range rows {
			for _, v := range row {
				text.WriteString(v.String() + ",")
			}
			text.WriteString(" ")
		}
		text.WriteString("| ")
	}
	return text.String()
}
