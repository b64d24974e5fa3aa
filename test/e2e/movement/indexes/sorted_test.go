package indexes

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// sortedRows gives each shard several runs, and each index several rounds.
const sortedRows = 60_000

func TestSortedFill(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 1)
			for fx.lastNumber.Load() < sortedRows {
				fx.exec(fx.gateways[0], fx.insertSQL("parcel", seedRows))
			}
			fx.scenario("full pages", fixture.fullPages)
			fx.scenario("repair", fixture.repair)
			fx.scenario("duplicates", fixture.duplicates)
			fx.scenario("crash and failover", fixture.resumedFill)
			fx.scenario("lost runs", fixture.lostRuns)
			fx.scenario("cancel", fixture.canceledFill)
		})
	}
}

func (fx fixture) fullPages() {
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	fx.t.Log(fx.run("schema index rebuild bank.parcel --wait --verbose"))
	for _, table := range fx.awaitReadable(bank.Keyspace, "parcel", old...) {
		if n := fx.sum("SELECT COUNT(*) FROM bank." + table); n != sortedRows {
			fx.t.Errorf("%s has %d entries for %d rows", table, n, sortedRows)
		}
		fx.onPrimaries("ANALYZE TABLE bank." + table)
		// The largest entry has 38 bytes. Inserts in random order would need about 56 for it.
		size := fx.sum("SELECT stat_value * @@innodb_page_size FROM mysql.innodb_index_stats " +
			"WHERE stat_name = 'n_leaf_pages' AND table_name = '" + table + "'")
		fx.t.Logf("%s: %d bytes for each entry", table, size/sortedRows)
		if size == 0 || size/sortedRows > 43 {
			fx.t.Errorf("%s takes %d bytes", table, size)
		}
	}
	fx.expectNoRuns()

	// These meet entries that have neither a time nor a digest.
	db := fx.gateways[0]
	for _, row := range []string{"(1, 4, 'new', 0)", "(-1, 4, 'C1', 0)"} {
		if _, err := db.Exec("INSERT INTO parcel VALUES " + row); !strings.Contains(fmt.Sprint(err), "1062") {
			fx.t.Errorf("the duplicate %s: got %v", row, err)
		}
	}
	for _, id := range []int{4, 1} { // on different shards
		fx.exec(db, "DELETE FROM parcel WHERE code = 'c1'",
			fmt.Sprintf("INSERT INTO parcel VALUES (1, %d, 'c1', 0)", id))
	}
	fx.verify(bank.Keyspace, "parcel")
	fx.run("schema index rebuild bank.parcel --wait") // the next scenario expects no orphans
}

// sum adds up the results of a query on the primaries.
func (fx fixture) sum(query string) (total int) {
	fx.t.Helper()
	for field := range strings.FieldsSeq(fx.onPrimaries(query)) {
		n, err := strconv.Atoi(field)
		if err != nil {
			fx.t.Fatal(err)
		}
		total += n
	}
	return total
}

// tablesLike returns the distinct names of the primaries' tables with a prefix.
func (fx fixture) tablesLike(prefix string) []string {
	names := fx.onPrimaries("SHOW TABLES FROM bank LIKE '" + prefix + "%'")
	return slices.Compact(slices.Sorted(strings.FieldsSeq(names)))
}

func (fx fixture) expectNoRuns() {
	fx.t.Helper()
	if left := fx.tablesLike("_plr_sort"); len(left) > 0 {
		fx.t.Errorf("%v has not been dropped", left)
	}
}

// stallFill starts a rebuild that fails in the middle of its writes, until finish is called.
func (fx fixture) stallFill() (finish func()) {
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	before := fx.tablesLike(reserved.IndexTablePrefix)
	tx := fx.beginWrite(fx.gateways[1])
	fx.startRebuild()
	created := slices.DeleteFunc(fx.tablesLike(reserved.IndexTablePrefix), func(name string) bool {
		return slices.Contains(before, name)
	})
	for _, table := range created {
		fx.onPrimaries(fmt.Sprintf("ALTER TABLE bank.%s ADD CONSTRAINT stall%[1]s CHECK (ASCII(`hash`) < 160)", table))
	}
	if err := tx.Commit(); err != nil {
		fx.t.Fatal(err)
	}
	fx.WaitFor("the first entries", func() error {
		hasEntries := func(table string) bool { return fx.sum("SELECT COUNT(*) FROM bank."+table) > seedRows }
		if !slices.ContainsFunc(created, hasEntries) {
			return errors.New("there are none")
		}
		return nil
	})
	return func() {
		for _, table := range created {
			fx.onPrimaries(fmt.Sprintf("ALTER TABLE bank.%s DROP CONSTRAINT stall%[1]s", table))
		}
		defer fx.startWriters()()
		fx.awaitReadable(bank.Keyspace, "parcel", old...)
		fx.expectNoRuns()
	}
}

func (fx fixture) resumedFill() {
	fx.run("keyspace set bank --durability semi_sync")
	finish := fx.stallFill()
	// Only another scan could give this row an entry.
	fx.onPrimaries("UPDATE bank.parcel SET label = 1000000000 WHERE number = 7")
	// The failover comes first. A control node that has just started cannot know that all commits
	// were semi-synchronous, and would discard the indexes.
	fx.failOver("80-")
	fx.Kill("control-1")
	fx.Up()
	finish()
	if out := fx.run("verify bank --tables parcel --repair --wait"); !strings.Contains(out, "added 1 missing") {
		fx.t.Errorf("only the row that was changed directly should lack an entry: %s", out)
	}
}

func (fx fixture) lostRuns() {
	finish := fx.stallFill()
	fx.Kill("control-1")
	fx.onPrimaries("DELETE FROM bank." + fx.tablesLike("_plr_sort")[0] + " ORDER BY block DESC LIMIT 1")
	fx.Up()
	finish()
	fx.verify(bank.Keyspace, "parcel")
}

func (fx fixture) canceledFill() {
	fx.stallFill()
	list, err := fx.list(bank.Keyspace, "parcel")
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.run("workflow cancel --wait " + list[0].GetWorkflow())
	fx.expectNoRuns()
}
