package transport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
)

// Node is the TLS identity and policy of a process. It is safe for concurrent use. A nil *Node has
// no certificates.
type Node struct {
	cfg   Config
	mode  string
	files *reload.Value[*material]
}

// material is one version of a Node's files. It is immutable.
type material struct {
	cert tls.Certificate // empty if the Node has none
	// notBefore and notAfter belong to the certificate in cert's chain that expires first.
	notBefore, notAfter time.Time
	// roots verifies processes; nil means the system's CAs. serverRoots verifies database servers
	// and consists of serverCAs.
	roots, serverRoots *x509.CertPool
	serverCAs          []*x509.Certificate
	caPEM, pairPEM     []byte
	// peers is nil unless the certificate directory had that file at startup.
	peers *certs.Peers
}

// Open loads a role's certificate. It fails unless the certificate is valid, has that role and
// covers hosts. Files that later fail the same checks are ignored.
func Open(cfg Config, role certs.Role, log *slog.Logger, hosts ...string) (*Node, error) {
	n := &Node{cfg: cfg, mode: Off}
	name, _ := os.Hostname() // on error, the name is not accepted
	n.cfg.AllowedHosts = slices.Concat(cfg.AllowedHosts, hosts, []string{name, "localhost"})
	paths := []string{"", "", "", cfg.ServerCA}
	if dir := certs.Dir(cfg.CertsDir); dir != "" {
		n.mode = cmp.Or(cfg.Mode, Required)
		paths = []string{dir.CA(), dir.Cert(role), dir.Key(role), cfg.ServerCA}
		if _, err := os.Stat(dir.Peers()); !errors.Is(err, os.ErrNotExist) {
			paths = append(paths, dir.Peers())
		}
		if st, err := os.Stat(dir.Key(role)); err == nil && st.Mode()&0o007 != 0 {
			return nil, fmt.Errorf("all users can access the private key %s; run chmod 600 on it", dir.Key(role))
		}
	}
	var err error
	n.files, err = reload.New(log, func(files [][]byte) (*material, error) {
		m, err := parseMaterial(files)
		if err == nil && n.mode != Off {
			err = m.checkOwn(role, hosts)
		}
		return m, err
	}, paths...)
	if err != nil {
		return nil, fmt.Errorf("load the %s certificates in %q: %w; see `pelorus security certs issue`", role,
			cfg.CertsDir, err)
	}
	if n.mode == Permissive || cfg.Insecure && n.mode == Off {
		log.Warn("this process accepts plaintext connections", "tls_mode", n.mode)
	}
	return n, nil
}

// OpenFiles returns a Node for PEM files that need not contain an identity. An empty ca selects the
// system's CAs. cert and key may both be empty.
func OpenFiles(ca, cert, key string, log *slog.Logger) (*Node, error) {
	files, err := reload.New(log, parseMaterial, ca, cert, key, "")
	if err != nil {
		return nil, fmt.Errorf("load the TLS files: %w", err)
	}
	return &Node{mode: Required, files: files}, nil
}

// parseMaterial parses the CAs, the certificate, its key, the server CAs and optionally the peers.
func parseMaterial(files [][]byte) (m *material, err error) {
	m = &material{caPEM: files[0], pairPEM: slices.Concat(files[1], []byte("\n"), files[2])}
	if files[0] != nil {
		if m.serverCAs, err = certs.Parse(files[0]); err != nil {
			return nil, fmt.Errorf("CA file: %w", err)
		}
		m.roots = pool(m.serverCAs)
	}
	if files[1] != nil || files[2] != nil {
		if m.cert, err = tls.X509KeyPair(files[1], files[2]); err != nil {
			return nil, err
		}
		m.notBefore, m.notAfter = m.cert.Leaf.NotBefore, m.cert.Leaf.NotAfter
	}
	if files[3] != nil {
		extra, err := certs.Parse(files[3])
		if err != nil {
			return nil, fmt.Errorf("--server-ca: %w", err)
		}
		m.serverCAs = append(m.serverCAs, extra...)
	}
	m.serverRoots = pool(m.serverCAs)
	if len(files) > 4 {
		if m.peers, err = certs.ParsePeers(files[4]); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func pool(list []*x509.Certificate) *x509.CertPool {
	p := x509.NewCertPool()
	for _, cert := range list {
		p.AddCert(cert)
	}
	return p
}

// checkOwn applies the checks that peers will apply to this process's certificate.
func (m *material) checkOwn(role certs.Role, hosts []string) error {
	chain, err := certs.Parse(m.pairPEM)
	if err != nil {
		return err
	}
	first, err := verify(chain, m.roots, x509.ExtKeyUsageClientAuth)
	if err == nil && slices.Contains(certs.ProcessRoles(), role) {
		_, err = verify(chain, m.roots, x509.ExtKeyUsageServerAuth)
	}
	if err != nil {
		return err
	}
	m.notBefore, m.notAfter = first.NotBefore, first.NotAfter
	for _, host := range hosts {
		if err := chain[0].VerifyHostname(host); err != nil {
			return err
		}
	}
	return checkRole(chain[0], role)
}

// verify checks a chain and returns the certificate on the path to the root that expires first.
func verify(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) (*x509.Certificate, error) {
	if len(chain) == 0 {
		return nil, errors.New("no certificate was presented")
	}
	paths, err := chain[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: pool(chain[1:]), KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, err
	}
	return slices.MinFunc(paths[0], func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }), nil
}

func checkRole(cert *x509.Certificate, want certs.Role) error {
	id, err := certs.IdentityOf(cert)
	if err == nil && id.Role != want {
		return fmt.Errorf("the certificate belongs to %s, but role %s is required", id, want)
	}
	return err
}

// material returns the last usable version of the files. Report exposes a failed reload.
func (n *Node) material() *material {
	m, _ := n.files.Current()
	return m
}

// Mode returns Required, Permissive or Off.
func (n *Node) Mode() string {
	if n == nil {
		return Off
	}
	return n.mode
}

// AllowsPlaintext reports whether the process may use an external service at addr without TLS.
func (n *Node) AllowsPlaintext(addr string) bool {
	return n.Mode() != Required || n.cfg.Insecure || IsLoopback(addr)
}

// Advertise returns the HOST:PORT at which peers can verify a listener. If the certificate does not
// cover the listener's host, such as 0.0.0.0, the first public host in the certificate replaces it.
// In a wildcard such as *.example.com, this machine's name replaces the asterisk.
func (n *Node) Advertise(listen string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil || n.Mode() == Off || IsLoopback(host) {
		return listen
	}
	leaf := n.material().cert.Leaf
	if hosts := slices.DeleteFunc(certs.Hosts(leaf), IsLoopback); len(hosts) > 0 && leaf.VerifyHostname(host) != nil {
		name, _ := os.Hostname() // on error, peers report the incomplete name
		label, _, _ := strings.Cut(name, ".")
		return net.JoinHostPort(strings.Replace(hosts[0], "*", label, 1), port)
	}
	return listen
}

// ListsPeers reports whether the process accepts only listed keys; see certs.Peers.
func (n *Node) ListsPeers() bool { return n != nil && n.material().peers != nil }

// Evicted returns certs.Peers.Evicted, which the caller must not change.
func (n *Node) Evicted() []string {
	if !n.ListsPeers() {
		return nil
	}
	return n.material().peers.Evicted
}

// TrustedCAs returns the content of the CA file that is in use.
func (n *Node) TrustedCAs() []byte { return n.material().caPEM }

// ServerConfig returns a configuration that presents the current certificate, or nil in mode Off.
func (n *Node) ServerConfig() *tls.Config {
	if n.Mode() == Off {
		return nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &n.material().cert, nil },
	}
}
