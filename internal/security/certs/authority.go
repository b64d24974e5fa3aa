package certs

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

const (
	// DefaultValidity is the default lifetime of a certificate.
	DefaultValidity = 365 * 24 * time.Hour
	caValidity      = 10 * DefaultValidity
	// clockSkew is how long before its creation a certificate is valid.
	clockSkew = time.Hour
)

// Authority is the directory of a CA. ca.pem holds the trusted certificates, and ca-key.pem the
// signing key with its certificate. ca-next-key.pem exists during a rotation.
type Authority string

func (a Authority) current() string { return filepath.Join(string(a), "ca-key.pem") }
func (a Authority) next() string    { return filepath.Join(string(a), "ca-next-key.pem") }

// Init creates the CA. The error wraps fs.ErrExist if the directory already has one.
func (a Authority) Init() error {
	if _, err := os.Stat(Dir(a).CA()); err == nil {
		return fmt.Errorf("create a CA: %s: %w; replace it with `pelorus security certs rotate --ca`", Dir(a).CA(),
			fs.ErrExist)
	}
	ca, err := ensureCA(a.current())
	if err != nil {
		return err
	}
	return WriteFile(Dir(a).CA(), Encode(ca), 0o644)
}

// ensureCA returns the certificate of the CA in path, which it creates if necessary.
func ensureCA(path string) (*x509.Certificate, error) {
	if ca, err := tls.LoadX509KeyPair(path, path); !errors.Is(err, fs.ErrNotExist) {
		return ca.Leaf, err
	}
	cert, pair, err := NewCA()
	if err != nil {
		return nil, err
	}
	return cert, WriteFile(path, pair, 0o600)
}

// NewCA returns the certificate of a new CA, and that certificate with its key in PEM format.
func NewCA() (_ *x509.Certificate, pair []byte, _ error) {
	// OpenSSL finds issuers by name, so two CAs in one file need different names.
	cert, key, err := sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: "Pelorus CA " + rand.Text()[:8]},
		IsCA:    true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}, caValidity, nil)
	if err != nil {
		return nil, nil, err
	}
	return cert, append(Encode(cert), key...), nil
}

func (a Authority) signer() (*tls.Certificate, error) {
	ca, err := tls.LoadX509KeyPair(a.current(), a.current())
	if err != nil {
		return nil, fmt.Errorf("load the CA in %s: %w; `pelorus security certs init` creates one", a, err)
	}
	return &ca, nil
}

// Request describes a certificate.
type Request struct {
	Identity
	// Hosts lists the DNS names and IP addresses of a process. It is ignored for API users.
	Hosts []string
	// Shards is ignored unless the role is Tablet.
	Shards Shards
	// Validity defaults to DefaultValidity.
	Validity time.Duration
}

// Issue writes a new key, its certificate and the trusted CAs to dir.
func (a Authority) Issue(dir Dir, r Request) error {
	template, err := r.template()
	if err != nil {
		return fmt.Errorf("issue a certificate for role %q: %w", r.Role, err)
	}
	ca, err := a.signer()
	if err != nil {
		return err
	}
	cert, key, err := sign(template, cmp.Or(r.Validity, DefaultValidity), ca)
	if err != nil {
		return err
	}
	if err := a.distribute(dir); err != nil {
		return err
	}
	if err := WriteFile(dir.Key(r.Role), key, 0o600); err != nil {
		return err
	}
	return WriteFile(dir.Cert(r.Role), Encode(cert), 0o644)
}

func (r Request) template() (*x509.Certificate, error) {
	t := &x509.Certificate{
		Subject:  pkix.Name{CommonName: r.Name, OrganizationalUnit: []string{unitPrefix + string(r.Role)}},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	switch {
	case !slices.Contains(Roles(), r.Role) && r.Role != Host:
		return nil, fmt.Errorf("the role must be one of %v", Roles())
	case r.Name == "":
		return nil, errors.New("a name is required")
	case !slices.Contains(ProcessRoles(), r.Role):
		return t, nil
	case len(r.Hosts) == 0:
		return nil, errors.New("at least one host name or IP address is required")
	}
	t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	for _, host := range r.Hosts {
		switch ip := net.ParseIP(host); {
		case ip != nil:
			t.IPAddresses = append(t.IPAddresses, ip)
		case host == "" || strings.ContainsAny(host, ":/ "):
			return nil, fmt.Errorf("%q is not a host name or IP address", host)
		default:
			t.DNSNames = append(t.DNSNames, host)
		}
	}
	if r.Role == Tablet {
		t.URIs = r.Shards.uris()
	}
	if r.Role == Topo {
		t.DNSNames = append(t.DNSNames, PeerName)
	} else if t.VerifyHostname(PeerName) == nil {
		return nil, fmt.Errorf("the name %s is reserved for role topo", PeerName)
	}
	return t, nil
}

// Certify returns the certificate, in PEM format, for a public key in PKIX format.
func (r Request) Certify(publicKey []byte, ca *tls.Certificate) ([]byte, error) {
	template, templateErr := r.template()
	key, keyErr := x509.ParsePKIXPublicKey(publicKey)
	if err := cmp.Or(templateErr, keyErr); err != nil {
		return nil, fmt.Errorf("issue a certificate for role %q: %w", r.Role, err)
	}
	cert, err := certify(template, key, cmp.Or(r.Validity, DefaultValidity), ca)
	if err != nil {
		return nil, err
	}
	return Encode(cert), nil
}

// NewKey returns a private key and its PEM form.
func NewKey() (crypto.Signer, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generate a key: %w", err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("encode a key: %w", err)
	}
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), nil
}

// SelfSigned returns a new server certificate that is its own CA, and its key, in PEM format.
func SelfSigned(name string) (certPEM, keyPEM []byte, _ error) {
	cert, keyPEM, err := sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}, caValidity, nil)
	if err != nil {
		return nil, nil, err
	}
	return Encode(cert), keyPEM, nil
}

// sign generates a key and returns its certificate and its PEM form. A nil ca means self-signed.
func sign(t *x509.Certificate, validity time.Duration, ca *tls.Certificate) (*x509.Certificate, []byte, error) {
	key, keyPEM, err := NewKey()
	if err != nil {
		return nil, nil, err
	}
	if ca == nil {
		ca = &tls.Certificate{Leaf: t, PrivateKey: key}
	}
	cert, err := certify(t, key.Public(), validity, ca)
	return cert, keyPEM, err
}

func certify(
	t *x509.Certificate, key crypto.PublicKey, validity time.Duration, ca *tls.Certificate,
) (*x509.Certificate, error) {
	t.NotBefore = time.Now().Add(-clockSkew)
	t.NotAfter = time.Now().Add(validity)
	t.BasicConstraintsValid = true
	der, err := x509.CreateCertificate(rand.Reader, t, ca.Leaf, key, ca.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("sign certificate %q: %w", t.Subject, err)
	}
	return x509.ParseCertificate(der)
}

// WriteFile replaces a file atomically. If root runs it, the file goes to the owner of its
// directory, so that a service can still read a rotated key.
func WriteFile(path string, data []byte, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(path, data, mode); err != nil || os.Geteuid() != 0 {
		return err
	}
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}
	owner := dir.Sys().(*syscall.Stat_t)
	return os.Lchown(path, int(owner.Uid), int(owner.Gid))
}

// Read returns the certificates in a PEM file.
func Read(path string) ([]*x509.Certificate, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	list, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return list, nil
}

// distribute copies the trusted CAs to dirs.
func (a Authority) distribute(dirs ...Dir) error {
	trusted, err := Read(Dir(a).CA())
	for _, dir := range dirs {
		if err == nil {
			err = WriteFile(dir.CA(), Encode(trusted...), 0o644)
		}
	}
	return err
}
