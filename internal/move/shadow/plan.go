package shadow

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// sourceAlias is the name of the source table in the statements of a plan.
const sourceAlias = "s"

// plan builds the statements that copy rows from the serving table to a helper table. In them, the
// source has the alias s. The target has the alias t where the statement allows one.
type plan struct {
	source, target *table
	// scan reads the source by the key that identifies rows in both tables, and scanTarget reads
	// the target by its own key. They and the next two groups of fields are set by follow.
	scan, scanTarget *move.Table
	// key holds the key's columns. sourceIndex and targetIndex find a row by them.
	key                      []pair
	sourceIndex, targetIndex string
	// links and selfLinks hold the keys to follow, to other tables and to the table itself.
	links, selfLinks []link

	// mapped holds all pairs of columns, and copied those whose target column is not generated.
	mapped, copied []pair
	// unmapped lists the other stored columns of the target. If keep is true, they hold values from
	// the time when the target served, which a new copy of the row must preserve.
	unmapped []*column
	// clocked holds those of them that get their values from clockTable, which createClockSQL
	// creates.
	clocked        []*column
	createClockSQL string
	// rounded holds the copied pairs whose values a plain change rounds or trims.
	rounded []pair
	// lossy holds the copied pairs for which the target may have a value of its own that no
	// conversion gives back. It is empty unless keep is true. See originals.go.
	lossy []pair
	keep  bool
	// enforced holds the foreign keys of the source. gained holds those of the target's definition
	// against which the rows must be checked.
	enforced, gained []foreignKey
	// renumbered is the pair whose target becomes AUTO_INCREMENT, if there is one. A server
	// replaces its NULL with a new value, and also its 0 unless keepsZero is true.
	renumbered pair
	keepsZero  bool
	// blocking is true if the source does not change during the copy.
	blocking bool
	// plain is true if no stream will run in the other direction.
	plain   bool
	mariaDB bool
}

// mapColumns pairs the columns of the two definitions of a table.
func mapColumns(s *ddl.Alter, before, after *table) (out []*migrationv1.ColumnPair, _ error) {
	for _, c := range before.Columns {
		name := strings.ToLower(c.Name)
		if slices.Contains(s.Dropped, name) {
			continue
		}
		if to, renamed := s.Renamed[name]; renamed {
			name = to
		}
		to := after.column(name)
		if to == nil {
			return nil, ddl.Refuse("column " + c.Name + " disappears although the statement does not drop it")
		}
		out = append(out, &migrationv1.ColumnPair{OldName: new(c.Name), NewName: new(to.Name)})
	}
	return out, nil
}

func loadPlan(ctx context.Context, conn *client.Conn, c Change) (*plan, error) {
	source, err := loadTable(ctx, conn, c.GetDatabase(), c.GetTable())
	if err != nil {
		return nil, err
	}
	target, err := loadTable(ctx, conn, c.GetDatabase(), c.Target())
	if err != nil {
		return nil, err
	}
	p, err := newPlan(c, source, target)
	if err != nil {
		return nil, err
	}
	p.mariaDB = conn.IsMariaDB()
	return p, p.findClocked(ctx, conn, c)
}

// newPlan plans the copy into the definition that does not serve. A stream must also call follow.
func newPlan(c Change, source, target *table) (*plan, error) {
	p := &plan{
		source: source, target: target, blocking: c.GetBlocking(), plain: c.GetPlain(),
		keepsZero: strings.Contains(c.GetSqlMode(), "NO_AUTO_VALUE_ON_ZERO"),
	}
	for _, n := range c.GetColumns() {
		from, to := n.GetOldName(), n.GetNewName()
		if !c.Forward() {
			from, to = to, from
		}
		x := pair{source.column(from), target.column(to)}
		switch {
		case x.from == nil || x.to == nil:
			return nil, fmt.Errorf("%w: column %s is missing", ErrAltered, from)
		case x.to.Generated == "" && !x.isConvertible():
			return nil, ddl.Refuse(fmt.Sprintf("a copy does not convert column %s from %s to %s "+
				"as ALTER TABLE does; convert it to VARCHAR first", from, x.from.Base, x.to.Base))
		case x.to.Generated == "":
			p.copied = append(p.copied, x)
		}
		p.mapped = append(p.mapped, x)
		// A revert restores the values as they are.
		if c.Forward() && x.to.AutoIncrement && !x.from.AutoIncrement {
			p.renumbered = x
		}
	}
	for i := range target.Definition.Columns {
		stored := (*column)(&target.Definition.Columns[i])
		if stored.Generated == "" && !slices.ContainsFunc(p.copied, func(x pair) bool { return x.to == stored }) {
			p.unmapped = append(p.unmapped, stored)
		}
	}
	// In the first generation the target has never served, so it has no values of its own.
	if c.GetGeneration() > 1 {
		p.lossy = slices.DeleteFunc(slices.Clone(p.copied), pair.isLossless)
		p.keep = len(p.unmapped) > 0 || len(p.lossy) > 0
	}
	serving, receiving, err := c.foreignKeys()
	p.enforced = serving
	if !c.GetSkipForeignKeyChecks() {
		p.gained = p.gainedKeys(serving, receiving)
	}
	for _, x := range p.copied {
		if p.plain && x.roundsLikeAlter() && !p.isInKey(x, slices.Concat(serving, receiving)) {
			p.rounded = append(p.rounded, x)
		}
	}
	return p, err
}

// isInKey reports whether a column is part of a unique key or of one of the foreign keys. A stream
// finds rows and parents by such values, so they must be equal in both tables.
func (p *plan) isInKey(x pair, foreignKeys []foreignKey) bool {
	isNamed := func(name string) bool {
		return strings.EqualFold(name, x.from.Name) || strings.EqualFold(name, x.to.Name)
	}
	for _, index := range slices.Concat(p.source.Definition.Indexes, p.target.Definition.Indexes) {
		for _, part := range index.Parts {
			if index.Unique && isNamed(part.Column) {
				return true
			}
		}
	}
	return slices.ContainsFunc(foreignKeys, func(k foreignKey) bool { return slices.ContainsFunc(k.Columns, isNamed) })
}

// follow selects the key and the links by which a stream follows changes. Its errors satisfy
// NeedsBlock.
func (p *plan) follow() error {
	if err := p.findLinks(); err != nil {
		return err
	}
	p.scanTarget = p.target.Table
	for _, x := range p.source.IndexesByName() {
		// The first usable key is taken, but the primary key replaces it, because rows are stored
		// in its order.
		if p.sourceIndex == "" || x.Name == "PRIMARY" {
			p.tryKey(x)
		}
	}
	switch {
	case p.sourceIndex != "" && p.scanTarget.HasKey():
		return nil
	case len(p.selfLinks) > 0:
		return needsBlock("foreign key " + p.selfLinks[0].Name + " must refer to a unique key on NOT NULL columns " +
			"that keep their values")
	}
	return needsBlock("both definitions need a primary key or a unique key on whole NOT NULL " +
		"columns other than FLOAT and DOUBLE, and the columns of one such key must stay indexed " +
		"and keep their values")
}

// tryKey selects a source index as the key if it can identify rows in both tables.
func (p *plan) tryKey(x catalog.Index) {
	scan := p.source.WithKey(x)
	if !scan.Copyable() {
		return
	}
	var key []pair
	var targetColumns []*column
	for _, name := range scan.KeyColumns() {
		k, ok := p.pairOf(name)
		if !ok || !k.keepsKeys() {
			return
		}
		key, targetColumns = append(key, k), append(targetColumns, k.to)
	}
	// A stream knows only the key of a removed row, and must find its children by that.
	if slices.ContainsFunc(p.selfLinks, func(l link) bool { return l.keyPositions(key) == nil }) {
		return
	}
	if index := p.target.indexFor(targetColumns); index != "" {
		p.scan = scan
		p.key = key
		p.sourceIndex = x.Name
		p.targetIndex = index
	}
}

// pairOf returns the pair of a source column, if its values are copied.
func (p *plan) pairOf(name string) (pair, bool) {
	if i := slices.IndexFunc(p.copied, func(x pair) bool { return strings.EqualFold(x.from.Name, name) }); i >= 0 {
		return p.copied[i], true
	}
	return pair{}, false
}

// targetNames returns the target's names for columns of the source, and sourceNames the reverse. A
// name is empty if the other table lacks the column.
func (p *plan) targetNames(names []string) []string {
	return p.otherNames(names, func(x pair) (_, _ *column) { return x.from, x.to })
}

func (p *plan) sourceNames(names []string) []string {
	return p.otherNames(names, func(x pair) (_, _ *column) { return x.to, x.from })
}

func (p *plan) otherNames(names []string, sides func(pair) (given, other *column)) []string {
	out := make([]string, len(names))
	for _, x := range p.mapped {
		given, other := sides(x)
		for i, name := range names {
			if strings.EqualFold(name, given.Name) {
				out[i] = other.Name
			}
		}
	}
	return out
}

// numbered returns the target's AUTO_INCREMENT column if the copy may generate its values, or nil.
func (p *plan) numbered() *column {
	if i := slices.IndexFunc(p.unmapped, func(c *column) bool { return c.AutoIncrement }); i >= 0 {
		return p.unmapped[i]
	}
	return p.renumbered.to
}

// needsNumber returns the condition for the source rows in which p.renumbered gets a new value.
func (p *plan) needsNumber() string { return "(" + p.keptNumber() + " IS NULL)" }

// keptNumber returns the value of p.renumbered, or NULL if the server must generate one.
func (p *plan) keptNumber() string {
	if p.keepsZero {
		return p.renumbered.value(sourceAlias)
	}
	return "NULLIF(" + p.renumbered.value(sourceAlias) + ", 0)"
}

// needsUTC reports whether a key has a TIMESTAMP column. Its literals are in UTC.
func (p *plan) needsUTC() bool {
	if p.scanTarget == nil { // the copy uses no literals
		return false
	}
	return slices.ContainsFunc(p.key, func(k pair) bool { return k.from.is("timestamp") }) ||
		slices.ContainsFunc(p.scanTarget.KeyColumns(),
			func(n string) bool { return p.target.column(n).is("timestamp") })
}

// dependsOnZone reports whether the time zone can affect the stored values.
func (p *plan) dependsOnZone() bool {
	return slices.ContainsFunc(p.copied, func(x pair) bool { return x.from.is("timestamp") != x.to.is("timestamp") }) ||
		slices.ContainsFunc(p.unmapped, func(c *column) bool { return c.isDate() && c.Default != "" }) ||
		len(p.clocked) > 0
}

// sessionSQL returns the statements that initialize a session that copies rows. The submitter's
// rules for dates apply only if dates are converted or added, so old zero dates are no obstacle.
func (p *plan) sessionSQL(c Change) []string {
	modes := []string{"STRICT_ALL_TABLES", "NO_AUTO_VALUE_ON_ZERO"}
	inherited := []string{
		"ERROR_FOR_DIVISION_BY_ZERO", "NO_UNSIGNED_SUBTRACTION", "TIME_TRUNCATE_FRACTIONAL", "TIME_ROUND_FRACTIONAL",
	}
	if slices.ContainsFunc(p.copied, func(x pair) bool { return x.to.isDate() && !x.from.isDate() }) ||
		!p.keep && slices.ContainsFunc(p.unmapped, func(c *column) bool { return c.isDate() && needsFill(c) }) {
		inherited = append(inherited, "NO_ZERO_DATE", "NO_ZERO_IN_DATE", "ALLOW_INVALID_DATES")
	} else {
		modes = append(modes, "ALLOW_INVALID_DATES")
	}
	for flag := range strings.SplitSeq(c.GetSqlMode(), ",") {
		if slices.Contains(inherited, flag) {
			modes = append(modes, flag)
		}
	}
	zone := c.GetTimeZone()
	if p.needsUTC() {
		zone = "+00:00"
	}
	// In READ COMMITTED, INSERT ... SELECT takes no locks on the source.
	return []string{
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
		"SET sql_mode = " + value.String(strings.Join(modes, ",")) + ", time_zone = " + value.String(zone),
	}
}

func needsFill(c *column) bool { return !c.Nullable && c.Default == "" && !c.AutoIncrement }

func join[T any](items []T, separator string, format func(int, T) string) string {
	parts := make([]string, len(items))
	for i, item := range items {
		parts[i] = format(i, item)
	}
	return strings.Join(parts, separator)
}

// aliased returns a table for a FROM clause that forces no index.
func aliased(t *table, alias string) string { return t.String() + " " + alias + move.NoView }

func (p *plan) fromSource() string {
	if p.sourceIndex == "" {
		return " FROM " + aliased(p.source, sourceAlias)
	}
	return " FROM " + p.source.String() + " s FORCE INDEX (" + value.Ident(p.sourceIndex) + ")"
}

func (p *plan) aliasedTarget() string {
	return p.target.String() + " t FORCE INDEX (" + value.Ident(p.targetIndex) + ")"
}

// sourceKey and targetKey return select lists from which p.scan.KeyOf reads a source key.
func (p *plan) sourceKey() string {
	return join(p.key, ", ", func(_ int, k pair) string { return k.from.keyExpr(sourceAlias, k.from) })
}

func (p *plan) targetKey() string {
	return join(p.key, ", ", func(_ int, k pair) string { return k.to.keyExpr("t", k.from) })
}

// maxKeys limits the keys in one statement. The server tests each condition on every row it finds.
const maxKeys = 200

// hasKeys returns the condition for the rows with the given keys. side selects the table.
func (p *plan) hasKeys(alias string, side func(pair) *column, keys []move.Key) string {
	if len(p.key) == 1 && p.key[0].from.isExactNumber() {
		return side(p.key[0]).in(alias) + " IN (" + join(keys, ", ",
			func(_ int, k move.Key) string { return k[0] }) + ")"
	}
	return "(" + join(keys, " OR ", func(n int, key move.Key) string {
		return join(p.key, " AND ", func(i int, k pair) string {
			return side(k).match(alias, k.from, side(k).distinctLiteral(key[i], n))
		})
	}) + ")"
}

func (p *plan) inSource(keys []move.Key) string {
	return p.hasKeys(sourceAlias, func(k pair) *column { return k.from }, keys)
}

func (p *plan) inTarget(alias string, keys []move.Key) string {
	return p.hasKeys(alias, func(k pair) *column { return k.to }, keys)
}

// findTarget and findSource return join conditions that look up the other table's row.
func (p *plan) findTarget(sourceRef func(int, pair) string) string {
	return join(p.key, " AND ", func(i int, k pair) string { return k.to.match("t", k.from, sourceRef(i, k)) })
}

func (p *plan) findSource() string {
	return join(p.key, " AND ", func(_ int, k pair) string { return k.from.match(sourceAlias, k.to, k.to.in("t")) })
}

func sourceRef(_ int, k pair) string { return k.from.in(sourceAlias) }

// rowGuards returns the conditions for the source rows that the copy must reject, because the
// server would store another value without an error.
func (p *plan) rowGuards() (all []guard) {
	// The stream of a revert must find each row again by its key. A plain change has no revert.
	if !p.plain {
		all = p.keyGuards()
	}
	for _, x := range p.copied {
		for _, g := range x.lossGuards(sourceAlias) {
			// ALTER TABLE would change these values in the same way.
			isRounded := g.kind == conversionGuard && slices.Contains(p.rounded, x)
			getsNumber := g.kind == nullGuard && x == p.renumbered
			if !isRounded && !getsNumber {
				all = append(all, g)
			}
		}
		// Only a blocking copy knows a value above those of all other rows.
		if x == p.renumbered && !p.blocking {
			all = append(all, guard{
				pair: x, condition: p.needsNumber(), kind: numberGuard,
				cause: "column " + x.from.Name + " is NULL or 0, and needs a new value",
			})
		}
	}
	return all
}

// failIfAny returns a continuation of a WHERE clause that is true for a row for which no guard
// holds, and raises errno.ValueOutOfRange for any other.
func failIfAny(guards []guard) string {
	if len(guards) == 0 {
		return ""
	}
	// Adding 1 to the largest integer is an error.
	return " AND ~0 + ((" + join(guards, " OR ", func(_ int, g guard) string { return g.condition }) + ") IS TRUE) > 0"
}

// insertSQL returns the statement that copies the source rows that satisfy a condition. It fails
// with errno.ValueOutOfRange if a guard holds. If stashed is true, the values of stashedColumns
// come from the stash, and the statements of convertChangedSQL must have run.
func (p *plan) insertSQL(condition string, stashed bool) string {
	var names, values []string
	for _, x := range p.copied {
		names = append(names, value.Ident(x.to.Name))
		switch {
		case stashed && slices.Contains(p.lossy, x):
			values = append(values, x.to.in("z"))
		case x == p.renumbered:
			values = append(values, p.keptNumber())
		default:
			values = append(values, x.value(sourceAlias))
		}
	}
	for _, c := range p.unmapped {
		switch {
		// The stash has 0 for a row that the target lacks. With NO_AUTO_VALUE_ON_ZERO, only NULL
		// generates a value.
		case stashed && c.AutoIncrement:
			values = append(values, "NULLIF("+c.in("z")+", 0)")
		case stashed:
			values = append(values, c.in("z"))
		case slices.Contains(p.clocked, c):
			values = append(values, c.in("clock"))
		// ALTER TABLE fills such a column, whereas an INSERT that omits it fails in strict mode.
		case needsFill(c):
			values = append(values, c.implicitDefault())
		default:
			continue
		}
		names = append(names, value.Ident(c.Name))
	}
	from := p.fromSource()
	guards := p.rowGuards()
	if stashed && len(p.lossy) > 0 {
		from = " FROM " + p.temporary(snapshotTable) + " s"
		// A value that the target keeps need not be convertible. The others have been checked.
		guards = slices.DeleteFunc(guards, func(g guard) bool { return slices.Contains(p.lossy, g.pair) })
	}
	if len(p.clocked) > 0 {
		// With its key, the server reads the row once, and keeps the order of the source.
		from += " JOIN " + p.temporary(clockTable) + " clock ON clock." + keyAlias(0) + " = 0"
	}
	if stashed {
		from += " STRAIGHT_JOIN " + p.joinTemporary(stashTable, "z")
	}
	return "INSERT INTO " + p.target.String() + " (" + strings.Join(names, ", ") + ") SELECT " +
		strings.Join(values, ", ") + from + " WHERE " + condition + failIfAny(guards)
}

// The temporary tables of a session. All but snapshotTable have the source's key as their first
// columns.
const (
	// stashTable keeps the target's values of stashedColumns while a row is replaced.
	stashTable = "_plr_stash"
	// convertedTable receives the source's values that verification must convert to compare them.
	convertedTable = "_plr_converted"
	// atSwapTable receives the target's values of plan.lossy in the source's types. The source had
	// those values at the swap, or when the row was last copied.
	atSwapTable = "_plr_at_swap"
	// snapshotTable holds the source rows that are being copied again.
	snapshotTable = "_plr_snapshot"
)

func (p *plan) temporary(name string) string {
	return value.Ident(p.target.Database) + "." + value.Ident(name)
}

func keyAlias(i int) string { return "_plr_key_" + strconv.Itoa(i) }

func (p *plan) keyAliases() string {
	return join(p.key, ", ", func(i int, _ pair) string { return keyAlias(i) })
}

// joinTemporary returns a temporary table with an alias, and the ON clause that finds the source's
// row in it.
func (p *plan) joinTemporary(name, alias string) string {
	return p.temporary(name) + " " + alias + " ON " +
		join(p.key, " AND ", func(i int, k pair) string {
			return alias + "." + keyAlias(i) + " = " + k.from.in(sourceAlias)
		})
}

// createTemporarySQL returns the statement that creates a temporary table. The columns keep their
// types and defaults. side is "s" if they are the source's, and "t" if they are the target's.
func (p *plan) createTemporarySQL(name, side string, columns []*column) string {
	return "CREATE TEMPORARY TABLE " + p.temporary(name) + " (PRIMARY KEY (" + p.keyAliases() +
		")) ENGINE = InnoDB SELECT " +
		join(p.key, ", ", func(i int, k pair) string { return k.from.in(sourceAlias) + " AS " + keyAlias(i) }) + ", " +
		join(columns, ", ", func(_ int, c *column) string { return c.in(side) }) + " FROM " +
		aliased(p.source, sourceAlias) + ", " + aliased(p.target, "t") + " LIMIT 0"
}

// fillTemporary returns the start of a statement that inserts keys and columns, up to the key's
// select list.
func (p *plan) fillTemporary(verb, name string, columns []*column) string {
	return verb + " INTO " + p.temporary(name) + " (" + p.keyAliases() + ", " +
		join(columns, ", ", func(_ int, c *column) string { return value.Ident(c.Name) }) + ") SELECT " +
		join(p.key, ", ", sourceRef) + ", "
}

// removeSQL returns the statements that delete rows from the target. They first stash the values to
// keep, or defaults for rows that the target lacks.
func (p *plan) removeSQL(keys []move.Key) []string {
	return append(p.stashSQL(keys), p.deleteSQL(keys))
}

func (p *plan) deleteSQL(keys []move.Key) string {
	return "DELETE FROM " + p.target.String() + " WHERE " + p.inTarget(p.target.String(), keys)
}

// findConflictSQL returns the statements that find a target row with which a source row conflicts.
// The last one returns its key, or NULL. The caller must roll back their effects.
func (p *plan) findConflictSQL(condition string) []string {
	variable := func(i int, _ pair) string { return "@" + keyAlias(i) }
	first := p.key[0].to.in(p.target.String())
	return []string{
		"SET @" + keyAlias(0) + " = NULL",
		// The update runs on the conflicting row. It changes nothing, and copies the row's key into
		// variables.
		p.insertSQL(condition, p.keep) + " ON DUPLICATE KEY UPDATE " + first + " = IF(CONCAT_WS('', " +
			join(p.key, ", ", func(i int, k pair) string {
				return "HEX(" + variable(i, k) + " := " + k.to.keyExpr(p.target.String(), k.from) + ")"
			}) + ") = 'never', NULL, " + first + ")",
		"SELECT " + join(p.key, ", ", variable),
	}
}
