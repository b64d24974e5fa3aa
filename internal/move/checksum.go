package move

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Fold is the method by which the server reduces the hexadecimal hash of a row to 64 bits.
type Fold uint8

// Fold methods. Converting hex digits to a number costs the server as much as reading the row.
// FoldBytes and FoldCRC avoid the conversion.
const (
	// FoldNumber converts the first 16 digits to a number. All servers support it.
	FoldNumber Fold = iota
	// FoldBytes gives the same result as FoldNumber. It requires flavor.BitwiseBytes.
	FoldBytes
	// FoldCRC combines the CRC-32 and CRC-32C of all digits, which gives a different result. It
	// requires flavor.CRC32C.
	FoldCRC
)

// ChecksumSQL returns a query for the row count and an order-independent checksum of a range. The
// result is one row with both as decimal numbers, followed by the result of check, if any.
// Checksums combine by XOR, so tables that are sharded differently can be compared. A table without
// a key can contain duplicate rows, so its row digests are added instead.
func (t *Table) ChecksumSQL(r Range, fold Fold, check KeyRangeCheck) string {
	digest := t.digestExpr()
	if fold == FoldCRC {
		// The user variable avoids hashing twice. Servers do not guarantee that it is set before it
		// is read. If it were not, either equal chunks would appear different and be compared row
		// by row, or only the first 32 bits would be effective.
		digest = "CRC32(@row_hash := " + t.hashExpr() + ") << 32 | CRC32C(@row_hash)"
	}
	total := "BIT_XOR(" + digest + ")"
	switch {
	case !t.HasKey():
		total = "SUM(" + digest + ")"
	case fold == FoldBytes:
		total = leading64BitsExpr("HEX(BIT_XOR(UNHEX(" + t.hashExpr() + ")))")
	}
	columns := "COUNT(*), COALESCE(" + total + ", 0)"
	if check.column != "" {
		columns += ", " + check.column
	}
	return "SELECT " + columns + t.from() + t.where(r)
}

// RowDigestsSQL returns a query for the key (see KeyOf) and the digest of each row in a range.
func (t *Table) RowDigestsSQL(r Range) string {
	return "SELECT " + t.keySelect() + ", " + t.digestExpr() + t.from() + t.where(r)
}

// RowDigestsAtSQL is like RowDigestsSQL for the given keys. At least one key is required.
func (t *Table) RowDigestsAtSQL(at ...Key) string { return t.RowDigestsSQL(Range{}) + t.whereKeys(at) }

// WithoutFractions returns a copy of t for comparison with a server that prints the JSON number 1.0
// as 1. Its digests omit every ".0" before a comma, a closing bracket or the end of the document.
// This includes JSON strings, which such a server cannot treat separately.
func (t *Table) WithoutFractions() *Table {
	out := *t
	out.Columns = slices.Clone(t.Columns)
	for i := range out.Columns {
		out.Columns[i].stripFractions = out.Columns[i].class == classJSON
	}
	return &out
}

// digestExpr returns an expression for the 64-bit digest of a row.
func (t *Table) digestExpr() string { return leading64BitsExpr(t.hashExpr()) }

// leading64BitsExpr returns an expression that converts the first 16 digits of hex to a number.
func leading64BitsExpr(hex string) string {
	return "CAST(CONV(LEFT(" + hex + ", 16), 16, 10) AS UNSIGNED)"
}

// hashExpr returns an expression for the hexadecimal SHA-256 of a row. All servers have SHA2 (MySQL
// 9.6 removed MD5), and it is cheaper than two CRC-32 passes over the row. Generated columns are
// omitted, because each server computes them.
func (t *Table) hashExpr() string {
	var values, lengths, nullFlags []string
	// Casting to binary copies each value, so do it only if character sets are mixed.
	allUTF8 := !slices.ContainsFunc(t.Columns, func(c Column) bool { return c.Charset != "" && c.Charset != "utf8mb4" })
	separator := "x'1F'"
	if allUTF8 {
		separator = "_utf8mb4 " + separator
	}
	for i := range t.Columns {
		c := &t.Columns[i]
		if c.IsGenerated() {
			continue
		}
		if c.Nullable {
			nullFlags = append(nullFlags, "ISNULL("+value.Ident(c.Name)+")")
		}
		// A large value is replaced by its hash, which has a fixed length.
		isString := c.class == classText || c.class == classBinary || c.memberCount() > 0
		if isString && !c.isLOB() {
			lengths = append(lengths, "LENGTH("+value.Ident(c.Name)+")")
		}
		values = append(values, c.comparableExpr(allUTF8))
		if c.class == classJSON && !c.ignoreJSONTypes {
			values = append(values, c.jsonTypesExpr())
		}
		if c.countJSONStrings {
			values = append(values, jsonStringCountSQL(value.Ident(c.Name)))
		}
		if c.memberCount() > 0 && strings.Contains(c.SQL, "''") { // an empty member name looks like no member
			values = append(values, "CAST("+value.Ident(c.Name)+" AS UNSIGNED)")
		}
	}
	// Strings can contain the separator, so include their lengths. One length is implied by the
	// others.
	values = append(values, lengths[min(1, len(lengths)):]...)
	// CONCAT_WS skips NULLs, so record which columns are NULL.
	if len(nullFlags) > 0 {
		values = append(values, "CONCAT("+strings.Join(nullFlags, ", ")+")")
	}
	return "SHA2(CONCAT_WS(" + separator + ", " + strings.Join(values, ", ") + "), 256)"
}

// comparableExpr returns an expression that is equal only for equal values (but see
// WithoutFractions). allUTF8 means that all strings use the session's character set.
func (c *Column) comparableExpr(allUTF8 bool) string {
	if c.isLOB() {
		return "SHA2(" + c.stringExpr(allUTF8) + ", 256)"
	}
	return c.stringExpr(allUTF8)
}

// stringExpr returns the column in a form that string functions accept.
func (c *Column) stringExpr(allUTF8 bool) string {
	name := value.Ident(c.Name)
	switch {
	case c.stripFractions:
		return "REPLACE(REPLACE(REPLACE(CONCAT(" + name + ", ','), '.0,', ','), '.0]', ']'), '.0}', '}')"
	case c.class == classSpatial:
		return "HEX(" + name + ")"
	case c.Base == "float": // FLOAT prints only six digits; + 0 would turn -0 into 0
		return "(" + name + " * 1e0)"
	case c.Base == "bit":
		return "(" + name + " + 0)"
	case c.Charset != "" && !allUTF8: // avoid an illegal mix of collations
		return "CAST(" + name + " AS BINARY)"
	}
	return name
}

func itoa(n int) string { return strconv.Itoa(n) }
