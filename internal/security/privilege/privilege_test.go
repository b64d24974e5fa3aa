package privilege

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// TestDerivationIsStable pins what gateways and agents of different releases must agree on.
func TestDerivationIsStable(t *testing.T) {
	grants := grant.Set{{Database: "shop", Table: "t"}: grant.Select | grant.Insert, {Database: "other"}: grant.Drop}
	a := ForUser(grant.Name{User: "reports", Host: "%"}, grants, 0, "shop", nil)
	password := credentials.Login{Password: "secret"}.Derive(a.Name, a.Version()).Secret()
	if a.Name != "plr_u_reports_544b2z3jfjjdmb55" || password != "8ac55ca6f11a71553dffc78a5927f812f8310d8d-aA1" {
		t.Errorf("got %s with password %s", a.Name, password)
	}
}

func TestLinks(t *testing.T) {
	links := NewLinks(map[string]vschema.Input{
		"old": {}, "main": {JSON: `{"tables": {"idx": {}, "currency": {}}}`},
		"shop": {JSON: `{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "by": {"type": "lookup_unique", "owner": "t",
			"params": {"table": "main.idx", "from": "c", "to": "keyspace_id"}}}, "tables": {
			"currency": {"type": "reference", "source": "main.currency"},
			"t": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "c", "name": "by"}]}}}`},
	}, `{"rules": [{"from_table": "old.t", "to_tables": ["shop.t"]}]}`)
	for _, c := range []struct {
		from, to  string
		has, want grant.Privilege
	}{
		{"shop.t", "main.idx", grant.Select, grant.Select},
		{"shop.t", "main.idx", grant.Insert, DML},
		{"shop.t", "main.idx", grant.Drop, grant.Drop},
		{"shop.t", "main.idx", grant.Alter, 0},
		{"old.", "shop.t", grant.DatabaseLevel, DML},
		{"old.", "shop.currency", grant.DatabaseLevel, 0},
		{"old.t", "main.idx", grant.Select, grant.Select},
		{"main.currency", "shop.currency", grant.Update, grant.Update},
		{"shop.currency", "main.currency", DML, 0},
		{"main.idx", "shop.t", DML, 0},
	} {
		var from, to grant.Object
		from.Database, from.Table, _ = strings.Cut(c.from, ".")
		to.Database, to.Table, _ = strings.Cut(c.to, ".")
		if got := links.extend(grant.Set{from: c.has}).On(to.Database, to.Table); got != c.want {
			t.Errorf("%s on %s gives %s on %s, want %s", c.has, c.from, got, c.to, c.want)
		}
	}

	inserter := grant.Set{{Database: "old", Table: "t"}: grant.Insert}
	a := ForUser(grant.Name{User: "ins"}, inserter, 0, "main", links)
	if len(a.Grants) > 0 || !a.Guarded.Has("main", "main", "idx") || a.Guarded.Has("main", "main", "id") {
		t.Errorf("an inserter has %v, and %q is guarded", a.Grants, a.Guarded)
	}
	for o, p := range ForUser(grant.Name{User: "ins"}, inserter, 0, "shop", links).Grants {
		if p.Has(grant.Select) {
			t.Errorf("an inserter can read %s", o)
		}
	}
	if a := ForUser(grant.Name{User: "root"}, grant.Administrator(), 0, "main", links); a.Guarded != "" {
		t.Errorf("%q is guarded for an administrator", a.Guarded)
	}
	if got := links.LookupGrants().Within("main"); len(got) != 1 || got.On("main", "idx") != DML {
		t.Errorf("the procedure's definer has %v", got)
	}
}

func TestFurtherDatabases(t *testing.T) {
	user := grant.Name{User: "u"}
	grants := grant.Set{grant.OnDatabase(`t\_%`): grant.Insert}
	inputs := map[string]vschema.Input{"k": {}}
	before := ForUser(user, grants, 1, "k", NewLinks(inputs, ""))
	inputs["t_1"] = vschema.Input{Keyspace: "k"}
	a := ForUser(user, grants, 1, "k", NewLinks(inputs, ""))
	if a.Name != before.Name || a.Version() != before.Version() {
		t.Error("a new database has changed the account")
	}
	if a.Version() == ForUser(user, grants, 2, "k", nil).Version() {
		t.Error("the version ignores the ID of the grants")
	}
	if !a.In("t_1")[grant.Object{Database: "t_1"}].Has(grant.Insert) || len(a.In("tx1"))+len(a.Grants) > 0 {
		t.Errorf("the account has %v, %v and %v", a.In("t_1"), a.In("tx1"), a.Grants)
	}

	inputs["values"] = vschema.Input{Keyspace: "k", JSON: `{"tables": {"idx": {}}}`}
	inputs["t_1"] = vschema.Input{Keyspace: "k", JSON: `{"sharded": true, "vindexes": {"hash": {"type": "hash"},
		"by": {"type": "lookup_unique", "owner": "t", "params": {"table": "values.idx", "from": "c", "to": "id"}}},
		"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "c", "name": "by"}]}}}`}
	a = ForUser(user, grants, 1, "k", NewLinks(inputs, ""))
	if !a.Guarded.Has("k", "values", "idx") || a.Guarded.Has("k", "k", "idx") || a.Sees("values") {
		t.Errorf("%q is guarded, and the account has %v", a.Guarded, a.In("values"))
	}
	if a.Version() == before.Version() {
		t.Error("gateways would not wait for the grants on the new lookup table")
	}
}

func FuzzDefiner(f *testing.F) {
	mode := parse.Mode{Version: 90700}
	for sql, want := range map[string]string{
		"CREATE DEFINER=`a`@`%` VIEW v":                      "CREATE DEFINER=X  VIEW v",
		"create or replace definer = 'a'@'h' event e":        "create or replace definer = X  event e",
		"/*!50003 CREATE*/ /*!50017 DEFINER=a@h*/ TRIGGER t": "/*!50003 CREATE*/ /*!50017 DEFINER=X */ TRIGGER t",
		"CREATE DEFINER = CURRENT_USER VIEW v":               "",
		"CREATE VIEW v AS SELECT definer = a FROM t":         "",
	} {
		f.Add([]byte(sql))
		if d, ok := FindDefiner([]byte(sql), mode); ok != (want != "") ||
			ok && string(d.Replace([]byte(sql), "X")) != want {
			f.Errorf("%s: got %+v, %t", sql, d, ok)
		}
	}
	f.Fuzz(func(t *testing.T, sql []byte) {
		if d, ok := FindDefiner(sql, mode); ok {
			if _, again := FindDefiner(d.Replace(sql, "CURRENT_USER"), mode); again { // the gateway would loop
				t.Errorf("%q still names a definer", sql)
			}
		}
	})
}

func TestRemoteForeignKeys(t *testing.T) {
	const shop = `{"sharded": true, "tables": {
		"doc": {"foreign_keys": [{"name": "a", "columns": ["m"], "parent_table": "member", "parent_columns": ["id"],
			"on_delete": "CASCADE"}]},
		"line": {"foreign_keys": [{"name": "b", "columns": ["d"], "parent_table": "doc", "parent_columns": ["id"]}]}}}`
	links := NewLinks(map[string]vschema.Input{"shop": {JSON: shop}}, "")
	for _, c := range []struct {
		table     string
		privilege grant.Privilege
		guarded   string
	}{
		{"line", grant.Insert, "doc"}, {"member", grant.Delete, "doc line member"},
		{"member", grant.Select | grant.Insert, ""}, {"", DML, ""},
	} {
		grants := grant.Set{{Database: "shop", Table: c.table}: c.privilege}
		a := ForUser(grant.Name{User: "u"}, grants, 0, "shop", links)
		for _, table := range []string{"doc", "line", "member"} {
			if a.Guarded.Has("shop", "shop", table) != strings.Contains(c.guarded, table) {
				t.Errorf("with %s on %q, %q is guarded, want %s", c.privilege, c.table, a.Guarded, c.guarded)
			}
			if got := a.Grants.On("shop", table) & DML; got != grants.On("shop", table) {
				t.Errorf("%s on %q gives the account %s on %s", c.privilege, c.table, got, table)
			}
		}
	}
}
