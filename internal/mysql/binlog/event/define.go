package event

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
)

// Definition is a column definition from information_schema.COLUMNS.
type Definition struct {
	Name string // COLUMN_NAME
	Type string // COLUMN_TYPE, such as "int(5) unsigned zerofill"
	// Charset is CHARACTER_SET_NAME, or "" if that is NULL.
	Charset string
}

// Defined reports whether every column has enough metadata for AppendLiteral. AppendText may need
// more, such as ENUM and SET member names; see Define.
func (t *Table) Defined() bool {
	for i := range t.Columns {
		c := &t.Columns[i]
		lacksSign := c.op == opInt && !c.signKnown
		lacksCharset := c.isText() && c.Charset == ""
		if lacksSign || lacksCharset {
			return false
		}
	}
	return true
}

// Define supplies column metadata that the binlog omits. With MariaDB's default settings this
// includes signedness, names and character sets. The binlog never contains ZEROFILL widths, the
// scale of FLOAT(M,D), the fractional seconds precision of MariaDB's legacy temporal formats, or
// which BINARY columns are MariaDB UUID, INET6 or INET4.
//
// defs must list all columns in table order, as they were when the rows changed. ENUM and SET
// member names taken from defs are UTF-8. An error means that defs does not match the table map
// because the table has been altered.
func (t *Table) Define(defs []Definition) error {
	if len(defs) != len(t.Columns) {
		return fmt.Errorf("table %s.%s has %d columns in the replication stream but %d in its definition: it was "+
			"altered after the event was logged",
			t.Database, t.Name, len(t.Columns), len(defs))
	}
	columns := append([]Column(nil), t.Columns...)
	for i := range defs {
		if !columns[i].define(&defs[i]) {
			return fmt.Errorf("column %d of table %s.%s is now %s %s, which does not match the replication stream "+
				"(type %d): the table was altered after the event was logged",
				i+1, t.Database, t.Name, defs[i].Name, defs[i].Type, columns[i].code)
		}
	}
	t.Columns, t.unsized = columns, false
	return nil
}

// DefineColumn is Define for one column, which it finds by name, so the others may have changed.
// It returns the column's position, or -1 if the table map has no such column or no names.
func (t *Table) DefineColumn(def Definition) int {
	columns := slices.Clone(t.Columns)
	at := slices.IndexFunc(columns, func(c Column) bool { return strings.EqualFold(c.Name, def.Name) })
	if at < 0 || !columns[at].define(&def) {
		return -1
	}
	t.Columns = columns
	return at
}

// define applies d to the column and reports whether they match.
func (c *Column) define(d *Definition) bool {
	if c.Name != "" && !strings.EqualFold(c.Name, d.Name) {
		return false
	}
	c.Name = d.Name
	typeName, args, attributes := splitType(d.Type)
	if !c.matchesType(typeName) {
		return false
	}
	unsigned := strings.Contains(attributes, "unsigned")
	if c.signKnown && c.Unsigned != unsigned {
		return false
	}
	switch c.op {
	case opInt, opDecimal, opFloat, opDouble:
		c.defineNumber(typeName, args, unsigned, strings.Contains(attributes, "zerofill"))
	case opEnum, opSet:
		if c.Names == nil {
			c.Names = parseNames(args)
		}
	}
	digits, err := strconv.Atoi(args)
	hasFraction := err == nil && digits > 0 && digits <= maxFractionDigits
	// MariaDB's old format with fractional seconds has the type code of the one without, so only
	// the definition reveals the width.
	if hasFraction && c.isLegacyTemporal() {
		time, datetime, timestamp := packed.HiresSizes(digits)
		c.scale = digits
		switch c.op {
		case opOldTime:
			c.op, c.width = opHiresTime, uint8(time)
		case opOldDateTime:
			c.op, c.width = opHiresDateTime, uint8(datetime)
		case opOldTimestamp:
			c.op, c.width = opHiresTimestamp, uint8(timestamp)
		}
	}
	switch {
	case d.Charset == "utf8":
		c.Charset = "utf8mb3"
	case d.Charset != "":
		c.Charset = d.Charset
	case c.isText():
		c.Charset = binaryCharset
	}
	switch typeName {
	case "uuid":
		c.op = opUUID
	case "inet6":
		c.op = opINET6
	case "inet4":
		c.op = opINET4
	}
	return true
}

// defineNumber sets the signedness, the scale and the ZEROFILL display width.
func (c *Column) defineNumber(typeName, args string, unsigned, zerofill bool) {
	c.Unsigned, c.signKnown = unsigned, true
	m, d, fixed := strings.Cut(args, ",")
	width, err := strconv.Atoi(m)
	if err != nil {
		width = map[string]int{
			"float": 12, "double": 22, "tinyint": 3, "smallint": 5, "mediumint": 8, "int": 10, "bigint": 20,
		}[typeName]
	}
	if c.op == opFloat || c.op == opDouble {
		if n, err := strconv.Atoi(d); err == nil && fixed {
			c.scale = n
		}
	}
	if c.op == opDecimal && c.scale > 0 {
		width++ // decimal point
	}
	if zerofill {
		c.digits = min(width, 255)
	}
}

// splitType splits a type such as "decimal(10,2) unsigned" into name, arguments and attributes. The
// name and attributes are lowercased.
func splitType(text string) (typeName, args, attributes string) {
	typeName, rest, ok := strings.Cut(text, "(")
	if !ok {
		typeName, rest, _ = strings.Cut(text, " ")
		return strings.ToLower(typeName), "", strings.ToLower(rest)
	}
	if end := strings.LastIndexByte(rest, ')'); end >= 0 {
		args, rest = rest[:end], rest[end+1:]
	}
	return strings.ToLower(typeName), args, strings.ToLower(rest)
}

// matchesType reports whether the SQL type name is compatible with the column's binlog type.
func (c *Column) matchesType(typeName string) bool {
	switch c.op {
	case opInt:
		return map[string]byte{
			"tinyint": codeTiny, "smallint": codeShort, "mediumint": codeInt24, "int": codeLong, "bigint": codeLongLong,
		}[typeName] == c.code
	case opFloat:
		return typeName == "float"
	case opDouble:
		return typeName == "double"
	case opDecimal:
		return typeName == "decimal"
	case opBit:
		return typeName == "bit"
	case opYear:
		return typeName == "year"
	case opDate:
		return typeName == "date"
	case opTime, opOldTime, opHiresTime:
		return typeName == "time"
	case opDateTime, opOldDateTime, opHiresDateTime:
		return typeName == "datetime"
	case opTimestamp, opOldTimestamp, opHiresTimestamp:
		return typeName == "timestamp"
	case opEnum:
		return typeName == "enum"
	case opSet:
		return typeName == "set"
	case opJSON:
		return typeName == "json"
	case opFixed, opUUID, opINET6, opINET4:
		// The binlog describes MariaDB's UUID and address types as BINARY of their size.
		switch typeName {
		case "uuid", "inet6":
			return c.size == 16
		case "inet4":
			return c.size == 4
		}
		return typeName == "char" || typeName == "binary"
	case opString, opCompressed:
		switch typeName {
		case "varbinary", "json", "vector":
			return true
		}
		return strings.HasSuffix(typeName, "char") || strings.HasSuffix(typeName, "text") ||
			strings.HasSuffix(typeName, "blob")
	}
	return true
}

// parseNames parses the quoted, escaped member list of an ENUM or SET type.
func parseNames(args string) [][]byte {
	names := [][]byte{}
	for i := 0; i < len(args); i++ {
		if args[i] != '\'' {
			continue // a comma
		}
		name := []byte{}
		for i++; i < len(args); i++ {
			ch := args[i]
			if ch == '\'' {
				if i+1 == len(args) || args[i+1] != '\'' {
					break
				}
				i++
			} else if ch == '\\' && i+1 < len(args) {
				i++
				if ch = args[i]; strings.IndexByte("0nrZ", ch) >= 0 {
					ch = map[byte]byte{'0': 0, 'n': '\n', 'r': '\r', 'Z': 26}[ch]
				}
			}
			name = append(name, ch)
		}
		names = append(names, name)
	}
	return names
}
