package wire

// MetadataPadder lets a client with MariaDBExtendedMetadata read the response of a server without
// it, by adding empty extended metadata to each column definition. The zero value changes nothing.
type MetadataPadder struct {
	active  bool
	scan    Scanner
	partial []byte // the start of a chunk that is still incomplete
}

// Reset prepares for a response of the given kind, which must not be ResponsePrepare. server and
// client are the capabilities of the two connections.
func (m *MetadataPadder) Reset(kind ResponseKind, server, client Capability) {
	m.active = client.Has(MariaDBExtendedMetadata) && !server.Has(MariaDBExtendedMetadata)
	m.partial = nil
	if m.active {
		m.scan.Reset(kind, server)
	}
}

// Pad returns the bytes to send for the next bytes of a response that a Scanner accepts. It
// withholds an incomplete chunk, which has at most 16 MiB.
func (m *MetadataPadder) Pad(p []byte) []byte {
	if !m.active {
		return p
	}
	var out []byte
	in := append(m.partial, p...)
	for len(in) >= headerLen {
		size := int(in[0]) | int(in[1])<<8 | int(in[2])<<16
		if len(in) < headerLen+size {
			break
		}
		chunk := in[:headerLen+size]
		in = in[len(chunk):]
		expectsColumn := m.scan.state == scanColumns || m.scan.kind == ResponseFieldList
		_, _, _ = m.scan.Feed(chunk) // the caller's Scanner reports an error
		// An ERR packet can take the place of a definition, and an EOF packet ends a field list.
		if expectsColumn && size > 0 && chunk[headerLen] < packetEOF {
			out = appendPaddedColumn(out, chunk)
		} else {
			out = append(out, chunk...)
		}
	}
	m.partial = in
	return out
}

// appendPaddedColumn appends the packet of a column definition, with empty extended metadata.
func appendPaddedColumn(dst, packet []byte) []byte {
	const names = 6 // catalog, schema, table and column, the last two also without an alias
	payload := packet[headerLen:]
	r := reader{p: payload}
	for range names {
		r.lenencBytes()
	}
	dst = AppendHeader(dst, len(payload)+1, packet[headerLen-1])
	dst = append(dst, payload[:len(payload)-len(r.p)]...)
	return append(append(dst, 0), r.p...)
}
