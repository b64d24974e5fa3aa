package grant

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// AnyHost is the host of an account that may connect from everywhere.
const AnyHost = "%"

// maxHostName is the limit of MySQL and of DNS.
const maxHostName = 255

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
// prefix length or IPv4 netmask, a host name, or a pattern of addresses or names with % and _.
func ValidHost(host string) bool {
	_, isNetwork := network(host)
	isName := host == "localhost" || NeedsName(host)
	return isNetwork || isAddressPattern(host) || isName
}

func isAddressPattern(host string) bool {
	alphabet := "0123456789.%_"
	if strings.Contains(host, ":") {
		alphabet += "abcdef:"
	}
	return len(host) <= 60 && strings.ContainsAny(host, "%_") && strings.Trim(host, alphabet) == ""
}

// NeedsName reports whether a host is a name or a pattern of names, other than localhost. Such a
// host has a letter or a hyphen. So a client named 10.0.example.com does not match 10.0.%.
func NeedsName(host string) bool {
	const letters = "abcdefghijklmnopqrstuvwxyz-"
	isWellFormed := len(host) <= maxHostName && strings.Trim(host, letters+"0123456789.%_") == ""
	return isWellFormed && strings.ContainsAny(host, letters) && host != "localhost"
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

// MatchHost returns 0 if host matches neither a client's address nor one of its verified names,
// which are in lower case. Otherwise a larger result means a more specific match: an address, then
// localhost or a name, then networks by prefix length, then patterns by the length of their literal
// text, then %.
func MatchHost(host string, client netip.Addr, names ...string) int {
	const networks, name, address = 300, 500, 501
	client = client.Unmap().WithZone("")
	p, isNetwork := network(host)
	isLoopback := client == netip.IPv6Loopback() || client == netip.AddrFrom4([4]byte{127, 0, 0, 1})
	glob := strings.ReplaceAll(strings.ReplaceAll(host, "%", "*"), "_", "?")
	matches := func(text string) bool {
		ok, err := path.Match(glob, text)
		return ok && err == nil
	}
	switch {
	case isNetwork && p.Contains(client) && p.IsSingleIP():
		return address
	case isNetwork && p.Contains(client):
		return networks + p.Bits()
	case host == "localhost" && isLoopback, NeedsName(host) && slices.Contains(names, host):
		return name
	case isAddressPattern(host) && matches(client.String()), NeedsName(host) && slices.ContainsFunc(names, matches):
		return 1 + len(host) - strings.Count(host, "%")
	}
	return 0
}
