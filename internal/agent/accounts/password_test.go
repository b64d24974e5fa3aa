package accounts_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOwnPassword checks that the server keeps a user's account from setting its own password, with
// which a client could bypass the gateways.
func TestOwnPassword(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		login := dba.Config{Network: "unix", Addr: srv.Socket, User: "root"}
		root := dba.Open(login)
		defer root.Close()
		sidecar := bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)
		if err := root.Exec(t.Context(), sidecar...); err != nil {
			t.Fatal(err)
		}
		creds, databases := credentials.Generate(), map[string]string{"shop": "shop"}
		s, records := provision.New(t, srv, creds, databases), map[string]*topov1.User{}
		attempts := []string{"ALTER USER USER() IDENTIFIED BY ''", "SET PASSWORD = ''", "SET PASSWORD = 'My-0wn-word'"}
		var laxSettings []string
		if srv.Flavor == servers.MariaDB {
			attempts = append(attempts, "SET PASSWORD = PASSWORD('My-0wn-word')")
			laxSettings = []string{"SET GLOBAL secure_auth = OFF"}
		}
		var earlier *dba.DB
		for _, step := range []struct {
			name   string
			admin  []string
			grants grant.Set
		}{
			{"a new account", nil, nil},
			{"other grants", nil, grant.Set{{Database: "shop"}: grant.Select}},
			{"an adopted server's settings", laxSettings, grant.Set{{Database: "shop"}: grant.Insert}},
		} {
			rec := userstest.Record("ann", "", step.grants)
			records["ann"] = rec
			if err := root.Exec(t.Context(), step.admin...); err != nil {
				t.Fatal(err)
			}
			if err := s.Sync(t.Context(), records, nil); err != nil {
				t.Fatalf("%s: %v", step.name, err)
			}
			user := users.Accounts(rec)[0]
			a := privilege.ForUser(user.Name, user.Grants, user.GrantsID, "shop", nil)
			login.User, login.Password = a.Name, creds.App.Derive(a.Name, a.Version()).Secret()
			if earlier != nil {
				if err := earlier.Exec(t.Context(), "DO 0"); !errno.IsLoginDenied(err) {
					t.Errorf("%s: login with the password of the earlier grants: %v", step.name, err)
				}
			}
			own := dba.Open(login)
			for _, sql := range attempts {
				if err := own.Exec(t.Context(), "DO 0"); err != nil {
					t.Fatalf("%s: %v", step.name, err)
				}
				if err := own.Exec(t.Context(), sql); err == nil {
					t.Errorf("%s: the server has accepted %s", step.name, sql)
				}
			}
			own.Close()
			earlier = dba.Open(login)
		}
		if srv.Flavor != servers.MariaDB {
			return
		}
		// An agent has removed a password from the grant table, and has died before the reload.
		row := " WHERE User = '" + login.User + "'"
		err := root.Exec(t.Context(), "SELECT Priv INTO @priv FROM mysql.global_priv"+row,
			"ALTER USER "+login.User+" IDENTIFIED VIA mysql_native_password USING PASSWORD('"+login.Password+
				"') OR mysql_native_password USING PASSWORD('replaced')",
			"UPDATE mysql.global_priv SET Priv = @priv"+row)
		if err != nil {
			t.Fatal(err)
		}
		if err := provision.New(t, srv, creds, databases).Sync(t.Context(), records, nil); err != nil {
			t.Fatal(err)
		}
		login.Password = "replaced"
		if err := dba.Open(login).Exec(t.Context(), "DO 0"); !errno.IsLoginDenied(err) {
			t.Errorf("login with a replaced password after a restart of the agent: %v", err)
		}
	})
}
