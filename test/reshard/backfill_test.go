package reshard

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/cluster"
	"github.com/pelorusdb/pelorus/test/servers"
)

// backfillTime is for what takes seconds on an idle machine, and rests for longer the busier that is.
const backfillTime = 3 * time.Minute

// besiege runs a statement in several sessions, over and over, until what it returns is called: when one has ended, another has waited for its locks already.
func (b *bed) besiege(statement string) (release func()) {
	ctx, stop := context.WithCancel(b.t.Context())
	var work sync.WaitGroup
	for range hands {
		work.Go(func() {
			for ctx.Err() == nil {
				if _, err := b.db.Exec(statement); err != nil {
					b.t.Errorf("%s: %v", statement, err)
					return
				}
			}
		})
	}
	return func() { stop(); work.Wait() }
}

// TestBackfill: a lookup vindex is made for a table that has rows and is written to, and finds all of them, also one that is never without a lock.
func TestBackfill(t *testing.T) {
	const hot = 1 << 40 // beyond the rows of the model
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			b := &bed{t: t, Cluster: cluster.Start(t, cluster.Options{Family: family, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"}})}
			b.db = b.DB("shop")
			b.Pelorus("schema", "apply", "shop", "--sql", itemDDL)
			b.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
			fill(t, b.db, ballast)
			b.exec(fmt.Sprintf("INSERT INTO item VALUES (%d, 'hot', 0, '')", hot))
			b.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE item_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY KEY (name, keyspace_id))")
			b.exec("ALTER VSCHEMA CREATE VINDEX text USING xxhash", "ALTER VSCHEMA ON item_name ADD VINDEX text(name)",
				"ALTER VSCHEMA CREATE VINDEX by_name USING consistent_lookup WITH owner=item, table=shop.item_name, from=name, to=keyspace_id, write_only=true",
				"ALTER VSCHEMA ON item ADD VINDEX by_name(name)")
			m := startModel(t, b.db, ballast)
			release := b.besiege(fmt.Sprint("UPDATE item SET n = n + 1 + SLEEP(0.05) WHERE id = ", hot))
			defer release()
			b.PelorusWithin(backfillTime, "backfill", "shop.by_name", "--wait")
			release()
			if n := b.count("SELECT COUNT(*) FROM item_name WHERE name = 'hot'"); n != 1 {
				t.Errorf("the row that was always locked has %d lookup rows", n)
			}
			b.exec(fmt.Sprint("DELETE FROM item WHERE id = ", hot))
			b.WaitFor("the vindex is used", func() error {
				if plan := b.Pelorus("explain", "--keyspace=shop", "SELECT id FROM item WHERE name = 'item 5'"); !strings.Contains(plan, "by_name") {
					return fmt.Errorf("the plan is %s", plan)
				}
				return nil
			})
			m.judge()
			for id := range uint64(ballast) {
				if id%97 != 0 || m.know(id) != 0 {
					continue
				}
				if n := b.count(fmt.Sprintf("SELECT COUNT(*) FROM item WHERE name = 'item %d'", id)); n != 1 {
					t.Errorf("item %d is found %d times", id, n)
				}
			}
			if out, err := b.Try("backfill", "shop.by_name", "--wait"); err == nil || !strings.Contains(out+err.Error(), "used already") {
				t.Errorf("a vindex that is used was filled again: %s (%v)", out, err)
			}
		})
	}
}

// TestBackfillRestless: rows get other primary keys and are deleted while the table of their lookup vindex is filled, and another server takes over. In the end each row that is there has its
// lookup row, and no other is left.
func TestBackfillRestless(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			const rows = 20_000
			b := &bed{t: t, Cluster: cluster.Start(t, cluster.Options{Family: family, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=1"}})}
			b.db = b.DB("shop")
			b.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE parcel (no INT PRIMARY KEY, id INT NOT NULL, name VARCHAR(50) NOT NULL)")
			b.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE parcel_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY KEY (name, keyspace_id))")
			b.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON parcel ADD VINDEX hash(id)")
			for from := 0; from < rows; from += 1000 {
				values := make([]string, 1000)
				for i := range values {
					values[i] = fmt.Sprintf("(%[1]d, %[1]d, 'parcel %[1]d')", from+i)
				}
				b.exec("INSERT INTO parcel VALUES " + strings.Join(values, ", "))
			}
			b.exec("ALTER VSCHEMA CREATE VINDEX text USING xxhash", "ALTER VSCHEMA ON parcel_name ADD VINDEX text(name)",
				"ALTER VSCHEMA CREATE VINDEX by_name USING consistent_lookup WITH owner=parcel, table=shop.parcel_name, from=name, to=keyspace_id, write_only=true",
				"ALTER VSCHEMA ON parcel ADD VINDEX by_name(name)")
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var work sync.WaitGroup
			changed := 0
			work.Go(func() {
				for id := rows - 1; id > 0 && ctx.Err() == nil; id-- { // what fails in the change of primaries is as it was
					query := "UPDATE parcel SET no = -no WHERE id = ? AND no = ?"
					if id%10 == 0 {
						query = "DELETE FROM parcel WHERE id = ? AND no = ?"
					}
					if _, err := b.db.Exec(query, id, id); err == nil {
						changed++
					}
				}
			})
			work.Go(func() {
				if out, err := b.Try("reparent", "planned", "shop/-80"); err != nil {
					t.Errorf("%s: %v", out, err)
				}
			})
			b.PelorusWithin(backfillTime, "backfill", "shop.by_name", "--wait")
			stop()
			work.Wait()
			t.Logf("%d rows changed", changed)
			there, found := b.list("SELECT name FROM parcel"), b.list("SELECT name FROM parcel_name")
			if strings.Join(there, ",") != strings.Join(found, ",") {
				t.Errorf("there are %d rows, and %d can be found", len(there), len(found))
			}
		})
	}
}
