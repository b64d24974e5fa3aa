package backups

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const archivedVSchema = `{"sharded": true,
  "vindexes": {"h": {"type": "hash"},
    "by_email": {"type": "lookup_unique", "owner": "orders",
      "params": {"table": "emails", "from": "email", "to": "keyspace_id"}}},
  "tables": {
    "orders": {"column_vindexes": [{"column": "id", "name": "h"}, {"column": "email", "name": "by_email"}],
      "auto_increment": {"column": "id", "sequence": "ids"}},
    "letters": {"column_vindexes": [{"column": "email", "name": "by_email"}]},
    "country": {"type": "reference", "source": "side.country"},
    "pinned": {"pinned": "10"}}}`

// archivedDatabase returns a database whose home is on 80-, with one version for each vschema.
func archivedDatabase(t *testing.T, vschemas ...string) *original {
	t.Helper()
	plan := &backupv1.Plan{Cuts: []*backupv1.Cut{
		{Shard: &backupv1.ShardRef{Name: new("-80")}, Restored: new(true)},
		{Shard: &backupv1.ShardRef{Name: new("80-")}, Restored: new(true)},
		{Shard: &backupv1.ShardRef{Keyspace: new("side"), Name: new("-")}},
	}}
	var versions backup.Versions
	for _, text := range vschemas {
		versions = append(versions,
			&topo.Database{Name: "shop", VSchema: text, Record: &topov1.Database{Home: []byte{0x90}}})
	}
	o, err := newOriginal(versions, plan)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

func TestShardsToRebuild(t *testing.T) {
	const renamed = `{"sharded": true, "vindexes": {"h": {"type": "hash"}},
		"tables": {"renamed": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`
	for _, c := range []struct {
		vschemas    []string
		table, want string
	}{
		{[]string{archivedVSchema}, "orders", "80- -80"},
		{[]string{archivedVSchema}, "country", "80-"},
		{[]string{archivedVSchema}, "pinned", "-80"},
		{[]string{archivedVSchema}, "undeclared", "80-"},
		{[]string{archivedVSchema}, "", "80- -80"},
		{[]string{""}, "", "80-"},
		{[]string{archivedVSchema, renamed}, "renamed", "80- -80"},
	} {
		var got []string
		for _, cut := range archivedDatabase(t, c.vschemas...).sources(c.table) {
			got = append(got, cut.GetShard().GetName())
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("table %q is read from %v, want %s", c.table, got, c.want)
		}
	}
	o := archivedDatabase(t, archivedVSchema)
	if o.readsFrom("-80", "country") {
		t.Error("a reference table would be copied from two shards")
	}
}

func TestTablesThatALookupPlaces(t *testing.T) {
	withLookupTable := func(name string) *original {
		return archivedDatabase(t, strings.Replace(archivedVSchema, "emails", name, 1))
	}
	for _, c := range []struct{ lookup, shards, refusal string }{
		{"shop.emails", "-80 80-", ""},
		{"pinned", "-", ""},
		{"shop.emails", "-40 40-80 80-", "shard -80 has been split"},
		{"side.emails", "-80 80-", "in another database"},
		{"undeclared", "-80 80-", "in another database"},
	} {
		err := withLookupTable(c.lookup).checkLookups(strings.Fields(c.shards))
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
	to := destination{doc: withLookupTable("shop.emails").doc, shards: []string{"-40", "40-"}}
	if route, err := to.route("80-", "letters", "staging"); err != nil || route.GetShard() != "40-" {
		t.Errorf("the rows of a merged shard get the route %v (%v)", route, err)
	}
	if _, err := to.route("-80", "letters", "staging"); err == nil {
		t.Error("the rows of a split shard get a route")
	}
	if route, err := to.route("-80", "orders", "staging"); err != nil || route.GetVindexType() != "hash" {
		t.Errorf("the lookup's owner gets the route %v (%v)", route, err)
	}
}

func TestEntryOfACopy(t *testing.T) {
	from := archivedDatabase(t, archivedVSchema).doc
	live := &vschema.Document{Vindexes: map[string]vschema.VindexDoc{"h": {Type: "xxhash"}}}
	for _, table := range []string{"orders", "country"} {
		if !addEntry(live, table+"_old", from, table) {
			t.Errorf("%s got no entry", table)
		}
	}
	if addEntry(live, "plain_old", from, "plain") {
		t.Error("an unsharded table got an entry")
	}
	orders := live.Tables["orders_old"]
	if len(orders.ColumnVindexes) != 1 || orders.AutoIncrement != nil || live.Tables["country_old"].Source != "" {
		t.Errorf("the copies are tied to live tables: %s", live.Encode())
	}
	if live.Vindexes[orders.ColumnVindexes[0].Name].Type != "hash" || live.Vindexes["h"].Type != "xxhash" {
		t.Errorf("the two vindexes with one name were confused: %s", live.Encode())
	}
}

func TestDefinitionOfACopy(t *testing.T) {
	d, err := ddl.ParseDefinition("CREATE TABLE `t` (\n  `a` int,\n  KEY `a` (`a`),\n" +
		"  CONSTRAINT `near` FOREIGN KEY (`a`) REFERENCES `p` (`id`),\n" +
		"  CONSTRAINT `far` FOREIGN KEY (`a`) REFERENCES `other`.`p` (`id`),\n" +
		"  CONSTRAINT `positive` CHECK ((`a` > 0)) /*!80016 NOT ENFORCED */\n) ENGINE=InnoDB AUTO_INCREMENT=7")
	if err != nil {
		t.Fatal(err)
	}
	const check = "CHECK ((`a` > 0)) /*!80016 NOT ENFORCED */"
	for _, c := range []struct {
		rules       copyRules
		constraints string
		removed     []string
	}{
		{copyRules{database: "shop"}, check, []string{"near", "far"}},
		{copyRules{database: "shop", mariaDB: true}, "CONSTRAINT `positive` " + check, []string{"near", "far"}},
		{
			copyRules{database: "shop", wholeDatabase: true, stagingNames: map[string]string{"p": "s2"}},
			"CONSTRAINT `near` FOREIGN KEY (`a`) REFERENCES `s2` (`id`),\n  CONSTRAINT `positive` " + check,
			[]string{"far"},
		},
	} {
		got, removed, err := c.rules.define(d, "s")
		want := "CREATE TABLE `s` (\n  `a` int,\n  KEY `a` (`a`),\n  " + c.constraints +
			"\n) ENGINE=InnoDB AUTO_INCREMENT=7"
		if err != nil || got != want || !slices.Equal(removed, c.removed) {
			t.Errorf("%+v: got %s without %v (%v), want %s", c.rules, got, removed, err, want)
		}
	}
}
