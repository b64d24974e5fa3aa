package wire

import (
	"cmp"
	"encoding/binary"
	"strconv"
	"strings"
)

// OK is the content of an OK packet, and of the EOF packets that end a result.
type OK struct {
	Affected, InsertID uint64
	Status, Warnings   uint16
	Info               string
	State              []byte // session state entries, see WalkState; a slice of the packet when parsed
}

// Add combines the OK packets with which two servers have answered one statement.
func (ok OK) Add(other OK) OK {
	ok.Affected += other.Affected
	ok.Warnings += other.Warnings
	ok.Status |= other.Status
	// A server that has written no row reports no insert ID.
	ok.InsertID = cmp.Or(ok.InsertID, other.InsertID)
	ok.Info = addInfo(ok.Info, other.Info)
	return ok
}

// addInfo sums the numbers in two info strings such as "Rows matched: 1  Changed: 1  Warnings: 0".
// If their words differ, it returns a.
func addInfo(a, b string) string {
	if a == "" || b == "" {
		return cmp.Or(a, b)
	}
	// The words depend on the statement and on lc_messages, so they are copied and not interpreted.
	// Splitting at single spaces keeps the double ones.
	wordsA, wordsB := strings.Split(a, " "), strings.Split(b, " ")
	if len(wordsA) != len(wordsB) {
		return a
	}
	for i := range wordsA {
		x, errA := strconv.ParseUint(wordsA[i], 10, 64)
		y, errB := strconv.ParseUint(wordsB[i], 10, 64)
		switch {
		case errA == nil && errB == nil:
			wordsA[i] = strconv.FormatUint(x+y, 10)
		case wordsA[i] != wordsB[i]:
			return a
		}
	}
	return strings.Join(wordsA, " ")
}

// AppendOK appends an OK packet payload using the negotiated capabilities caps. With eofHeader it
// uses the header 0xfe, which ends a result set under ClientDeprecateEOF. It sets
// StatusSessionState only if the packet includes session state.
func AppendOK(dst []byte, ok OK, caps Capability, eofHeader bool) []byte {
	head := packetOK
	if eofHeader {
		head = packetEOF
	}
	track := caps.Has(ClientSessionTrack)
	ok.Status &^= StatusSessionState
	if track && len(ok.State) > 0 {
		ok.Status |= StatusSessionState
	}
	dst = append(dst, head)
	dst = AppendLenencInt(dst, ok.Affected)
	dst = AppendLenencInt(dst, ok.InsertID)
	dst = append(dst, byte(ok.Status), byte(ok.Status>>8), byte(ok.Warnings), byte(ok.Warnings>>8))
	switch {
	case track && len(ok.State) > 0:
		dst = AppendLenencString(dst, ok.Info)
		return AppendLenencString(dst, ok.State)
	case ok.Info != "":
		return AppendLenencString(dst, ok.Info)
	default:
		return dst
	}
}

// ParseOK parses an OK packet payload. The header is 0x00, or 0xfe at the end of a result set under
// ClientDeprecateEOF. It also accepts a classic EOF packet, which it recognizes by its length.
func ParseOK(payload []byte, caps Capability) (OK, error) {
	r := reader{p: payload}
	var ok OK
	switch head := r.u8(); {
	case head == packetEOF && !caps.Has(ClientDeprecateEOF):
		return parseEOF(payload)
	case head != packetOK && head != packetEOF:
		return OK{}, malformed("OK packet")
	case head == packetEOF && len(payload) == 5:
		// COM_SET_OPTION and some other commands return a classic EOF even under
		// ClientDeprecateEOF. An OK packet has at least 7 bytes.
		return parseEOF(payload)
	}
	ok.Affected, ok.InsertID = r.lenencInt(), r.lenencInt()
	ok.Status, ok.Warnings = r.u16(), r.u16()
	// According to the documentation, info is the rest of the packet without ClientSessionTrack. In
	// practice the servers always length-encode it.
	if len(r.p) > 0 {
		ok.Info = string(r.lenencBytes())
	}
	if caps.Has(ClientSessionTrack) && ok.Status&StatusSessionState != 0 && len(r.p) > 0 {
		ok.State = r.lenencBytes()
	}
	if r.bad {
		return OK{}, malformed("OK packet")
	}
	return ok, nil
}

// AppendEOF appends a classic EOF packet's payload.
func AppendEOF(dst []byte, warnings, status uint16) []byte {
	return append(dst, packetEOF, byte(warnings), byte(warnings>>8), byte(status), byte(status>>8))
}

func parseEOF(payload []byte) (OK, error) {
	r := reader{p: payload}
	head := r.u8()
	ok := OK{Warnings: r.u16(), Status: r.u16()}
	if r.bad || head != packetEOF || len(payload) != 5 {
		return OK{}, malformed("EOF packet")
	}
	return ok, nil
}

// AppendErr appends an ERR packet's payload. An empty state is sent as HY000.
func AppendErr(dst []byte, e *MySQLError) []byte {
	state := e.State
	if len(state) != 5 {
		state = "HY000"
	}
	dst = append(dst, packetErr, byte(e.Errno), byte(e.Errno>>8), '#')
	dst = append(dst, state...)
	return append(dst, e.Message...)
}

// ParseErr reads an ERR packet's payload. Errors sent before the handshake carry no
// SQLSTATE.
func ParseErr(payload []byte) (*MySQLError, error) {
	r := reader{p: payload}
	head, errno := r.u8(), r.u16()
	if r.bad || head != packetErr {
		return nil, malformed("ERR packet")
	}
	e := &MySQLError{Errno: errno}
	if len(r.p) >= 6 && r.p[0] == '#' {
		e.State = string(r.p[1:6])
		r.p = r.p[6:]
	}
	e.Message = strings.ToValidUTF8(string(r.p), "\ufffd")
	return e, nil
}

// IsErr reports whether payload is an ERR packet.
func IsErr(payload []byte) bool { return len(payload) > 0 && payload[0] == packetErr }

// IsOK reports whether payload is an OK packet (header 0x00). Use it only where the protocol allows
// an OK packet.
func IsOK(payload []byte) bool { return len(payload) > 0 && payload[0] == packetOK }

// IsLocalInfile reports whether payload is a LOCAL INFILE request.
func IsLocalInfile(payload []byte) bool { return len(payload) > 0 && payload[0] == packetLocalInfile }

// IsEnd reports whether payload, read in place of a row, ends the result set. The terminator is an
// EOF packet or an OK packet with the header 0xfe.
func IsEnd(payload []byte) bool {
	return len(payload) > 0 && payload[0] == packetEOF && len(payload) < maxChunk
}

// AfterOutParams returns the status flags to add to the final EOF of a result set, given the status
// of the EOF after its column definitions. When a server sends a procedure's OUT parameters, it
// sets StatusMoreResults only in that first EOF.
func AfterOutParams(columns uint16) uint16 {
	if columns&StatusPSOutParams == 0 {
		return 0
	}
	return columns & (StatusPSOutParams | StatusMoreResults)
}

// IsProgress reports whether payload is a MariaDB progress report, which uses the ERR packet
// header.
func IsProgress(payload []byte) bool {
	return len(payload) >= 3 && payload[0] == packetErr && binary.LittleEndian.Uint16(payload[1:]) == errnoProgress
}

// Types of session state entries.
const (
	StateVariable           byte = 0 // length-encoded name, length-encoded value, repeated
	StateSchema             byte = 1 // length-encoded name
	StateChanged            byte = 2 // length-encoded "1" or "0"
	StateGTIDs              byte = 3 // one byte of encoding, length-encoded text
	StateTrxCharacteristics byte = 4
	StateTrxState           byte = 5
)

// AppendState appends an entry of session state.
func AppendState(dst []byte, kind byte, data []byte) []byte {
	return AppendLenencString(append(dst, kind), data)
}

// WalkState calls f for each session state entry of an OK packet until f returns false. data is a
// slice of state.
func WalkState(state []byte, f func(kind byte, data []byte) bool) error {
	r := reader{p: state}
	for len(r.p) > 0 {
		kind, data := r.u8(), r.lenencBytes()
		if r.bad {
			return malformed("session state")
		}
		if !f(kind, data) {
			return nil
		}
	}
	return nil
}

// StateGTID extracts the GTID text from session state, using MySQL's GTID entry or MariaDB's
// last_gtid variable. It returns "" if neither is present.
func StateGTID(state []byte) (string, error) {
	gtid := ""
	bad := false
	err := WalkState(state, func(kind byte, data []byte) bool {
		r := reader{p: data}
		switch kind {
		case StateGTIDs:
			r.u8()
			gtid = string(r.lenencBytes())
		case StateVariable:
			for len(r.p) > 0 && !r.bad {
				if name, value := r.lenencBytes(), r.lenencBytes(); string(name) == "last_gtid" {
					gtid = string(value)
				}
			}
		}
		bad = bad || r.bad
		return true
	})
	if err == nil && bad {
		err = malformed("session state entry")
	}
	return gtid, err
}
