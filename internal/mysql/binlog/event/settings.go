package event

import (
	"encoding/binary"
	"slices"
)

// noForeignKeyChecks is the bit of varFlags for foreign_key_checks = 0, in both flavors.
const noForeignKeyChecks = 1 << 26

// ParseSettings returns the fields of a Query that come from its StatusVariables. They alias the
// argument.
func ParseSettings(statusVariables []byte) Query {
	b := Query{StatusVariables: statusVariables}
	b.readStatusVars(&cursor{p: statusVariables})
	return b
}

// SettingsEdit changes the session's settings in a QUERY event. The zero value changes nothing.
type SettingsEdit struct {
	NoForeignKeyChecks bool
	// NoPrimaryKeyCheck turns sql_require_primary_key off, if the event has that variable.
	NoPrimaryKeyCheck bool
	// DefaultAutoIncrement makes auto_increment_increment and auto_increment_offset 1.
	DefaultAutoIncrement bool
	// TimeZone applies if the event has none.
	TimeZone string
	// Microseconds, unless it is nil, replaces the fractional part of the event's timestamp.
	// MariaDB selects that flavor's code for it.
	Microseconds *uint32
	MariaDB      bool
	// InvokerUser and InvokerHost replace the value of CURRENT_USER, if the event has one.
	InvokerUser, InvokerHost string
	// AnyDatabase removes the names of the databases that the statement changes. A parallel applier
	// then runs it alone.
	AnyDatabase bool
	// XID replaces the ID with which an atomic DDL statement was committed, unless it is 0.
	XID uint64
}

// Apply returns a changed copy of Query.StatusVariables.
func (e SettingsEdit) Apply(statusVariables []byte) (out []byte) {
	appendShort := func(p []byte, text string) []byte {
		text = text[:min(len(text), 255)]
		return append(append(p, byte(len(text))), text...)
	}
	var read Query
	c := cursor{p: statusVariables}
	rest := c.p
	for len(c.p) > 0 && read.readStatusVar(&c) && !c.bad {
		variable := rest[:len(rest)-len(c.p)]
		rest = c.p
		switch code := variable[0]; {
		case code == varAutoIncrement && e.DefaultAutoIncrement:
		case (code == varMicroseconds || code == varMariaMicros) && e.Microseconds != nil:
		case code == varInvoker && e.InvokerUser != "":
			out = appendShort(appendShort(append(out, code), e.InvokerUser), e.InvokerHost)
		case code == varDatabases && e.AnyDatabase:
			out = append(out, code, tooManyDatabases)
		case (code == varXID || code == varMariaXID) && e.XID != 0:
			out = binary.LittleEndian.AppendUint64(append(out, code), e.XID)
		case code == varPrimaryKey && e.NoPrimaryKeyCheck:
			out = append(out, code, 0)
		case code == varFlags && e.NoForeignKeyChecks:
			out = append(out, variable...)
			out[len(out)-1] |= noForeignKeyChecks >> 24 // the last byte is the highest
		default:
			out = append(out, variable...)
		}
	}
	if e.TimeZone != "" && read.TimeZone == nil {
		out = appendShort(append(out, varTimeZone), e.TimeZone)
	}
	if n := e.Microseconds; n != nil {
		code := byte(varMicroseconds)
		if e.MariaDB {
			code = varMariaMicros
		}
		out = append(out, code, byte(*n), byte(*n>>8), byte(*n>>16))
	}
	return slices.Concat(out, rest)
}
