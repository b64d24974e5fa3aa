package hosts

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/storage/backupkey"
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
		c.Credentials = r.GetCredentials()
		c.BackupKey = r.GetBackupKey()
	}
	all, err := credentials.Parse(r.GetCredentials())
	if err != nil {
		return nil, err
	}
	if Offers(h, certs.Gateway) {
		if c.GatewayCredentials, err = yaml.Marshal(credentials.Credentials{App: all.App}); err != nil {
			return nil, err
		}
	}
	c.ShardSecrets = map[string]*hostv1.ShardSecrets{}
	for _, path := range h.GetShards() {
		if c.ShardSecrets[path], err = shardSecrets(all, r.GetBackupKey(), path); err != nil {
			return nil, fmt.Errorf("derive the secrets of shard %s: %w", path, err)
		}
	}
	return c, nil
}

// shardSecrets derives the files for a KEYSPACE/SHARD from the secrets of the cluster.
func shardSecrets(all credentials.Credentials, backupKey []byte, path string) (*hostv1.ShardSecrets, error) {
	keyspace, shard, _ := strings.Cut(path, "/")
	logins, err := all.ForShard(keyspace, shard)
	if err != nil {
		return nil, err
	}
	secrets := new(hostv1.ShardSecrets)
	if secrets.Credentials, err = yaml.Marshal(logins); err != nil {
		return nil, err
	}
	secrets.BackupKey, err = backupkey.ForShards(backupKey, path)
	return secrets, err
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
	case certs.Tablet:
		request.Shards = certs.OnlyShards(h.GetShards()...)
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
		if isDue(cert, signer.Leaf, request, now) {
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
// or of the host's shards, or a shortening of the lifetime.
func isDue(text []byte, ca *x509.Certificate, wanted certs.Request, now time.Time) bool {
	chain, err := certs.Parse(text)
	if err != nil || chain[0].CheckSignatureFrom(ca) != nil {
		return true
	}
	if !certs.ShardsOf(chain[0]).Equal(wanted.Shards) {
		return true
	}
	left, validity := chain[0].NotAfter.Sub(now), wanted.Validity
	return left < validity/2 || left > validity+validity/2
}
