package mysqld

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// rsaBits and validYears match the files that MySQL generates.
const rsaBits, validYears = 2048, 10

// generateKeys writes the keys and certificates that MySQL would otherwise generate at its first
// start, under the same names (see "Creating SSL and RSA Certificates and Keys using MySQL" in the
// manual). MySQL's four RSA keys take more than half of that start, although only the key for
// password exchange must be RSA.
func generateKeys(dir string) error {
	ca, err := issue(dir, "CA", "ca.pem", "ca-key.pem", nil)
	if err != nil {
		return err
	}
	for _, name := range []string{"server", "client"} {
		if _, err := issue(dir, name, name+"-cert.pem", name+"-key.pem", ca); err != nil {
			return err
		}
	}
	key, err := rsa.GenerateKey(rand.Reader, rsaBits)
	if err != nil {
		return err
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return err
	}
	return errors.Join(writeKey(dir, "private_key.pem", key),
		writePEM(dir, "public_key.pem", "PUBLIC KEY", public, 0o644))
}

// certAndKey is a certificate with its key.
type certAndKey struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// issue writes a new key and a certificate signed by ca. If ca is nil, it creates a self-signed CA
// certificate.
func issue(dir, name, certFile, keyFile string, ca *certAndKey) (*certAndKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	h := &certAndKey{key: key, cert: &x509.Certificate{
		Subject: pkix.Name{CommonName: "Pelorus generated " + name}, BasicConstraintsValid: true,
		NotBefore: now.AddDate(0, 0, -1), NotAfter: now.AddDate(validYears, 0, 0), // a client's clock may be behind
	}}
	if ca == nil {
		ca, h.cert.IsCA, h.cert.KeyUsage = h, true, x509.KeyUsageCertSign
	}
	signed, err := x509.CreateCertificate(rand.Reader, h.cert, ca.cert, key.Public(), ca.key)
	if err != nil {
		return nil, err
	}
	return h, errors.Join(writeKey(dir, keyFile, key), writePEM(dir, certFile, "CERTIFICATE", signed, 0o644))
}

func writeKey(dir, name string, key crypto.Signer) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	return writePEM(dir, name, "PRIVATE KEY", der, 0o600)
}

func writePEM(dir, name, kind string, der []byte, mode fs.FileMode) error {
	return atomicfile.Write(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), mode)
}
