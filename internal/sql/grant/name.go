package grant

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"path"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// AnyHost is the host of an account that may connect from everywhere.
const AnyHost = "%"

// Name identifies an account. Accounts with the same User and different Hosts are unrelated.
type Name struct{ User, Host string }

// String returns the name as error messages print it: 'user'@'host'.
func (n Name) String() string { return "'" + n.User + "'@'" + n.Host + "'" }

// SQL returns the name with quoting that is valid in every SQL mode.
func (n Name) SQL() string { return value.Ident(n.User) + "@" + value.Ident(n.Host) }

// ListSQL returns the results of SQL, separated by commas.
func ListSQL(names []Name) string {
	quoted := make([]string, len(names))
	for i, n := range names {
		quoted[i] = n.SQL()
	}
	return strings.Join(quoted, ",")
}

// ValidHost reports whether a lower-case host is "localhost", an IP address, an address with a
// prefix length or IPv4 netmask, or an address pattern with % and _. Host names are not valid,
// because the gateway does not resolve client addresses.
func ValidHost(host string) bool {
	if _, ok := network(host); ok || host == "localhost" {
		return true
	}
	alphabet := "0123456789.%_"
	if strings.Contains(host, ":") {
		alphabet += "abcdef:"
	}
	return len(host) <= 60 && strings.ContainsAny(host, "%_") && strings.Trim(host, alphabet) == ""
}

// network parses an address, ADDRESS/BITS or ADDRESS/NETMASK without host bits.
func network(host string) (netip.Prefix, bool) {
	if p, err := netip.ParsePrefix(host); err == nil {
		return p, p == p.Masked()
	}
	base, maskText, hasMask := strings.Cut(host, "/")
	addr, err := netip.ParseAddr(base)
	if err != nil || addr.Zone() != "" {
		return netip.Prefix{}, false
	}
	addr = addr.Unmap()
	if !hasMask {
		return netip.PrefixFrom(addr, addr.BitLen()), true
	}
	mask, err := netip.ParseAddr(maskText)
	if err != nil || !mask.Is4() || !addr.Is4() {
		return netip.Prefix{}, false
	}
	m := binary.BigEndian.Uint32(mask.AsSlice())
	p := netip.PrefixFrom(addr, bits.OnesCount32(m))
	return p, bits.LeadingZeros32(^m) == p.Bits() && p == p.Masked()
}

// MatchHost returns 0 if host does not match a client's address. Otherwise a larger result means a
// more specific match: an address, then localhost, then networks by prefix length, then patterns by
// the length of their literal text, then %.
func MatchHost(host string, client netip.Addr) int {
	const networks, localhost, address = 100, 300, 301
	client = client.Unmap().WithZone("")
	p, isNetwork := network(host)
	switch {
	case isNetwork && p.Contains(client) && p.IsSingleIP():
		return address
	case isNetwork && p.Contains(client):
		return networks + p.Bits()
	case host == "localhost" && (client == netip.IPv6Loopback() || client == netip.AddrFrom4([4]byte{127, 0, 0, 1})):
		return localhost
	case isNetwork || !ValidHost(host):
		return 0
	}
	glob := strings.ReplaceAll(strings.ReplaceAll(host, "%", "*"), "_", "?")
	if ok, err := path.Match(glob, client.String()); err != nil || !ok {
		return 0
	}
	return 1 + len(host) - strings.Count(host, "%")
}
