package indexes

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestOperatorWorkflows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 0)
			fx.scenario("restore", fixture.restore)
			fx.scenario("movetables", fixture.moveTables)
			fx.scenario("reshard", fixture.reshard)
		})
	}
}

// restore checks that a restore keeps the index tables, and that they lack no entry. A row and its
// entry are on different shards, which are restored to different points.
func (fx fixture) restore() {
	backedUp := fx.awaitReadable(bank.Keyspace, "parcel")
	stop := fx.startWriters()
	fx.run("backup create --wait bank")
	fx.run("backup restore --wait --replicas 0 bank --into old")
	stop()
	if restored := fx.awaitReadable("old", "parcel"); !slices.Equal(restored, backedUp) {
		fx.t.Errorf("the restored index tables are %v, want %v", restored, backedUp)
	}
	fx.verify("old", "parcel")
}

func (fx fixture) moveTables() {
	side := fx.DB("side")
	fx.exec(side, "CREATE TABLE crate ("+parcelColumns+")", fx.insertSQL("crate", seedRows))
	fx.exec(fx.gateways[0], "ALTER VSCHEMA ON crate ADD VINDEX hash (id)")
	expectNoIndex := func(when string) {
		fx.t.Helper()
		list, err := fx.list(bank.Keyspace, "crate")
		if err != nil {
			fx.t.Fatal(err)
		}
		for _, x := range list {
			if x.GetState() != indexes.Pending {
				fx.t.Errorf("%s: streams write the table, but it has %v", when, x)
			}
		}
	}

	fx.run("database move-tables --wait --source side --tables crate bank.in")
	fx.exec(side, fx.insertSQL("crate", 10))
	expectNoIndex("before the switch")
	fx.run("workflow switch-traffic --wait bank.in")
	fx.run("schema index rebuild bank.crate --wait")
	fx.run("workflow reverse-traffic --wait bank.in")
	fx.exec(side, fx.insertSQL("crate", 10))
	expectNoIndex("after the reversal")
	fx.run("workflow switch-traffic --wait bank.in")
	fx.run("workflow complete --wait bank.in")
	fx.awaitReadable(bank.Keyspace, "crate")
	fx.verify(bank.Keyspace, "crate")
}

func (fx fixture) reshard() {
	original := fx.awaitReadable(bank.Keyspace, "parcel")
	stop := fx.startWriters()
	fx.run("local add-shards --replicas 0 --dir " + fx.Dir + " bank -- -40,40-80")
	fx.run("reshard create --wait --source-shards=-80 --target-shards=-40,40-80 bank.split")
	// The streams must follow the creation of index tables and their removal, in both directions.
	fx.run("schema index rebuild bank.parcel --wait")
	first := fx.awaitReadable(bank.Keyspace, "parcel", original...)
	fx.run("reshard switch-traffic --wait bank.split")
	fx.verify(bank.Keyspace, "parcel")
	fx.run("schema index rebuild bank.parcel --wait")
	second := fx.awaitReadable(bank.Keyspace, "parcel", first...)
	fx.run("reshard reverse-traffic --wait bank.split")
	fx.verify(bank.Keyspace, "parcel")
	fx.run("reshard switch-traffic --wait bank.split")
	fx.run("reshard complete --wait bank.split")
	stop()
	if now := fx.awaitReadable(bank.Keyspace, "parcel"); !slices.Equal(now, second) {
		fx.t.Errorf("the reshard has replaced the index tables %v with %v", second, now)
	}
	fx.verify(bank.Keyspace, "parcel")
}
