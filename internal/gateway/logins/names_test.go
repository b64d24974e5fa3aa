package logins

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

type fakeDNS struct {
	names     map[string]string // by address
	addresses map[string]string // by name
	lookups   int
}

func (d *fakeDNS) LookupAddr(_ context.Context, addr string) ([]string, error) {
	d.lookups++
	if d.names[addr] == "" {
		return nil, errors.New("no such host")
	}
	return []string{d.names[addr]}, nil
}

func (d *fakeDNS) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	addr, err := netip.ParseAddr(d.addresses[host])
	return []netip.Addr{addr}, err
}

func TestHostNames(t *testing.T) {
	dns := &fakeDNS{
		names: map[string]string{
			"192.0.2.1": "Web1.example.com.", "192.0.2.2": "web2.example.com.", "192.0.2.3": "web1.example.com.",
			"192.0.2.4": "10.0.example.org.", "192.0.2.5": "localhost.",
		},
		addresses: map[string]string{
			"Web1.example.com.": "::ffff:192.0.2.1", "web1.example.com.": "192.0.2.1", "web2.example.com.": "192.0.2.2",
			"10.0.example.org.": "192.0.2.4", "localhost.": "192.0.2.5",
		},
	}
	named := &topov1.User{Name: new("named")}
	for _, host := range []string{"%.example.com", "web1.example.com", "10.0.%", "localhost"} {
		account := userstest.Record("named", "pw", nil).GetAccounts()[0]
		account.Host = &host
		named.Accounts = append(named.Accounts, account)
	}
	d := NewDirectory(0)
	d.names.resolver = dns
	d.Load(map[string]*topov1.User{"named": named, "plain": userstest.Record("plain", "pw", nil)})
	hostOf := func(user, addr string) string {
		l := d.Begin(&net.TCPAddr{IP: net.ParseIP(addr)})
		l.Account(user)
		if l.entry == nil {
			return ""
		}
		return l.entry.Name.Host
	}
	if host := hostOf("plain", "192.0.2.1"); host != "%" || dns.lookups > 0 {
		t.Errorf("a user without host names got host %q after %d lookups", host, dns.lookups)
	}
	for addr, want := range map[string]string{
		"192.0.2.1": "web1.example.com", "192.0.2.2": "%.example.com", "10.0.0.1": "10.0.%",
		"192.0.2.3": "", // its name belongs to another address
		"192.0.2.4": "", "192.0.2.5": "", "192.0.2.6": "",
	} {
		if got := hostOf("named", addr); got != want {
			t.Errorf("%s got host %q, want %q", addr, got, want)
		}
	}
	before := dns.lookups
	hostOf("named", "192.0.2.1")
	if dns.lookups != before {
		t.Error("a second login asked DNS again")
	}
}
