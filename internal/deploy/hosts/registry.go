// Package hosts keeps the registry of the hosts that have joined a cluster, and of the secrets that
// they share. It admits and removes hosts, derives what each may know, chooses the etcd members and
// rotates the passwords. Package host is the other side. See docs/design/hosts.md.
package hosts

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// maxHosts keeps the registry, with about 1 KB for each host, within etcd's limit for a value.
	maxHosts       = 1000
	maxPublicNames = 8
	maxKeyBytes    = 256
	// maxSeats is the number of hosts that run the control plane.
	maxSeats = 3
)

var (
	namePattern       = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,47}$`)
	publicNamePattern = regexp.MustCompile(`^[A-Za-z0-9.:-]{1,253}$`)
)

// Roles returns the roles that a host can offer. The role control includes an etcd member.
func Roles() []string {
	return []string{string(certs.Control), string(certs.Tablet), string(certs.Gateway)}
}

// Offers reports whether a host has joined with a role.
func Offers(h *hostv1.Host, role certs.Role) bool { return slices.Contains(h.GetRoles(), string(role)) }

// HasSeat reports whether a host belongs to the control plane.
func HasSeat(h *hostv1.Host) bool { return h.GetSeat() >= hostv1.Seat_SEAT_CONTROL }

// KeyRoles returns the roles for which a host needs keys.
func KeyRoles(h *hostv1.Host) []certs.Role {
	roles := []certs.Role{certs.Host}
	for _, role := range h.GetRoles() {
		roles = append(roles, certs.Role(role))
	}
	if Offers(h, certs.Control) {
		roles = append(roles, certs.Topo, certs.Admin)
	}
	return roles
}

// ActiveRoles returns the roles whose keys the cluster accepts from a host now.
func ActiveRoles(h *hostv1.Host) []certs.Role {
	return slices.DeleteFunc(KeyRoles(h), func(role certs.Role) bool {
		needsSeat := role == certs.Control || role == certs.Topo || role == certs.Admin
		return needsSeat && !HasSeat(h)
	})
}

// Fingerprint identifies a host across the reuse of its name.
func Fingerprint(h *hostv1.Host) string { return certs.Fingerprint(h.GetKeys()[string(certs.Host)]) }

// Find returns the host with a name, or nil.
func Find(r *hostv1.Registry, name string) *hostv1.Host {
	for _, h := range r.GetHosts() {
		if h.GetName() == name {
			return h
		}
	}
	return nil
}

// seated returns the hosts that have at least the given seat.
func seated(r *hostv1.Registry, seat hostv1.Seat) []*hostv1.Host {
	return slices.DeleteFunc(slices.Clone(r.GetHosts()), func(h *hostv1.Host) bool { return h.GetSeat() < seat })
}

// NewRegistry generates the secrets of a new cluster, whose only host and etcd member is first.
func NewRegistry(first *hostv1.Host, backupKey []byte) (*hostv1.Registry, error) {
	if !Offers(first, certs.Control) {
		return nil, invalid("the first host needs the role control")
	}
	ca, signer, err := certs.NewCA()
	if err != nil {
		return nil, err
	}
	r := &hostv1.Registry{
		Generation: new(uint64(1)), TrustedCas: certs.Encode(ca), Signer: signer, BackupKey: backupKey,
		CertificateValidity: durationpb.New(certs.DefaultValidity), AccessFile: []byte("tokens: []\n"),
	}
	if r.Credentials, err = yaml.Marshal(credentials.Generate()); err != nil {
		return nil, err
	}
	if err := add(r, first); err != nil {
		return nil, err
	}
	r.Hosts[0].Seat = hostv1.Seat_SEAT_VOTER.Enum()
	return r, nil
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), topo.ErrInvalid)
}

func refused(format string, args ...any) error {
	return errcode.New(errcode.RefusedByState, fmt.Sprintf(format, args...))
}

func checkRoles(roles []string) error {
	for i, role := range roles {
		if !slices.Contains(Roles(), role) || slices.Contains(roles[:i], role) {
			return invalid("role %.20q is repeated, or is not one of %v", role, Roles())
		}
	}
	if len(roles) == 0 {
		return invalid("at least one of the roles %v is required", Roles())
	}
	return nil
}

// Validate checks a host's names, address and roles. The error wraps topo.ErrInvalid.
func Validate(h *hostv1.Host) error {
	address, err := netip.ParseAddr(h.GetAddress())
	// Addresses are compared as text, so each may have only one spelling.
	isCanonical := err == nil && address.Unmap().WithZone("").String() == h.GetAddress()
	switch {
	case !namePattern.MatchString(h.GetName()):
		return invalid("host name %.64q must have 1 to 48 lowercase letters, digits and hyphens", h.GetName())
	case !isCanonical || address.IsUnspecified():
		return invalid("address %.64q must be an IP address of the host, in its shortest form", h.GetAddress())
	}
	return errors.Join(checkPublicNames(h.GetPublicNames()), checkRoles(h.GetRoles()))
}

func checkPublicNames(names []string) error {
	if len(names) > maxPublicNames {
		return invalid("there can be at most %d public names", maxPublicNames)
	}
	for _, name := range names {
		if !publicNamePattern.MatchString(name) {
			return invalid("public name %.64q is not a DNS name or IP address", name)
		}
	}
	return nil
}

// isKnownAs reports whether one of the names is the name or the address of a host.
func isKnownAs(h *hostv1.Host, names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		if address, err := netip.ParseAddr(name); err == nil {
			name = address.Unmap().String()
		}
		return name == h.GetAddress() || strings.EqualFold(strings.TrimSuffix(name, "."), h.GetName())
	})
}

// add registers a host, unless it already is registered.
func add(r *hostv1.Registry, claimed *hostv1.Host) error {
	if err := Validate(claimed); err != nil {
		return err
	}
	// Only checked fields are copied. In particular, a host cannot give itself a seat.
	h := &hostv1.Host{
		Name: claimed.Name, Address: claimed.Address, Roles: claimed.Roles, PublicNames: claimed.PublicNames,
		Keys: map[string][]byte{},
	}
	if Offers(h, certs.Control) {
		h.Recipient = claimed.Recipient
		if _, err := parseRecipient(h.GetRecipient()); err != nil {
			return invalid("the key for the registry is malformed")
		}
	}
	signer, err := tls.X509KeyPair(r.GetSigner(), r.GetSigner())
	if err != nil {
		return err
	}
	for _, role := range KeyRoles(h) {
		key := claimed.GetKeys()[string(role)]
		if len(key) > maxKeyBytes || hasKey(h, key) {
			return invalid("the key for role %s is too long, or is that of another role", role)
		}
		// A host that cannot be certified must not get a seat later.
		if _, err := certificateRequest(r, h, role).Certify(key, &signer); err != nil {
			return invalid("%v", err)
		}
		h.Keys[string(role)] = key
	}

	for _, other := range r.GetHosts() {
		asJoined := proto.CloneOf(other)
		asJoined.Seat = nil
		asJoined.Shards = nil
		sharesKey := slices.ContainsFunc(slices.Collect(maps.Values(h.Keys)), func(key []byte) bool {
			return hasKey(other, key)
		})
		switch {
		case proto.Equal(asJoined, h):
			return nil
		case other.GetName() == h.GetName(), other.GetAddress() == h.GetAddress(), sharesKey:
			return refused("host %s at %s has the same name, address or key; to replace it, first run "+
				"`pelorus host remove %[1]s`", other.GetName(), other.GetAddress())
		// Hosts can share a public name, but a host's own name and address identify it.
		case isKnownAs(other, h.GetPublicNames()), isKnownAs(h, other.GetPublicNames()):
			return refused("host %s has the name or address of this host as a public name, or the reverse; "+
				"choose other names", other.GetName())
		}
	}
	switch {
	case slices.Contains(r.GetRemovedKeys(), Fingerprint(h)):
		return refused("these keys belong to a removed host; run `pelorus host reset` there")
	case len(r.GetHosts()) >= maxHosts:
		return refused("a cluster can have at most %d hosts", maxHosts)
	}
	r.Hosts = append(r.Hosts, h)
	r.Evicted = slices.DeleteFunc(r.Evicted, func(address string) bool { return address == h.GetAddress() })
	return nil
}

func hasKey(h *hostv1.Host, key []byte) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.GetKeys())), func(own []byte) bool {
		return bytes.Equal(own, key)
	})
}

// remove withdraws everything that a host could use.
func remove(r *hostv1.Registry, h *hostv1.Host) {
	r.Hosts = slices.DeleteFunc(r.Hosts, func(other *hostv1.Host) bool { return other == h })
	r.RemovedKeys = append(r.RemovedKeys, Fingerprint(h))
	r.RemovedKeys = r.RemovedKeys[max(0, len(r.RemovedKeys)-maxHosts):]
	r.Evicted = append(r.Evicted, h.GetAddress())
	r.JoinTokens = nil // it could return with the one that it has joined with
	requestRotation(r)
}

// Recover makes survivor the only member of a new etcd, and removes the hosts of all other
// members. lost must name exactly those.
func Recover(r *hostv1.Registry, survivor string, lost []string, now time.Time) error {
	own := Find(r, survivor)
	if !HasSeat(own) {
		return errors.New("only a host of the control plane can recover the cluster")
	}
	var others []string
	for _, h := range seated(r, hostv1.Seat_SEAT_LEARNER) {
		if h != own {
			others = append(others, h.GetName())
		}
	}
	// A repeated call names hosts that are already removed.
	lost = slices.DeleteFunc(slices.Clone(lost), func(name string) bool { return Find(r, name) == nil })
	if !slices.Equal(slices.Sorted(slices.Values(lost)), slices.Sorted(slices.Values(others))) {
		return refused("--lost must name the hosts of all other etcd members, which are %v", others)
	}
	for _, name := range others {
		remove(r, Find(r, name))
	}
	own.Seat = hostv1.Seat_SEAT_VOTER.Enum()
	// Hosts refuse an older generation, and some may have seen changes that this copy lacks.
	r.Generation = new(max(r.GetGeneration()+1, uint64(now.UnixMilli())))
	return nil
}
