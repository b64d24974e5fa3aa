package hosts

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net"
	"strconv"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// The ports that all hosts of the control plane use.
const (
	ControlPort    = 15000
	EtcdClientPort = 15379
	EtcdPeerPort   = 15380
)

// Addr returns the HOST:PORT of a host's port.
func Addr(h *hostv1.Host, port int) string {
	return net.JoinHostPort(h.GetAddress(), strconv.Itoa(port))
}

func peerURL(h *hostv1.Host) string { return "https://" + Addr(h, EtcdPeerPort) }

// Configure returns what a host may know. It keeps those of the host's current certificates that
// need no renewal. The result shares memory with r.
func Configure(r *hostv1.Registry, h *hostv1.Host, current map[string][]byte, now time.Time) (*hostv1.Config, error) {
	c := &hostv1.Config{Generation: r.Generation, Host: h, TrustedCas: r.GetTrustedCas()}
	var err error
	if c.Certificates, _, err = renew(r, h, current, now); err != nil {
		return nil, err
	}

	peers := certs.Peers{Keys: map[string]string{}, Evicted: r.GetEvicted()}
	for _, peer := range r.GetHosts() {
		for _, role := range ActiveRoles(peer) {
			id := certs.Identity{Role: role, Name: peer.GetName()}
			peers.Keys[certs.Fingerprint(peer.GetKeys()[string(role)])] = id.String()
		}
		if HasSeat(peer) {
			c.Controls = append(c.Controls, Addr(peer, ControlPort))
		}
		if peer.GetSeat() >= hostv1.Seat_SEAT_LEARNER {
			c.EtcdMembers = append(c.EtcdMembers, peer.GetName()+"="+Addr(peer, EtcdPeerPort))
		}
		if peer.GetSeat() >= hostv1.Seat_SEAT_VOTER { // a learner refuses most requests
			c.EtcdEndpoints = append(c.EtcdEndpoints, "https://"+Addr(peer, EtcdClientPort))
		}
	}
	if c.Peers, err = json.MarshalIndent(peers, "", " "); err != nil {
		return nil, err
	}

	if HasSeat(h) {
		c.AccessFile = r.GetAccessFile()
	}
	if HasSeat(h) || Offers(h, certs.Tablet) {
		c.Credentials = r.GetCredentials()
		c.BackupKey = r.GetBackupKey()
	}
	if Offers(h, certs.Gateway) {
		all, err := credentials.Parse(r.GetCredentials())
		if err != nil {
			return nil, err
		}
		if c.GatewayCredentials, err = yaml.Marshal(credentials.Credentials{App: all.App}); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func certificateRequest(r *hostv1.Registry, h *hostv1.Host, role certs.Role) certs.Request {
	request := certs.Request{
		Identity: certs.Identity{Role: role, Name: h.GetName()}, Hosts: []string{h.GetAddress()},
		Validity: r.GetCertificateValidity().AsDuration(),
	}
	switch role {
	case certs.Host:
		// A host that was off for long needs this one to renew the others. Its removal, and not its
		// expiry, is what ends it.
		request.Validity = 10 * certs.DefaultValidity
	case certs.Gateway, certs.Control:
		// A tablet gets no further names, because they would let it write other tablets' records.
		request.Hosts = append(append(request.Hosts, h.GetName()), h.GetPublicNames()...)
	}
	return request
}

// renew returns a host's certificates, and whether any of them is new. The keys stay, so that a
// process never reads a certificate with another one's key.
func renew(
	r *hostv1.Registry, h *hostv1.Host, current map[string][]byte, now time.Time,
) (_ map[string][]byte, renewed bool, _ error) {
	signer, err := tls.X509KeyPair(r.GetSigner(), r.GetSigner())
	if err != nil {
		return nil, false, err
	}
	all := map[string][]byte{}
	for _, role := range ActiveRoles(h) {
		request := certificateRequest(r, h, role)
		cert := current[string(role)]
		if isDue(cert, signer.Leaf, request.Validity, now) {
			renewed = true
			if cert, err = request.Certify(h.GetKeys()[string(role)], &signer); err != nil {
				return nil, false, err
			}
		}
		all[string(role)] = cert
	}
	return all, renewed, nil
}

// isDue reports whether a certificate has used half of its lifetime, or predates a change of the CA
// or a shortening of the lifetime.
func isDue(text []byte, ca *x509.Certificate, validity time.Duration, now time.Time) bool {
	chain, err := certs.Parse(text)
	if err != nil || chain[0].CheckSignatureFrom(ca) != nil {
		return true
	}
	left := chain[0].NotAfter.Sub(now)
	return left < validity/2 || left > validity+validity/2
}
