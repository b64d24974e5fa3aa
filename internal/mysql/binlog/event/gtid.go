package event

import (
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// GTID (GTID, ANONYMOUS_GTID, GTID_TAGGED) starts a MySQL transaction. It is followed by a BEGIN
// query or by a standalone statement.
type GTID struct {
	SID gtid.SID
	// Number is 0 for an anonymous transaction, which is logged when GTIDs are disabled.
	Number int64
	// Committed is the original commit timestamp in Unix microseconds, or 0 before MySQL 8.0.
	Committed uint64
	// Length is the size of the transaction in the binlog, including this event, or 0 before MySQL
	// 8.0.
	Length uint64
}

// MariaDBGTID (GTID) starts a MariaDB transaction and replaces BEGIN.
type MariaDBGTID struct {
	GTID gtid.Triple
	// Standalone is true if a single statement follows without a terminating commit.
	Standalone bool
	DDL        bool
	// Prepared is true if the event group ends with an XAPrepare instead of a commit. Completed is
	// true if the next statement commits or rolls back a prepared transaction. In both cases XA
	// identifies the transaction.
	Prepared, Completed bool
	XA                  XA
	// SkipsParallel is the skip_parallel_replication of the session.
	SkipsParallel bool
	// AltersNothing is true if the next statement is the start or the rollback of an ALTER TABLE
	// under binlog_alter_two_phase. An ALTER that commits is logged once more.
	AltersNothing bool
	// Thread is the connection ID of the session, or 0 before MariaDB 11.5.
	Thread uint32
}

func (*GTID) body()        {}
func (*MariaDBGTID) body() {}

// hasOriginalCommitTime is the top bit of the 7-byte commit timestamp. If it is set, the
// transaction originated on another server and the original commit timestamp follows.
const hasOriginalCommitTime = 1 << 55

// readGTID parses a GTID event: flags (1 byte), UUID (16) and transaction number (8). MySQL 5.7
// adds the logical clock (1, 8, 8). MySQL 8.0 adds one or two commit timestamps (7 each) and the
// transaction length. The server versions that follow are ignored.
func readGTID(c *cursor, anonymous bool) *GTID {
	b := &GTID{}
	c.u8()
	copy(b.SID.UUID[:], c.take(16))
	b.Number = int64(c.u64())
	if anonymous {
		b.Number, b.SID = 0, gtid.SID{}
	}
	if len(c.p) < 17+7 {
		return b
	}
	c.take(17)
	b.Committed = c.num(7)
	if b.Committed&hasOriginalCommitTime != 0 {
		b.Committed = c.num(7)
	}
	if len(c.p) > 0 {
		b.Length = c.lenenc()
	}
	return b
}

// Field IDs of a tagged GTID event.
const (
	tagFlags     = 0
	tagUUID      = 1
	tagNumber    = 2
	tagName      = 3
	tagCommitted = 6
	tagOriginal  = 7
	tagLength    = 8
	tagLastKnown = 11
)

// readTagged parses a tagged GTID event, which uses the "MySQL Serialization Library" format
// (dev.mysql.com/doc/dev/mysql-server): version, size, the ID of the last non-ignorable field, and
// the fields, each prefixed by its ID. Integers have variable length; see varint.
func readTagged(c *cursor) *GTID {
	b := &GTID{}
	version, size, last := varint(c), varint(c), varint(c)
	if version != 1 || size == 0 || last > tagLastKnown {
		c.bad = true
		return nil
	}
	for len(c.p) > 0 && !c.bad {
		switch field := varint(c); field {
		case tagUUID:
			for i := range b.SID.UUID {
				b.SID.UUID[i] = byte(varint(c))
			}
		case tagNumber:
			b.Number = zigzagDecode(varint(c))
		case tagName:
			b.SID.Tag = string(c.take(varint(c)))
		case tagCommitted:
			b.Committed = varint(c)
		case tagOriginal:
			b.Committed = varint(c)
		case tagLength:
			b.Length = varint(c)
		default:
			// All other known fields are integers. Unknown fields would come last and are not
			// needed.
			varint(c)
		}
	}
	return b
}

// varint reads a variable-length integer. The number of trailing one bits in the first byte is the
// number of additional bytes. If that is less than 8, the rest of the first byte holds a zero bit
// and the low bits of the value.
func varint(c *cursor) uint64 {
	first := c.u8()
	n := 0
	for b := first; b&1 == 1; b >>= 1 {
		n++
	}
	if n == 8 {
		return c.u64()
	}
	return c.num(uint64(n))<<(7-n) | uint64(first>>(n+1))
}

// zigzagDecode decodes an integer whose lowest bit is the sign.
func zigzagDecode(v uint64) int64 { return int64(v>>1) ^ -int64(v&1) }

// Flags of a MariaDB GTID event.
const (
	mariaStandalone  = 0x1
	mariaGroupCommit = 0x2
	mariaParallel    = 0x8
	mariaDDL         = 0x20
	mariaPrepared    = 0x40
	mariaCompleted   = 0x80
)

// Extra flags of a MariaDB GTID event. Each announces a field.
const (
	mariaEngines  = 0x1
	mariaAlterEnd = 0x4 | 0x8
	mariaThread   = 0x10
)

// Extra flags of a MariaDB GTID event for two of the phases of an ALTER TABLE.
const mariaAlterStart, mariaAlterRollback = 0x2, 0x8

// readMariaGTID parses a MariaDB GTID event: sequence number (8 bytes), domain (4) and flags (1).
// Depending on the flags, a group commit ID (8) and an XA identifier follow. Newer servers add
// extra flags (1), which announce a count of engines (1), the start of an ALTER (8) and a thread ID
// (4).
func readMariaGTID(c *cursor, server uint32) *MariaDBGTID {
	b := &MariaDBGTID{}
	b.GTID = gtid.Triple{Seq: c.u64(), Domain: c.u32(), Server: server}
	flags := c.u8()
	b.Standalone, b.DDL = flags&mariaStandalone != 0, flags&mariaDDL != 0
	b.Prepared, b.Completed = flags&mariaPrepared != 0, flags&mariaCompleted != 0
	if flags&mariaGroupCommit != 0 {
		c.u64()
	}
	if b.Prepared || b.Completed {
		b.XA.Format = c.u32()
		global, branch := c.u8(), c.u8()
		b.XA.Global, b.XA.Branch = c.take(uint64(global)), c.take(uint64(branch))
	}
	b.SkipsParallel = flags&mariaParallel == 0
	optional := cursor{p: c.p} // a missing field reads as zero
	extra := optional.u8()
	b.AltersNothing = extra&(mariaAlterStart|mariaAlterRollback) != 0
	if extra&mariaEngines != 0 {
		optional.u8()
	}
	if extra&mariaAlterEnd != 0 {
		optional.u64()
	}
	if extra&mariaThread != 0 {
		b.Thread = optional.u32()
	}
	return b
}
