package imports

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestTLS imports from a server of the other flavor, whose account requires TLS and whose
// certificate comes from a CA that the cluster does not know.
func TestTLS(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for i, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			own := certstest.Issue(t, certstest.NewCA(t), "localhost")
			other := certstest.Issue(t, certstest.NewCA(t), "localhost")
			s := startSource(t, servers.Binary(t, flavor),
				"--ssl-ca="+own.CA(), "--ssl-cert="+own.Cert(certs.Tablet), "--ssl-key="+own.Key(certs.Tablet))
			exec(t, s.root, "ALTER USER "+adminUser+" REQUIRE SSL")
			fx := startCluster(t, servers.Binary(t, servers.Flavors()[1-i]), withoutReplicas)
			byName := func(args []string) []string {
				at := slices.Index(args, "--source") + 1
				args[at] = strings.Replace(args[at], "127.0.0.1", "localhost", 1)
				return args
			}

			fx.wantRefused(byName(createArgs(s, "--source-ca", other.CA())), "certificate")
			fx.wantRefused(createArgs(s, "--source-ca", own.CA()), "certificate") // it lacks the address
			fx.Pelorus(byName(createArgs(s, "--source-ca", own.CA(), "--wait"))...)
			app := fx.app()
			placeOrder(t, app, "forwarded@example.com")
			fx.do("switch-traffic")
			placeOrder(t, app, "sharded@example.com")
			fx.do("reverse-traffic")
			placeOrder(t, app, "back@example.com")
			fx.do("verify")
		})
	}
}
