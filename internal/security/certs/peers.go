package certs

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
)

// ErrNotListed means that a certificate is valid, but that Peers lacks its key.
var ErrNotListed = errors.New("the key is not among those of the cluster's hosts")

// Peers lists the only keys that a process accepts. A list of revoked certificates would not do,
// because a removed host may have had the CA's key. A nil *Peers accepts every key.
type Peers struct {
	// Keys maps each Fingerprint to the identity, as ROLE:NAME, that the key may claim.
	Keys map[string]string `json:"keys"`
	// Evicted has IP addresses whose sessions agents end on their servers.
	Evicted []string `json:"evicted,omitempty"`
}

// Peers returns the path of the optional file that holds Peers as JSON.
func (d Dir) Peers() string { return filepath.Join(string(d), "peers.json") }

// Fingerprint identifies a public key in PKIX format.
func Fingerprint(publicKey []byte) string { return fmt.Sprintf("%x", sha256.Sum256(publicKey)) }

// ParsePeers parses the file of Dir.Peers. It fails if that lists no key.
func ParsePeers(text []byte) (*Peers, error) {
	p := new(Peers)
	if err := json.Unmarshal(text, p); err != nil {
		return nil, fmt.Errorf("parse the list of peers: %w", err)
	}
	if len(p.Keys) == 0 {
		return nil, errors.New("the list of peers is empty")
	}
	return p, nil
}

// Check returns an error that wraps ErrNotListed unless cert has a listed key and its identity.
func (p *Peers) Check(cert *x509.Certificate) error {
	if p == nil {
		return nil
	}
	id, err := IdentityOf(cert)
	if err != nil || p.Keys[Fingerprint(cert.RawSubjectPublicKeyInfo)] != id.String() {
		return fmt.Errorf("certificate %q: %w", cert.Subject, ErrNotListed)
	}
	return nil
}
