package event

import "bytes"

// Query (QUERY) is a statement: BEGIN, COMMIT, ROLLBACK, SAVEPOINT, XA ..., a change of definitions, or a change of rows if
// the server does not log these as rows.
type Query struct {
	// Database was the session's default one. "" is none.
	Database []byte
	Text     []byte
	// Error is the number of the error that the statement ended with, 0 for none.
	Error uint16
	// SQLMode has the bits of sql_mode as the server numbers them; HasMode says that it is known.
	SQLMode uint64
	HasMode bool
	// Client, Connection and Server are the numbers of the collations of character_set_client, collation_connection and
	// collation_server; 0 is not known. Text is in Client's character set.
	Client, Connection, Server uint16
	// Microseconds are those of the event's time; 0 if the statement does not depend on them.
	Microseconds uint32
	// TimeZone is the session's time_zone; nil if the statement does not depend on it.
	TimeZone []byte
}

func (*Query) body() {}

// readQuery reads the thread (4), a duration (4), the length of the database's name (1), the error (2), the length of the
// session's variables (2), these, the name, a zero byte, and the text.
func (d *Decoder) readQuery(c *cursor, compressed bool) (*Query, error) {
	b := &Query{}
	c.take(8)
	name := c.u8()
	b.Error = c.u16()
	vars := cursor{p: c.take(uint64(c.u16()))}
	b.Database = c.take(uint64(name))
	c.u8()
	b.Text = c.rest()
	if c.bad {
		return b, nil
	}
	b.variables(&vars)
	if compressed {
		var err error
		if b.Text, err = d.zip.plain(b.Text); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// Numbers of the session's variables in a QUERY.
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
	varMariaMicros   = 128
	varMariaXID      = 129
)

// variables reads the session's variables: each has its number before it, and a length that the number implies. It stops at
// the first that it does not know, as the servers do: those that matter come first.
func (b *Query) variables(c *cursor) {
	for len(c.p) > 0 && !c.bad {
		switch c.u8() {
		case varSQLMode:
			b.SQLMode = c.u64()
			b.HasMode = !c.bad
		case varCharset:
			b.Client, b.Connection, b.Server = c.u16(), c.u16(), c.u16()
		case varTimeZone:
			b.TimeZone = c.short()
		case varOldCatalog:
			c.short()
			c.u8()
		case varCatalog:
			c.short()
		case varInvoker:
			c.short()
			c.short()
		case varDatabases:
			const tooMany = 254
			n := c.u8()
			if n == tooMany {
				continue
			}
			for range n {
				end := bytes.IndexByte(c.p, 0)
				c.take(uint64(end + 1))
			}
		case varTimeNames, varDatabaseSet:
			c.u16()
		case varMicroseconds, varMariaMicros:
			b.Microseconds = uint32(c.u16()) | uint32(c.u8())<<16
		case varFlags, varAutoIncrement, varWritten:
			c.u32()
		case varTableMap, varMariaXID:
			c.u64()
		default:
			return
		}
	}
}
