package event

import "bytes"

// Query (QUERY) is a logged statement: BEGIN, COMMIT, ROLLBACK, SAVEPOINT, XA, DDL, or DML under
// statement-based logging.
type Query struct {
	// Thread is the connection ID of the session on the originating server.
	Thread uint32
	// Database is the session's default database. It may be empty.
	Database []byte
	Text     []byte
	// Error is the error code of the statement, or 0 on success.
	Error uint16
	// SQLMode is the server's sql_mode bitmask. It is valid only if HasMode is true.
	SQLMode uint64
	HasMode bool
	// Client, Connection and Server are the collation IDs of character_set_client,
	// collation_connection and collation_server, or 0 if unknown. Text is in the character set of
	// Client.
	Client, Connection, Server uint16
	// Microseconds is the fractional part of the event's timestamp, or 0 if the statement does not
	// use it.
	Microseconds uint32
	// TimeZone is the session's time_zone, or nil if the statement does not use it.
	TimeZone []byte
	// TimeNames is the number of the session's lc_time_names. 0 is en_US.
	TimeNames uint16
	// AutoIncrementIncrement and AutoIncrementOffset are the session's variables of those names.
	// They may be 0 for the default.
	AutoIncrementIncrement, AutoIncrementOffset uint16
	// InvokerUser is the user name in CURRENT_USER, or nil if the statement does not use it.
	InvokerUser []byte
	// StatusVariables has all settings of the session, as the event encodes them.
	StatusVariables []byte
}

func (*Query) body() {}

// readQuery parses a QUERY event: thread ID (4 bytes), execution time (4), database name length
// (1), error code (2), status variables length (2), status variables, NUL-terminated database name
// and statement text.
func (d *Decoder) readQuery(c *cursor, compressed bool) (*Query, error) {
	b := &Query{Thread: c.u32()}
	c.take(4)
	name := c.u8()
	b.Error = c.u16()
	vars := cursor{p: c.take(uint64(c.u16()))}
	b.StatusVariables = vars.p
	b.Database = c.take(uint64(name))
	c.u8()
	b.Text = c.rest()
	if c.bad {
		return b, nil
	}
	b.readStatusVars(&vars)
	if compressed {
		var err error
		if b.Text, err = d.zip.inflateEvent(b.Text); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// Status variable codes of a QUERY event.
const (
	varFlags         = 0
	varSQLMode       = 1
	varOldCatalog    = 2
	varAutoIncrement = 3
	varCharset       = 4
	varTimeZone      = 5
	varCatalog       = 6
	varTimeNames     = 7
	varDatabaseSet   = 8
	varTableMap      = 9
	varWritten       = 10
	varInvoker       = 11
	varDatabases     = 12
	varMicroseconds  = 13
	varTimestampMode = 16
	varXID           = 17
	varUTF8Collation = 18
	varPrimaryKey    = 19
	varEncryption    = 20
	varMariaMicros   = 128
	varMariaXID      = 129
)

// tooManyDatabases replaces the count of varDatabases, which then has no names.
const tooManyDatabases = 254

// readStatusVars parses the status variables. Each starts with a code that implies its length. Like
// the servers, it stops at the first unknown code; the relevant variables come first.
func (b *Query) readStatusVars(c *cursor) {
	for isKnown := true; isKnown && len(c.p) > 0 && !c.bad; {
		isKnown = b.readStatusVar(c)
	}
}

func (b *Query) readStatusVar(c *cursor) (isKnown bool) {
	switch c.u8() {
	case varSQLMode:
		b.SQLMode = c.u64()
		b.HasMode = !c.bad
	case varCharset:
		b.Client, b.Connection, b.Server = c.u16(), c.u16(), c.u16()
	case varTimeZone:
		b.TimeZone = c.shortBytes()
	case varOldCatalog:
		c.shortBytes()
		c.u8()
	case varCatalog:
		c.shortBytes()
	case varInvoker:
		b.InvokerUser = c.shortBytes()
		c.shortBytes()
	case varDatabases:
		n := c.u8()
		if n == tooManyDatabases {
			break
		}
		for range n {
			end := bytes.IndexByte(c.p, 0)
			c.take(uint64(end + 1))
		}
	case varTimeNames:
		b.TimeNames = c.u16()
	case varTimestampMode, varPrimaryKey, varEncryption:
		c.u8()
	case varDatabaseSet, varUTF8Collation:
		c.u16()
	case varMicroseconds, varMariaMicros:
		b.Microseconds = uint32(c.u16()) | uint32(c.u8())<<16
	case varAutoIncrement:
		b.AutoIncrementIncrement = c.u16()
		b.AutoIncrementOffset = c.u16()
	case varFlags, varWritten:
		c.u32()
	case varTableMap, varXID, varMariaXID:
		c.u64()
	default:
		return false
	}
	return true
}
