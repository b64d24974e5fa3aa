package event

import (
	"bytes"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Type is a binlog event type code.
type Type byte

// Event types that are decoded or known to be safe to skip.
const (
	TypeQuery                Type = 2
	TypeStop                 Type = 3
	TypeRotate               Type = 4
	typeIntvar               Type = 5
	typeRand                 Type = 13
	typeUserVar              Type = 14
	TypeFormat               Type = 15
	TypeXID                  Type = 16
	typeTableMap             Type = 19
	typeHeartbeat            Type = 27
	typeRowsQuery            Type = 29
	TypeGTID                 Type = 33
	TypeAnonymousGTID        Type = 34
	TypePreviousGTIDs        Type = 35
	typeContext              Type = 36
	typeViewChange           Type = 37
	TypeXAPrepare            Type = 38
	typePartialRows          Type = 39
	typeTransaction          Type = 40
	typeHeartbeat2           Type = 41
	TypeTaggedGTID           Type = 42
	typeMariaAnnotate        Type = 160
	TypeMariaCheckpoint      Type = 161
	TypeMariaGTID            Type = 162
	TypeMariaGTIDList        Type = 163
	TypeMariaEncryption      Type = 164
	TypeMariaQueryCompressed Type = 165
)

// isSkippable reports whether events of type t change no data by themselves. INTVAR, RAND and
// USER_VAR only provide context for the Query that follows.
func isSkippable(t Type) bool {
	switch t {
	case TypeStop, typeIntvar, typeRand, typeUserVar, typeContext, typeViewChange, TypeMariaCheckpoint,
		TypeMariaEncryption:
		return true
	}
	return false
}

// Rotate (ROTATE) names the binlog file that contains the following events.
type Rotate struct {
	File     string
	Position uint64
}

// Format (FORMAT_DESCRIPTION) is the first event of each binlog file.
type Format struct {
	// Server is the version of the server that wrote the file.
	Server string
	Flavor gtid.Flavor
	// Checksums is true if events have checksums. The decoder verifies them.
	Checksums bool
}

// PreviousGTIDs (PREVIOUS_GTIDS) is the GTID set that a MySQL server logged before the current
// file.
type PreviousGTIDs struct{ Set gtid.Set }

// GTIDList (GTID_LIST) is a MariaDB server's binlog state at the start of the file: the last GTID
// of each server in each domain. An artificial event carries the stream's current position instead.
type GTIDList struct{ List []gtid.Triple }

// XID (XID) is the commit of a transaction.
type XID struct{ ID uint64 }

// XAPrepare (XA_PREPARE) prepares an XA transaction, or commits it if OnePhase is set.
type XAPrepare struct {
	OnePhase bool
	XA       XA
}

// XA is the identifier of an XA transaction.
type XA struct {
	Format         uint32
	Global, Branch []byte
}

// Heartbeat (HEARTBEAT) is sent when the server is idle or is skipping transactions that the reader
// already has.
type Heartbeat struct {
	File     string
	Position uint64
}

// Annotation (ROWS_QUERY, ANNOTATE) is the text of the statement whose rows follow.
type Annotation struct{ Text []byte }

// Unknown is an event that this package does not decode.
type Unknown struct {
	Data []byte
	// Skip is true if the event is safe to ignore. Otherwise it may have changed data, and the
	// consumer must stop.
	Skip bool
}

func (*Rotate) body()        {}
func (*Format) body()        {}
func (*PreviousGTIDs) body() {}
func (*GTIDList) body()      {}
func (*XID) body()           {}
func (*XAPrepare) body()     {}
func (*Heartbeat) body()     {}
func (*Annotation) body()    {}
func (*Unknown) body()       {}

// readFormat parses a FORMAT_DESCRIPTION event: binlog version (2 bytes), server version (50),
// timestamp (4), header length (1), one byte per event type, and checksum algorithm (1).
func (d *Decoder) readFormat(e *Event, c *cursor) error {
	version := c.u16()
	server, _, _ := bytes.Cut(c.take(50), []byte{0})
	c.u32()
	header := c.u8()
	rest := c.rest()
	truncated := c.bad || len(rest) < int(TypeXID)
	if truncated || version != 4 || header != HeaderSize {
		return formatErrorf("unsupported binlog format version %d with header length %d", version, header)
	}
	alg := rest[len(rest)-1]
	if alg > 1 {
		return formatErrorf("unknown checksum algorithm %d", alg)
	}
	f := Format{Server: string(server), Flavor: gtid.MySQL, Checksums: alg == 1}
	if strings.Contains(f.Server, "MariaDB") {
		f.Flavor = gtid.MariaDB
	}
	d.format, d.hasChecksums, d.formatKnown = f, f.Checksums, true
	d.clearTables() // table IDs may differ in the next file
	e.Body = &f
	return nil
}

func readGTIDList(c *cursor) *GTIDList {
	const size = 16
	n := uint64(c.u32() & (1<<28 - 1)) // the upper bits are flags
	if n > uint64(len(c.p)/size) {
		c.bad = true
		return nil
	}
	out := make([]gtid.Triple, n)
	for i := range out {
		out[i] = gtid.Triple{Domain: c.u32(), Server: c.u32(), Seq: c.u64()}
	}
	return &GTIDList{List: out}
}

func readXAPrepare(c *cursor) *XAPrepare {
	b := &XAPrepare{OnePhase: c.u8() != 0, XA: XA{Format: c.u32()}}
	global, branch := c.u32(), c.u32()
	b.XA.Global, b.XA.Branch = c.take(uint64(global)), c.take(uint64(branch))
	return b
}

// readHeartbeat2 parses type-length-value fields terminated by type 0.
func readHeartbeat2(c *cursor) *Heartbeat {
	const file, position = 1, 2
	b := &Heartbeat{}
	for len(c.p) > 0 {
		kind := c.lenenc()
		if kind == 0 {
			break
		}
		value := cursor{p: c.lenencBytes()}
		switch kind {
		case file:
			b.File = string(value.p)
		case position:
			b.Position = value.lenenc()
		}
	}
	return b
}
