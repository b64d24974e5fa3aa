package reshard

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// backfillTimeout is generous: a backfill takes seconds on an idle machine, but throttles itself on
// a busy one.
const backfillTimeout = 3 * time.Minute

// keepLocked runs a statement in a loop in several sessions until release is called. When one
// execution ends, another is already waiting for its locks.
func (fx *fixture) keepLocked(statement string) (release func()) {
	ctx, stop := context.WithCancel(fx.t.Context())
	var work sync.WaitGroup
	for range numWriters {
		work.Go(func() {
			for ctx.Err() == nil {
				if _, err := fx.db.Exec(statement); err != nil {
					fx.t.Errorf("%s: %v", statement, err)
					return
				}
			}
		})
	}
	return func() { stop(); work.Wait() }
}

// TestBackfill backfills a lookup vindex for a table under write load. The vindex must find all
// rows, including one that is always locked.
func TestBackfill(t *testing.T) {
	const hot = 1 << 40 // above the model's IDs
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx := &fixture{
				t: t,
				Cluster: cluster.Start(t, cluster.Options{
					Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"},
				}),
			}
			fx.db = fx.DB("shop")
			fx.Pelorus("schema", "apply", "shop", "--sql", itemDDL)
			fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
			fill(t, fx.db, seedRows)
			fx.exec(fmt.Sprintf("INSERT INTO item VALUES (%d, 'hot', 0, '')", hot))
			fx.Pelorus("schema", "apply", "shop", "--sql",
				"CREATE TABLE item_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY KEY "+
					"(name, keyspace_id))")
			fx.exec("ALTER VSCHEMA CREATE VINDEX text USING xxhash", "ALTER VSCHEMA ON item_name ADD VINDEX text(name)",
				"ALTER VSCHEMA CREATE VINDEX by_name USING consistent_lookup WITH owner=item, table=shop.item_name, "+
					"from=name, to=keyspace_id, write_only=true",
				"ALTER VSCHEMA ON item ADD VINDEX by_name(name)")
			m := startModel(t, fx.DB("shop"), seedRows)
			release := fx.keepLocked(fmt.Sprint("UPDATE item SET n = n + 1 + SLEEP(0.05) WHERE id = ", hot))
			defer release()
			fx.PelorusWithin(backfillTimeout, "backfill", "shop.by_name", "--wait")
			release()
			if n := fx.count("SELECT COUNT(*) FROM item_name WHERE name = 'hot'"); n != 1 {
				t.Errorf("the row that was always locked has %d lookup rows", n)
			}
			fx.exec(fmt.Sprint("DELETE FROM item WHERE id = ", hot))
			fx.WaitFor("the vindex is used", func() error {
				if plan := fx.Pelorus("explain", "--keyspace=shop",
					"SELECT id FROM item WHERE name = 'item 5'"); !strings.Contains(plan, "by_name") {
					return fmt.Errorf("the plan is %s", plan)
				}
				return nil
			})
			m.stopAndCheck()
			for id := range uint64(seedRows) {
				if id%97 != 0 || m.expected(id) != 0 {
					continue
				}
				if n := fx.count(fmt.Sprintf("SELECT COUNT(*) FROM item WHERE name = 'item %d'", id)); n != 1 {
					t.Errorf("item %d is found %d times", id, n)
				}
			}
			if out, err := fx.Try("backfill", "shop.by_name", "--wait"); err == nil ||
				!strings.Contains(out+err.Error(), "already used for reads") {
				t.Errorf("an active vindex was backfilled again: %s (%v)", out, err)
			}
		})
	}
}

// TestBackfillWithConcurrentChanges changes primary keys, deletes rows and reparents a shard during
// a backfill. Afterward, the lookup table must have an entry for each remaining row and no others.
func TestBackfillWithConcurrentChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const rows = 20_000
			fx := &fixture{
				t: t,
				Cluster: cluster.Start(t, cluster.Options{
					Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=1"},
				}),
			}
			fx.db = fx.DB("shop")
			fx.Pelorus("schema", "apply", "shop", "--sql",
				"CREATE TABLE parcel (no INT PRIMARY KEY, id INT NOT NULL, name VARCHAR(50) NOT NULL)")
			fx.Pelorus("schema", "apply", "shop", "--sql",
				"CREATE TABLE parcel_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY "+
					"KEY (name, keyspace_id))")
			fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON parcel ADD VINDEX hash(id)")
			for from := 0; from < rows; from += 1000 {
				values := make([]string, 1000)
				for i := range values {
					values[i] = fmt.Sprintf("(%[1]d, %[1]d, 'parcel %[1]d')", from+i)
				}
				fx.exec("INSERT INTO parcel VALUES " + strings.Join(values, ", "))
			}
			fx.exec("ALTER VSCHEMA CREATE VINDEX text USING xxhash",
				"ALTER VSCHEMA ON parcel_name ADD VINDEX text(name)",
				"ALTER VSCHEMA CREATE VINDEX by_name USING consistent_lookup WITH owner=parcel, "+
					"table=shop.parcel_name, from=name, to=keyspace_id, write_only=true",
				"ALTER VSCHEMA ON parcel ADD VINDEX by_name(name)")
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var work sync.WaitGroup
			changed := 0
			work.Go(func() {
				for id := rows - 1; id > 0 && ctx.Err() == nil; id-- {
					// A statement that fails during the reparent changes nothing.
					query := "UPDATE parcel SET no = -no WHERE id = ? AND no = ?"
					if id%10 == 0 {
						query = "DELETE FROM parcel WHERE id = ? AND no = ?"
					}
					if _, err := fx.db.Exec(query, id, id); err == nil {
						changed++
					}
				}
			})
			work.Go(func() {
				if out, err := fx.Try("reparent", "planned", "shop/-80"); err != nil {
					t.Errorf("%s: %v", out, err)
				}
			})
			fx.PelorusWithin(backfillTimeout, "backfill", "shop.by_name", "--wait")
			stop()
			work.Wait()
			t.Logf("%d rows changed", changed)
			ownerRows, lookupRows := fx.sortedColumn("SELECT name FROM parcel"),
				fx.sortedColumn("SELECT name FROM parcel_name")
			if strings.Join(ownerRows, ",") != strings.Join(lookupRows, ",") {
				t.Errorf("the table has %d rows and the lookup table %d", len(ownerRows), len(lookupRows))
			}
		})
	}
}
