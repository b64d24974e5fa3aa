package move

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Fold is how a server makes 64 bits of the hexadecimal digits of a row's hash.
type Fold uint8

// The folds. Servers turn digits into a number with as much work as it takes them to read the row; the others are ways around that.
const (
	// FoldNumber takes the first 16 digits for a number, which every server can.
	FoldNumber Fold = iota
	// FoldBytes comes to the same result. It needs flavor.BitwiseBytes.
	FoldBytes
	// FoldCRC takes the CRC-32 and the CRC-32C of all digits, which is another result. It needs flavor.CRC32C.
	FoldCRC
)

// Sum counts the rows of a range and adds up the digests of what is in them, in any order: one row of both, as decimal numbers, and then the answer to the rider, if that is one. Digests of parts add
// up too, by exclusive or, so that tables which are cut differently can be compared. Without a key the same row may be there twice, so they are added up as numbers.
func (t *Table) Sum(r Range, fold Fold, rider Rider) string {
	digest := t.digest()
	if fold == FoldCRC {
		// The variable spares a second hash. Servers don't promise to set it before they read it. One that did not would find equal rows different, which are then compared one by one, or
		// have the first 32 bits only.
		digest = "CRC32(@row_hash := " + t.hash() + ") << 32 | CRC32C(@row_hash)"
	}
	total := "BIT_XOR(" + digest + ")"
	switch {
	case !t.Walkable():
		total = "SUM(" + digest + ")"
	case fold == FoldBytes:
		total = leading("HEX(BIT_XOR(UNHEX(" + t.hash() + ")))")
	}
	columns := "COUNT(*), COALESCE(" + total + ", 0)"
	if rider.column != "" {
		columns += ", " + rider.column
	}
	return "SELECT " + columns + t.from() + t.where(r)
}

// Rows reads, of each row of a range, what PlaceOf takes, and the digest.
func (t *Table) Rows(r Range) string {
	return "SELECT " + t.keySelect() + ", " + t.digest() + t.from() + t.where(r)
}

// RowsAt is Rows for the rows at some places, at least one.
func (t *Table) RowsAt(at ...Place) string { return t.Rows(Range{}) + t.whereAt(at) }

// WithoutFractions returns the table for a comparison with a server that writes the number 1.0 of a JSON document as 1: digests leave out each .0
// that stands before a comma, a closing bracket or the end, in the document's strings too, which such a server can't tell from the rest.
func (t *Table) WithoutFractions() *Table {
	out := *t
	out.Columns = slices.Clone(t.Columns)
	for i := range out.Columns {
		out.Columns[i].whole = out.Columns[i].class() == document
	}
	return &out
}

// digest is a number of 64 bits that says what is in a row.
func (t *Table) digest() string { return leading(t.hash()) }

// leading is the number that the first 16 of some hexadecimal digits are.
func leading(hex string) string { return "CAST(CONV(LEFT(" + hex + ", 16), 16, 10) AS UNSIGNED)" }

// hash is the SHA-2 of a row, in hexadecimal digits, which every server has (MySQL has had no MD5 since 9.6), and costs
// less than two CRC-32 of the same row. Generated columns are left out: each server computes them.
func (t *Table) hash() string {
	var values, lengths, missing []string
	// Bytes cost a copy of each value, which is needed only where texts are in several character sets.
	alike := !slices.ContainsFunc(t.Columns, func(c Column) bool { return c.Charset != "" && c.Charset != "utf8mb4" })
	separator := "x'1F'"
	if alike {
		separator = "_utf8mb4 " + separator
	}
	for i := range t.Columns {
		c := &t.Columns[i]
		if c.Generated {
			continue
		}
		if c.Nullable {
			missing = append(missing, "ISNULL("+value.Ident(c.Name)+")")
		}
		if !c.long() && (c.class() == text || c.class() == octets || c.members() > 0) {
			lengths = append(lengths, "LENGTH("+value.Ident(c.Name)+")")
		}
		values = append(values, c.comparable(alike))
		if c.members() > 0 && strings.Contains(c.Type, "''") { // a member without a name looks like none
			values = append(values, "CAST("+value.Ident(c.Name)+" AS UNSIGNED)")
		}
	}
	// Strings may have the separator in them. The length of one of them follows from those of the others.
	values = append(values, lengths[min(1, len(lengths)):]...)
	// Without these a NULL could not be told from a column less: CONCAT_WS leaves it out.
	if len(missing) > 0 {
		values = append(values, "CONCAT("+strings.Join(missing, ", ")+")")
	}
	return "SHA2(CONCAT_WS(" + separator + ", " + strings.Join(values, ", ") + "), 256)"
}

// comparable is an expression that is equal for equal values only, but see WithoutFractions. alike says that all texts are in the character set of the session.
func (c *Column) comparable(alike bool) string {
	if c.long() {
		return "SHA2(" + c.plain(alike) + ", 256)"
	}
	return c.plain(alike)
}

// plain is the column as something that text functions take.
func (c *Column) plain(alike bool) string {
	name := value.Ident(c.Name)
	switch {
	case c.whole:
		return "REPLACE(REPLACE(REPLACE(CONCAT(" + name + ", ','), '.0,', ','), '.0]', ']'), '.0}', '}')"
	case c.class() == shape:
		return "HEX(" + name + ")"
	case c.base() == "float": // as text it has six digits; + 0 would make 0 of -0
		return "(" + name + " * 1e0)"
	case c.base() == "bit":
		return "(" + name + " + 0)"
	case c.Charset != "" && !alike: // strings of different character sets or collations can't be put together; bytes can
		return "CAST(" + name + " AS BINARY)"
	}
	return name
}

func itoa(n int) string { return strconv.Itoa(n) }
