package wire

import "encoding/binary"

// ResponseKind specifies the format of the response that a Scanner should expect.
type ResponseKind uint8

// Kinds of responses.
const (
	// ResponseQuery is the response to COM_QUERY, COM_STMT_EXECUTE and COM_STMT_BULK_EXECUTE: one
	// or more results.
	ResponseQuery ResponseKind = iota
	// ResponseOK is a single OK, EOF or ERR packet. It is the response to commands such as
	// COM_INIT_DB, COM_PING, COM_RESET_CONNECTION, COM_SET_OPTION and COM_STMT_RESET.
	ResponseOK
	// ResponsePrepare is the response to COM_STMT_PREPARE.
	ResponsePrepare
	// ResponseFetch is the response to COM_STMT_FETCH: rows and a terminator.
	ResponseFetch
	// ResponseFieldList is the response to COM_FIELD_LIST: column definitions and a terminator.
	ResponseFieldList
	// ResponseText is the response to COM_STATISTICS: one text packet.
	ResponseText
	// ResponseCursor is the response to a COM_STMT_EXECUTE that requests a cursor. Only there does
	// StatusCursorExists mean that no rows follow. MariaDB also sets the flag on ordinary results
	// while a stored program has a cursor open.
	ResponseCursor
)

type scanState uint8

const (
	scanFirst scanState = iota
	scanColumns
	scanColumnsEOF
	scanRows
	scanParams // the definitions of a prepared statement, parameters first
	scanParamsEOF
	scanPrepColumns
	scanPrepColumnsEOF
	scanDone
)

// maxHeadLen is the number of leading payload bytes that a Scanner inspects. It covers an OK packet
// through its warning count (1 + 9 + 9 + 2 + 2 bytes). Other packets need less.
const maxHeadLen = 23

// Scanner finds the end of a server response in raw bytes, which can be fed in pieces of any size.
// It records the metadata that a proxy needs. It does not allocate or retain its input. The zero
// Scanner must be Reset before use.
//
// Scanner does not check sequence numbers. The bytes are forwarded unchanged, and the client checks
// them.
type Scanner struct {
	// The exported fields describe the response. They are valid after Feed returns done.

	Status, Warnings   uint16 // from the last OK or EOF
	Affected, InsertID uint64 // from the last OK
	Rows               uint64 // total over all result sets
	HadResultSet       bool
	SessionState       bool // an OK carried session state
	LocalInfile        bool // the server requested a file; Reset to scan the rest of the response
	IsErr              bool // the response ended with an error
	Errno              uint16
	State              [5]byte // SQLSTATE, if IsErr
	StmtID             uint32  // ResponsePrepare only
	NumColumns         uint16  // ResponsePrepare only
	NumParams          uint16  // ResponsePrepare only
	Results            uint32  // OKs and result sets
	// LastPacket is the length of the last packet, including its header. If it does not exceed the
	// n returned by the last Feed, the packet is the final LastPacket bytes of p[:n].
	LastPacket int

	kind  ResponseKind
	state scanState
	caps  Capability
	cols  uint64 // definitions still to come

	hdr   [headerLen]byte
	hdrN  uint8
	left  int // bytes of this chunk still to come
	size  int // length of the packet's first chunk
	total int // bytes of the packet so far, with headers
	cont  bool
	head  [maxHeadLen]byte
	headN int
}

// Reset prepares the Scanner for a new response of the given kind, using the negotiated
// capabilities caps.
func (s *Scanner) Reset(kind ResponseKind, caps Capability) {
	*s = Scanner{kind: kind, caps: caps}
	if kind == ResponseFetch || kind == ResponseFieldList {
		s.state = scanRows
	}
}

// Feed scans the next bytes. It returns how many of them belong to the response and whether the
// response is complete. Unless commands are pipelined, any bytes after the first n are a protocol
// violation by the server.
func (s *Scanner) Feed(p []byte) (n int, done bool, err error) {
	i := 0
	for s.state != scanDone {
		// Most bytes of a large response are rows. Between packets, they can be skipped without
		// copying their heads.
		if s.state == scanRows && s.hdrN == 0 && !s.cont {
			i += s.skipRows(p[i:])
		}
		k, complete := s.chunk(p[i:])
		i += k
		if !complete {
			return i, false, nil
		}
		if s.cont {
			continue
		}
		if err := s.packet(); err != nil {
			return i, false, err
		}
	}
	return i, true, nil
}

// skipRows skips the complete rows at the start of p.
func (s *Scanner) skipRows(p []byte) int {
	i := 0
	for len(p)-i > headerLen {
		size := int(p[i]) | int(p[i+1])<<8 | int(p[i+2])<<16
		first := p[i+headerLen]
		// The general path handles a possible EOF or ERR, and a packet that is empty, continues in
		// another chunk, or is not completely in p.
		mayEnd := first >= packetEOF
		unusualSize := size == maxChunk || size == 0
		if mayEnd || unusualSize || size > len(p)-i-headerLen {
			break
		}
		i += headerLen + size
		s.Rows++
	}
	return i
}

// chunk consumes bytes of the current chunk and reports whether the chunk is complete. If it is,
// s.cont indicates whether the packet continues in another chunk.
func (s *Scanner) chunk(p []byte) (n int, complete bool) {
	if s.hdrN < headerLen {
		n = copy(s.hdr[s.hdrN:], p)
		s.hdrN += uint8(n)
		if s.hdrN < headerLen {
			return n, false
		}
		s.left = int(s.hdr[0]) | int(s.hdr[1])<<8 | int(s.hdr[2])<<16
		if !s.cont {
			s.size, s.headN, s.total = s.left, 0, 0
		}
		s.total += headerLen + s.left
	}
	k := min(s.left, len(p)-n)
	if !s.cont && s.headN < maxHeadLen {
		s.headN += copy(s.head[s.headN:], p[n:n+k])
	}
	s.left -= k
	n += k
	if s.left > 0 {
		return n, false
	}
	// A chunk of the maximum length is always followed by another, which may be empty.
	s.cont = s.hdr[0] == 0xff && s.hdr[1] == 0xff && s.hdr[2] == 0xff
	s.hdrN = 0
	return n, true
}

// packet processes a complete packet, whose first bytes are in head.
func (s *Scanner) packet() error {
	if s.headN == 0 {
		return malformed("empty packet in a response")
	}
	s.LastPacket = s.total
	head := s.head[:s.headN]
	if head[0] == packetErr && s.kind != ResponseText {
		return s.err(head)
	}
	switch s.state {
	case scanFirst:
		return s.first(head)
	case scanColumns:
		s.cols--
		if s.cols == 0 {
			s.columnsDone()
		}
	case scanColumnsEOF:
		if err := s.eof(head); err != nil {
			return err
		}
		s.state = scanRows
		// The rows of a cursor come only in response to COM_STMT_FETCH.
		if s.kind == ResponseCursor && s.Status&StatusCursorExists != 0 {
			s.resultDone()
		}
	case scanRows:
		// A row also starts with the EOF marker if its first value has 16 MiB or more. Its first
		// chunk is then full, which that of a terminator never is.
		if head[0] != packetEOF || s.size == maxChunk {
			s.Rows++
			return nil
		}
		before := s.Status
		if err := s.end(head); err != nil {
			return err
		}
		if !s.caps.Has(ClientDeprecateEOF) {
			s.Status |= AfterOutParams(before)
		}
		s.resultDone()
	default:
		return s.prepared(head)
	}
	return nil
}

func (s *Scanner) err(head []byte) error {
	if len(head) < 3 {
		return malformed("ERR packet")
	}
	number := binary.LittleEndian.Uint16(head[1:])
	if number == errnoProgress {
		return nil // a progress report of MariaDB; the response follows
	}
	s.IsErr = true
	s.Errno = number
	s.State = [5]byte{'H', 'Y', '0', '0', '0'}
	// The SQLSTATE is optional.
	if len(head) >= 9 && head[3] == '#' {
		copy(s.State[:], head[4:9])
	}
	s.state = scanDone
	return nil
}

// first processes the first packet of a result.
func (s *Scanner) first(head []byte) error {
	switch s.kind {
	case ResponseText:
		s.state = scanDone
		return nil
	case ResponseOK:
		err := s.end(head)
		s.state = scanDone
		return err
	case ResponsePrepare:
		return s.prepareOK(head)
	}
	switch head[0] {
	case packetOK:
		if err := s.ok(head); err != nil {
			return err
		}
		s.resultDone()
		return nil
	case packetLocalInfile:
		s.LocalInfile = true
		s.state = scanDone
		return nil
	}
	n, size := LenencInt(head)
	if size == 0 || n == 0 || n > 0xffff {
		return malformed("column count")
	}
	s.cols, s.state, s.HadResultSet = n, scanColumns, true
	// With these capabilities, a byte after the count says whether the column definitions follow.
	if s.caps&(ClientOptionalMetadata|MariaDBCacheMetadata) != 0 {
		if len(head) <= size {
			return malformed("column count")
		}
		if head[size] == 0 {
			s.columnsDone()
		}
	}
	return nil
}

func (s *Scanner) columnsDone() {
	s.state = scanColumnsEOF
	if s.caps.Has(ClientDeprecateEOF) {
		s.state = scanRows
	}
}

// end parses a result set terminator, or the single packet of a ResponseOK.
func (s *Scanner) end(head []byte) error {
	// With ClientDeprecateEOF, the terminator is an OK packet with the EOF marker. It has at least
	// 7 bytes, and a real EOF packet has 5.
	if head[0] == packetEOF && (s.size == 5 || !s.caps.Has(ClientDeprecateEOF)) {
		return s.eof(head)
	}
	return s.ok(head)
}

func (s *Scanner) eof(head []byte) error {
	if head[0] != packetEOF || s.size != 5 {
		return malformed("EOF packet")
	}
	s.Warnings = binary.LittleEndian.Uint16(head[1:])
	s.Status = binary.LittleEndian.Uint16(head[3:])
	return nil
}

func (s *Scanner) ok(head []byte) error {
	if head[0] != packetOK && head[0] != packetEOF {
		return malformed("OK packet")
	}
	r := reader{p: head[1:]}
	s.Affected, s.InsertID = r.lenencInt(), r.lenencInt()
	s.Status, s.Warnings = r.u16(), r.u16()
	if r.bad {
		return malformed("OK packet")
	}
	if s.Status&StatusSessionState != 0 && s.caps.Has(ClientSessionTrack) {
		s.SessionState = true
	}
	return nil
}

// resultDone finishes one result. The response also ends unless StatusMoreResults is set.
func (s *Scanner) resultDone() {
	s.Results++
	if (s.kind == ResponseQuery || s.kind == ResponseCursor) && s.Status&StatusMoreResults != 0 {
		s.state = scanFirst
		return
	}
	s.state = scanDone
}

func (s *Scanner) prepareOK(head []byte) error {
	if head[0] != packetOK || len(head) < 9 {
		return malformed("COM_STMT_PREPARE response")
	}
	s.StmtID = binary.LittleEndian.Uint32(head[1:])
	s.NumColumns = binary.LittleEndian.Uint16(head[5:])
	s.NumParams = binary.LittleEndian.Uint16(head[7:])
	if len(head) >= 12 {
		s.Warnings = binary.LittleEndian.Uint16(head[10:])
	}
	s.Results++
	// The server says that no definitions follow.
	if s.caps.Has(ClientOptionalMetadata) && len(head) >= 13 && head[12] == 0 {
		s.state = scanDone
		return nil
	}
	s.cols = uint64(s.NumParams)
	s.state = scanParams
	if s.cols == 0 {
		s.prepareColumns()
	}
	return nil
}

// prepareColumns advances to the column definitions of a prepared statement.
func (s *Scanner) prepareColumns() {
	s.cols = uint64(s.NumColumns)
	s.state = scanPrepColumns
	if s.cols == 0 {
		s.state = scanDone
	}
}

// prepared processes the packets that follow the first packet of a ResponsePrepare.
func (s *Scanner) prepared(head []byte) error {
	classic := !s.caps.Has(ClientDeprecateEOF)
	switch s.state {
	case scanParams:
		s.cols--
		if s.cols > 0 {
			return nil
		}
		if classic {
			s.state = scanParamsEOF
		} else {
			s.prepareColumns()
		}
	case scanPrepColumns:
		s.cols--
		if s.cols > 0 {
			return nil
		}
		s.state = scanDone
		if classic {
			s.state = scanPrepColumnsEOF
		}
	case scanParamsEOF:
		if err := s.eof(head); err != nil {
			return err
		}
		s.prepareColumns()
	case scanPrepColumnsEOF:
		if err := s.eof(head); err != nil {
			return err
		}
		s.state = scanDone
	}
	return nil
}
