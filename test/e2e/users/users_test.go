// Package users tests the user commands against a real cluster.
package users

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

type fixture struct {
	*cluster.Cluster
	t *testing.T
}

// says runs a command and checks its output, including warnings and errors.
func (f fixture) says(command, want string) {
	f.t.Helper()
	out, err := f.Try(strings.Fields(command)...)
	if got := fmt.Sprint(out, err); !strings.Contains(got, want) {
		f.t.Errorf("%s: want %q, got %s", command, want, got)
	}
}

func (f fixture) login(user, password string) *client.Conn {
	f.t.Helper()
	c, err := client.Dial(f.t.Context(), client.Config{
		Addr: f.Gateway, User: user, Password: password, Database: "commerce",
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = c.Close() })
	return c
}

// exec runs a statement, which must fail with wantError unless that is empty.
func (f fixture) exec(c *client.Conn, sql, wantError string) {
	f.t.Helper()
	if _, err := c.Exec(f.t.Context(), sql); (err == nil) != (wantError == "") ||
		!strings.Contains(fmt.Sprint(err), wantError) {
		f.t.Errorf("%s: %v, want error %q", sql, err, wantError)
	}
}

func TestUserCommands(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := fixture{
				cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--shards=-", "--replicas=1"}}), t,
			}
			password := filepath.Join(t.TempDir(), "password")
			if err := os.WriteFile(password, []byte("secret\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			root := f.login("root", "")
			f.exec(root, "CREATE TABLE w (id int PRIMARY KEY)", "")
			f.says("user set reprot --read-only", "--password-file or --no-password")
			f.says("user set bob --no-password --keyspaces comerce --json", "database comerce does not exist")
			f.says("doctor", "without a password: 1")
			f.says("user set app --no-grants --password-file "+password, "user app created")
			f.says("user grant app select,insert commerce.w", "GRANT SELECT, INSERT ON `commerce`.`w`")
			f.says("user set app --keyspaces commerce", "would widen")
			app := f.login("app", "secret")
			f.exec(app, "INSERT INTO w VALUES (1)", "")
			f.Pelorus("reparent", "planned", "commerce/-")
			f.exec(app, "INSERT INTO w VALUES (2)", "")
			f.says("user set app --read-only", "user app changed")
			f.exec(app, "INSERT INTO w VALUES (3)", "1142")
			f.says("user connections", "app")
			f.says("user kill --user app", "killed: 1")
			if app.Ping(t.Context()) == nil {
				t.Error("the connection survived user kill")
			}
			f.says("user rename app app --new-host localhost", "renamed")
			f.says("user show app", "GRANT SELECT ON `commerce`.`w` TO `app`@`localhost`")
			app = f.login("app", "secret")
			f.says("user delete app --host localhost", "deleted")
			f.exec(app, "SELECT 1", "1045")

			host, port, _ := net.SplitHostPort(f.Gateway)
			for _, tls := range []string{"--ssl", "--skip-ssl"} { // each is a first login
				f.exec(root, "CREATE OR REPLACE USER cli IDENTIFIED BY 'secret'", "")
				if out, err := exec.CommandContext(t.Context(), "mariadb", "--no-defaults", tls, "-h"+host,
					"-P"+port, "-ucli",
					"-psecret", "-Ne", "SELECT CURRENT_USER()").CombinedOutput(); !strings.Contains(string(out),
					"cli@%") {
					t.Errorf("mariadb %s: %v: %s", tls, err, out)
				}
			}

			f.exec(root, "DROP USER root", "")
			f.Up()
			f.says("user show root", "does not exist")
		})
	}
}
