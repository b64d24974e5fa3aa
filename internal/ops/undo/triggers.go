package undo

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// No session can turn triggers off, so the undo checks what they have done. Before a trigger first
// fires, the undo locks each table that the trigger may write, and takes a checksum of all rows
// that are not the transaction's own. Before it commits, it requires the same checksums. The locks
// keep other clients' writes from causing or hiding a difference.

// maxWatchedRows limits the rows of a table that an undo locks and reads for a checksum.
const maxWatchedRows = 1_000_000

// The events of triggers, as in catalog.Trigger.
const onInsert, onUpdate, onDelete = "INSERT", "UPDATE", "DELETE"

// trigger is a trigger of one of the transaction's tables.
type trigger struct {
	catalog.Trigger
	reach
	table *table
	// foreign has the targets in other databases that the definer may not write.
	foreign []target
	// fired is true once the undo has run a statement with the trigger's event.
	fired bool
}

func (x *trigger) String() string { return "trigger " + x.Name + " of " + x.table.String() }

func (x *trigger) mayWrite(table string) bool {
	return slices.ContainsFunc(x.targets, func(t target) bool { return t.String() == table })
}

// mayChangeRowsOf reports whether the trigger may give a restored row of t other values.
func (x *trigger) mayChangeRowsOf(t *table) bool {
	editsOwnRow := x.table == t && x.Timing == "BEFORE" && x.Event != onDelete
	return editsOwnRow || x.mayWrite(t.String())
}

func (t *table) hasTrigger(event string) bool {
	return slices.ContainsFunc(t.triggers, func(x *trigger) bool { return x.Event == event })
}

// loadTriggers sets the triggers of the tables for which define has found any.
func (r *reversal) loadTriggers(ctx context.Context) error {
	resolve := func(from *catalog.Database, qualifier string) (*catalog.Database, error) {
		return r.catalogs.resolve(ctx, from, qualifier)
	}
	for _, t := range r.tables {
		t.triggers = nil
		if len(t.triggerNames) == 0 {
			continue
		}
		db, err := r.catalogs.read(ctx, t.database)
		if err != nil {
			return fmt.Errorf("read the triggers of %s: %w", t, err)
		}
		for _, definition := range triggersOf(db.Table(t.name)) {
			x := &trigger{Trigger: definition, table: t}
			if x.reach, err = reachOf(db, definition, resolve); err != nil {
				return fmt.Errorf("find the tables that %s writes: %w", x, err)
			}
			if x.foreign, err = r.foreignTargets(ctx, x); err != nil {
				return fmt.Errorf("read the privileges of the definer of %s: %w", x, err)
			}
			t.triggers = append(t.triggers, x)
		}
	}
	return nil
}

// foreignTargets returns the value of x.foreign. The undo locks its targets as an administrator,
// and the definer could otherwise choose any table, with an alias that is the name of its database.
func (r *reversal) foreignTargets(ctx context.Context, x *trigger) ([]target, error) {
	elsewhere := slices.DeleteFunc(slices.Clone(x.targets), func(t target) bool {
		return t.database == x.table.database
	})
	name, _, _ := strings.Cut(x.Definer, "@")
	if len(elsewhere) == 0 || !strings.HasPrefix(name, flavor.UserAccountPrefix) {
		return nil, nil
	}
	accounts, err := users.All(ctx, r.catalogs.cluster.Movement.Topo)
	if err != nil {
		return nil, err
	}
	definer := users.FindDefiner(accounts, grant.Name{User: name}, []string{r.catalogs.keyspaces[x.table.database]})
	const changesRows = grant.Insert | grant.Update | grant.Delete
	return slices.DeleteFunc(elsewhere, func(t target) bool {
		return definer != nil && definer.Grants.OnAnyColumn(t.database, t.Name)&changesRows != 0
	}), nil
}

// triggers returns those of all tables that satisfy a condition.
func (r *reversal) triggers(selects func(*trigger) bool) (selected []*trigger) {
	for _, t := range r.tables {
		for _, x := range t.triggers {
			if selects(x) {
				selected = append(selected, x)
			}
		}
	}
	return selected
}

func listTriggers(triggers []*trigger) string {
	names := make([]string, len(triggers))
	for i, x := range triggers {
		names[i] = x.String()
	}
	return prose.List(names, 5)
}

// keepsChangesIn reports whether the request accepts what triggers do to a table.
func (r *reversal) keepsChangesIn(database, table string) bool {
	return slices.Contains(r.keptChanges, table) || slices.Contains(r.keptChanges, database+"."+table)
}

// refuseChange returns the refusal for a change by triggers. what continues "would change".
func refuseChange(triggers []*trigger, what, table string) error {
	return refusef("%s would change %s; to accept that, add --keep-trigger-changes %s",
		listTriggers(triggers), what, table)
}

// predictTriggers adds a dry run's notes about the triggers that the undo's first statements fire.
// It returns the refusals that need no write.
func (r *reversal) predictTriggers() error {
	for _, x := range r.triggers(func(x *trigger) bool { return x.table.firstWrites(x.Event) }) {
		if err := r.checkWatchable(x); err != nil {
			return err
		}
		note := x.String() + " fires, and the undo is refused if the result differs from the earlier state"
		var names []string
		for _, t := range x.targets {
			names = append(names, t.String())
		}
		if len(names) > 0 {
			note += "; it may write " + prose.List(names, 5)
		}
		r.notes = append(r.notes, note)
	}
	return nil
}

// checkWatchable returns a refusal if the undo could not see or roll back what a trigger does.
func (r *reversal) checkWatchable(x *trigger) error {
	if x.unknown != "" {
		return refusef("%s would fire, and what it changes cannot be checked, because %s; drop the trigger until "+
			"the undo has ended", x, x.unknown)
	}
	for _, t := range x.foreign {
		if !r.keepsChangesIn(t.database, t.Name) {
			return refusef("%s may change %s, which the undo does not lock, because the trigger's definer may "+
				"not write it; to leave it unchecked, add --keep-trigger-changes %[2]s", x, t)
		}
	}
	for _, t := range x.targets {
		isRestorable := t.Engine == "InnoDB" && !t.Versioned
		if !isRestorable && !r.keepsChangesIn(t.database, t.Name) {
			return refusef("%s may change %s, which is not an ordinary InnoDB table; to accept that, add "+
				"--keep-trigger-changes %[2]s", x, t)
		}
	}
	return nil
}

// watch is a part of a table that must be the same after the undo as before.
type watch struct {
	// table is "database.table". what describes the part for a refusal.
	table, what string
	checksum    func(context.Context) (*big.Int, error)
	before      *big.Int
	// triggers has those that have fired and may change the part.
	triggers []*trigger
}

// beforeWrite must precede each statement that writes t.
func (r *reversal) beforeWrite(ctx context.Context, t *table, event string) error {
	for _, x := range t.triggers {
		if x.Event != event || x.fired {
			continue
		}
		if err := r.checkWatchable(x); err != nil {
			return err
		}
		for _, written := range x.targets {
			if err := r.watchOtherRows(ctx, x, written); err != nil {
				return err
			}
		}
		for _, restored := range r.tables {
			if err := r.watchNewColumns(ctx, x, restored); err != nil {
				return err
			}
		}
		x.fired = true
	}
	return nil
}

// watchOtherRows watches the rows of a trigger's target that the undo does not restore.
func (r *reversal) watchOtherRows(ctx context.Context, x *trigger, t target) error {
	if r.keepsChangesIn(t.database, t.Name) {
		return nil
	}
	name := value.Ident(t.database) + "." + value.Ident(t.Name)
	beyond, err := r.session.query(ctx, fmt.Appendf(nil, "SELECT 1 FROM %s LIMIT 1 OFFSET %d", name, maxWatchedRows))
	if err != nil {
		return fmt.Errorf("count the rows of %s: %w", t, err)
	}
	if len(beyond) > 0 {
		return refusef("%s may change %s, which has more than %d rows, too many to compare; to accept its changes, "+
			"add --keep-trigger-changes %[2]s", x, t, maxWatchedRows)
	}
	var columns []string
	for _, c := range t.Columns {
		if c.Generated == "" {
			columns = append(columns, exactValue(c.Name, c.Base))
		}
	}
	query := checksumSQL(columns, name)
	checksum := func(ctx context.Context) (*big.Int, error) {
		all, err := r.session.checksum(ctx, []byte(query))
		at := slices.IndexFunc(r.tables, func(own *table) bool { return own.String() == t.String() })
		if err != nil || at < 0 {
			return all, err
		}
		restored, err := r.checksumOf(ctx, r.tables[at], query, func(one *row) bool { return !one.skipped })
		if err != nil {
			return nil, err
		}
		return all.Sub(all, restored), nil
	}
	return r.addWatch(ctx, x, &watch{
		table: t.String(), what: "rows of " + t.String() + " that the undo does not restore", checksum: checksum,
	})
}

// watchNewColumns watches the columns that are newer than the transaction in the rows that the undo
// updates. The comparison with the images does not cover them.
func (r *reversal) watchNewColumns(ctx context.Context, x *trigger, t *table) error {
	if len(t.newColumns) == 0 || !x.mayChangeRowsOf(t) || r.keepsChangesIn(t.database, t.name) {
		return nil
	}
	var columns []string
	for _, c := range t.newColumns {
		columns = append(columns, exactValue(c.name, c.dataType))
	}
	query := checksumSQL(columns, t.sqlName())
	checksum := func(ctx context.Context) (*big.Int, error) {
		return r.checksumOf(ctx, t, query, func(one *row) bool { return one.stays })
	}
	return r.addWatch(ctx, x, &watch{table: t.String(), what: "the newer columns of " + t.String(), checksum: checksum})
}

// addWatch takes the first checksum of w, unless an earlier trigger has had the same part watched.
func (r *reversal) addWatch(ctx context.Context, x *trigger, w *watch) (err error) {
	if at := slices.IndexFunc(r.watches, func(other *watch) bool { return other.what == w.what }); at >= 0 {
		r.watches[at].triggers = append(r.watches[at].triggers, x)
		return nil
	}
	if w.before, err = w.checksum(ctx); err != nil {
		return fmt.Errorf("read table %s, which %s may write: %w", w.table, x, err)
	}
	w.triggers = []*trigger{x}
	r.watches = append(r.watches, w)
	return nil
}

// checkWatches returns a refusal if triggers have changed anything that is watched.
func (r *reversal) checkWatches(ctx context.Context) error {
	for _, w := range r.watches {
		after, err := w.checksum(ctx)
		if err != nil {
			return fmt.Errorf("read table %s: %w", w.table, err)
		}
		if after.Cmp(w.before) != 0 {
			return refuseChange(w.triggers, w.what, w.table)
		}
	}
	return nil
}

// noteFiredTriggers reports the triggers of an undo that has passed all checks.
func (r *reversal) noteFiredTriggers() {
	for _, x := range r.triggers(func(x *trigger) bool { return x.fired }) {
		var kept []string
		for _, t := range x.targets {
			if r.keepsChangesIn(t.database, t.Name) {
				kept = append(kept, t.String())
			}
		}
		note := x.String() + " has fired"
		if len(kept) > 0 {
			note += ", and what it has changed in " + prose.List(kept, 5) + " stays"
		}
		r.notes = append(r.notes, note)
	}
}

// exactValue returns an expression whose text differs for any two values of a column.
func exactValue(column, dataType string) string {
	if dataType == "float" { // a server prints only six digits of the column itself
		return value.Ident(column) + " + 0e0"
	}
	return value.Ident(column)
}

// checksumSQL returns a query, without a WHERE clause, for the sum of a 60-bit hash of each row.
// The checksum of a set of rows is therefore the sum of those of its parts.
func checksumSQL(values []string, table string) string {
	hashes := make([]string, len(values))
	for i, v := range values {
		hashes[i] = "IFNULL(SHA2(" + v + ", 224), '')"
	}
	return "SELECT SUM(CAST(CONV(LEFT(SHA2(CONCAT_WS(',', " + strings.Join(hashes, ", ") +
		"), 224), 15), 16, 10) AS UNSIGNED)) FROM " + table + move.NoView
}

// checksumOf runs a result of checksumSQL on those of the transaction's rows of t that satisfy a
// condition.
func (r *reversal) checksumOf(ctx context.Context, t *table, query string, selects func(*row) bool) (*big.Int, error) {
	// In a table without a key, the condition for one row finds all identical ones.
	var rows []*row
	seen := map[string]bool{}
	for _, one := range t.rows {
		key := undo.KeyOf(decode(one.anyImage()), t.identity())
		if selects(one) && !seen[key] {
			seen[key] = true
			rows = append(rows, one)
		}
	}
	total := new(big.Int)
	for batch := range t.batches(rows) {
		sum, err := r.session.checksum(ctx, t.appendWhere([]byte(query), keysOf(batch)))
		if err != nil {
			return nil, err
		}
		total.Add(total, sum)
	}
	return total, nil
}

// checksum runs a query from checksumSQL, and locks its rows.
func (s *session) checksum(ctx context.Context, query []byte) (*big.Int, error) {
	rows, err := s.query(ctx, append(query, " FOR UPDATE"...))
	if err != nil {
		return nil, err
	}
	sum := new(big.Int)
	text := rows[0][0].Text
	if text == nil { // there are no rows
		return sum, nil
	}
	if _, isInteger := sum.SetString(string(text), 10); !isInteger {
		return nil, fmt.Errorf("the checksum %q is not an integer", text)
	}
	return sum, nil
}

// catalogs reads the definitions of databases for one attempt, each at most once.
type catalogs struct {
	cluster *cluster
	byName  map[string]*catalog.Database
	// keyspaces has the keyspace of each of those databases.
	keyspaces map[string]string
	// isNoDatabase has the qualifiers that resolve has looked up in vain, such as NEW and aliases.
	isNoDatabase map[string]bool
}

func (c *cluster) newCatalogs() *catalogs {
	return &catalogs{
		cluster: c, byName: map[string]*catalog.Database{}, keyspaces: map[string]string{},
		isNoDatabase: map[string]bool{},
	}
}

func (c *catalogs) read(ctx context.Context, database string) (*catalog.Database, error) {
	if db := c.byName[database]; db != nil {
		return db, nil
	}
	resolved, err := c.cluster.Movement.Topo.ResolveDatabase(ctx, database)
	if err != nil {
		return nil, err
	}
	if err := c.cluster.load(ctx, resolved.Keyspace); err != nil {
		return nil, err
	}
	db, err := c.cluster.Schemas.ReadCatalog(ctx, database)
	if err != nil {
		return nil, err
	}
	c.byName[database] = db
	c.keyspaces[database] = resolved.Keyspace
	return db, nil
}

// resolve implements qualifierResolver for a result of read. Code that a server runs names the
// databases of its keyspace by their names on the servers. Code that a gateway runs can name any.
func (c *catalogs) resolve(ctx context.Context, from *catalog.Database, qualifier string) (*catalog.Database, error) {
	for onServer, database := range c.cluster.names[c.keyspaces[from.Name]] {
		if onServer == qualifier || from.FoldNames && strings.EqualFold(onServer, qualifier) {
			return c.read(ctx, database)
		}
	}
	if c.isNoDatabase[qualifier] {
		return nil, nil
	}
	name := qualifier
	if from.FoldNames {
		name = strings.ToLower(name)
	}
	switch _, err := c.cluster.Movement.Topo.Database(ctx, name); {
	case errors.Is(err, topo.ErrNotFound):
		c.isNoDatabase[qualifier] = true
		return nil, nil
	case err != nil:
		return nil, err
	}
	return c.read(ctx, name)
}
