package proxied

import (
	"bytes"
	"net"
	"strings"
	"testing"
	"testing/iotest"
)

func TestReadClient(t *testing.T) {
	const (
		v2        = "\r\n\r\n\x00\r\nQUIT\n"
		addresses = "\xc0\x00\x02\x07" + "\x0a\x00\x00\x02" + "\x00\x05" + "\x00\x06"
		packet    = "\x20\x00\x00\x01 the first packet of the client"
	)
	balancer := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1}
	for _, c := range []struct{ name, header, want string }{
		{"version 1", "PROXY TCP4 192.0.2.7 10.0.0.2 5 6\r\n", "192.0.2.7:5"},
		{"IPv6", "PROXY TCP6 2001:db8::7 2001:db8::1 5 6\r\n", "[2001:db8::7]:5"},
		{"unknown", "PROXY UNKNOWN\r\n", "10.0.0.1:1"},
		{"the balancer's loopback", "PROXY TCP4 127.0.0.1 127.0.0.1 5 6\r\n", "10.0.0.1:1"},
		{"version 2", v2 + "\x21\x11\x00\x0c" + addresses, "192.0.2.7:5"},
		{"extension", v2 + "\x21\x11\x00\x10" + addresses + "\xea\x00\x01x", "192.0.2.7:5"},
		{"local", v2 + "\x20\x00\x00\x00", "10.0.0.1:1"},
		{"local with addresses", v2 + "\x20\x11\x00\x0c" + addresses, "10.0.0.1:1"},
		{"UDP", v2 + "\x21\x12\x00\x0c" + addresses, ""},
		{"undefined transport", v2 + "\x21\x13\x00\x0c" + addresses, ""},
		{"truncated", v2 + "\x21\x11\xff\xff" + addresses, ""},
		{"host name", "PROXY TCP4 localhost 10.0.0.2 5 6\r\n", ""},
		{"too long", "PROXY UNKNOWN " + strings.Repeat("x", 200) + "\r\n", ""},
		{"missing", "", ""},
	} {
		input := bytes.NewBufferString(c.header + packet)
		client, err := readClient(iotest.HalfReader(input), balancer)
		switch {
		case (err != nil) != (c.want == ""):
			t.Errorf("%s: got %v, %v", c.name, client, err)
		case err == nil && (client.String() != c.want || input.String() != packet):
			t.Errorf("%s: got %v and left %q, want %s", c.name, client, input, c.want)
		}
	}
}

func TestParseNetworks(t *testing.T) {
	for text, valid := range map[string]bool{
		"10.0.0.5": true, "10.0.0.0/8": true, "::1": true, "fd00::/8": true,
		"": false, "*": false, "localhost": false, "10.0.0.5/8": false, "::ffff:10.0.0.5": false,
	} {
		if _, err := ParseNetworks([]string{text}); (err == nil) != valid {
			t.Errorf("%q: %v", text, err)
		}
	}
}
