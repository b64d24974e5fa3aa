package tls_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCloneVerifiesDonor gives a donor's server the certificate of another host of the cluster. On
// loopback, the agent's own queries accept any certificate, so only the clone can refuse it.
func TestCloneVerifiesDonor(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := attach(t, cluster.Start(t, cluster.Options{
		Flavor: servers.MySQL, Config: `keyspaces: [{name: shop, shards: ["-"], replicas: 1, durability: none}]`,
	}))
	var donor *client.Conn
	var recipient string
	login := fx.dba("shop/-")
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleMysqld {
			continue
		}
		conn, err := client.Dial(t.Context(), client.Config{
			Addr: fmt.Sprint("127.0.0.1:", p.Port), User: login.User, Password: login.Secret(),
			TLS: fx.Node(certs.Admin).VerifyServer("127.0.0.1:0"),
		})
		must(t, err)
		defer conn.Close()
		_, writable, err := conn.QueryAll(t.Context(), "SELECT 1 FROM DUAL WHERE NOT @@read_only")
		must(t, err)
		if len(writable) > 0 {
			donor = conn
		} else {
			recipient = strings.TrimPrefix(p.Name, "mysqld-")
		}
	}
	present := func(host string) {
		dir := certstest.Issue(t, fx.ca(), host)
		for _, sql := range []string{
			"SET GLOBAL ssl_cert = '" + dir.Cert(certs.Tablet) + "', GLOBAL ssl_key = '" + dir.Key(certs.Tablet) + "'",
			"ALTER INSTANCE RELOAD TLS",
		} {
			_, err := donor.Exec(t.Context(), sql)
			must(t, err)
		}
	}
	present("192.0.2.1")
	out, err := fx.Try("tablet", "clone", recipient, "--wait")
	if err == nil || !strings.Contains(out+err.Error(), "valid for 192.0.2.1") {
		t.Fatalf("a clone from a donor with the certificate of another host gives %v:\n%s", err, out)
	}
	present("127.0.0.1")
	fx.waitHealthy()
	fx.Pelorus("tablet", "clone", recipient, "--wait")
	fx.waitHealthy()
}
