package mysqld_test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestKeys verifies that MySQL uses the generated keys for mutual TLS and for password exchange
// without TLS, and that each server gets different keys.
func TestKeys(t *testing.T) {
	s, other := servers.Start(t, servers.MySQL), newServer(t, servers.MySQL)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	read := func(dir, name string) []byte {
		content, err := os.ReadFile(filepath.Join(dir, name))
		must(err)
		return content
	}
	must(other.Initialize(t.Context()))
	for _, name := range []string{"ca-key.pem", "server-key.pem", "client-key.pem", "private_key.pem"} {
		info, err := os.Stat(filepath.Join(s.DataDir(), name))
		must(err)
		if info.Mode().Perm() != 0o600 || string(read(s.DataDir(), name)) == string(read(other.DataDir(), name)) {
			t.Errorf("%s (%v) is readable by others or shared with another server", name, info.Mode())
		}
	}
	root, err := client.Dial(t.Context(), client.Config{
		Addr: s.Addr, User: "root", InitSQL: []string{
			"CREATE USER certified REQUIRE X509", "CREATE USER plain IDENTIFIED WITH caching_sha2_password BY 'secret'",
		},
	})
	must(err)
	root.Close()
	own, err := tls.X509KeyPair(read(s.DataDir(), "client-cert.pem"), read(s.DataDir(), "client-key.pem"))
	must(err)
	ca := x509.NewCertPool()
	ca.AppendCertsFromPEM(read(s.DataDir(), "ca.pem"))
	verifyCA := func(version uint16) *tls.Config { // as --ssl-mode=VERIFY_CA: the certificate names no host
		return &tls.Config{
			MaxVersion: version, Certificates: []tls.Certificate{own}, InsecureSkipVerify: true,
			VerifyConnection: func(c tls.ConnectionState) error {
				_, err := c.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: ca})
				return err
			},
		}
	}
	for _, cfg := range []client.Config{
		{User: "certified", TLS: verifyCA(tls.VersionTLS12)}, {User: "certified", TLS: verifyCA(tls.VersionTLS13)},
		{User: "plain", Password: "secret"},
	} {
		cfg.Addr = s.Addr
		conn, err := client.Dial(t.Context(), cfg)
		must(err)
		conn.Close()
	}
}
