package accounts

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// FuzzGrants checks that the statements for any table name read back as the same grants.
func FuzzGrants(f *testing.F) {
	f.Add("t")
	f.Add("a), INSERT ON *.* (B")
	f.Add("a` TO `b`@`%` WITH GRANT OPTION")
	f.Fuzz(func(t *testing.T, table string) {
		parseGrants([]string{table})
		a := &account{Account: flavor.Account{User: "u", Host: "%"}, grants: grants{}}
		a.grants.on("my_db", table, grant.Select|grant.ShowView)
		a.grants.execute(redo.CommitProcedure)
		a.grants.onObject("my_db", grant.Object{Table: "t"}.WithColumn(table), grant.Select|grant.Update)
		a.grants.onObject("my_db", grant.OnRoutine(grant.Function, "", "f"+table), grant.RoutineLevel)
		have := parseGrants(append(a.grantChanges(nil), "GRANT FILE ON *.* TO `u`@`%`"))
		if got := a.grantChanges(have); !slices.Equal(got, []string{"REVOKE FILE ON *.* FROM 'u'@'%'"}) {
			t.Errorf("got %q", got)
		}
	})
}

// A server's REVOKE on a table also removes that privilege from the columns.
func TestColumnOutlastsRevokeOnItsTable(t *testing.T) {
	a := &account{Account: flavor.Account{User: "u", Host: "%"}, grants: grants{}}
	a.grants.onObject("shop", grant.Object{Table: "t"}.WithColumn("a"), grant.Select)
	got := a.grantChanges(parseGrants([]string{"GRANT SELECT, SELECT (`a`) ON `shop`.`t` TO `u`@`%`"}))
	want := []string{"REVOKE SELECT ON `shop`.`t` FROM 'u'@'%'", "GRANT SELECT (`a`) ON `shop`.`t` TO 'u'@'%'"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestForgedUser checks that a record, which any gateway can write, grants nothing beyond the
// keyspace and cannot name a system account.
func TestForgedUser(t *testing.T) {
	privileges := append(grant.Administrator().Global().Names(), "FILE", "SUPER", "SELECT ON *.* TO x; --")
	forged := &topov1.Account{Host: new("%")}
	for _, keyspace := range []string{"", "shop", "mysql", flavor.Sidecar, "%"} {
		for _, table := range []string{"", "*", "t` TO x; --"} {
			forged.Grants = append(forged.Grants,
				&topov1.Grant{Keyspace: &keyspace, Table: &table, Routine: new("*.* TO x; --"), Privileges: privileges},
				&topov1.Grant{Keyspace: &keyspace, Table: &table, Privileges: privileges})
		}
	}
	creds := credentials.Generate()
	for _, version := range []string{"8.4.0", "10.11.0-MariaDB"} {
		fl, _, err := flavor.Detect(version)
		if err != nil {
			t.Fatal(err)
		}
		allowed := grants{}
		if fl.IsMariaDB() {
			allowed.on("shop", "", grant.DatabaseLevel&^routineddl.Withheld)
			allowed.execute(routineddl.Procedure)
		} else {
			allowed.on("shop", "", grant.DatabaseLevel)
		}
		allowed.execute(redo.CommitProcedure)
		allowed.execute(gatewayfence.ReadProcedure)
		allowed.execute(eventqueue.Procedure) // it queues only what the scheduler has started
		// These run nothing without a gateway's proof.
		allowed.execute(redo.DispatchProcedure)
		allowed.execute(redo.UnsealProcedure)
		allowed.add(fl.RoutineReader())
		allowed.add(fl.TableFunctionReader()) // no database can have its name
		got := userAccounts(fl, creds.App, &Desired{Databases: map[string]string{"shop": "shop"}},
			&topov1.User{Name: &creds.DBA.User, Accounts: []*topov1.Account{forged}})
		if len(got) != 1 {
			t.Fatalf("%d accounts", len(got))
		}
		for _, a := range got {
			name := a.User
			allowed.execute(redo.UserProcedure(name))
			extra := a.grants.beyond(allowed)
			if len(extra) > 0 || !strings.HasPrefix(name, flavor.UserAccountPrefix) ||
				strings.Contains(strings.Join(a.grantChanges(nil), ""), "GRANT OPTION") {
				t.Errorf("%s: account %s gets %q", version, name, a.grantChanges(nil))
			}
		}
	}
}

func TestBlockedProcedureLosesItsOwnGrant(t *testing.T) {
	g := grants{}
	for _, name := range []string{"Dynamic", "static"} {
		g.onObject("shop", grant.OnRoutine(grant.Procedure, "", name), grant.Execute)
	}
	blocked := restrictions{"shop": {blocked: []program{{kind: grant.Procedure, dbName: "shop", name: "DYNAMIC"}}}}
	if !blocked.areNew(g) {
		t.Error("running calls of the procedure would not be ended")
	}
	blocked.apply(g)
	if got := g.beyond(nil); !slices.Equal(got, []string{"EXECUTE ON PROCEDURE `shop`.`static`"}) {
		t.Errorf("the account keeps %q", got)
	}
}

// TestProxyHasOnlyTheGrantsOfItsUser guards against a routine with SQL SECURITY INVOKER that
// writes other tables while its transaction is replayed.
func TestProxyHasOnlyTheGrantsOfItsUser(t *testing.T) {
	user := grants{}
	user.on("shop", "orders", grant.Insert|grant.Drop)
	user.on("shop", "", grant.Execute)
	got := Proxy{Databases: []string{"shop"}}.grants(user)
	if extra := got.beyond(user); len(extra) > 0 {
		t.Errorf("the proxy also has %q", extra)
	}
	if lacks := user.beyond(got); !slices.Equal(lacks, []string{"DROP ON `shop`.`orders`"}) {
		t.Errorf("the proxy lacks %q", lacks)
	}
}
