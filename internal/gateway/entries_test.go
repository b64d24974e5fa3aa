package gateway

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// In these tests, the keys 1, 2, 3 and 5 belong to shard -80, and 4, 6, 7 and 8 to shard 80-.

// entryAudit compares the rows of keyspace shop with their index entries, directly on the servers.
// It also sees the rows of open transactions.
type entryAudit struct {
	b       *fixture
	servers []*client.Conn
	weights sync.Map
	rows    int // that had an entry, in all calls of check
}

// newEntryAudit returns an audit that fails the test if it never meets a row with an entry.
func newEntryAudit(t *testing.T, b *fixture) *entryAudit {
	a := &entryAudit{b: b}
	for _, s := range b.servers {
		c := connect(t, s.Addr, "shop")
		mustExec(t, c, "SET "+exact.StoreSettings+", lock_wait_timeout = 1")
		mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
		a.servers = append(a.servers, c)
	}
	t.Cleanup(func() {
		if a.rows == 0 {
			t.Error("no table had a readable global index")
		}
	})
	return a
}

func (a *entryAudit) env() plan.Env {
	snap := a.b.gw.targets.Current()
	return plan.Env{VSchema: snap.VSchema, Catalog: snap.Catalog}
}

func (a *entryAudit) shards() (shards []vschema.ShardInfo) {
	for _, sh := range a.b.gw.targets.Current().Databases["shop"].Shards {
		shards = append(shards, vschema.ShardInfo{Name: sh.Name, Range: sh.Range})
	}
	return shards
}

func (a *entryAudit) query(ctx context.Context, server int, sql string) ([][][]byte, error) {
	_, rows, err := a.servers[server].QueryAll(ctx, sql)
	out := make([][][]byte, len(rows))
	for i, row := range rows {
		for _, v := range row {
			out[i] = append(out[i], v)
		}
	}
	return out, err
}

func (a *entryAudit) hasher() globalindex.Hasher {
	return globalindex.Hasher{Cache: &a.weights, Query: func(ctx context.Context, sql string) ([][]byte, error) {
		rows, err := a.query(ctx, 0, sql)
		if err != nil {
			return nil, err
		}
		return rows[0], nil
	}}
}

// index returns the only global index of a table, which must be readable.
func (a *entryAudit) index(t *testing.T, table string) *globalindex.Index {
	t.Helper()
	env := a.env()
	indexes := env.GlobalIndexes(env.VSchema.Database("shop").Table(table))
	if len(indexes) != 1 || indexes[0].Readable() == nil {
		t.Fatalf("table %s has the global indexes %v, want one that is readable", table, indexes)
	}
	return indexes[0]
}

// buildEmpty creates the indexes that an empty table still lacks, as a control node would. CREATE
// TABLE cannot predict the type of a functional key part.
func (a *entryAudit) buildEmpty(t *testing.T, table string) {
	t.Helper()
	for _, x := range globalindex.Compare(a.env().Schema(), "shop", table).Unbuilt() {
		name := globalindex.TableName(testenv.Rand(t).Uint64())
		steps := []globalindex.Step{globalindex.CreateStep(name, x.Identity), globalindex.ReadableStep(name)}
		for _, step := range steps {
			for _, server := range a.servers {
				mustExec(t, server, step.SQL)
			}
		}
	}
	if err := a.b.gw.schemas.Reload(t.Context(), "shop"); err != nil {
		t.Fatal(err)
	}
}

// entries returns the entries of an index that are on their proper shards.
func (a *entryAudit) entries(t *testing.T, x *globalindex.Index) (list []globalindex.Entry) {
	t.Helper()
	shards := a.shards()
	for server := range a.servers {
		rows, err := a.query(t.Context(), server,
			"SELECT `hash`, keyspace_id, digest, claimed, released FROM "+x.Readable().Name)
		if err != nil {
			t.Fatal(err)
		}
		for _, row := range rows {
			entry, err := globalindex.ParseEntry(row)
			if err != nil || globalindex.ShardOf(shards, entry.Hash) != server {
				t.Fatalf("index %s has the entry %x on server %d: %v", x, row, server, err)
			}
			list = append(list, entry)
		}
	}
	return list
}

// check reports the rows that lack a current entry. a may be nil.
func (a *entryAudit) check(t *testing.T, after string) {
	t.Helper()
	if a == nil {
		return
	}
	env := a.env()
	for _, table := range env.VSchema.Database("shop").Tables() {
		for _, x := range env.GlobalIndexes(table) {
			if x.Readable() != nil {
				a.checkIndex(t, x, after)
			}
		}
	}
}

// checkStep is check for each statement of a long script. That takes most of the script's time, so
// the gate leaves it to the full tier.
func (a *entryAudit) checkStep(t *testing.T, after string) {
	t.Helper()
	if testenv.AtLeast(testenv.Full) {
		a.check(t, after)
	}
}

func (a *entryAudit) checkIndex(t *testing.T, x *globalindex.Index, after string) {
	t.Helper()
	places := map[string][][]byte{}
	for _, entry := range a.entries(t, x) {
		if entry.Released == 0 {
			places[string(entry.Hash)] = append(places[string(entry.Hash)], entry.KeyspaceID)
		}
	}
	primary := x.Table.Primary()
	key := x.Def.Column(primary.Columns[0])
	// Other keys would need the gateway's conversions, so only their shard is compared.
	comparesID := key.Kind == value.KindInt && !primary.Vindex.NeedsLookup()
	items := append(x.SelectList(), value.Ident(key.Name))
	for server, shard := range a.shards() {
		rows, err := a.query(t.Context(), server, "SELECT "+strings.Join(items, ", ")+" FROM "+value.Ident(x.Def.Name))
		if errno.Is(err, errno.LockWaitTimeout) { // the client has sent LOCK TABLES
			return
		}
		values, hashErr := a.hasher().Scanned(t.Context(), x, rows)
		if err := cmp.Or(err, hashErr); err != nil {
			t.Fatal(err)
		}
		for i, v := range values {
			if v.Hash == nil {
				continue
			}
			a.rows++
			var id []byte
			if stored := rows[i][len(items)-1]; comparesID && stored != nil {
				mapper := a.env().Key(x.Table, primary).Converted()
				dest, err := vindex.Compute(mapper, []vindex.Value{{Kind: vindex.Int, Raw: stored}})
				if err != nil {
					t.Fatal(err)
				}
				id = dest.ID
			}
			leadsToRow := func(place []byte) bool {
				return shard.Range.Contains(place) && (id == nil || bytes.Equal(place, id))
			}
			if !slices.ContainsFunc(places[string(v.Hash)], leadsToRow) {
				t.Errorf("after %.200s: index %s lacks the entry of row %q on %s", after, x, rows[i], shard.Name)
				return
			}
		}
	}
}

// steps runs statements through the gateway, and audits the entries after each. A statement that
// must fail starts with its error number.
func (p *insertPair) steps(t *testing.T, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		want := ""
		if sql[0] >= '0' && sql[0] <= '9' {
			want, sql, _ = strings.Cut(sql, " ")
			want = "error " + want
		}
		expect(t, p.sharded, sql, want)
		p.audit.check(t, sql)
	}
}

// equalValues checks that values with different bytes conflict if their key treats them as equal.
func (p *insertPair) equalValues(t *testing.T) {
	for _, c := range []struct{ column, key, first, second string }{
		{"VARCHAR(9) COLLATE utf8mb4_general_ci", "u", "'ann'", "'ANN'"},
		{"VARCHAR(9) COLLATE utf8mb4_general_ci", "u", "'resume'", "'résumé'"},
		{"VARCHAR(9) COLLATE utf8mb4_unicode_ci", "u", "'Straße'", "'strasse'"},
		{"VARCHAR(9) COLLATE utf8mb4_bin", "u", "'a'", "'a  '"},
		{"VARCHAR(9) COLLATE latin1_german2_ci", "u", "'Müller'", "'mueller'"},
		{"CHAR(9) COLLATE utf16_general_ci", "u", "'é '", "'E'"},
		{"VARCHAR(9) COLLATE utf8mb4_general_ci", "u(2)", "'abc'", "'ÁBD'"},
		{"VARBINARY(9)", "u(2)", "'abc'", "'abd'"},
		{"BINARY(3)", "u", "'a'", "x'610000'"},
		{"INT", "u", "7", "'07'"},
		{"DECIMAL(5,2)", "u", "1.5", "1.499"},
		{"DOUBLE", "u", "0e0", "-0e0"},
		{"DATETIME(3)", "u", "'2020-01-02'", "20200102000000 + 0"},
		{"TIMESTAMP NULL", "u", "'2020-01-02'", "'2020-01-02 00:00:00'"},
		{"ENUM('x', 'y')", "u", "'y'", "2"},
	} {
		p.createTable(t, "t", "(k INT PRIMARY KEY, u "+c.column+", UNIQUE ("+c.key+"))")
		p.audit.index(t, "t")
		p.steps(t,
			"INSERT INTO t VALUES (1, "+c.first+"), (6, NULL)",
			"1062 INSERT INTO t VALUES (4, "+c.second+")",
			"1062 UPDATE t SET u = "+c.second+" WHERE k = 6",
			"REPLACE INTO t VALUES (7, "+c.second+")",
			"1062 INSERT INTO t VALUES (2, "+c.first+")")
		expect(t, p.sharded, "SELECT k FROM t ORDER BY k", "6 7")
	}
}

// computedValues covers NULL, and the keys whose values are not in the statement.
func (p *insertPair) computedValues(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, a INT, b INT, UNIQUE (a, b))")
	p.steps(t, "INSERT INTO t VALUES (1, 1, NULL), (4, 1, NULL), (2, NULL, NULL)", "INSERT INTO t (k) VALUES (6)")
	if entries := p.audit.entries(t, p.audit.index(t, "t")); len(entries) > 0 {
		t.Errorf("keys with NULL have the entries %v", entries)
	}
	p.steps(t, "UPDATE t SET b = 1 WHERE k = 1", "1062 UPDATE t SET b = 1 WHERE k = 4")

	definitions := []string{
		"u VARCHAR(9) COLLATE utf8mb4_bin, g VARCHAR(9) COLLATE utf8mb4_bin AS (LOWER(u)) STORED, UNIQUE (g)",
		"u VARCHAR(9) COLLATE utf8mb4_bin, g VARCHAR(9) COLLATE utf8mb4_bin AS (LOWER(u)) VIRTUAL, UNIQUE (g)",
	}
	if p.flavor != servers.MariaDB {
		definitions = append(definitions, "u VARCHAR(9) COLLATE utf8mb4_bin, UNIQUE ((LOWER(u)))")
	}
	for _, definition := range definitions {
		p.createTable(t, "t", "(k INT PRIMARY KEY, "+definition+")")
		p.audit.buildEmpty(t, "t")
		p.audit.index(t, "t")
		p.steps(t,
			"INSERT INTO t (k, u) VALUES (1, 'Ann'), (6, 'Bob')",
			"1062 INSERT INTO t (k, u) VALUES (4, 'ANN')",
			"1062 UPDATE t SET u = 'aNN' WHERE k = 6",
			"UPDATE t SET u = 'Cy' WHERE k = 6",
			"1062 INSERT INTO t (k, u) VALUES (2, 'cy')")
	}

	p.createTable(t, "t", "(k INT PRIMARY KEY, u CHAR(36) DEFAULT (UUID()) UNIQUE, n INT DEFAULT 3, "+
		"at DATETIME(6) DEFAULT NOW(6) ON UPDATE NOW(6), KEY (at)"+declaredGlobal+", KEY (n)"+declaredGlobal+", v INT)")
	p.steps(t, "INSERT INTO t (k) VALUES (1), (4)", "UPDATE t SET v = 1 WHERE k = 1",
		"INSERT INTO t (k) VALUES (4) ON DUPLICATE KEY UPDATE v = 2")
}

// declaredGlobal declares an index in the form that a single server accepts too.
const declaredGlobal = " COMMENT 'pelorus:global'"

// ownTransaction checks that a transaction neither waits for itself, nor releases an entry that its
// rollback needs.
func (p *insertPair) ownTransaction(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u VARCHAR(4) UNIQUE)")
	p.steps(t, "SET innodb_lock_wait_timeout = 1", "INSERT INTO t VALUES (1, 'a'), (4, 'b')",
		"BEGIN", "DELETE FROM t WHERE k = 1", "INSERT INTO t VALUES (6, 'a')", "ROLLBACK",
		"1062 INSERT INTO t VALUES (7, 'a')",

		"BEGIN", "UPDATE t SET u = 'x' WHERE k = 1", "UPDATE t SET u = 'a' WHERE k = 4",
		"UPDATE t SET u = 'b' WHERE k = 1", "COMMIT",

		"BEGIN", "SAVEPOINT s", "INSERT INTO t VALUES (2, 'c')", "ROLLBACK TO s", "INSERT INTO t VALUES (6, 'c')",
		"SAVEPOINT s", "DELETE FROM t WHERE k = 6", "INSERT INTO t VALUES (3, 'c')", "ROLLBACK TO s",
		"1062 INSERT INTO t VALUES (3, 'c')", "COMMIT",

		"SET autocommit = 0", "LOCK TABLES t WRITE", "DELETE FROM t WHERE k = 6", "INSERT INTO t VALUES (2, 'c')",
		"ROLLBACK", "UNLOCK TABLES", "SET autocommit = 1", "1062 INSERT INTO t VALUES (2, 'c')",
		"SET innodb_lock_wait_timeout = DEFAULT")
	expect(t, p.sharded, "SELECT k, u FROM t ORDER BY k", "1|b 4|a 6|c")

	// Most of these have their row and their entry on different shards.
	for i, mode := range []string{"single", "multi"} {
		c := connect(t, p.addr, "shop")
		mustExec(t, c, "SET transaction_mode = '"+mode+"'")
		for n := range 8 {
			mustExec(t, c, fmt.Sprintf("BEGIN; INSERT INTO t VALUES (%d, '%[1]d'); COMMIT", 100*(i+1)+n))
		}
		p.audit.check(t, mode)
	}
}

// nonUniqueIndex covers the writes that a shard would run alone if the table had no global index.
func (p *insertPair) nonUniqueIndex(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, v INT, w INT, KEY by_v (v)"+declaredGlobal+")")
	p.createTable(t, "s", "(k INT PRIMARY KEY, v INT)")
	p.audit.index(t, "t")
	p.file = "20\t20\t0\n21\t21\t0\n1\t22\t0\n"
	for _, sql := range []string{
		"INSERT INTO s VALUES (30, 30), (31, 31), (1, 32)",
		"INSERT INTO t VALUES (1, 1, 0)",
		"@exec INSERT INTO t VALUES (4, 1, 0)",
		"INSERT IGNORE INTO t VALUES (1, 2, 0), (2, 3, 0), (6, 4, 0)",
		"INSERT INTO t VALUES (1, 5, 0), (3, 6, 0) ON DUPLICATE KEY UPDATE w = w + 1",
		"INSERT INTO t VALUES (1, 7, 0), (5, 8, 0) ON DUPLICATE KEY UPDATE v = VALUES(v)",
		"INSERT INTO t VALUES (1, 0, 0) ON DUPLICATE KEY UPDATE v = v + 100",
		"REPLACE INTO t VALUES (1, 9, 0)",
		"INSERT INTO t SELECT k, v, 0 FROM s WHERE k > 1",
		"LOAD DATA LOCAL INFILE 'f' INTO TABLE t",
		"UPDATE t SET v = 10 WHERE k = 1",
		"UPDATE t SET v = v + 1000",
		"UPDATE t JOIN s ON s.k = t.k SET t.v = s.v + 50",
		"UPDATE t SET k = 9 WHERE k = 1",
		"UPDATE t SET k = 7 WHERE k = 9",
	} {
		p.same(t, sql)
	}
	for sql, want := range map[string]bool{
		"INSERT INTO t VALUES (1, 1, 1)": true, "UPDATE t SET v = 1 WHERE k = 1": true,
		"UPDATE t SET w = 1 WHERE k = 1": false, "UPDATE t SET k = 1, w = 1 WHERE k = 1": false,
		"DELETE FROM t WHERE k = 1": false,
	} {
		plan := runLine(p.sharded, "EXPLAIN FORMAT=PELORUS "+sql)
		if strings.Contains(plan, "maintain global index by_v") != want {
			t.Errorf("%s has the plan %s", sql, plan)
		}
	}

	// A selected shard loads the file itself, so the row gets no entry.
	shard := p.dialWithLocalFile(t, p.addr, "shop:-80")
	p.file = "1\t1\t0\n"
	if got := runLine(shard, "LOAD DATA LOCAL INFILE 'f' INTO TABLE t"); !strings.Contains(got, "warnings 1 ") {
		t.Errorf("LOAD DATA on a selected shard gave %s", got)
	}
	if got := runLine(shard, "SHOW WARNINGS"); !strings.Contains(got, "PLR1683") {
		t.Errorf("LOAD DATA on a selected shard has the warnings %s", got)
	}
	mustExec(t, shard, "DELETE FROM t WHERE k = 1")
}

// cascades changes the sharding key of children, first within their shard.
func (p *insertPair) cascades(t *testing.T) {
	p.createTable(t, "s", "(k INT PRIMARY KEY)")
	p.createTable(t, "t", "(id INT PRIMARY KEY, k INT, FOREIGN KEY (k) REFERENCES s (k) ON UPDATE CASCADE)")
	p.audit.index(t, "t")
	p.steps(t, "INSERT INTO s VALUES (1), (3)", "INSERT INTO t VALUES (10, 1), (11, 1)",
		"UPDATE s SET k = 2 WHERE k = 1", "UPDATE s SET k = 4 WHERE k = 2", "1062 INSERT INTO t VALUES (11, 3)")
	expect(t, p.sharded, "SELECT k FROM t WHERE id = 10", "4")
	p.createTable(t, "t", "(k INT PRIMARY KEY)") // the parent can be dropped again
}

// orphans checks that a value which keeps moving has one current entry.
func (p *insertPair) orphans(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u VARBINARY(4) UNIQUE)")
	x := p.audit.index(t, "t")
	expectEntries := func(wantCurrent, wantReleased int) {
		t.Helper()
		entries := p.audit.entries(t, x)
		all := len(entries)
		current := len(slices.DeleteFunc(entries, func(e globalindex.Entry) bool { return e.Released != 0 }))
		if current != wantCurrent || all-current != wantReleased {
			t.Errorf("%d of %d entries are current, want %d and %d released", current, all, wantCurrent, wantReleased)
		}
	}
	for _, k := range []string{"1", "4", "2", "6", "3", "7"} {
		p.steps(t, "INSERT INTO t VALUES ("+k+", 'a')", "DELETE FROM t WHERE k = "+k)
	}
	expectEntries(1, 5)
	// This is how the entries look after a server's clock has jumped. A replica still needs them.
	for _, server := range p.audit.servers {
		mustExec(t, server, "UPDATE "+x.Readable().Name+" SET released = 1 WHERE released > 0")
	}
	p.steps(t, "INSERT INTO t VALUES (5, 'a')")
	expectEntries(1, 6)

	// This value has the same hash. Its writer must not release the entry of the other.
	p.steps(t, "INSERT INTO t VALUES (4, x'6100')", "1062 INSERT INTO t VALUES (6, 'a')")
}

// doubtfulOrphans checks that a writer keeps the entry of a row that a shard may only seem to lack.
func (p *insertPair) doubtfulOrphans(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u INT UNIQUE)")
	x := p.audit.index(t, "t")
	server := p.audit.servers[0]
	// The value 1 gets an entry for shard -80, where the row is not to be seen.
	p.steps(t, "INSERT INTO t VALUES (1, 1)", "DELETE FROM t WHERE k = 1")
	expectReleased := func(when string, want bool) {
		t.Helper()
		p.steps(t, "BEGIN", "INSERT INTO t VALUES (4, 1)", "ROLLBACK")
		got := slices.ContainsFunc(p.audit.entries(t, x), func(e globalindex.Entry) bool { return e.Released != 0 })
		if got != want {
			t.Errorf("%s: the entry is released: %t, want %t", when, got, want)
		}
	}
	mustExec(t, server, "INSERT INTO _pelorus.redo (txn_id, seq, term, participant, statement) "+
		"VALUES ('lost', 0, 1, 'shop/-80', '')")
	expectReleased("before a replay", false)
	mustExec(t, server, "DELETE FROM _pelorus.redo WHERE txn_id = 'lost'")
	// This gateway would miss a failover, and so cannot tell whether the server has a successor.
	link := &partition{Store: p.topo.Store}
	cutOff := p.peerGatewayOn(t, p.gw.cfg, topo.New(link)).dial(t, "shop")
	expect(t, cutOff, "SELECT k FROM t", "")
	link.set(true)
	connected := p.sharded
	p.sharded = cutOff
	expectReleased("without etcd", false)
	p.sharded = connected
	link.set(false)

	expectReleased("with no commit in progress", true)
}

// TestDelayedWrite delays an insert on the network while another gateway replaces its table. The
// row must not arrive in the new table without its entry.
func TestDelayedWrite(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureOn(t, flavor, layout{servers: 2, hasProxies: true}, func(*Config) {})
		audit := newEntryAudit(t, b)
		other := b.peerGateway(t).dial(t, "shop")
		const create = "CREATE TABLE replaced (k INT PRIMARY KEY, u INT UNIQUE) SHARD BY (k)"
		mustExec(t, other, create)
		mustExec(t, other, "SET lock_wait_timeout = 1")
		for i, setting := range []string{"DEFAULT", "'direct'"} {
			mustExec(t, other, "SET ddl_strategy = "+setting)
			id := fmt.Sprint(987654 + i)
			isHeld, release := b.network.Delay(id)
			writer := b.dial(t, "shop")
			result := make(chan string, 1)
			go func() { result <- runLine(writer, "INSERT INTO replaced VALUES ("+id+", 7"+fmt.Sprint(i)+")") }()
			<-isHeld
			for _, sql := range []string{"DROP TABLE replaced", create} {
				if got := runLine(other, sql); !strings.HasPrefix(got, "error") {
					t.Errorf("with the strategy %s, %s has overtaken the write: %s", setting, sql, got)
				}
			}
			release()
			if got := <-result; strings.HasPrefix(got, "error") {
				t.Errorf("the insert gave %s", got)
			}
			expect(t, other, fmt.Sprint("SELECT k FROM replaced WHERE u = 7", i), id)
			audit.check(t, "a delayed write")
		}
	})
}

// lostClaim ends the connection of a claim, as a failover of the entry's shard does.
func (p *insertPair) lostClaim(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u INT UNIQUE)")
	table := p.audit.index(t, "t").Readable().Name
	p.steps(t, "INSERT INTO t VALUES (1, 1)", "DELETE FROM t WHERE k = 1")
	// The claim waits for the lock on its entry. Only its repetition can then renew the entry.
	for _, server := range p.audit.servers {
		mustExec(t, server, "UPDATE "+table+" SET released = 1")
		mustExec(t, server, "BEGIN")
		mustExec(t, server, "UPDATE "+table+" SET released = 2")
	}
	c := connect(t, p.addr, "shop")
	result := make(chan string, 1)
	go func() { result <- runLine(c, "INSERT INTO t VALUES (1, 1)") }()
	awaitCatalog(t, "the claim", func() bool {
		for n, server := range p.audit.servers {
			ids, err := p.audit.query(t.Context(), n,
				"SELECT id FROM information_schema.processlist WHERE info LIKE 'INSERT INTO %"+table+"%'")
			if err != nil {
				t.Fatal(err)
			}
			if len(ids) > 0 {
				mustExec(t, server, "KILL "+string(ids[0][0]))
				return true
			}
		}
		return false
	})
	for _, server := range p.audit.servers {
		mustExec(t, server, "ROLLBACK")
	}
	if got := <-result; strings.HasPrefix(got, "error") {
		t.Errorf("the insert gave %s", got)
	}
	expect(t, c, "SELECT k FROM t WHERE u = 1", "1")
	p.audit.check(t, "a lost claim")
}

// droppedIndex removes an index table without telling the gateway.
func (p *insertPair) droppedIndex(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u INT UNIQUE)")
	p.steps(t, "INSERT INTO t VALUES (1, 1)", "BEGIN", "INSERT INTO t VALUES (2, 2)")
	table := p.audit.index(t, "t").Readable().Name
	for _, step := range globalindex.DropSteps(table) {
		for _, server := range p.audit.servers {
			if _, err := server.Exec(t.Context(), step.SQL); step.Check(err) != nil {
				t.Fatal(err)
			}
		}
	}
	expect(t, p.sharded, "INSERT INTO t VALUES (4, 4)", "")
	expect(t, p.sharded, "INSERT INTO t VALUES (6, 1)", "error 1062")
	mustExec(t, p.sharded, "COMMIT")
	expect(t, p.sharded, "SELECT k FROM t ORDER BY k", "1 2 4")
}

// shardDown checks that an insert needs only the shards of its row and its entry.
func (p *insertPair) shardDown(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u INT UNIQUE)")
	x := p.audit.index(t, "t")
	var byShard [2][]int // values of u, by the shard of their entries
	for u := 0; len(byShard[0]) < 2 || len(byShard[1]) < 1; u++ {
		values, err := p.audit.hasher().Rows(t.Context(), x, [][][]byte{{nil, fmt.Append(nil, u)}})
		if err != nil {
			t.Fatal(err)
		}
		at := globalindex.ShardOf(p.audit.shards(), values[0].Hash)
		byShard[at] = append(byShard[at], u)
	}

	primary := func() string { return p.gw.targets.Current().Databases["shop"].Shard("80-").Primary.Addr }
	alias := p.gw.targets.Current().Databases["shop"].Shard("80-").Primary.Alias
	moveTo := func(port uint32) {
		before := primary()
		if err := p.topo.UpdateTablet(t.Context(), alias, func(tablet *topov1.Tablet) error {
			tablet.MysqlPort = &port
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		p.awaitSnapshot(t, func() bool { return primary() != before })
	}
	_, port := splitAddr(t, primary())
	moveTo(uint32(servers.FreePort(t)))

	c := connect(t, p.addr, "shop")
	insert := func(k, u int) string { return fmt.Sprintf("INSERT INTO t VALUES (%d, %d)", k, u) }
	expect(t, c, insert(1, byShard[0][0]), "")
	expect(t, c, insert(2, byShard[0][0])+" ON DUPLICATE KEY UPDATE u = u", "")
	mustExec(t, c, "BEGIN")
	expect(t, c, insert(2, byShard[0][1]), "")
	// The row is written, and must be undone when its claim fails.
	if got := runLine(c, insert(3, byShard[1][0])); !strings.HasPrefix(got, "error") {
		t.Errorf("an insert without its entry gave %s", got)
	}
	mustExec(t, c, "COMMIT")

	moveTo(port)
	expect(t, c, "SELECT k FROM t ORDER BY k", "1 2")
	p.audit.check(t, "an outage")
}
