package reshard

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// wholeFixture moves testdata/bookshop.sql from an external server to a cluster.
type wholeFixture struct {
	*crashFixture
	*bookshop
	// source is a direct connection to the database that is moved.
	source *sql.DB
	// imported is true once the import is complete.
	imported bool
}

// TestImportWholeSchema follows docs/guides/adopt.md with a schema that has views, routines,
// triggers, events, cascades, tables without a key and typed JSON. It then reshards the result. A
// twin database on the external server gets the same writes, and must give the same answers.
func TestImportWholeSchema(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newWholeFixture(t, flavor)
			defer fx.start(fx.db)()
			fx.checkPreflight()
			fx.acceptCode(createImport)
			fx.applySuggestedVSchema()
			fx.checkCancel()
			fx.checkImport()
			fx.checkReshard()
		})
	}
}

func newWholeFixture(t *testing.T, flavor string) *wholeFixture {
	addr := servers.Start(t, flavor).Addr
	execOn(t, openExternal(t, addr, ""), "SET GLOBAL event_scheduler = ON")
	fx := &wholeFixture{bookshop: newBookshop(t, addr), source: openExternal(t, addr, "books")}
	fx.crashFixture = &crashFixture{
		fixture: &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{
			Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"},
		})},
		triggerFile: filepath.Join(t.TempDir(), "order"),
	}
	fx.Pelorus("local", "add-shards", "shop", "-", "--replicas=0", "--dir", fx.Dir)
	fx.startControls()
	fx.fetchWorkflow()
	fx.Pelorus("keyspace", "create", "books", "--shards=-", "--durability=none")
	fx.adopt(addr, "books", "books", "zone1-9001")
	fx.WaitFor("the source to become primary", func() error {
		_, err := fx.Try("shard", "init", "books/-")
		return err
	})
	fx.db = fx.DB("books")
	fx.WaitFor("the keyspace at the gateway", func() error {
		return fx.db.QueryRow("SELECT 1 FROM customer LIMIT 1").Scan(new(int))
	})
	return fx
}

const createImport = "database move-tables shop.import --source=books --all-tables"

// checkPreflight checks that one report lists obstacles of all kinds.
func (fx *wholeFixture) checkPreflight() {
	execOn(fx.t, fx.source, "CREATE TABLE zz_old (id INT PRIMARY KEY) ENGINE = MyISAM",
		"CREATE TABLE zz_older (id INT PRIMARY KEY) ENGINE = MyISAM",
		"CREATE TABLE zz_refund (id INT PRIMARY KEY, payer INT, "+
			"CONSTRAINT paid FOREIGN KEY (payer) REFERENCES customer (id))",
		"CREATE VIEW twin.zz_report AS SELECT id FROM books.customer",
		"CREATE VIEW zz_outside AS SELECT code FROM twin.country",
		"CREATE TABLE zz_bare (id INT, twice INT AS (2 * id))", // gateways cannot compute NEW.twice
		"CREATE TRIGGER zz_count BEFORE INSERT ON zz_bare FOR EACH ROW "+
			"SET @n = NEW.twice + (SELECT COUNT(*) FROM customer)")
	execOn(fx.t, fx.DB("shop"), "ALTER VSCHEMA CREATE VINDEX hash USING hash",
		"ALTER VSCHEMA ON customer ADD VINDEX hash(id)", "ALTER VSCHEMA ON zz_refund ADD VINDEX hash(id)",
		"CREATE FUNCTION gross(x INT) RETURNS INT DETERMINISTIC RETURN 0")
	want := []string{
		"table zz_old: its engine MyISAM", "table zz_older: its engine MyISAM",
		"foreign key visit_ibfk_1: it links table visit to customer", // visit is not in the vschema
		"foreign key paid: it links table zz_refund to customer",
		"view twin.zz_report of books/-: it uses table customer",
		"view zz_outside: it uses database twin", "trigger zz_count: it cannot work on the shards of shop",
		"function gross: database shop has another",
	}
	fx.expect(3, createImport+" --dry-run", want...)
	fx.expect(3, createImport+" --wait", want...)
	var report struct {
		Obstacles []struct{ Object, Problem, Fix string }
	}
	out, _ := fx.Try(strings.Fields(createImport + " --json")...)
	must(fx.t, json.NewDecoder(strings.NewReader(out)).Decode(&report))
	for _, text := range want {
		if !slices.ContainsFunc(report.Obstacles, func(o struct{ Object, Problem, Fix string }) bool {
			return strings.HasPrefix(o.Object+": "+o.Problem, text) && o.Fix != ""
		}) {
			fx.t.Errorf("the JSON report lacks %q: %s", text, out)
		}
	}
	fx.expect(3, "database move-tables shop.import --source=books --tables=reminder,audit --dry-run",
		"trigger log_name: it uses table audit, which moves, and customer, which stays")
	execOn(fx.t, fx.source, "DROP TABLE zz_old, zz_older, zz_refund", "DROP VIEW twin.zz_report, zz_outside",
		"DROP TABLE zz_bare")
	execOn(fx.t, fx.DB("shop"), "DROP FUNCTION gross")
}

func (fx *wholeFixture) applySuggestedVSchema() {
	fx.waitForWrites(200)
	file := filepath.Join(fx.t.TempDir(), "vschema.json")
	fx.expect(0, "schema suggest books --tables=customer,reminder --place=country=reference --output "+file,
		`customer: sharded by`, `article: sharded by`)
	if text, err := os.ReadFile(file); err != nil || strings.Contains(string(text), "shard_local") {
		fx.t.Fatalf("the suggestion opts out of a check: %s (%v)", text, err)
	}
	fx.expect(0, "vschema apply shop --file "+file)
	fx.expect(0, createImport+" --dry-run", "move 4 triggers", "move 2 views: totals, best")
}

// checkCancel checks that a cancel after a switch and its reversal leaves both sides as they were.
func (fx *wholeFixture) checkCancel() {
	before := definitions(fx.t, fx.source)
	fx.expect(0, createImport+" --wait")
	fx.checkServing("books:-")
	fx.expect(0, "workflow switch-traffic shop.import --wait")
	fx.checkServing("shop:-80", "shop:80-")
	fx.expect(0, "workflow reverse-traffic shop.import --wait")
	fx.expect(0, "workflow cancel shop.import --wait")
	fx.checkServing("books:-")
	if after := definitions(fx.t, fx.source); !slices.Equal(before, after) {
		fx.t.Errorf("the source had\n%s\nand has\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	if left := definitions(fx.t, fx.server("shop:-80")); len(left) > 0 {
		fx.t.Errorf("the cancel left %q", left)
	}
}

func (fx *wholeFixture) checkImport() {
	fx.expect(0, createImport+" --wait")
	fx.compareAnswers(fx.DB("shop"))
	fx.alter(fx.source, "DROP VIEW best", "CREATE VIEW best AS SELECT customer_id, due FROM totals WHERE net > 30",
		"DROP TRIGGER price_second", "CREATE PROCEDURE short_lived() DO 1",
		"CREATE TRIGGER price_third BEFORE INSERT ON article FOR EACH ROW SET NEW.amount = NEW.amount + 2")
	fx.acceptCode("workflow switch-traffic shop.import")
	fx.expect(0, "workflow verify shop.import --wait", "no_difference")

	// One target creates its triggers, and the other cannot.
	blocker, err := fx.server("shop:80-").Begin()
	must(fx.t, err)
	_, err = blocker.Exec("SELECT 1 FROM article LIMIT 1")
	must(fx.t, err)
	fx.expect(1, "workflow switch-traffic shop.import --no-verify --wait", "rolled back")
	must(fx.t, blocker.Rollback())
	fx.checkServing("books:-")
	fx.expect(0, "workflow verify shop.import --wait", "no_difference")

	fx.alter(fx.source, "DROP PROCEDURE short_lived")
	fx.crashBeforeSwitch("workflow switch-traffic shop.import", "books:-")
	fx.checkServing("shop:-80", "shop:80-")
	fx.expect(0, "workflow verify shop.import --wait", "no_difference")
	fx.alter(fx.DB("shop"), "CREATE VIEW late AS SELECT id FROM customer")
	fx.crashAfterSwitch("workflow reverse-traffic shop.import")
	fx.checkServing("books:-")
	execOn(fx.t, fx.source, "SELECT * FROM late LIMIT 1")
	before := definitions(fx.t, fx.source)
	fx.expect(0, "workflow switch-traffic shop.import --wait")
	fx.expect(0, "workflow verify shop.import --wait", "no_difference")
	fx.expect(0, "workflow complete shop.import --keep-data --wait")
	before = strings.Split(strings.ReplaceAll(strings.Join(before, "\x00"), "ENABLED", "DISABLED"), "\x00")
	if after := definitions(fx.t, fx.source); !slices.Equal(before, after) {
		fx.t.Errorf("the source had\n%s\nand has\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	fx.compareAnswers(fx.db)
	fx.db, fx.imported = fx.DB("shop"), true
	fx.switchTo(fx.db)
	fx.compareAnswers(fx.db)
	if n := len(definitions(fx.t, fx.server("shop:-80"))); n != len(before) {
		fx.t.Errorf("a shard has %d tables and objects, and the source %d", n, len(before))
	}
}

func (fx *wholeFixture) checkReshard() {
	fx.expect(0, "reshard create shop.merge --source-shards=-80,80- --target-shards=- --wait")
	fx.expect(0, "reshard verify shop.merge --wait", "no_difference")
	fx.crashBeforeSwitch("reshard switch-traffic shop.merge", "shop:-80", "shop:80-")
	fx.checkServing("shop:-")
	fx.expect(0, "reshard verify shop.merge --wait", "no_difference")
	fx.expect(0, "reshard reverse-traffic shop.merge --wait")
	fx.checkServing("shop:-80", "shop:80-")
	fx.expect(0, "reshard switch-traffic shop.merge --wait")
	fx.expect(0, "reshard complete shop.merge --wait")
	fx.checkServing("shop:-")
	if left := definitions(fx.t, fx.server("shop:-80")); len(left) > 0 {
		fx.t.Errorf("complete left %q", left)
	}
	// The source's tables are listed, but are not orphans.
	fx.expect(0, "workflow doctor", "kept_tables +table customer")
}

// crashDuring kills the control node at a step of a cutover. It returns the operation once the
// other node has ended it.
func (fx *wholeFixture) crashDuring(command, step string, at run.At) *workflowv1.Operation {
	fx.t.Helper()
	words := strings.Fields(command)
	id := words[2]
	must(fx.t, failpoint.Trigger{Workflow: id, Step: step, At: at}.Arm(fx.triggerFile))
	_, _ = fx.Try(words...) // its node may die before it answers
	fx.WaitFor("the crash", func() error {
		if _, err := os.Stat(fx.triggerFile); err == nil {
			return fmt.Errorf("step %q was not reached", step)
		}
		return nil
	})
	var w *workflowv1.Workflow
	fx.WaitFor("the end of the cutover", func() error {
		if w = fx.fetchWorkflowByID(id); w.GetState() != workflowv1.State_STATE_IDLE {
			return fmt.Errorf("state %v, operation %v", w.GetState(), w.GetOperation())
		}
		return nil
	})
	return w.GetOperation()
}

// crashAfterSwitch crashes a cutover that has passed its point of no return. The other node must
// finish it.
func (fx *wholeFixture) crashAfterSwitch(command string) {
	fx.t.Helper()
	fx.checkFinished(fx.crashDuring(command, "reverse streams", run.BeforeDo))
}

// checkFinished checks that all steps of an operation are done.
func (fx *wholeFixture) checkFinished(op *workflowv1.Operation) {
	fx.t.Helper()
	unfinished := func(s *workflowv1.Step) bool { return s.GetState() != workflowv1.StepState_STEP_STATE_DONE }
	if op.GetRollback() || slices.ContainsFunc(op.GetSteps(), unfinished) {
		fx.t.Fatalf("the cutover was not finished: %v", op)
	}
}

// crashBeforeSwitch crashes a cutover when the targets have their triggers but no traffic, and
// returns when traffic has been switched. serving lists the shards that serve before.
//
// Two outcomes are right. The other node cannot know that writes are still stopped. It must drop
// the triggers, restart the streams, stop writes, catch up and create the triggers again, all
// within the timeout of the step "catch up". That timeout bounds how long clients wait, so a
// machine that is too slow must roll back instead. No other cause of a rollback is acceptable.
func (fx *wholeFixture) crashBeforeSwitch(command string, serving ...string) {
	fx.t.Helper()
	op := fx.crashDuring(command, "catch up", run.AfterDo)
	if !op.GetRollback() {
		fx.checkFinished(op)
		return
	}
	fx.t.Logf("the cutover was rolled back: %s", op.GetError())
	for _, s := range op.GetSteps() {
		timedOut := strings.Contains(s.GetLastError(), context.DeadlineExceeded.Error())
		if s.GetName() == "catch up" && !timedOut {
			fx.t.Fatalf("the step did not time out: %v", op)
		}
		if s.GetName() == "switch writes" && s.GetState() != workflowv1.StepState_STEP_STATE_PENDING {
			fx.t.Fatalf("the switch was attempted: %v", op)
		}
	}
	// The old shards take writes again and alone run triggers and events. The streams run, and
	// have neither lost nor repeated a change.
	fx.checkServing(serving...)
	words := strings.Fields(command)
	fx.expect(0, words[0]+" verify "+words[2]+" --wait", "no_difference")
	fx.expect(0, command+" --wait")
}

// server returns a direct connection to the primary of KEYSPACE:SHARD.
func (fx *wholeFixture) server(name string) *sql.DB {
	keyspace, shard, _ := strings.Cut(name, ":")
	if keyspace == "books" {
		return fx.source
	}
	return fx.adminOf(keyspace + "/" + shard)
}

// checkServing checks that only the given shards have triggers and enabled events, and that the
// keyspace behaves like its twin.
func (fx *wholeFixture) checkServing(shards ...string) {
	fx.t.Helper()
	all := []string{"shop:-80", "shop:80-", "books:-"}
	if fx.imported {
		all[2] = "shop:-"
	}
	for _, name := range all {
		got := rowsOf(fx.t, fx.server(name), "SELECT (SELECT COUNT(*) FROM information_schema.triggers WHERE "+
			"trigger_schema = DATABASE() AND trigger_name NOT LIKE 'pelorus%'), (SELECT COUNT(*) FROM "+
			"information_schema.events WHERE event_schema = DATABASE() AND status = 'ENABLED')")[0]
		want := "0|0"
		if at := slices.Index(shards, name); at >= 0 {
			want = []string{"4|1", "4|0"}[at] // the first is the home
		}
		if got != want {
			fx.t.Fatalf("%s has triggers|events %s, want %s", name, got, want)
		}
	}
	fx.compareAnswers(fx.db)
}

// definitions describes the tables and stored objects of a database.
func definitions(t *testing.T, db *sql.DB) (out []string) {
	for _, query := range []string{
		"table_name, table_type FROM information_schema.tables WHERE LEFT(table_name, 15) <> '_pelorus_index_' " +
			"AND table_schema",
		"table_name, view_definition, definer, security_type FROM information_schema.views WHERE table_schema",
		"routine_name, routine_definition, definer, sql_mode, database_collation, created FROM " +
			"information_schema.routines WHERE routine_schema",
		"event_name, event_definition, definer, status, starts, collation_connection, database_collation FROM " +
			"information_schema.events WHERE event_schema",
		"trigger_name, action_order, REPLACE(action_statement, '`', ''), definer, sql_mode, character_set_client, " +
			"database_collation FROM information_schema.triggers WHERE trigger_schema",
	} {
		out = append(out, rowsOf(t, db, "SELECT "+query+" = DATABASE()")...)
	}
	return out
}
