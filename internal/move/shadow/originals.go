package shadow

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
)

// This file keeps the values that the target has from the time when it served.
//
// Many conversions give one result for several values: the strings '00742' and '742' both become
// the number 742. Converting that result back would overwrite the original. So the stream first
// converts the target's value to the source's type, as the cutover did. If the result equals the
// source's value, no client has changed the column since, and the target keeps its value. The test
// is made for each column, because a write to one column copies the whole row again.

// isLossless reports whether the pair is known to give each value back unchanged if it is converted
// and then converted back. It assumes that no guard holds for the value.
func (p pair) isLossless() bool {
	from, to := p.from, p.to
	eitherPads := from.is("binary") || to.is("binary")
	bothUnpaddedBytes := from.isBytes() && to.isBytes() && !eitherPads
	onlyPrecisionDiffers := from.Base == to.Base && from.is("datetime", "timestamp", "time")
	switch {
	case from.isText() && to.isText():
		return !p.mayMergeCharacters()
	case from.isExactNumber() && to.isExactNumber():
		return true
	}
	return from.sameType(to) || bothUnpaddedBytes || onlyPrecisionDiffers
}

// mayMergeCharacters reports whether two characters of one column's character set may become the
// same character in the other's. For example, cp932 has two codes for U+2252.
func (p pair) mayMergeCharacters() bool {
	oneCodePerCharacter := []string{"latin1", "utf8", "utf8mb3", "utf8mb4", "utf16", "utf16le", "utf32"}
	bothKnown := slices.Contains(oneCodePerCharacter, p.from.Charset) &&
		slices.Contains(oneCodePerCharacter, p.to.Charset)
	return p.from.Charset != p.to.Charset && !bothKnown
}

// keyGuards returns the conditions for the source rows whose key would not be the same after a
// conversion and its opposite. After the swap, the stream could not find such a row in the previous
// table, and would add it a second time.
func (p *plan) keyGuards() (out []guard) {
	for _, k := range p.key {
		if !k.from.isText() || !k.mayMergeCharacters() {
			continue
		}
		v := k.from.in(sourceAlias)
		out = append(out, guard{
			pair:      k,
			condition: "NOT (" + k.from.equal(v, "CONVERT("+v+" USING "+k.to.Charset+")") + ")",
			cause:     "column " + k.from.Name + " has a character that " + k.to.Charset + " cannot give back",
		})
	}
	return out
}

// stashedColumns returns the target's columns whose values are saved while a row is replaced.
func (p *plan) stashedColumns() []*column {
	columns := slices.Clone(p.unmapped)
	for _, x := range p.lossy {
		columns = append(columns, x.to)
	}
	return columns
}

func sourceColumns(pairs []pair) (columns []*column) {
	for _, x := range pairs {
		columns = append(columns, x.from)
	}
	return columns
}

// createKeptSQL returns the statements that create the temporary tables for the values to keep.
func (p *plan) createKeptSQL() (statements []string) {
	if p.keep {
		statements = append(statements, p.createTemporarySQL(stashTable, "t", p.stashedColumns()))
	}
	if len(p.lossy) == 0 {
		return statements
	}
	return append(statements, p.createTemporarySQL(atSwapTable, sourceAlias, sourceColumns(p.lossy)),
		"CREATE TEMPORARY TABLE "+p.temporary(snapshotTable)+" ENGINE = InnoDB SELECT "+p.copiedFromSource()+
			" FROM "+aliased(p.source, sourceAlias)+" LIMIT 0")
}

func (p *plan) copiedFromSource() string {
	return join(p.copied, ", ", func(_ int, x pair) string { return x.from.in(sourceAlias) })
}

// fillAtSwapSQL returns the statement that converts the target's values of p.lossy to the source's
// types, for the source rows that satisfy a condition.
func (p *plan) fillAtSwapSQL(condition string) string {
	return p.fillTemporary("INSERT IGNORE", atSwapTable, sourceColumns(p.lossy)) +
		join(p.lossy, ", ", func(_ int, x pair) string { return pair{from: x.to, to: x.from}.value("t") }) +
		p.fromSource() + " STRAIGHT_JOIN " + p.aliasedTarget() + " ON " + p.findTarget(sourceRef) +
		" WHERE " + condition
}

// isUnchanged returns the condition that the source still has the value which a conversion of the
// target's value gives. targetAlias is that of the table with the target's value. The statement
// must have a left join with atSwapTable under the alias b.
func (x pair) isUnchanged(targetAlias string) string {
	// If the source's column is NOT NULL, INSERT IGNORE has turned a NULL into another value.
	return "(b." + keyAlias(0) + " IS NOT NULL AND " + x.to.in(targetAlias) + " IS NOT NULL AND " +
		x.from.equal(x.from.in(sourceAlias), x.from.in("b")) + ")"
}

// convertChangedSQL returns the statements that must precede insertSQL for rows that were stashed.
// They read the selected source rows into snapshotTable, and replace each stashed value of p.lossy
// that a client has changed by the conversion of the new value.
//
// One INSERT ... SELECT cannot choose between the two values, because IF() would first convert both
// to a common type. The snapshot gives the several statements one version of each row. Values of
// different versions could violate a constraint that the row has never violated.
func (p *plan) convertChangedSQL(condition string) []string {
	if len(p.lossy) == 0 {
		return nil
	}
	snapshot := p.temporary(snapshotTable)
	statements := []string{
		"DELETE FROM " + snapshot,
		// IGNORE admits a zero date, whatever the sql_mode. The types are equal, so no value
		// changes.
		"INSERT IGNORE INTO " + snapshot + " SELECT " + p.copiedFromSource() + p.fromSource() + " WHERE " + condition,
	}
	for _, x := range p.lossy {
		assignments := []string{x.to.in("z") + " = " + x.value(sourceAlias)}
		// The stash has inherited ON UPDATE CURRENT_TIMESTAMP, which only an assignment suppresses.
		for _, c := range p.stashedColumns() {
			if c.OnUpdate != "" && c != x.to {
				assignments = append(assignments, c.in("z")+" = "+c.in("z"))
			}
		}
		isChanged := "NOT " + x.isUnchanged("z")
		guards := slices.DeleteFunc(p.rowGuards(), func(g guard) bool { return g.pair != x })
		for i := range guards {
			guards[i].condition = "(" + isChanged + " AND " + guards[i].condition + ")"
		}
		statements = append(statements, "UPDATE "+snapshot+" s STRAIGHT_JOIN "+p.joinTemporary(stashTable, "z")+
			" LEFT JOIN "+p.joinTemporary(atSwapTable, "b")+" SET "+strings.Join(assignments, ", ")+
			" WHERE "+isChanged+failIfAny(guards))
	}
	return statements
}

// insertAgain copies the source rows that have one of the keys and satisfy the condition copied.
// removeSQL must have removed them from the target in the same transaction.
func (s *stream) insertAgain(ctx context.Context, keys []move.Key, copied string) error {
	condition := s.plan.inSource(keys) + " AND " + copied
	return s.conn.ExecAll(ctx, append(s.plan.convertChangedSQL(condition), s.plan.insertSQL(condition, s.plan.keep))...)
}

// stashSQL returns the statements that save the target's values for the given keys. A row that the
// target lacks gets the columns' defaults.
func (p *plan) stashSQL(keys []move.Key) []string {
	if !p.keep {
		return nil
	}
	columns := p.stashedColumns()
	statements := []string{
		p.fillTemporary("INSERT IGNORE", stashTable, columns) +
			join(columns, ", ", func(_ int, c *column) string { return c.in("t") }) + p.fromSource() +
			" STRAIGHT_JOIN " + p.aliasedTarget() + " ON " + p.findTarget(sourceRef) + " WHERE " + p.inSource(keys),
		p.addDefaultsSQL(stashTable, keys),
	}
	if len(p.lossy) > 0 {
		statements = append(statements, p.fillAtSwapSQL(p.inSource(keys)))
	}
	return statements
}

// addDefaultsSQL returns the statement that gives a temporary table a row of defaults for each key
// that it lacks.
func (p *plan) addDefaultsSQL(table string, keys []move.Key) string {
	// MariaDB has given the table the CHECK constraints of its columns, such as that of JSON.
	// IGNORE would skip a row whose defaults violate one, and the row would then never reach the
	// target.
	return p.withoutChecks("INSERT IGNORE INTO " + p.temporary(table) + " (" + p.keyAliases() + ") VALUES " +
		join(keys, ", ", func(_ int, k move.Key) string { return "(" + k.String() + ")" }))
}

// withoutChecks returns a statement on temporary tables that ignores their CHECK constraints.
func (p *plan) withoutChecks(sql string) string {
	if p.mariaDB {
		return "SET STATEMENT check_constraint_checks = 0 FOR " + sql
	}
	return sql
}
