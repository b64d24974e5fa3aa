// Package certs defines the identities in a cluster's certificates and the layout of a certificate
// directory. It also implements the certificate authority behind `pelorus security certs`.
//
// An identity is part of the subject, so that any CA can issue one: the organizational unit is
// "pelorus-" followed by the role, and the common name is the holder's name.
package certs

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// Role determines what an identity may do.
type Role string

// The roles of processes, followed by those of API users.
const (
	Topo    Role = "topo"
	Control Role = "control"
	Tablet  Role = "tablet"
	Gateway Role = "gateway"

	Viewer   Role = "viewer"
	Operator Role = "operator"
	Admin    Role = "admin"

	// Feed may only read the change feeds of some keyspaces. It is not among Roles or UserRoles,
	// because only a token can name those keyspaces, and a certificate or an OIDC group cannot.
	Feed Role = "feed"
	// Host is the daemon of a joined host. It is not among Roles, because only joining confers it.
	Host Role = "host"
)

// PeerName is a DNS name that only topo certificates may have. etcd members verify each other
// against it, because etcd cannot check the role of a member that it connects to.
const PeerName = "topo.pelorus.internal"

const unitPrefix = "pelorus-"

// ErrNoRole means that a certificate was not issued for Pelorus.
var ErrNoRole = errors.New("the subject has no organizational unit pelorus-ROLE")

// ProcessRoles returns the roles of processes.
func ProcessRoles() []Role { return []Role{Topo, Control, Tablet, Gateway} }

// UserRoles returns the roles of API users, from the least to the most privileged.
func UserRoles() []Role { return []Role{Viewer, Operator, Admin} }

// Roles returns all roles.
func Roles() []Role { return append(ProcessRoles(), UserRoles()...) }

// Identity is an authenticated caller. The zero value is anonymous.
type Identity struct {
	Role Role
	Name string
}

// String returns ROLE:NAME or "anonymous".
func (id Identity) String() string {
	if id.Role == "" {
		return "anonymous"
	}
	return string(id.Role) + ":" + id.Name
}

// IdentityOf returns the identity in a certificate, which it does not verify.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	id := Identity{Name: cert.Subject.CommonName}
	for _, unit := range cert.Subject.OrganizationalUnit {
		if role, ok := strings.CutPrefix(unit, unitPrefix); ok {
			if id.Role != "" || !slices.Contains(append(Roles(), Host), Role(role)) {
				return Identity{}, fmt.Errorf("certificate %q must have exactly one of the roles %v",
					cert.Subject, Roles())
			}
			id.Role = Role(role)
		}
	}
	if id.Role == "" {
		return Identity{}, fmt.Errorf("certificate %q: %w", cert.Subject, ErrNoRole)
	}
	return id, nil
}

// Hosts returns the DNS names and IP addresses in a certificate, without PeerName.
func Hosts(cert *x509.Certificate) []string {
	hosts := slices.DeleteFunc(slices.Clone(cert.DNSNames), func(name string) bool { return name == PeerName })
	for _, ip := range cert.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// Dir is a certificate directory.
type Dir string

// CA returns the path of the trusted CA certificates.
func (d Dir) CA() string { return filepath.Join(string(d), "ca.pem") }

// Cert returns the path of a role's certificate, which may be followed by intermediate CAs.
func (d Dir) Cert(r Role) string { return filepath.Join(string(d), string(r)+".pem") }

// Key returns the path of a role's private key.
func (d Dir) Key(r Role) string { return filepath.Join(string(d), string(r)+"-key.pem") }

// Parse returns the certificates in PEM data. It fails if there is none.
func Parse(data []byte) ([]*x509.Certificate, error) {
	var list []*x509.Certificate
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		list = append(list, cert)
	}
	if len(list) == 0 {
		return nil, errors.New("no PEM certificate found")
	}
	return list, nil
}

// Encode returns certificates in PEM format.
func Encode(list ...*x509.Certificate) []byte {
	var out []byte
	for _, cert := range list {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return out
}
