package constraint

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The search for duplicates compares digests of the key values in memory. It divides a large table
// into passes by digest, and each pass scans the table.
const (
	digestChars = 16
	passRows    = 500_000
	maxPasses   = 100
)

// uniqueKeys checks the existing rows against the unique keys that DDL adds or makes stricter.
func (r *rowCheck) uniqueKeys(def *catalog.Table) {
	if r.table.Primary() == nil || r.table.ShardLocal(vschema.UniqueKeys) {
		return
	}
	unchanged := rowCheck{change: r.change, origin: &ddl.Origin{}, old: r.old, database: r.database}
	for _, index := range def.Indexes {
		if r.after.Scope(r.table, index) == LocalKey {
			continue
		}
		parts := r.keyParts(def, index)
		// An old unique key on some of the same values already keeps the rows apart.
		implies := func(old catalog.Index) bool {
			isExtra := func(p keyPart) bool { return !slices.Contains(parts, p) }
			return old.Unique && !slices.ContainsFunc(unchanged.keyParts(r.old, old), isExtra)
		}
		if len(parts) > 0 && !slices.ContainsFunc(r.old.Indexes, implies) {
			r.findDuplicate(index.Name, parts)
		}
	}
}

// KeyDigest returns an expression over a table for 64 hexadecimal digits, which are equal for rows
// with equal values in an index. It is NULL if a part of the index is.
func KeyDigest(def *catalog.Table, index catalog.Index) string {
	r := rowCheck{change: new(change), origin: &ddl.Origin{}, old: def}
	return digestOf(r.keyParts(def, index))
}

func digestOf(parts []keyPart) string {
	var weights []string
	for _, p := range parts {
		weights = append(weights, "SHA2("+p.weight+", 256)")
	}
	return "SHA2(CONCAT(" + strings.Join(weights, ", ") + "), 256)"
}

// keyPart has expressions over the old table for the new value of a part of a key, and for bytes
// that are equal if the values are.
type keyPart struct{ value, weight string }

// keyParts returns nil if the key cannot have duplicates, or is invalid.
func (r *rowCheck) keyParts(def *catalog.Table, index catalog.Index) (parts []keyPart) {
	for _, p := range index.Parts {
		c, v := def.Column(p.Column), p.Expression
		if c != nil {
			v = r.newValue(c)
		}
		if v == "" {
			return nil
		}
		if p.Prefix > 0 {
			v = fmt.Sprintf("LEFT(%s, %d)", v, p.Prefix)
		}
		weight := "CAST(" + v + " AS BINARY)"
		switch {
		case c == nil || c.Kind == value.KindString:
			// The empty string equals a space only in a collation that ignores trailing spaces.
			weight = fmt.Sprintf("WEIGHT_STRING(IF(LEFT(%s, 0) = ' ', RTRIM(%[1]s), CONCAT(%[1]s)))", v)
		case c.Kind == value.KindFloat:
			weight = "CAST(" + v + " AS DOUBLE)"
		case c.Base == "timestamp": // its text is ambiguous when clocks go back
			weight = "UNIX_TIMESTAMP(" + v + ")"
		}
		parts = append(parts, keyPart{v, weight})
	}
	return parts
}

// newValue returns an expression over the old table for a column of the new one. It returns "" if
// the column is filled with NULL or with distinct values.
func (r *rowCheck) newValue(c *catalog.Column) string {
	old := r.old.Column(r.origin.Column(c.Name))
	v := "(" + c.Generated + ")"
	renumbered := old != nil && c.AutoIncrement && !old.AutoIncrement
	switch {
	case c.Generated != "" && (old == nil || old.Generated != c.Generated):
		old = &catalog.Column{}
	case renumbered && r.before.NumbersRows:
		v = "NULLIF(" + value.Ident(old.Name) + ", 0)" // each 0 gets a value of its own
	case old != nil:
		v = value.Ident(old.Name)
	default:
		isDistinct := c.AutoIncrement || varies(c.Default, r.before.Mode)
		isNull := c.Default == "" && c.Nullable
		if isDistinct || isNull {
			return ""
		}
		if parse.Lexemes([]byte(c.Default), r.before.Mode).Is("(") { // it may use other columns
			return c.Default
		}
		return "''" // the same constant in all rows
	}
	if c.Kind == value.KindString && c.Collation != old.Collation {
		v = "CONVERT(" + v + " USING " + c.Charset + ")"
		// A draft uses this suffix for any default collation, which CONVERT has already applied.
		if c.Charset == "utf8mb4" || !strings.HasSuffix(c.Collation, "_general_ci") {
			v = "(" + v + " COLLATE " + c.Collation + ")"
		}
	}
	exactNumber := func(k value.Kind) bool {
		return k == value.KindInt || k == value.KindUint || k == value.KindDecimal
	}
	isString := c.Kind == value.KindString || c.Kind == value.KindBytes
	isShortened := c.Length > 0 && c.Length < old.Length
	// Truncation and rounding can make different values equal.
	switch {
	case isString && isShortened && r.before.Session.Lenient: // a strict server fails instead
		return fmt.Sprintf("LEFT(%s, %d)", v, c.Length)
	case exactNumber(c.Kind) && (!exactNumber(old.Kind) || c.Scale < old.Scale):
		return fmt.Sprintf("CAST(%s AS DECIMAL(65, %d))", v, c.Scale)
	case c.Kind == value.KindDateTime && (c.Kind != old.Kind || c.Scale < old.Scale):
		return fmt.Sprintf("CAST(%s AS DATETIME(%d))", v, c.Scale)
	case (c.Kind == value.KindDate || c.Kind == value.KindFloat) && c.Kind != old.Kind:
		return "CAST(" + v + " AS " + c.Base + ")"
	}
	return v
}

func (r *rowCheck) findDuplicate(name string, parts []keyPart) {
	var values []string
	for _, p := range parts {
		values = append(values, "CONVERT("+p.value+" USING utf8mb4)")
	}
	digest := digestOf(parts)
	counts := r.rows("COUNT(*)", "TRUE", 1)
	total := 0
	for _, rows := range counts {
		n, _ := strconv.Atoi(cmp.Or(rows...))
		total += n
	}
	if len(counts) < 2 { // a single server finds its own duplicates
		return
	}
	passes := (total + passRows - 1) / passRows
	if passes > maxPasses {
		r.err = errcode.New(errcode.Unsupported, fmt.Sprintf("checking unique key %s on %d rows", name, total),
			"check the values yourself, and run the statement on each shard with USE `KEYSPACE:SHARD`")
	}
	if !r.before.Mode.MariaDB { // as in MySQL's own error 1062
		name = r.table.Name + "." + name
	}
	for pass := 0; pass < passes && r.err == nil; pass++ {
		for _, suspect := range r.repeatedDigests(digest, pass, passes) {
			// Shortened digests can collide, so compare the full ones.
			seen := map[string]bool{}
			for _, rows := range r.rows(fmt.Sprintf("CONCAT(%s, ' ', HEX(LEFT(CONCAT_WS('-', %s), 64)))",
				digest, strings.Join(values, ", ")),
				fmt.Sprintf("%s LIKE '%s%%'", digest, suspect), SampleRows) {
				for _, row := range rows {
					full, text, _ := strings.Cut(row, " ")
					entry, _ := hex.DecodeString(text)
					if seen[full] {
						r.err = errcode.New(errcode.CrossShardDuplicate, rowdata.Of(string(entry)), name)
						return
					}
					seen[full] = true
				}
			}
		}
	}
}

// repeatedDigests returns the shortened digests that several rows of one pass have.
func (r *rowCheck) repeatedDigests(digest string, pass, passes int) (repeated []string) {
	const setting = "group_concat_max_len = 1048576"
	verb := "SELECT /*+ SET_VAR(" + setting + ") */"
	if r.before.Mode.MariaDB {
		verb = "SET STATEMENT " + setting + " FOR SELECT"
	}
	var shards map[string][]string
	// LIMIT makes the server compute each digest only once. A group is cut off only if it has
	// duplicates.
	shards, r.err = r.query(r.database,
		fmt.Sprintf("%s GROUP_CONCAT(d) FROM (SELECT CAST(LEFT(%s, %d) AS BINARY) AS d FROM %s "+
			"HAVING CRC32(d) %% %d = %d LIMIT %d) AS digests GROUP BY LEFT(d, 2) LIMIT %d",
			verb, digest, digestChars, value.Ident(r.old.Name), passes, pass, 2*passRows, SampleRows))
	count := map[string]int{}
	for _, rows := range shards {
		for d := range strings.SplitSeq(strings.Join(rows, ","), ",") {
			count[d]++
			// The digest becomes a part of a query for all shards.
			isDigest := len(d) == digestChars && value.Word(d) == d
			if count[d] == 2 && isDigest {
				repeated = append(repeated, d)
			}
		}
	}
	slices.Sort(repeated)
	return repeated
}
