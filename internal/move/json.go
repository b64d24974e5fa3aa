package move

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// MySQL's JSON can hold dates, decimals and binary strings, which its text shows as plain strings
// and numbers. Only JSON_TYPE reveals them, so queries list the values of a document with
// JSON_TABLE. The expressions are in executable comments, which MySQL 5.7 and MariaDB skip.

// typedJSONMark starts the result of selectJSONExpr for a document with typed values. Their digits
// (see packed.AppendTypedJSON), a space and the text follow.
const typedJSONMark = "#"

// jsonValuesSQL returns a FROM clause with one row for each value of a document. The names of its
// columns cannot hide a column of the table. The server's time grows faster than the number of
// values, so it skips a long document that compares equal to its own text.
func jsonValuesSQL(name string) string {
	return " FROM JSON_TABLE(IF(LENGTH(" + name + ") > 65535 AND " + name + " = CAST(CONCAT(" + name +
		") AS JSON), NULL, JSON_EXTRACT(JSON_ARRAY(" + name + "), '$**[*]', '$**.*')), '$[*]' COLUMNS " +
		"(_pelorus_n FOR ORDINALITY, _pelorus_v JSON PATH '$')) _pelorus_values"
}

// selectJSONExpr returns the expression that reads a JSON column with its types. A result above
// max_allowed_packet becomes invalid JSON, which a target rejects, instead of NULL.
func (c *Column) selectJSONExpr() string {
	name := value.Ident(c.Name)
	digit := "IF(JSON_TYPE(_pelorus_v) = 'INTEGER', IF(_pelorus_v > 4294967295, 9, 0), " +
		"FIELD(JSON_TYPE(_pelorus_v), " + packed.TypedJSONNames + ", 'UNSIGNED INTEGER'))"
	return "/*!80014 (SELECT IF(MAX(" + digit + ") > 0, COALESCE(CONCAT('" + typedJSONMark + "', GROUP_CONCAT(" +
		digit + " ORDER BY _pelorus_n SEPARATOR ''), ' ', " + name + "), 'too large'), " + name + ")" +
		jsonValuesSQL(name) + ") AS */ " + name
}

// jsonTypesExpr returns an expression that depends on the typed values of a JSON column, and is
// NULL if there are none. Signed and unsigned integers count as equal, as they do in comparisons.
func (c *Column) jsonTypesExpr() string {
	return "COALESCE(NULL /*!80014 , (SELECT SUM(CRC32(CONCAT(JSON_TYPE(_pelorus_v), _pelorus_v, " +
		value.String(c.Name) + ")))" + jsonValuesSQL(value.Ident(c.Name)) + " WHERE JSON_TYPE(_pelorus_v) IN (" +
		packed.TypedJSONNames + ")) */)"
}

// WithoutJSONTypes returns a copy of t for comparison with a server that cannot store or list the
// types of JSON values. Its digests cover only the text of a document.
func (t *Table) WithoutJSONTypes() *Table {
	out := *t
	out.Columns = slices.Clone(t.Columns)
	for i := range out.Columns {
		out.Columns[i].ignoreJSONTypes = true
	}
	return &out
}

// WithJSONStringCounts returns a copy of t for comparison between MySQL servers of which one cannot
// list the types of JSON values. Its digests tell a value such as a DATE from the string that a
// copy from that server makes of it.
func (t *Table) WithJSONStringCounts() *Table {
	out := *t
	out.Columns = slices.Clone(t.Columns)
	for i := range out.Columns {
		out.Columns[i].countJSONStrings = out.Columns[i].class == classJSON
	}
	return &out
}

// jsonStringCountSQL returns an expression for the number of strings in a document. JSON_SEARCH
// skips the typed values that are only printed as strings.
func jsonStringCountSQL(document string) string {
	return "COALESCE(JSON_LENGTH(JSON_SEARCH(" + document + ", 'all', _utf8mb4 '%')), 0)"
}

// HasTypedStringsSQL returns a condition that a MySQL document has a temporal or binary value,
// which its text shows as a string. It needs no JSON_TABLE.
func HasTypedStringsSQL(document string) string {
	return jsonStringCountSQL(document) + " <> " + jsonStringCountSQL("CAST(CONCAT("+document+") AS JSON)")
}

// JSONText returns the text of a JSON value in the result of SelectRangeSQL or SelectKeysSQL.
func JSONText(v []byte) []byte {
	_, text := splitTypedJSON(v)
	return text
}

func splitTypedJSON(v []byte) (digits, text []byte) {
	rest, typed := bytes.CutPrefix(v, []byte(typedJSONMark))
	if !typed {
		return nil, v
	}
	digits, text, _ = bytes.Cut(rest, []byte{' '})
	return digits, text
}

// appendJSONLiteral appends a result of selectJSONExpr as a literal. If the types are unknown, it
// keeps those that the text reveals. A diff reports any others.
func appendJSONLiteral(dst, v []byte) []byte {
	digits, text := splitTypedJSON(v)
	if digits != nil {
		if out, ok := packed.AppendTypedJSON(dst, digits, text); ok {
			return out
		}
	}
	return packed.AppendJSONText(dst, text)
}
