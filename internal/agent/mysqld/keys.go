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

	"github.com/pelorusdb/pelorus/internal/durable"
)

// rsaBits and validYears are as in the files that MySQL makes itself.
const rsaBits, validYears = 2048, 10

// makeKeys writes the keys and certificates that MySQL would make at its first start, under the names by which it finds them ("Creating SSL and RSA Certificates and Keys using MySQL" in its
// manual). Its four RSA keys are more than half of that start; only the one for passwords has to be of that kind.
func makeKeys(dir string) error {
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
	return errors.Join(writeKey(dir, "private_key.pem", key), writePEM(dir, "public_key.pem", "PUBLIC KEY", public, 0o644))
}

// holder is a certificate with its key.
type holder struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// issue writes a new key and its certificate, which ca signs; without a ca it is one.
func issue(dir, name, certFile, keyFile string, ca *holder) (*holder, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	h := &holder{key: key, cert: &x509.Certificate{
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
	return durable.Write(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), mode)
}
