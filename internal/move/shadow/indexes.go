package shadow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file defers the secondary indexes of a large table until its rows are copied.
//
// The rows of the target have different ages, so a value that has moved between rows can be in both
// of them. The phase Index deletes such rows. Verification then copies them again with the key in
// place, which tells a real duplicate from a stale one. The phase inserts nothing, as
// deferred.Shard.Build requires, and leaves the application's changes in the binlog.

// maxDuplicates limits the rows that are deleted for one key. More than that are hardly stale.
const maxDuplicates = 10_000

// errPhaseEnded ends a run before and after the phase Index, which can outlast idle sessions and
// changes the indexes that a plan may use.
var errPhaseEnded = errors.New("the phase has ended")

// deferIndexes gives the empty target placeholders if the table is large. It returns
// Progress.Deferred.
func deferIndexes(ctx context.Context, conn *client.Conn, c Change) (string, error) {
	definition, err := showCreate(ctx, conn, c, c.Target())
	if err != nil {
		return "", err
	}
	if deferred.IsPending(definition) {
		return "", ddl.Refuse("an index has the comment that marks an unfinished copy; change that comment first")
	}
	want := deferred.Indexes(definition)
	if want == "" {
		return "", nil
	}
	if isLarge, err := isLarge(ctx, conn, c); err != nil || !isLarge {
		return "", err
	}
	p, err := loadPlan(ctx, conn, c)
	if err != nil {
		return "", err
	}
	if err := p.follow(); err != nil {
		return "", err
	}
	clauses := deferred.PlaceholderClauses(definition, p.deferrable())
	if clauses == "" {
		return "", nil
	}
	return want, conn.ExecAll(ctx, c.tag()+"ALTER TABLE "+c.qualified(c.Target())+" "+clauses)
}

// checkIndexed fails if the target has placeholders. It would serve without its unique keys.
func (c *Cutover) checkIndexed(ctx context.Context) error {
	definition, err := showCreate(ctx, c.Conn, c.Change, c.Target())
	if err == nil && deferred.IsPending(definition) {
		return fmt.Errorf("the copy of table %s still lacks indexes; wait until it is ready", c.GetTable())
	}
	return err
}

// isLarge reports whether the serving table has reached deferred.Threshold.
func isLarge(ctx context.Context, conn *client.Conn, c Change) (bool, error) {
	threshold, err := deferred.Threshold(ctx, conn)
	if err != nil {
		return false, err
	}
	if !conn.IsMariaDB() { // MariaDB does not cache the size
		if _, err := conn.Exec(ctx, "SET SESSION information_schema_stats_expiry = 0"); err != nil {
			return false, err
		}
	}
	_, rows, err := conn.QueryAll(ctx, fmt.Sprintf("SELECT 1 FROM information_schema.tables WHERE table_schema = %s "+
		"AND table_name = %s AND data_length + index_length >= %d",
		value.String(c.GetDatabase()), value.String(c.GetTable()), threshold))
	return len(rows) > 0, err
}

// deferrable describes the indexes of the target that the copy can do without.
func (p *plan) deferrable() deferred.Options {
	inTarget := func(pairs []pair) (names []string) {
		for _, x := range pairs {
			names = append(names, x.to.Name)
		}
		return names
	}
	key := inTarget(p.key)
	// After a crash, only a unique key keeps a chunk from being copied twice. A primary key on
	// other columns may have new values by then.
	o := deferred.Options{Unique: sameNames(p.scanTarget.KeyColumns(), key)}
	o.Lookups = [][]string{key, p.scanTarget.KeyColumns()}
	for _, x := range slices.Concat(p.links, p.selfLinks) {
		o.Lookups = append(o.Lookups, inTarget(x.columns))
	}
	return o
}

// buildIndexes runs the phase Index.
func (s *stream) buildIndexes(ctx context.Context) error {
	// The stream's own sessions have a sql_mode that may reject the defaults of old columns.
	conn, err := s.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	t := deferred.Table{
		Database: s.GetDatabase(), Name: s.Target(), Want: s.progress.Deferred,
		Owner: strings.Trim(s.tag(), "/* "),
		// A cancel with --keep-data deletes the stream's row, and then waits to rename the table.
		IsWanted: func(ctx context.Context) (bool, error) { return s.isOwner(ctx, conn) },
	}
	if err := cmp.Or(s.save(ctx), s.Throttle(ctx)); err != nil {
		return err
	}
	err = s.Servers.Build(ctx, conn, t)
	if errno.Is(err, errno.DuplicateEntry) {
		return cmp.Or(s.removeDuplicates(ctx, conn, t), errPhaseEnded)
	}
	if err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM "+t.String()+move.NoView+" LIMIT 1")
	if err != nil {
		return err
	}
	s.progress.Deferred = ""
	s.progress.enter(Verify)
	if len(rows) == 0 { // removeDuplicates has given up
		s.progress.enter(Copy)
	}
	return cmp.Or(s.save(ctx), errPhaseEnded)
}

// removeDuplicates deletes the target's rows that violate a deferred key. If it finds none or too
// many, it deletes all rows. The copy then starts again with the keys, and stops at the first real
// duplicate.
func (s *stream) removeDuplicates(ctx context.Context, conn *client.Conn, t deferred.Table) error {
	have, err := t.Have(ctx, conn)
	if err != nil {
		return err
	}
	var keys []move.Key
	for _, x := range deferred.PendingUnique(t.Want, have) {
		found, err := s.queryKeys(ctx, conn, s.plan.duplicatesSQL(x.Parts))
		if err != nil {
			return fmt.Errorf("find the duplicates of key %s: %w", x.Name.Name, err)
		}
		keys = append(keys, found...)
	}
	if len(keys) == 0 || len(keys) >= maxDuplicates {
		// Another run could take over and complete the table. TRUNCATE ends a transaction, so a
		// second session locks the stream's row, until this run ends.
		if _, err := s.conn.Exec(ctx, "BEGIN"); err != nil {
			return err
		}
		if isOwner, err := s.isOwner(ctx, s.conn); err != nil || !isOwner {
			return cmp.Or(err, applier.ErrSuperseded)
		}
		return conn.ExecAll(ctx, s.tag()+"TRUNCATE TABLE "+t.String())
	}
	for batch := range slices.Chunk(keys, maxKeys) {
		remove := func() error { return conn.ExecAll(ctx, s.plan.deleteSQL(batch)) }
		if err := s.transact(ctx, conn, remove); err != nil {
			return err
		}
	}
	return nil
}

// duplicatesSQL returns a query for the keys of the target's rows that have the same value in an
// index as another row. It sorts the values once, and reads the table twice.
func (p *plan) duplicatesSQL(parts []parse.KeyPart) string {
	indexed := func(_ int, part parse.KeyPart) string {
		name := "t." + value.Ident(part.Column.Name)
		if part.Prefix > 0 {
			return fmt.Sprintf("LEFT(%s, %d)", name, part.Prefix)
		}
		return name
	}
	named := func(i int, part parse.KeyPart) string { return indexed(i, part) + " AS " + keyAlias(i) }
	notNull := func(i int, part parse.KeyPart) string { return indexed(i, part) + " IS NOT NULL" }
	matches := func(i int, part parse.KeyPart) string { return "d." + keyAlias(i) + " = " + indexed(i, part) }
	from := " FROM " + aliased(p.target, "t")
	limit := " LIMIT " + strconv.Itoa(maxDuplicates)
	repeated := "SELECT SQL_BIG_RESULT " + join(parts, ", ", named) + from + " WHERE " + join(parts, " AND ", notNull) +
		" GROUP BY " + join(parts, ", ", indexed) + " HAVING COUNT(*) > 1" + limit
	return "SELECT " + p.targetKey() + from + " STRAIGHT_JOIN (" + repeated + ") d ON " +
		join(parts, " AND ", matches) + limit
}
