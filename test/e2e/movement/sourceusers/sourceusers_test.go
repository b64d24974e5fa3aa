// Package sourceusers tests that the accounts of real servers become users who can log in.
package sourceusers

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourceusers"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const setup = `CREATE DATABASE my_shop
	CREATE DATABASE private
	CREATE TABLE my_shop.t (a INT, b INT)
	CREATE PROCEDURE my_shop.p() DO 1
	CREATE USER importer IDENTIFIED BY 'pw'
	GRANT SELECT ON *.* TO importer
	CREATE USER blind IDENTIFIED BY 'pw'
	CREATE USER app@'10.0.%' IDENTIFIED BY 'pw' REQUIRE SSL WITH MAX_USER_CONNECTIONS 7
	GRANT SELECT, INSERT, CREATE TEMPORARY TABLES ON my_shop.* TO app@'10.0.%'
	GRANT ALL ON private.* TO app@'10.0.%'
	CREATE USER app@localhost IDENTIFIED BY 'pw' ACCOUNT LOCK
	GRANT UPDATE, SHOW VIEW ON my_shop.t TO app@localhost
	CREATE USER boss IDENTIFIED BY 'pw'
	GRANT ALL ON *.* TO boss WITH GRANT OPTION
	CREATE USER tenant IDENTIFIED BY 'pw'
	GRANT DELETE ON ` + "`my%`" + `.* TO tenant
	CREATE USER narrow IDENTIFIED BY 'pw'
	GRANT SELECT (a), INSERT ON my_shop.t TO narrow
	GRANT EXECUTE ON PROCEDURE my_shop.p TO narrow
	CREATE USER stranger IDENTIFIED BY 'pw'
	GRANT ALL ON private.* TO stranger
	CREATE USER expired IDENTIFIED BY 'pw' PASSWORD EXPIRE
	CREATE USER nopass@localhost
	CREATE USER named@'app.example.com' IDENTIFIED BY 'pw'
	CREATE USER subject IDENTIFIED BY 'pw' REQUIRE SUBJECT '/CN=a'
	CREATE USER rdsadmin IDENTIFIED BY 'pw'
	CREATE USER root@'10.1.1.1' IDENTIFIED BY 'pw'
	GRANT SELECT ON my_shop.* TO expired, nopass@localhost, named@'app.example.com', subject, rdsadmin, root@'10.1.1.1'`

const roleSetup = `CREATE ROLE reading
	CREATE ROLE writing
	GRANT SELECT ON my_shop.* TO reading
	GRANT INSERT ON my_shop.t TO writing
	GRANT reading TO writing
	CREATE USER member IDENTIFIED BY 'pw'
	GRANT writing TO member WITH ADMIN OPTION
	CREATE USER latent IDENTIFIED BY 'pw'
	GRANT writing TO latent
	CREATE ROLE taken
	GRANT DELETE ON my_shop.t TO taken
	GRANT taken TO latent`

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestImportUsers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { testImportUsers(t, servers.Start(t, flavor).Addr) })
	}
	for i, binary := range servers.OlderBinaries() {
		t.Run(fmt.Sprint("older ", i), func(t *testing.T) { testImportUsers(t, servers.StartExternal(t, binary).Addr) })
	}
}

func testImportUsers(t *testing.T, addr string) {
	ctx := t.Context()
	dial := func(user, password string) *client.Conn {
		c, err := client.Dial(ctx, client.Config{Addr: addr, User: user, Password: password})
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	root := dial("root", "")
	run := func(script string) { must(t, root.ExecAll(ctx, strings.Split(script, "\n")...)) }
	run(setup)
	want := []string{
		"'app'@'10.0.%' SSL 7: SELECT, INSERT, CREATE TEMPORARY TABLES on `my_shop`.*",
		"'app'@'localhost' locked 0: UPDATE, SHOW VIEW on `my_shop`.`t`",
		"'boss'@'%' 0: " + (grant.DatabaseLevel | grant.GrantOption).String() + " on `my_shop`.*",
		"'expired'@'%' locked 0: SELECT on `my_shop`.*",
		"'named'@'app.example.com' 0: SELECT on `my_shop`.*",
		"'narrow'@'%' 0: INSERT on `my_shop`.`t` EXECUTE on PROCEDURE `my_shop`.`p` " +
			"SELECT (`a`) on `my_shop`.`t`",
		"'tenant'@'%' 0: DELETE on `my_shop`.*",
	}
	if !strings.HasPrefix(root.ServerVersion(), "5.7.") {
		run(roleSetup)
		run("SET DEFAULT ROLE writing " + map[bool]string{false: "TO", true: "FOR"}[root.IsMariaDB()] + " member")
		want = append(want, "'member'@'%' 0: SELECT on `my_shop`.* INSERT on `my_shop`.`t` role writing admin",
			"'latent'@'%' 0: DELETE on `my_shop`.`t` role writing")
		if !root.IsMariaDB() {
			run(`SET GLOBAL partial_revokes = ON
				CREATE USER partial IDENTIFIED BY 'pw'
				GRANT SELECT, INSERT ON *.* TO partial
				REVOKE INSERT ON my_shop.* FROM partial`)
			want = append(want, "'partial'@'%' 0: SELECT on `my_shop`.*")
			want = slices.DeleteFunc(want, func(line string) bool { return strings.HasPrefix(line, "'tenant'") })
		}
	}
	// Not every installation has the plugin's library.
	if root.IsMariaDB() && root.ExecAll(ctx, "INSTALL SONAME 'auth_ed25519'") == nil {
		run("CREATE USER curve IDENTIFIED VIA ed25519 USING PASSWORD('pw')\nGRANT SELECT ON my_shop.* TO curve")
		want = append(want, "'curve'@'%' 0: SELECT on `my_shop`.*")
	}
	slices.Sort(want)

	plan, err := sourceusers.Read(ctx, dial("blind", "pw"), []string{"my_shop"})
	must(t, err)
	if len(plan.Names()) > 0 || len(plan.Notes) != 1 {
		t.Errorf("without SELECT on mysql.*: users %q, notes %q", plan.Names(), plan.Notes)
	}

	top := topo.New(mem.New())
	rootRevision, err := top.PutUser(ctx, userstest.Root(), 0)
	must(t, err)
	// The members of the source's role must not get this one.
	_, err = users.Update(ctx, top, []string{"taken"}, func(e *users.Edit) error {
		e.Accounts["taken"] = []users.Account{{
			Name: grant.Name{User: "taken", Host: "%"}, IsRole: true, Locked: true, Grants: grant.Administrator(),
		}}
		return nil
	})
	must(t, err)
	gatewayAddr := startGateway(t, top, root.ServerVersion())
	for range 2 { // as after a crash
		plan, err = sourceusers.Read(ctx, dial("importer", "pw"), []string{"my_shop"})
		must(t, err)
		created, notes, err := plan.Apply(ctx, top)
		must(t, err)
		var got []string
		for _, name := range created {
			rec, _, err := top.User(ctx, name)
			must(t, err)
			for _, a := range users.Accounts(rec) {
				got = append(got, describe(a))
				if v := a.Verifier(); !v.Matches([]byte("pw")) || v.Matches(nil) {
					t.Errorf("%s does not have its password", a.Name)
				}
			}
		}
		for _, name := range created {
			c, err := client.Dial(ctx, client.Config{Addr: gatewayAddr, User: name, Password: "pw"})
			isLocked := name == "app" || name == "expired"
			isRefused := isLocked || name == "named" // this client is not app.example.com
			if errno.IsAccountLocked(err) != isLocked || (err != nil) != isRefused {
				t.Errorf("log in as %s: %v", name, err)
			}
			if err == nil {
				_ = c.Close()
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got accounts\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		all := strings.Join(append(notes, plan.Notes...), "\n")
		for _, note := range []string{
			"user root exists", "'importer'@'%' is not", "'nopass'@'localhost' is not",
			"'subject'@'%' is not", "has expired",
		} {
			if !strings.Contains(all, note) {
				t.Errorf("no note has %q:\n%s", note, all)
			}
		}
	}
	if _, revision, _ := top.User(ctx, "root"); revision != rootRevision {
		t.Error("the existing user has changed")
	}
}

// startGateway starts a gateway without shards, and returns its address.
func startGateway(t *testing.T, top *topo.Topo, version string) string {
	cfg := gateway.DefaultConfig()
	cfg.Version = version
	cfg.Listen = fmt.Sprint("127.0.0.1:", servers.FreePort(t))
	cfg.HTTP = fmt.Sprint("127.0.0.1:", servers.FreePort(t))
	done := make(chan error)
	go func() {
		done <- gateway.Serve(t.Context(), cfg, credentials.Generate(), top, slog.New(slog.DiscardHandler))
	}()
	t.Cleanup(func() { must(t, <-done) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
		c, err := client.Dial(ctx, client.Config{Addr: cfg.Listen, User: "root"})
		return err == nil && c.Close() == nil, nil
	}))
	return cfg.Listen
}

func describe(a users.Account) string {
	words := []string{a.Name.String(), a.Require}
	if a.Locked {
		words = append(words, "locked")
	}
	words = append(words, fmt.Sprint(a.MaxConnections, ":"))
	for _, o := range a.Grants.Objects() {
		words = append(words, o.List(a.Grants[o]), "on", o.String())
	}
	for _, m := range a.Roles {
		words = append(words, "role", m.Role.User)
		if m.Admin {
			words = append(words, "admin")
		}
	}
	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}
