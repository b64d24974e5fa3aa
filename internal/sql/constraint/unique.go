package constraint

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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
	unchanged := rowCheck{change: r.change, origin: &origin{}, old: r.old}
	for _, index := range def.Indexes {
		if !r.after.spansShards(r.table, index) {
			continue
		}
		parts := r.keyParts(def, index)
		if len(parts) > 0 && !slices.ContainsFunc(r.old.Indexes, func(o catalog.Index) bool { // o implies index
			return o.Unique && !slices.ContainsFunc(unchanged.keyParts(r.old, o), func(p keyPart) bool {
				return !slices.Contains(parts, p)
			})
		}) {
			r.findDuplicate(index.Name, parts)
		}
	}
}

// keyPart has expressions over the old table for the new value of a part of a key, and for bytes
// that are equal if the values are.
type keyPart struct{ value, weight string }

// keyParts returns nil if the key cannot have duplicates, or is invalid.
func (r *rowCheck) keyParts(def *catalog.Table, index catalog.Index) (parts []keyPart) {
	for _, p := range index.Parts {
		c, v := def.Column(p.Column), p.Expression
		if c == nil && v == "" && r.old.Column(p.Column) != nil {
			continue // the column is dropped
		}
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
			weight = fmt.Sprintf("WEIGHT_STRING(IF(LEFT(%s, 0) = ' ', RTRIM(%[1]s), CONCAT(%[1]s)))", v)
		case c.Kind == value.KindFloat:
			weight = "CAST(" + v + " AS DOUBLE)"
		case c.Base == "timestamp":
			weight = "UNIX_TIMESTAMP(" + v + ")"
		}
		parts = append(parts, keyPart{v, weight})
	}
	return parts
}

// newValue returns an expression over the old table for a column of the new one. It returns "" if
// the column is filled with NULL or with distinct values.
func (r *rowCheck) newValue(c *catalog.Column) string {
	old, v := r.old.Column(r.origin.column(c.Name)), "("+c.Generated+")"
	switch {
	case c.Generated != "" && (old == nil || old.Generated != c.Generated):
		old = &catalog.Column{}
	case old != nil:
		v = value.Ident(old.Name)
	default:
		t := tokenize([]byte(c.Default), r.before.Mode)
		t.accept("DEFAULT")
		if c.AutoIncrement || varies(c.Default, r.before.Mode) || t.is("NULL") ||
			t.empty() && c.Nullable {
			return ""
		}
		if t.is("(") {
			return "(" + t.group().text() + ")"
		}
		return "''" // the same constant in all rows
	}
	if c.Kind == value.KindString && c.Collation != old.Collation {
		// A draft uses this suffix for any default collation.
		v = "CONVERT(" + v + " USING " + c.Charset + ")"
		if c.Charset == "utf8mb4" ||
			!strings.HasSuffix(c.Collation, "_general_ci") {
			v = "(" + v + " COLLATE " + c.Collation + ")"
		}
	}
	exactNumber := func(k value.Kind) bool {
		return k == value.KindInt || k == value.KindUint || k == value.KindDecimal
	}
	switch {
	case (c.Kind == value.KindString || c.Kind == value.KindBytes) && c.Length > 0 && c.Length < old.Length &&
		r.before.Session.Lenient:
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
	var values, weights []string
	for _, p := range parts {
		values, weights = append(values, "CONVERT("+p.value+" USING utf8mb4)"),
			append(weights, "SHA2("+p.weight+", 256)")
	}
	digest := "SHA2(CONCAT(" + strings.Join(weights, ", ") + "), 256)" // NULL if a part is
	total, counts := 0, r.rows("COUNT(*)", "TRUE", 1)
	for _, rows := range counts {
		n, _ := strconv.Atoi(cmp.Or(rows...))
		total += n
	}
	if len(counts) < 2 {
		return
	}
	passes := (total + passRows - 1) / passRows
	if passes > maxPasses {
		r.err = errcode.New(errcode.Unsupported, fmt.Sprintf("checking unique key %s on %d rows", name, total),
			"check the values yourself, and run the statement on each shard with USE `KEYSPACE:SHARD`")
	}
	if !r.before.Mode.MariaDB {
		name = r.table.Name + "." + name
	}
	for pass := 0; pass < passes && r.err == nil; pass++ {
		for _, suspect := range r.repeatedDigests(digest, pass, passes) {
			seen := map[string]bool{}
			for _, rows := range r.rows(fmt.Sprintf("CONCAT(%s, ' ', HEX(LEFT(CONCAT_WS('-', %s), 64)))",
				digest, strings.Join(values, ", ")),
				fmt.Sprintf("%s LIKE '%s%%'", digest, suspect), SampleRows) {
				for _, row := range rows {
					full, text, _ := strings.Cut(row, " ")
					entry, _ := hex.DecodeString(text)
					if seen[full] {
						r.err = errcode.New(errcode.CrossShardDuplicate, string(entry), name)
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
	shards, r.err = r.query(r.table.Keyspace.Name,
		fmt.Sprintf("%s GROUP_CONCAT(d) FROM (SELECT CAST(LEFT(%s, %d) AS BINARY) AS d FROM %s "+
			"HAVING CRC32(d) %% %d = %d LIMIT %d) AS digests GROUP BY LEFT(d, 2) LIMIT %d",
			verb, digest, digestChars, value.Ident(r.old.Name), passes, pass, 2*passRows, SampleRows))
	count := map[string]int{}
	for _, rows := range shards {
		for d := range strings.SplitSeq(strings.Join(rows, ","), ",") {
			count[d]++
			if count[d] == 2 && len(d) == digestChars {
				repeated = append(repeated, d)
			}
		}
	}
	slices.Sort(repeated)
	return repeated
}
