package gateway

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// TestCascadeBatches checks that a deletion follows remote foreign keys level by level, and that a
// client cannot tell that from a server's order.
func TestCascadeBatches(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "fk", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		t.Run("costs", b.cascadeCosts)
		t.Run("forests", b.cascadeForests)
		t.Run("large", b.largeSurvey)
		t.Run("refusals", b.refusedCascades)
		t.Run("by key", b.deleteParentByKey)
	})
}

// taskRows returns rows (id, project, up) of one project. up(id) is 0 for a root.
func taskRows(count int, up func(id int) int) string {
	list := make([]string, count)
	for i := range list {
		list[i] = fmt.Sprintf("(%d, 1, %s)", i+1, nullIfZero(up(i+1)))
	}
	return strings.Join(list, ", ")
}

func nullIfZero(id int) string {
	if id == 0 {
		return "NULL"
	}
	return fmt.Sprint(id)
}

// cascadeCosts writes 200 rows of a table that refers to itself, with far fewer statements.
func (b *fixture) cascadeCosts(t *testing.T) {
	const rows, maxStatements = 200, 40
	roots := func(int) int { return 0 }
	threeLevels := func(id int) int { return id / 10 }
	c := b.dial(t, "fk")
	meter := tally.New(t, tally.Of(b.servers...)...)
	expectBatches := func(t *testing.T, sql string) {
		got := meter.Count(t, func() { mustExec(t, c, sql) }).Counts().Statements
		if got > maxStatements {
			t.Errorf("%.60s took %d statements, want at most %d", sql, got, maxStatements)
		}
	}
	const ofProject, project = "DELETE FROM task WHERE project = 1", "DELETE FROM project WHERE id = 1"
	type deletion struct {
		up  func(int) int
		sql string
	}
	all := []deletion{{roots, ofProject}, {threeLevels, ofProject}, {threeLevels, project},
		{threeLevels, "DELETE IGNORE FROM project"}, {threeLevels, "REPLACE INTO project VALUES (1)"}}
	for _, test := range []struct {
		rule, placement string
		deletions       []deletion
	}{
		{"CASCADE", "", all},
		{"CASCADE", "SHARD BY (id)", all},
		{"SET NULL", "SHARD BY (id)", all},
		{"RESTRICT", "SHARD BY (id)", []deletion{
			{roots, ofProject}, {roots, project}, {threeLevels, ofProject + " ORDER BY id DESC"}}},
		{"RESTRICT", "", []deletion{{roots, ofProject}, {roots, project}}},
	} {
		t.Run(test.rule+" "+test.placement, func(t *testing.T) {
			expectAll(t, c, "CREATE TABLE project (id int PRIMARY KEY)",
				"CREATE TABLE task (id int PRIMARY KEY, project int, up int, "+
					"FOREIGN KEY (project) REFERENCES project (id) ON DELETE CASCADE, "+
					"FOREIGN KEY (up) REFERENCES task (id) ON DELETE "+test.rule+") "+test.placement,
				"CREATE TABLE note (id int PRIMARY KEY, task int, "+
					"FOREIGN KEY (task) REFERENCES task (id) ON DELETE CASCADE) SHARD BY (task)")
			defer mustExec(t, c, "DROP TABLE note, task, project")
			for _, d := range test.deletions {
				mustExec(t, c, "INSERT IGNORE INTO project VALUES (1)")
				expectBatches(t, "INSERT INTO task VALUES "+taskRows(rows, d.up))
				mustExec(t, c, "INSERT INTO note VALUES "+numberedRows(rows, func(id int) int { return id }))
				expectBatches(t, d.sql)
				expectAll(t, c, "SELECT COUNT(*) FROM task => 0", "SELECT COUNT(*) FROM note => 0")
			}
		})
	}
}

// forest is a schema in which a and b refer to themselves and to each other, a refers to top, and
// leaf to both a and b.
type forest struct {
	name string
	// rules has ON DELETE for a.up, a.other, b.up and b.other.
	rules     [4]string
	placement string // of a and b
	// parentColumn is id, or the unique string code.
	parentColumn string
	// side names an unsharded table that refers to top, to itself, and to a under sideRule. Its
	// name puts its keys before or after the others.
	side, sideRule string
}

func (f forest) statements() []string {
	typ := map[string]string{"id": "int", "code": "varchar(8)"}[f.parentColumn]
	key := func(table, column, parent, rule string) string {
		return fmt.Sprintf("CONSTRAINT %[1]s_%[2]s FOREIGN KEY (%[2]s) REFERENCES %[3]s (%[4]s) ON DELETE %[5]s",
			table, column, parent, f.parentColumn, rule)
	}
	create := func(table, placement string, keys ...string) string {
		return fmt.Sprintf("CREATE TABLE %[1]s (id int PRIMARY KEY, code varchar(8) UNIQUE, top %[2]s, up %[2]s, "+
			"other %[2]s, %[3]s) %[4]s", table, typ, strings.Join(keys, ", "), placement)
	}
	return []string{
		create("top", "", "KEY (up)"),
		create("a", f.placement, key("a", "top", "top", "CASCADE"), key("a", "up", "a", f.rules[0])),
		create("b", f.placement, key("b", "up", "b", f.rules[2]), key("b", "other", "a", f.rules[3])),
		"ALTER TABLE a ADD " + key("a", "other", "b", f.rules[1]),
		create("leaf", "SHARD BY (id)", key("leaf", "up", "a", "CASCADE"), key("leaf", "other", "b", "SET NULL")),
		create(f.side, "", key(f.side, "top", "top", "CASCADE"), key(f.side, "up", f.side, "CASCADE"),
			key(f.side, "other", "a", f.sideRule)),
	}
}

const forestRows = 20

// rows returns the values of a table: a chain in either direction, a forest, or any graph.
func (f forest) rows(random *rand.Rand) string {
	anyRow := func(int) int { return 1 + random.IntN(forestRows) }
	up := []func(id int) int{
		func(id int) int { return id - 1 },
		func(id int) int { return (id + 1) % (forestRows + 1) },
		random.IntN,
		func(id int) int { return (id + 1 + random.IntN(forestRows+1-id)) % (forestRows + 1) },
		anyRow,
	}[random.IntN(5)]
	// A child can spell the value of its parent differently.
	letters := []string{"k", "k", "kkkkkkkK"}[random.IntN(3)]
	reference := func(percent, id int) string {
		switch {
		case id == 0 || random.IntN(100) >= percent:
			return "NULL"
		case f.parentColumn == "id":
			return fmt.Sprint(id)
		}
		return fmt.Sprintf("'%c%d'", letters[random.IntN(len(letters))], id)
	}
	upPercent := []int{10, 60, 100}[random.IntN(3)]
	otherPercent := []int{0, 10, 40}[random.IntN(3)]
	list := make([]string, forestRows)
	for i := range list {
		id := i + 1
		list[i] = fmt.Sprintf("(%d, 'k%[1]d', %s, %s, %s)", id, reference(90, 1+random.IntN(2)),
			reference(upPercent, up(id)), reference(otherPercent, anyRow(id)))
	}
	return strings.Join(list, ", ")
}

// cascadeForests compares random deletions with a single server.
func (b *fixture) cascadeForests(t *testing.T) {
	const rounds, deletions = 8, 5
	const cascade, setNull, restrict, sharded = "CASCADE", "SET NULL", "RESTRICT", "SHARD BY (id)"
	random := testenv.Rand(t)
	anyRule := func() string { return []string{cascade, setNull, restrict}[random.IntN(3)] }
	addr := borrowServer(t, b.flavor).Addr
	mustExec(t, connect(t, addr, ""), "CREATE DATABASE fk")
	t.Run("sort", func(t *testing.T) { b.deleteAfterSort(t, connect(t, addr, "fk")) })
	t.Run("cut chain", func(t *testing.T) { b.deleteCutChain(t, connect(t, addr, "fk")) })
	t.Run("deep leaf", func(t *testing.T) { b.deleteDeepLeaf(t, connect(t, addr, "fk")) })
	for _, f := range []forest{
		{"cycles", [4]string{cascade, cascade, cascade, cascade}, sharded, "id", "z", cascade},
		{"restricted", [4]string{restrict, restrict, cascade, cascade}, sharded, "id", "a0", setNull},
		{"strings", [4]string{cascade, setNull, restrict, cascade}, sharded, "code", "z", setNull},
		{"local keys", [4]string{restrict, setNull, setNull, cascade}, "", "id", "a0", restrict},
		{"local cycle", [4]string{cascade, restrict, setNull, cascade}, "", "id", "z", cascade},
		{"local key last", [4]string{setNull, setNull, cascade, cascade}, sharded, "id", "z", restrict},
		{"random", [4]string{anyRule(), anyRule(), anyRule(), anyRule()}, sharded, "id", "a0", cascade},
	} {
		t.Run(f.name, func(t *testing.T) {
			p := &keyPair{t: t, single: connect(t, addr, "fk"), gateway: connect(t, b.addr, "fk")}
			p.tables = []string{"top", "a", "b", "leaf", f.side}
			for _, sql := range f.statements() {
				mustExec(t, p.single, strings.TrimSuffix(sql, sharded))
				mustExec(t, p.gateway, sql)
			}
			defer func() {
				p.both("SET foreign_key_checks = 0") // MariaDB drops no cycle otherwise
				p.both("DROP TABLE top, a, b, leaf, " + f.side)
			}()
			for round := range rounds {
				if round == rounds/2 {
					p.both("CREATE TRIGGER deleted BEFORE DELETE ON top FOR EACH ROW BEGIN END")
				}
				p.both("SET foreign_key_checks = 0")
				var inserts []string
				for _, table := range p.tables {
					inserts = append(inserts, "INSERT INTO "+table+" VALUES "+f.rows(random))
					p.both("DELETE FROM " + table)
					p.both(inserts[len(inserts)-1])
				}
				p.both("SET foreign_key_checks = 1")
				for range deletions {
					p.both("BEGIN")
					p.write(f.deletion(random), false)
					p.both("ROLLBACK")
					p.deleteSorted(random)
				}
				p.write(f.deletion(random), false)
				if t.Failed() {
					t.Fatalf("rules %q after:\n%s", f.rules, strings.Join(inserts, "\n"))
				}
			}
		})
	}
}

func (f forest) deletion(random *rand.Rand) string {
	oneOf := func(list ...string) string { return list[random.IntN(len(list))] }
	table, id := oneOf("top", "a", "a", "b"), fmt.Sprint(1+random.IntN(forestRows))
	if random.IntN(8) == 0 {
		return fmt.Sprintf("REPLACE INTO %s (id, code) VALUES (1, 'k%s')", table, id)
	}
	rows := " FROM " + table + " WHERE " + oneOf("id > 0", "id = 1", "id >= "+id, "id <= "+id, "id % 3 = 1")
	return oneOf("DELETE"+rows, "DELETE"+rows, "DELETE IGNORE"+rows, "DELETE"+rows+" LIMIT 3")
}

// deleteSorted compares a DELETE with ORDER BY and rolls it back. The server gets one statement for
// each row; deleteAfterSort shows why.
func (p *keyPair) deleteSorted(random *rand.Rand) {
	table := p.tables[random.IntN(3)]
	order := []string{"id", "id DESC", "id * 7 % 23"}[random.IntN(3)]
	rows := fmt.Sprintf(" FROM %s WHERE id > %d ORDER BY %s", table, random.IntN(2)*random.IntN(forestRows), order)
	limit := 1 + random.Uint64N(forestRows)
	p.both("BEGIN")
	defer p.both("ROLLBACK")
	_, ids, err := p.single.QueryAll(p.t.Context(), "SELECT id"+rows)
	var want wire.OK
	for ; len(ids) > 0 && want.Affected < limit && err == nil; ids = ids[1:] {
		var ok wire.OK
		ok, err = p.single.Exec(p.t.Context(), "DELETE FROM "+table+" WHERE id = "+ids[0][0].String())
		want.Affected += ok.Affected
	}
	if err != nil {
		mustExec(p.t, p.single, "ROLLBACK AND CHAIN")
	}
	sql := fmt.Sprint("DELETE", rows, " LIMIT ", limit)
	p.compare(sql, describeWrite(want, err), p.response(p.gateway, sql, false))
	p.compareTables(sql)
}

// deleteAfterSort shows that MySQL's result depends on its plan. After a sort, it does not get
// past a row that a cascade has deleted. The gateway always gives the result of an index scan.
func (b *fixture) deleteAfterSort(t *testing.T, server *client.Conn) {
	p := &keyPair{t: t, single: server, gateway: b.dial(t, "fk")}
	p.both("CREATE TABLE sorted (id int PRIMARY KEY, up int, " +
		"FOREIGN KEY (up) REFERENCES sorted (id) ON DELETE CASCADE) /*!999999 SHARD BY (id) */")
	p.both("INSERT INTO sorted VALUES (1, NULL), (2, 1), (4, NULL)")
	run := func(c *client.Conn, order string) string {
		mustExec(t, c, "BEGIN")
		defer mustExec(t, c, "ROLLBACK")
		return p.response(c, "DELETE FROM sorted WHERE id > 0 ORDER BY "+order, false)
	}
	scanned, sorted := run(server, "id"), run(server, "id + 0")
	if stopsEarly := sorted != scanned; stopsEarly != (b.flavor == "mysql") {
		t.Errorf("the server gives %s for a scan, and %s for a sort", scanned, sorted)
	}
	p.compare("a sort", scanned, run(p.gateway, "id + 0"))
}

// deleteCutChain deletes a row whose local cascade is too deep, unless a remote key has first
// removed the end of the chain.
func (b *fixture) deleteCutChain(t *testing.T, server *client.Conn) {
	const cascade = " (id) ON DELETE CASCADE"
	p := &keyPair{t: t, single: server, gateway: b.dial(t, "fk"), tables: []string{"plant", "blade", "stem", "felled"}}
	p.both("CREATE TABLE plant (id int PRIMARY KEY)")
	p.both("CREATE TABLE felled (id int)")
	p.both("CREATE TABLE blade (id int PRIMARY KEY, owner int, " +
		"CONSTRAINT k2 FOREIGN KEY (owner) REFERENCES plant" + cascade + ") /*!999999 SHARD BY (id) */")
	p.both("CREATE TABLE stem (id int PRIMARY KEY, owner int, up int, cut int, early int, " +
		"CONSTRAINT k1 FOREIGN KEY (early) REFERENCES plant" + cascade + ", " +
		"CONSTRAINT k3 FOREIGN KEY (owner) REFERENCES plant" + cascade + ", " +
		"FOREIGN KEY (up) REFERENCES stem" + cascade + ", FOREIGN KEY (cut) REFERENCES blade" + cascade + ")")
	p.both("INSERT INTO plant VALUES (1)")
	p.both("INSERT INTO blade VALUES (1, 1)")
	const length = 20
	p.both("INSERT INTO stem (id, owner, up) VALUES " + taskRows(length, func(id int) int { return id - 1 }))
	deletions := []string{"DELETE FROM plant", "DELETE IGNORE FROM plant", "REPLACE INTO plant VALUES (1)"}
	// The second cut removes only the row of the fifteenth level, which has no children.
	cuts := []string{"UPDATE stem SET cut = 1 WHERE id = 10", "UPDATE stem SET cut = IF(id = 15, 1, NULL), " +
		"up = IF(id > 15, NULL, up)"}
	compareAll := func() {
		for _, cut := range cuts {
			for _, sql := range deletions {
				p.both("BEGIN")
				p.both(cut)
				p.write(sql, false)
				p.both("ROLLBACK")
			}
		}
	}
	expectRefusals := func(changes ...string) {
		for _, sql := range deletions {
			mustExec(t, p.gateway, "BEGIN")
			expectAll(t, p.gateway, changes...)
			expectAll(t, p.gateway, "1235 "+sql, "SELECT COUNT(*) FROM blade => 1", "ROLLBACK")
		}
	}
	compareAll()
	// With these rows, the chain of stem 10 is too deep unless the plant goes first.
	longer := []string{cuts[0], "INSERT INTO stem (id, owner, up) VALUES " + numberedStems(length+1, length+10),
		"UPDATE stem SET early = 1 WHERE id = 21"}
	expectRefusals(longer...)
	p.both("BEGIN")
	for _, sql := range append(longer, "UPDATE stem SET owner = NULL") { // now it can
		p.both(sql)
	}
	p.write("DELETE FROM plant", false)
	p.both("ROLLBACK")

	const trigger = "CREATE TRIGGER plant_deleted %s DELETE ON plant FOR EACH ROW INSERT INTO felled %s"
	const readsStems = "SELECT COUNT(*) FROM stem"
	for _, sql := range []string{
		fmt.Sprintf(trigger, "BEFORE", "VALUES (OLD.id)"), fmt.Sprintf(trigger, "AFTER", readsStems),
	} {
		p.both(sql)
		compareAll()
		p.both("DROP TRIGGER plant_deleted")
	}
	// The shard skips the plant only after the gateway has deleted stem 10.
	p.both(fmt.Sprintf(trigger, "BEFORE", "VALUES (OLD.id)"))
	p.both("CREATE TABLE stake (plant int, FOREIGN KEY (plant) REFERENCES plant (id))")
	expectAll(t, p.gateway, "BEGIN", cuts[0], "INSERT INTO stake VALUES (1)", "1235 DELETE IGNORE FROM plant",
		"SELECT COUNT(*) FROM stem => 20", "ROLLBACK")
	p.both("DROP TRIGGER plant_deleted")

	p.both(fmt.Sprintf(trigger, "BEFORE", readsStems))
	expectRefusals(cuts[0])
	p.both("DELETE FROM stem WHERE id = 15")
	p.both(cuts[0])
	p.write("DELETE FROM plant", false)
}

// deleteDeepLeaf is like deleteCutChain, but the remote keys are passive. They remove a row that a
// local key would reach at the fifteenth level.
func (b *fixture) deleteDeepLeaf(t *testing.T, server *client.Conn) {
	const cascade = " (id) ON DELETE CASCADE"
	p := &keyPair{t: t, single: server, gateway: b.dial(t, "fk"), tables: []string{"tree", "bird", "twig", "nest"}}
	p.both("CREATE TABLE tree (id int PRIMARY KEY)")
	p.both("CREATE TABLE bird (id int PRIMARY KEY, tree int, " +
		"FOREIGN KEY (tree) REFERENCES tree" + cascade + ") /*!999999 SHARD BY (id) */")
	p.both("CREATE TABLE twig (id int PRIMARY KEY, tree int, up int, " +
		"FOREIGN KEY (tree) REFERENCES tree" + cascade + ", FOREIGN KEY (up) REFERENCES twig" + cascade + ")")
	p.both("INSERT INTO tree VALUES (1), (2)")
	p.both("INSERT INTO bird VALUES (1, 1), (2, 2)")
	p.both("INSERT INTO twig VALUES " + taskRows(14, func(id int) int { return id - 1 }))
	deletions := []string{"DELETE FROM tree", "DELETE IGNORE FROM tree", "REPLACE INTO tree VALUES (1)"}
	for _, rule := range []string{"CASCADE", "SET NULL"} {
		p.both("CREATE TABLE nest (id int PRIMARY KEY, bird int, twig int, FOREIGN KEY (bird) REFERENCES bird" +
			cascade + ", FOREIGN KEY (twig) REFERENCES twig (id) ON DELETE " + rule + ")")
		for _, bird := range []string{"1", "2"} { // the second comes too late
			for _, sql := range deletions {
				p.both("BEGIN")
				p.both("INSERT INTO nest VALUES (1, " + bird + ", 14), (2, 2, 13)")
				p.write(sql, false)
				p.both("ROLLBACK")
			}
		}
		p.both("DROP TABLE nest")
	}
}

// numberedStems returns rows (id, owner, up), each of which refers to the one before.
func numberedStems(first, last int) string {
	var list []string
	for id := first; id <= last; id++ {
		list = append(list, fmt.Sprintf("(%d, NULL, %d)", id, id-1))
	}
	return strings.Join(list, ", ")
}

// largeSurvey deletes a row with more descendants than a survey of several rows may have.
func (b *fixture) largeSurvey(t *testing.T) {
	const rows, chain = 21_000, 15
	c := b.dial(t, "fk")
	up := func(id int) int {
		if id <= chain {
			return id - 1
		}
		return 1
	}
	expectAll(t, c, "CREATE TABLE forum (id int PRIMARY KEY)",
		"CREATE TABLE message (id int PRIMARY KEY, forum int, up int, "+
			"FOREIGN KEY (forum) REFERENCES forum (id) ON DELETE CASCADE, "+
			"FOREIGN KEY (up) REFERENCES message (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO forum VALUES (1), (2)", "SET foreign_key_checks = 0",
		"INSERT INTO message VALUES "+taskRows(rows, up), "SET foreign_key_checks = 1")
	if _, err := c.Exec(t.Context(), "DELETE FROM forum"); !errno.Is(err, errno.CascadeTooDeep, errno.EngineMessage) {
		t.Fatalf("a chain of %d messages gave %v", chain, err)
	}
	mustExec(t, c, "DELETE FROM message WHERE id = 10")
	meter := tally.New(t, tally.Of(b.servers...)...)
	if got := meter.Count(t, func() { mustExec(t, c, "DELETE FROM forum") }).Counts().Statements; got > rows/25 {
		t.Errorf("%d rows took %d statements", rows, got)
	}
	expectAll(t, c, "SELECT COUNT(*) FROM message => 0")
}

// refusedCascades runs the deletions for which the gateway cannot reach a server's outcome.
func (b *fixture) refusedCascades(t *testing.T) {
	const toHub = " REFERENCES hub (id) ON DELETE "
	expectAll(t, b.dial(t, "fk"), "CREATE TABLE hub (id int PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO hub VALUES (1), (2), (3), (4)",

		"CREATE TABLE twice (id int PRIMARY KEY, hub int, "+
			"FOREIGN KEY (hub)"+toHub+"SET NULL, FOREIGN KEY (hub)"+toHub+"CASCADE)",
		"INSERT INTO twice VALUES (1, 1)", "1235 DELETE FROM hub WHERE id = 1",

		"CREATE TABLE heap (id int UNIQUE, hub int, up int, "+
			"FOREIGN KEY (hub)"+toHub+"CASCADE, FOREIGN KEY (up) REFERENCES heap (id))",
		"INSERT INTO heap VALUES (1, 2, NULL), (2, 2, 1)", "1235 DELETE FROM hub WHERE id = 2",

		"CREATE TABLE early (id int PRIMARY KEY, hub int, "+
			"FOREIGN KEY (hub)"+toHub+"CASCADE, FOREIGN KEY (id)"+toHub+"RESTRICT) SHARD BY (id)",
		"CREATE TRIGGER hub_deleted BEFORE DELETE ON hub FOR EACH ROW "+
			"BEGIN DECLARE n int; SELECT COUNT(*) INTO n FROM early WHERE id = OLD.id; END",
		"INSERT INTO early VALUES (3, 3)", "1235 DELETE FROM hub WHERE id = 3",
		"DELETE FROM hub WHERE id = 4", "SELECT COUNT(*) FROM hub => 3",

		"CREATE TABLE vine (id int PRIMARY KEY, up int, "+
			"FOREIGN KEY (up) REFERENCES vine (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO vine VALUES (1, NULL), (2, 1), (4, NULL)", "1235 DELETE IGNORE FROM vine LIMIT 2",
		"SELECT COUNT(*) FROM vine => 3")
}

// deleteParentByKey checks the statements that go to a row's likely shard without a search. Users 1
// and 4 are on different shards.
func (b *fixture) deleteParentByKey(t *testing.T) {
	c, other := b.dial(t, "fk"), b.peerGateway(t).dial(t, "fk")
	expectAll(t, c, "CREATE TABLE post (id int unsigned PRIMARY KEY, user int, v int) SHARD BY (user)",
		"CREATE TABLE reply (id int PRIMARY KEY, post int unsigned, "+
			"FOREIGN KEY (post) REFERENCES post (id) ON DELETE CASCADE) SHARD BY (post)")
	expectAffected := func(c *client.Conn, sql string, want uint64) {
		t.Helper()
		if ok, err := c.Exec(t.Context(), sql); err != nil || ok.Affected != want {
			t.Errorf("%s: got %+v, %v; want %d rows", sql, ok, err, want)
		}
	}
	id := 0
	for _, condition := range []string{"id = %d", "id IN (00%d)", "id = %d.0", "id = '%d'", "id = %d AND v = 0"} {
		for _, hasMoved := range []bool{false, true} {
			id++
			expectAll(t, c, fmt.Sprintf("INSERT INTO post VALUES (%d, 1, 0)", id),
				fmt.Sprintf("INSERT INTO reply VALUES (1, %d), (2, %[1]d)", id))
			for _, miss := range []string{"id = -%d", "id = %d.4", "id = %d + 100", "id NOT IN (%d)", "v = %d"} {
				expectAffected(c, "DELETE FROM post WHERE "+fmt.Sprintf(miss, id), 0)
			}
			if hasMoved { // the first gateway still remembers the old shard
				expectAffected(other, "UPDATE post SET user = 4", 1)
			}
			sql := "DELETE FROM post WHERE " + fmt.Sprintf(condition, id)
			expectAffected(c, sql, 1)
			expectAffected(c, sql, 0)
			expectAll(t, c, "SELECT COUNT(*) FROM post => 0", "SELECT COUNT(*) FROM reply => 0")
		}
	}
	// This must not get the plan for a list of one.
	mustExec(t, c, "INSERT INTO post VALUES (1, 1, 0), (2, 1, 0)")
	expectAffected(c, "DELETE FROM post WHERE id IN (1, 2)", 2)
}
