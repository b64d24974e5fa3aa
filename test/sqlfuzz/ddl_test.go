package sqlfuzz

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/ddlgen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

const ddlScriptLength = 40

const (
	savedDDLScripts = "testdata/ddl/*.sql"
	// refused marks a statement of a saved script that the gateway must refuse.
	refused = "/* refused */"
)

// TestDDL runs the scripts of package ddlgen on a cluster with all roles and default settings, so
// that DDL passes through the journal, the trash and the builds of global indexes.
func TestDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := &ddlCluster{cluster: startWholeCluster(t, flavor), flavor: flavor}
			// Otherwise the reference server's definitions would name the system tablespace.
			execute(t, c.reference.conn, "SET GLOBAL innodb_file_per_table = ON")
			if *replayFlag != savedScripts {
				c.replayFiles(t, *replayFlag)
				return
			}
			t.Run("replay", func(t *testing.T) { c.replayFiles(t, savedDDLScripts) })
			t.Run("planted", c.planted)
			t.Run("random", c.random)
		})
	}
}

// ddlCluster compares scripts whose statements can change any table's definition.
type ddlCluster struct {
	*cluster
	flavor string
	// state is that of the reference session after the last statement.
	state ddlgen.State
	// sideIsEmpty is true if no statement has named the side database since it was created.
	sideIsEmpty bool
}

func (c *ddlCluster) random(t *testing.T) {
	scripts := max(1, statementCount(2400)/ddlScriptLength/len(servers.Flavors()))
	for i := 0; i < scripts && c.stats.differences < *differencesFlag; i++ {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			c.t = t
			g := ddlgen.New(testenv.Rand(t), c.flavor == servers.MariaDB)
			d, lines := c.runDDL(ddlScriptLength, func(int) string { return g.Next(c.state) })
			if d != nil {
				c.stats.differences++
				c.reportDDL(c.shrinkDDL(d, lines))
			}
		})
	}
	t.Logf("%s, seed %d\n%s", c.flavor, testenv.Seed(), c.stats)
	if c.stats.refusals.total() > c.stats.statements/20 || c.stats.errors.total() > c.stats.statements/3 {
		t.Error("too many statements were refused or failed")
	}
}

// planted shows that the comparison notices each kind of difference, by changing what the gateway
// receives. Each changed statement still gets the right response.
func (c *ddlCluster) planted(t *testing.T) {
	c.t = t
	counted := c.stats
	c.stats = newStats()
	defer func() { c.tamper, c.stats = nil, counted }()
	lines := []string{
		"CREATE TABLE t1 (id INT PRIMARY KEY, k INT DEFAULT 7)",
		"CREATE TRIGGER tr1 BEFORE UPDATE ON t1 FOR EACH ROW SET NEW.k = 8",
		"INSERT INTO t1 VALUES (1, 9)", "SET @v = 10", "USE shop", "BEGIN",
	}
	for _, plant := range []struct{ from, to, kind string }{
		{"DEFAULT 7", "DEFAULT 6", "definition"}, {"k = 8", "k = 6", "triggers"}, {"(1, 9)", "(1, 6)", "contents"},
		{"@v = 10", "@v = 6", "session"}, {"USE shop", "USE side", "session"}, {"BEGIN", "DO 0", "status"},
	} {
		c.tamper = strings.NewReplacer(plant.from, plant.to)
		if d, _ := c.runLines(lines); d == nil || d.kind != plant.kind {
			t.Errorf("%q instead of %q: got the difference %v, want one in the %s", plant.to, plant.from, d, plant.kind)
		}
	}
}

// replayFiles runs scripts that reportDDL has printed. It allows only the marked refusals.
func (c *ddlCluster) replayFiles(t *testing.T, pattern string) {
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts match %s: %v", pattern, err)
	}
	defer func(counted *stats) { c.stats = counted }(c.stats)
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			c.t, c.stats = t, newStats()
			text, err := os.ReadFile(file)
			must(t, err)
			s, err := script.Parse(string(text), c.flavor)
			must(t, err)
			d, lines := c.runLines(slices.Concat(s.Schema, s.Statements))
			if d != nil {
				c.reportDDL(d, lines)
			}
			if want := strings.Count(strings.Join(lines, "\n"), refused); c.stats.refusals.total() != want {
				t.Errorf("want %d refusals, got %s", want, c.stats.refusals)
			}
		})
	}
}

func (c *ddlCluster) reportDDL(d *difference, lines []string) {
	c.report(c.flavor, d, script.Script{Shards: len(c.shards), Statements: lines})
}

// shrinkDDL removes statements. DDL is slow, so it spends only a tenth of -shrink, and starts no
// trial after -shrink-time.
func (c *ddlCluster) shrinkDDL(d *difference, lines []string) (*difference, []string) {
	defer func(counted *stats) { c.stats = counted }(c.stats)
	c.stats = newStats()
	deadline := time.Now().Add(*shrinkTimeFlag)
	lines = script.Shrink(lines, func(trial []string) bool {
		if c.stats.statements >= *shrinkFlag/10 || time.Now().After(deadline) {
			return false
		}
		found, _ := c.runLines(trial)
		isSame := found != nil && found.kind == d.kind
		if isSame {
			d = found
		}
		return isSame
	})
	return d, lines
}

func (c *ddlCluster) runLines(lines []string) (*difference, []string) {
	return c.runDDL(len(lines), func(i int) string { return lines[i] })
}

// runDDL runs n statements in empty databases. It returns the first difference and the statements
// that led to it.
func (c *ddlCluster) runDDL(n int, next func(i int) string) (d *difference, lines []string) {
	c.emptyDatabases()
	c.state = ddlgen.State{Database: script.Sharded, Columns: map[ddlgen.Table][]string{}}
	for i := range n {
		lines = append(lines, next(i))
		if d := c.stepDDL(lines[i]); d != nil {
			return d, lines
		}
	}

	// New sessions see only what was committed, and no temporary table hides anything from them.
	c.reconnect()
	if d := c.compareDatabases(ddlgen.Tables()); d != nil {
		return &difference{d.kind + " in a new session", d.detail}, lines
	}
	for _, database := range []string{script.Sharded, ddlgen.Side} {
		execute(c.t, c.got.conn, "USE "+database)
		if drift := c.got.run(c.t.Context(), script.Statement{SQL: "SHOW PELORUS DRIFT"}); len(drift.rows) > 0 {
			return &difference{"shards", strings.Join(drift.rows, "\n")}, lines
		}
	}
	return nil, lines
}

// emptyDatabases starts new sessions in new databases. Most trials of the shrinker do not use the
// side database, which can then stay.
func (c *ddlCluster) emptyDatabases() {
	c.reconnect()
	// Dropping a database fails if the last script has left an unfinished workflow in it.
	drops := []string{"SET foreign_key_checks = 0", "DROP DATABASE IF EXISTS " + ddlgen.Scratch}
	creates := []string{
		"SET foreign_key_checks = 1", "CREATE DATABASE " + script.Sharded + " CHARACTER SET utf8mb4",
		"USE " + script.Sharded,
	}
	if !c.sideIsEmpty {
		drops = append(drops, "DROP DATABASE IF EXISTS "+ddlgen.Side)
		creates = append(creates, "CREATE DATABASE "+ddlgen.Side+" CHARACTER SET utf8mb4")
	}
	drops = append(drops, "DROP DATABASE "+script.Sharded)
	for _, side := range []*session{c.want, c.got} {
		execute(c.t, side.conn, slices.Concat(drops, creates)...)
	}
	c.sideIsEmpty = true
}

func (c *ddlCluster) reconnect() {
	c.disconnect()
	c.want, c.got = c.connect(c.reference.Addr), c.connect(c.addr)
}

// isDefinition matches the statements whose count of affected rows depends on the algorithm that a
// server chooses.
var isDefinition = regexp.MustCompile(`^(ALTER|DROP|CREATE (UNIQUE )?INDEX|CREATE DATABASE)`)

// ddlRefusal is answer.refusal for scripts with temporary tables. These can need two shards that
// are unsafe for replay, which the scripts of package gen do only through a view.
func ddlRefusal(a answer) string {
	if a.err != nil && strings.Contains(a.err.Error(), "PLR1215") {
		return errorCode.FindString(a.err.Error())
	}
	return a.refusal()
}

// stepDDL runs one statement on both sides, and compares everything that it can have changed.
func (c *ddlCluster) stepDDL(line string) *difference {
	ctx, st := c.t.Context(), script.Decode(line)
	c.stats.statements++
	sent := c.tampered(st)
	c.sideIsEmpty = c.sideIsEmpty && !strings.Contains(sent.SQL, ddlgen.Side)
	// A refused statement must have no effect, so the reference server does not get it.
	if got := c.got.run(ctx, sent); ddlRefusal(got) != "" {
		c.stats.refusals[ddlRefusal(got)]++
		if strings.HasPrefix(ddlRefusal(got), "PLR1217") { // it is the commit that is refused
			execute(c.t, c.want.conn, "ROLLBACK")
			if st.SQL == "UNLOCK TABLES" {
				execute(c.t, c.want.conn, st.SQL)
			}
		}
	} else {
		want := c.want.run(ctx, st)
		c.stats.add(st, want)
		if c.want.conn.Broken() {
			c.t.Fatalf("the reference server crashed: %s", st.SQL)
		}
		// A statement with several faults, or with faulty rows on several shards, may report any.
		if st.AnyViolation && want.err != nil && got.outcome() != "disconnected" && got.err != nil {
			got.err = want.err
		}
		if isDefinition.MatchString(st.SQL) {
			got.ok.Affected = want.ok.Affected
		}
		if d := compare(want, got, st.Ordered); d != nil {
			return d
		}
	}
	if d := c.compareSession(); d != nil {
		return d
	}
	// Foreign keys, views and prepared statements reach tables that the statement does not name.
	return c.compareDatabases(slices.DeleteFunc(ddlgen.Tables(), func(t ddlgen.Table) bool {
		return c.state.Columns[t] == nil && !strings.Contains(line, t.Name)
	}))
}

// ask runs a query on both sides.
func (c *ddlCluster) ask(sql string) (want, got answer) {
	st := script.Statement{SQL: sql}
	return c.want.run(c.t.Context(), st), c.got.run(c.t.Context(), st)
}

func (c *ddlCluster) compareSession() *difference {
	want, got := c.ask(ddlgen.Variables + ", @@autocommit, @@foreign_key_checks, DATABASE()")
	must(c.t, want.err)
	if !slices.Equal(want.rows, got.rows) {
		return differ("session", want.rows, fmt.Sprint(got.rows, got.err))
	}
	// Without autocommit, a server starts a transaction with the first table that it opens, which
	// depends on its plan.
	autocommits := want.ok.Status&wire.StatusAutocommit != 0
	if autocommits && want.ok.Status&wire.StatusInTrans != got.ok.Status&wire.StatusInTrans {
		return differ("status", want.ok.Status, got.ok.Status)
	}
	row := want.values[0]
	c.state.Database = string(row[len(row)-1])
	return nil
}

// compareDatabases compares the definitions and rows of tables, and all triggers. It also brings
// the generator's state up to date.
func (c *ddlCluster) compareDatabases(tables []ddlgen.Table) *difference {
	for _, t := range tables {
		want, got := c.ask("SELECT * FROM " + t.String())
		// A session that has locked tables can read no others, and so learns nothing about them.
		if want.err == nil || !strings.HasPrefix(want.outcome(), "1100/") {
			c.state.Columns[t] = want.names
		}
		// The gateway refuses to read a view whose table a temporary one hides. The new session at
		// the end of the script compares that view.
		if got.err != nil && strings.Contains(got.err.Error(), "PLR1850") {
			continue
		}
		// Servers differ among themselves in their error for a table of a missing database.
		if want.err != nil && got.err != nil {
			got.err = want.err
		}
		if d := compare(want, got, false); d != nil {
			return &difference{"contents", "table " + t.String() + ": " + d.kind + "\n" + d.detail}
		}
		if want.err != nil {
			continue
		}
		want, got = c.ask("SHOW CREATE TABLE " + t.String())
		if a, b := definitionOf(t, want), definitionOf(t, got); !slices.Equal(a, b) {
			return &difference{"definition", "table " + t.String() + "\n" + compareBags(a, b)}
		}
	}
	const triggers = "SELECT TRIGGER_SCHEMA, TRIGGER_NAME, EVENT_MANIPULATION, EVENT_OBJECT_TABLE, ACTION_ORDER, " +
		"ACTION_STATEMENT FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = "
	for _, database := range []string{script.Sharded, ddlgen.Side} {
		want, got := c.ask(triggers + "'" + database + "'")
		if rows := compareBags(want.rows, got.rows); rows != "" {
			return &difference{"triggers", rows}
		}
	}
	return nil
}

// ownClauses matches what the two sides must show differently: a placement, and a view's account.
var ownClauses = regexp.MustCompile(`\s*/\*!999999 SHARD BY .*? \*/| DEFINER=\S+`)

// tableCollation matches the defaults of a table.
var tableCollation = regexp.MustCompile(`DEFAULT CHARSET=(\w+) COLLATE=(\w+)`)

// definitionOf returns the lines of the answer to SHOW CREATE TABLE.
func definitionOf(t ddlgen.Table, a answer) []string {
	if a.err != nil {
		return []string{a.outcome()}
	}
	text := ownClauses.ReplaceAllString(string(a.values[0][1]), "")
	// A column has the same collation whether or not it repeats the default of its table.
	if defaults := tableCollation.FindStringSubmatch(text); defaults != nil {
		text = strings.ReplaceAll(text, " CHARACTER SET "+defaults[1]+" COLLATE "+defaults[2]+" ", " ")
	}
	// In a view, a server omits the session's database, and a gateway omits the view's own.
	if strings.HasPrefix(text, "CREATE ALGORITHM") {
		text = strings.ReplaceAll(text, "`"+t.Database+"`.", "")
	}
	return strings.Split(text, "\n")
}
