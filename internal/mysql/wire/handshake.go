package wire

import "encoding/binary"

// Greeting is a server's first packet (protocol version 10).
type Greeting struct {
	Version string
	ConnID  uint32
	Nonce   []byte // 20 bytes
	Caps    Capability
	Charset uint8
	Status  uint16
	Plugin  string
}

// AppendGreeting appends the greeting's payload. The nonce must have 20 bytes.
func AppendGreeting(dst []byte, g *Greeting) []byte {
	low := uint32(g.Caps)
	dst = append(dst, 10)
	dst = append(append(dst, g.Version...), 0)
	dst = binary.LittleEndian.AppendUint32(dst, g.ConnID)
	dst = append(append(dst, g.Nonce[:8]...), 0)
	dst = append(dst, byte(low), byte(low>>8), g.Charset, byte(g.Status), byte(g.Status>>8), byte(low>>16),
		byte(low>>24))
	dst = append(dst, scrambleLen+1, 0, 0, 0, 0, 0, 0)
	ext := uint32(g.Caps >> 32)
	if g.Caps.Has(ClientMySQL) {
		ext = 0
	}
	dst = binary.LittleEndian.AppendUint32(dst, ext)
	dst = append(append(dst, g.Nonce[8:scrambleLen]...), 0)
	return append(append(dst, g.Plugin...), 0)
}

// ParseGreeting reads a server's first packet. A server that refuses the connection
// sends an ERR instead, which is returned as the error.
func ParseGreeting(payload []byte) (*Greeting, error) {
	if IsErr(payload) {
		e, err := ParseErr(payload)
		if err != nil {
			return nil, err
		}
		return nil, e
	}
	r := reader{p: payload}
	if v := r.u8(); v != 10 {
		return nil, malformed("greeting: unknown protocol version")
	}
	g := &Greeting{Version: string(r.zeroString()), ConnID: r.u32()}
	nonce := append(make([]byte, 0, scrambleLen), r.bytes(8)...)
	r.u8()
	g.Caps = Capability(r.u16())
	g.Charset = r.u8()
	g.Status = r.u16()
	g.Caps |= Capability(r.u16()) << 16
	authLen := int(r.u8())
	r.bytes(6)
	ext := r.u32()
	if !g.Caps.Has(ClientMySQL) {
		g.Caps |= Capability(ext) << 32
	}
	// The second part has 13 bytes at least, of which the last is zero.
	nonce = append(nonce, r.bytes(max(13, authLen-8))...)
	if r.bad || !g.Caps.Has(ClientProtocol41|ClientSecureConnection) {
		return nil, malformed("greeting")
	}
	g.Nonce = nonce[:scrambleLen]
	if g.Caps.Has(ClientPluginAuth) {
		g.Plugin = string(r.zeroString())
		if r.bad {
			return nil, malformed("greeting")
		}
	}
	return g, nil
}

// HandshakeResponse is the client's response to the greeting.
type HandshakeResponse struct {
	// Caps is the set of capabilities that the client sends. Only those that the server also
	// offered take effect.
	Caps      Capability
	MaxPacket uint32
	Charset   uint16 // a collation ID; only COM_CHANGE_USER has room for its high byte
	User      string
	Auth      []byte
	Database  string
	Plugin    string
	Attrs     map[string]string
}

// AppendSSLRequest appends an SSLRequest payload, which is the fixed-size prefix of a handshake
// response.
func AppendSSLRequest(dst []byte, h *HandshakeResponse) []byte {
	dst = binary.LittleEndian.AppendUint32(dst, uint32(h.Caps))
	dst = binary.LittleEndian.AppendUint32(dst, h.MaxPacket)
	dst = append(dst, byte(h.Charset))
	dst = append(dst, make([]byte, 19)...)
	ext := uint32(h.Caps >> 32)
	if h.Caps.Has(ClientMySQL) {
		ext = 0
	}
	return binary.LittleEndian.AppendUint32(dst, ext)
}

// AppendHandshakeResponse appends the response's payload. Which fields are written
// depends on its Caps, which must be a subset of what the server offered.
func AppendHandshakeResponse(dst []byte, h *HandshakeResponse) []byte {
	dst = AppendSSLRequest(dst, h)
	dst = append(append(dst, h.User...), 0)
	if h.Caps.Has(ClientPluginAuthLenenc) {
		dst = AppendLenencString(dst, h.Auth)
	} else {
		dst = append(append(dst, byte(len(h.Auth))), h.Auth...)
	}
	if h.Caps.Has(ClientConnectWithDB) {
		dst = append(append(dst, h.Database...), 0)
	}
	if h.Caps.Has(ClientPluginAuth) {
		dst = append(append(dst, h.Plugin...), 0)
	}
	if h.Caps.Has(ClientConnectAttrs) {
		dst = AppendAttrs(dst, h.Attrs)
	}
	return dst
}

const sslRequestLen = 32

// ParseHandshakeResponse parses the client's response to a greeting. The returned Caps is the
// intersection of the client's capabilities and offered. If partial is true, the packet is an
// SSLRequest and the full response follows the TLS handshake.
func ParseHandshakeResponse(payload []byte, offered Capability) (h *HandshakeResponse, partial bool, err error) {
	r := reader{p: payload}
	sent := Capability(r.u32())
	h = &HandshakeResponse{MaxPacket: r.u32(), Charset: uint16(r.u8())}
	r.bytes(19)
	ext := r.u32()
	// These bytes are reserved unless both sides have identified themselves as MariaDB.
	if !sent.Has(ClientMySQL) && !offered.Has(ClientMySQL) {
		sent |= Capability(ext) << 32
	}
	if r.bad || !sent.Has(ClientProtocol41) {
		return nil, false, malformed("handshake response")
	}
	// Some clients set flags that were not offered, and do not use them.
	caps := sent & offered
	h.Caps = caps
	if caps.Has(ClientSSL) && len(payload) == sslRequestLen {
		return h, true, nil
	}
	h.User = string(r.zeroString())
	switch {
	case caps.Has(ClientPluginAuthLenenc):
		h.Auth = r.lenencBytes()
	case caps.Has(ClientSecureConnection):
		h.Auth = r.bytes(int(r.u8()))
	default:
		h.Auth = r.zeroString()
	}
	if r.bad {
		return nil, false, malformed("handshake response")
	}
	parseLoginTail(&r, h)
	if r.bad {
		return nil, false, malformed("handshake response")
	}
	return h, false, nil
}

// parseLoginTail reads the database, plugin and attributes. Old clients omit trailing fields even
// though they set the capability. Omitted fields are left empty.
func parseLoginTail(r *reader, h *HandshakeResponse) {
	if h.Caps.Has(ClientConnectWithDB) && len(r.p) > 0 {
		h.Database = string(r.zeroString())
	}
	if h.Caps.Has(ClientPluginAuth) && len(r.p) > 0 {
		h.Plugin = lastString(r)
	}
	if h.Caps.Has(ClientConnectAttrs) && len(r.p) > 0 {
		h.Attrs = parseAttrs(r)
	}
}

// lastString reads a string whose NUL terminator may be missing.
func lastString(r *reader) string {
	for _, b := range r.p {
		if b == 0 {
			return string(r.zeroString())
		}
	}
	return string(r.rest())
}

// maxAttrs limits the number of connection attributes stored per client. MySQL's clients send about
// ten.
const maxAttrs = 128

func parseAttrs(r *reader) map[string]string {
	block := reader{p: r.lenencBytes()}
	attrs := make(map[string]string)
	for len(block.p) > 0 && len(attrs) < maxAttrs {
		name, value := block.lenencBytes(), block.lenencBytes()
		if block.bad {
			r.fail()
			return nil
		}
		attrs[string(name)] = string(value)
	}
	return attrs
}

// AppendAttrs appends a block of connection attributes, in no particular order.
func AppendAttrs(dst []byte, attrs map[string]string) []byte {
	var block []byte
	for name, value := range attrs {
		block = AppendLenencString(AppendLenencString(block, name), value)
	}
	return AppendLenencString(dst, block)
}

// AppendAuthSwitch appends the payload that asks a client to use another plugin.
func AppendAuthSwitch(dst []byte, plugin string, nonce []byte) []byte {
	dst = append(dst, packetEOF)
	dst = append(append(dst, plugin...), 0)
	dst = append(dst, nonce...)
	// MariaDB sends the ed25519 nonce without a terminator, unlike those of the other plugins.
	if plugin == PluginEd25519 {
		return dst
	}
	return append(dst, 0)
}

// ParseAuthSwitch reads the request to use another plugin.
func ParseAuthSwitch(payload []byte) (plugin string, nonce []byte, err error) {
	r := reader{p: payload}
	if r.u8() != packetEOF {
		return "", nil, malformed("authentication switch")
	}
	if len(r.p) == 0 {
		return "", nil, malformed("authentication switch: the server wants pre-4.1 passwords")
	}
	plugin = lastString(&r)
	nonce = r.rest()
	// An ed25519 nonce has no terminator, and its last byte can be zero.
	if plugin != PluginEd25519 && len(nonce) > 0 && nonce[len(nonce)-1] == 0 {
		nonce = nonce[:len(nonce)-1]
	}
	return plugin, append([]byte(nil), nonce...), nil
}

// AppendChangeUser appends a COM_CHANGE_USER payload. h.Auth is the response to the nonce from the
// initial handshake.
func AppendChangeUser(dst []byte, h *HandshakeResponse) []byte {
	dst = append(dst, ComChangeUser)
	dst = append(append(dst, h.User...), 0)
	dst = append(append(dst, byte(len(h.Auth))), h.Auth...)
	dst = append(append(dst, h.Database...), 0)
	dst = append(dst, byte(h.Charset), byte(h.Charset>>8))
	if h.Caps.Has(ClientPluginAuth) {
		dst = append(append(dst, h.Plugin...), 0)
	}
	if h.Caps.Has(ClientConnectAttrs) {
		dst = AppendAttrs(dst, h.Attrs)
	}
	return dst
}

// ParseChangeUser parses COM_CHANGE_USER using the negotiated capabilities caps.
func ParseChangeUser(payload []byte, caps Capability) (*HandshakeResponse, error) {
	r := reader{p: payload}
	h := &HandshakeResponse{Caps: caps}
	if r.u8() != ComChangeUser {
		return nil, malformed("change user")
	}
	h.User = string(r.zeroString())
	if caps.Has(ClientSecureConnection) {
		h.Auth = r.bytes(int(r.u8()))
	} else {
		h.Auth = r.zeroString()
	}
	h.Database = lastString(&r)
	if len(r.p) >= 2 {
		h.Charset = r.u16()
	}
	if caps.Has(ClientPluginAuth) && len(r.p) > 0 {
		h.Plugin = lastString(&r)
	}
	if caps.Has(ClientConnectAttrs) && len(r.p) > 0 {
		h.Attrs = parseAttrs(&r)
	}
	if r.bad {
		return nil, malformed("change user")
	}
	return h, nil
}
