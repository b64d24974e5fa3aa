package catalog

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Type is the declared type of a column.
type Type struct {
	SQL  string     // as in a column definition, without character set: "decimal(10,2) unsigned"
	Base string     // the first word of SQL: "bigint", "varchar", "timestamp", "uuid"
	Kind value.Kind // KindNull for types without a Kind, such as MariaDB's UUID and INET6
	// Length is the first number in parentheses: characters, bytes, bits, precision or display
	// width. It is 0 for temporal types and if there is no such number.
	Length    int
	Scale     int // fractional digits of a number or of seconds
	Unsigned  bool
	Zerofill  bool
	Values    []string // members of an ENUM or SET
	Charset   string   // empty for binary strings and for types other than strings
	Collation string   // empty if Charset is
}

// ParseType parses the COLUMN_TYPE and COLLATION_NAME fields of information_schema.COLUMNS. It
// ignores what it does not recognize.
func ParseType(sql, collation string) Type {
	t := Type{SQL: sql}
	end := strings.IndexAny(sql+" ", "( ")
	t.Base = strings.ToLower(sql[:end])
	t.Kind = kindOf(t.Base)
	rest := sql[end:]
	if t.Kind == value.KindEnum || t.Kind == value.KindSet {
		t.Values = members(rest)
		rest = ""
	} else if inner, ok := strings.CutPrefix(rest, "("); ok {
		inner, rest, _ = strings.Cut(inner, ")")
		length, scale, _ := strings.Cut(inner, ",")
		t.Length, t.Scale = size(length), size(scale)
	}
	rest = strings.ToLower(rest)
	t.Zerofill = strings.Contains(rest, "zerofill")
	t.Unsigned = t.Zerofill || strings.Contains(rest, "unsigned")
	switch {
	case t.Kind == value.KindInt && t.Unsigned:
		t.Kind = value.KindUint
	case t.Kind == value.KindDateTime || t.Kind == value.KindTime:
		t.Length, t.Scale = 0, t.Length
	}
	if collation != "" && collation != "binary" {
		t.Collation = collation
		t.Charset, _, _ = strings.Cut(collation, "_")
	}
	return t
}

func size(text string) int {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}

// Definition returns the type for a column definition, with its character set and collation.
func (t *Type) Definition() string {
	if t.Collation == "" {
		return t.SQL
	}
	return t.SQL + " CHARACTER SET " + t.Charset + " COLLATE " + t.Collation
}

// PadSpace reports whether comparisons of this type ignore trailing spaces.
func (t *Type) PadSpace() bool {
	return t.Collation != "" && !strings.Contains(t.Collation, "_0900_") && !strings.Contains(t.Collation, "_nopad_")
}

func kindOf(base string) value.Kind {
	switch base {
	case "tinyint", "smallint", "mediumint", "int", "bigint":
		return value.KindInt
	case "decimal":
		return value.KindDecimal
	case "float":
		return value.KindFloat
	case "double":
		return value.KindDouble
	case "date":
		return value.KindDate
	case "datetime", "timestamp":
		return value.KindDateTime
	case "time":
		return value.KindTime
	case "year":
		return value.KindYear
	case "bit":
		return value.KindBit
	case "char", "varchar", "tinytext", "text", "mediumtext", "longtext":
		return value.KindString
	case "binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob":
		return value.KindBytes
	case "enum":
		return value.KindEnum
	case "set":
		return value.KindSet
	case "json":
		return value.KindJSON
	case "geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon",
		"geometrycollection", "geomcollection":
		return value.KindGeometry
	case "vector":
		return value.KindVector
	}
	return value.KindNull
}

// members returns the quoted strings in list. The server doubles quotes and uses backslash escapes
// for backslash, NUL, newline and carriage return.
func members(list string) []string {
	var out []string
	var member []byte
	quoted := false
	for i := 0; i < len(list); i++ {
		c := list[i]
		more := i+1 < len(list)
		switch {
		case !quoted:
			quoted, member = c == '\'', member[:0]
		case c == '\'' && (!more || list[i+1] != '\''):
			out = append(out, string(member))
			quoted = false
		case (c == '\'' || c == '\\') && more:
			i++
			c = list[i]
			if at := strings.IndexByte("0nr", c); at >= 0 {
				c = "\x00\n\r"[at]
			}
			member = append(member, c)
		default:
			member = append(member, c)
		}
	}
	return out
}

// MaxInteger returns the number up to which an integer or floating-point type holds every integer.
func (t *Type) MaxInteger() uint64 {
	bits := 64
	switch t.Base {
	case "float":
		return 1 << 24
	case "double":
		return 1 << 53
	case "tinyint":
		bits = 8
	case "smallint":
		bits = 16
	case "mediumint":
		bits = 24
	case "int":
		bits = 32
	}
	if !t.Unsigned {
		bits--
	}
	return ^uint64(0) >> (64 - bits)
}
