// Package servertls gives a managed server the tablet's certificate and makes the server reload it.
//
// The server reads copies of the files, so it never sees a key without its certificate or a
// certificate that the agent has rejected.
package servertls

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/reload"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	timeout    = 5 * time.Second
	requireTLS = "require_secure_transport"
)

// errNeedsRestart means that the server has loaded its certificate, but has an outdated setting.
var errNeedsRestart = errors.New("MariaDB needs one restart")

// Manager manages the TLS settings of one server. A nil *Manager leaves them alone.
type Manager struct {
	node *transport.Node
	dir  string
	// settings holds the system variables, except those that the operator has set.
	settings map[string]string
}

// New writes the server's files to the tablet directory. addr is the server's advertised address,
// and extra holds the operator's option lines. It returns nil if node has no certificate.
func New(node *transport.Node, dir, addr string, extra []string) (*Manager, error) {
	if node.Mode() == transport.Off {
		return nil, nil
	}
	m := &Manager{node: node, dir: filepath.Join(dir, "tls")}
	m.settings = map[string]string{"ssl_ca": m.CAFile(), "ssl_cert": m.pairFile(), "ssl_key": m.pairFile()}
	if node.Mode() == transport.Permissive {
		m.settings[requireTLS] = "OFF"
	} else if node.VerifiesServer(addr) {
		m.settings[requireTLS] = "ON"
	}
	for _, line := range extra {
		name, _, _ := strings.Cut(strings.ReplaceAll(line, "-", "_"), "=")
		delete(m.settings, strings.TrimPrefix(strings.TrimSpace(name), "loose_"))
	}
	return m, m.write(node.ServerFiles())
}

// CAFile returns the file with which the server verifies other servers.
func (m *Manager) CAFile() string { return filepath.Join(m.dir, "ca.pem") }

func (m *Manager) pairFile() string { return filepath.Join(m.dir, "server.pem") }

// Options returns lines for the server's option file.
func (m *Manager) Options() (lines []string) {
	if m != nil {
		for _, name := range slices.Sorted(maps.Keys(m.settings)) {
			lines = append(lines, name+" = "+m.settings[name])
		}
	}
	return lines
}

// write skips unchanged files, so that an agent can start on a full disk.
func (m *Manager) write(ca, pair []byte) error {
	for path, data := range map[string][]byte{m.CAFile(): ca, m.pairFile(): pair} {
		if old, _ := os.ReadFile(path); bytes.Equal(old, data) {
			continue
		}
		if err := cmp.Or(os.MkdirAll(m.dir, 0o700), atomicfile.Write(path, data, 0o600)); err != nil {
			return fmt.Errorf("write the server's certificates: %w", err)
		}
	}
	return nil
}

// Run applies the settings once, and again whenever the certificates change, until ctx is done.
func (m *Manager) Run(ctx context.Context, db *dba.DB, mariaDB bool, log *slog.Logger) {
	var applied []byte
	for logged := ""; m != nil && retry.Tick(ctx, reload.Interval) == nil; {
		ca, pair := m.node.ServerFiles()
		if bytes.Equal(applied, slices.Concat(ca, pair)) {
			continue
		}
		err := m.write(ca, pair)
		if err == nil {
			err = m.apply(ctx, db, mariaDB)
		}
		if errors.Is(err, errNeedsRestart) {
			log.Warn("the server's TLS mode differs from the agent's", "error", err)
			err = nil // another attempt would not change it
		}
		_, down := errors.AsType[*net.OpError](err)
		if err == nil {
			applied = slices.Concat(ca, pair)
			log.Info("the server has loaded its certificate")
		} else if !down && logged != err.Error() {
			logged = err.Error()
			log.Warn("the server has not loaded its certificate; retrying", "error", err)
		}
	}
}

// apply changes the running server. Open connections keep their TLS sessions.
func (m *Manager) apply(ctx context.Context, db *dba.DB, mariaDB bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if mariaDB {
		return m.applyToMariaDB(ctx, db)
	}
	statements := append(m.assignments("ssl_ca", "ssl_cert", "ssl_key"), "ALTER INSTANCE RELOAD TLS")
	return db.Exec(ctx, append(statements, m.assignments(requireTLS)...)...)
}

// assignments returns a SET GLOBAL for each of the variables that the Manager controls.
func (m *Manager) assignments(names ...string) (statements []string) {
	for _, name := range names {
		if v, ok := m.settings[name]; ok {
			statements = append(statements, "SET GLOBAL "+name+" = "+value.String(v))
		}
	}
	return statements
}

// applyToMariaDB only reloads the files. MariaDB takes the other settings from its option file,
// because they are read-only or need SUPER, which the agent lacks.
func (m *Manager) applyToMariaDB(ctx context.Context, db *dba.DB) error {
	res, err := db.Query(ctx, "SELECT @@have_ssl, IF(@@"+requireTLS+", 'ON', 'OFF')")
	if err != nil {
		return err
	}
	if res.Text(0, 0) != "YES" {
		return errors.New("MariaDB was started without TLS and needs one restart to enable it")
	}
	if err := db.Exec(ctx, "FLUSH LOCAL SSL"); err != nil {
		return err
	}
	if wanted, ok := m.settings[requireTLS]; ok && res.Text(0, 1) != wanted {
		return fmt.Errorf("%w to set %s to %s", errNeedsRestart, requireTLS, wanted)
	}
	return nil
}

// Verify connects to the server at addr with verified TLS and returns its certificate. The error
// wraps client.ErrTLS if the server responds but cannot be verified.
func Verify(
	ctx context.Context, node *transport.Node, addr string, login credentials.Login,
) (cert *x509.Certificate, _ error) {
	cfg := node.VerifyServer(addr)
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		cert = s.PeerCertificates[0]
		return verify(s)
	}
	conn, err := client.Dial(ctx, client.Config{
		Addr: addr, User: login.User, Password: login.Secret(), TLS: cfg, ConnectTimeout: time.Second,
	})
	if err != nil {
		return nil, err
	}
	_ = conn.Close() // only the handshake matters
	return cert, nil
}
