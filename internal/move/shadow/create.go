package shadow

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Layout describes how the two definitions of a table relate. See migrationv1.SchemaChange.
type Layout struct {
	Columns                        []*migrationv1.ColumnPair
	OldForeignKeys, NewForeignKeys []string
	Parents                        []string
	// RenamesChecks is true if clients see another name for a CHECK constraint after a copy.
	RenamesChecks bool
}

// Record stores the layout in the record of its change.
func (l Layout) Record(record *migrationv1.SchemaChange) {
	record.Columns = l.Columns
	record.OldForeignKeys = l.OldForeignKeys
	record.NewForeignKeys = l.NewForeignKeys
	record.Parents = l.Parents
}

// maxNameLength is the servers' limit for identifiers, in characters.
const maxNameLength = 64

// checkName returns the name of a CHECK constraint on a helper table. MySQL requires names that are
// unique in the database, and cannot rename a constraint. RENAME TABLE does restore generated
// names. Other names alternately gain and lose ddl.CheckMark. A leading underscore takes its place
// if the name has no room for it.
func (c Change) checkName(name, helper string) string {
	if suffix, generated := strings.CutPrefix(name, c.GetTable()+"_chk_"); generated {
		return helper + "_chk_" + suffix
	}
	if plain := ddl.ClientCheckName(name); plain != name && plain != "" {
		return plain
	}
	if utf8.RuneCountInString(name) < maxNameLength {
		return name + ddl.CheckMark
	}
	if plain, ok := strings.CutPrefix(name, "_"); ok && plain != "" {
		return plain
	}
	if runes := []rune(name); len(runes) >= maxNameLength {
		return fmt.Sprintf("_%s_%.4x", string(runes[:maxNameLength-10]), sha256.Sum256([]byte(name)))
	}
	return "_" + name
}

// check is a CHECK constraint as SHOW CREATE TABLE prints it. body follows the name.
type check struct{ name, body string }

// loadConstraints returns the constraints of a table.
func loadConstraints(
	ctx context.Context, conn *client.Conn, c Change, table string,
) (checks []check, keys []foreignKey, _ error) {
	d, err := readDefinition(ctx, conn, c, table)
	if err != nil {
		return nil, nil, err
	}
	return constraintsOf(d, table)
}

func constraintsOf(d *ddl.Definition, table string) (checks []check, keys []foreignKey, _ error) {
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.CheckDef:
			checks = append(checks, check{name: e.Name.Name, body: d.Through(e.Definition)})
		case *parse.Opaque:
			// It may be a constraint, which the new table would silently lack.
			return nil, nil, ddl.Refuse(fmt.Sprintf("table %s has the unknown syntax %.60q", table, d.Through(e)))
		}
	}
	return checks, foreignKeysOf(d), nil
}

// createHelper creates an empty copy of the table, without foreign keys. It returns the table's
// foreign keys and, by lower-case name, the new names of the CHECK constraints.
func createHelper(
	ctx context.Context, conn *client.Conn, c Change, helper string,
) (keys []foreignKey, renamed map[string]string, err error) {
	if err := conn.ExecAll(ctx, "USE "+value.Ident(c.GetDatabase()),
		"SET SESSION lock_wait_timeout = 1, foreign_key_checks = 0",
		"DROP TABLE IF EXISTS "+c.qualified(c.helper(oldSide))+", "+c.qualified(c.helper(newSide)),
		c.tag()+"CREATE TABLE "+c.qualified(helper)+" LIKE "+c.qualified(c.GetTable())); err != nil {
		return nil, nil, fmt.Errorf("create table %s: %w", helper, err)
	}
	original, err := readDefinition(ctx, conn, c, c.GetTable())
	if err != nil {
		return nil, nil, err
	}
	// MySQL prints this option only in a database whose default is to encrypt, and LIKE has then
	// applied the default. A statement that encrypts the table would seem to change nothing.
	if original.Options.Value("ENCRYPTION") == "N" {
		if _, err := conn.Exec(ctx, c.tag()+"ALTER TABLE "+c.qualified(helper)+" ENCRYPTION = 'N'"); err != nil {
			return nil, nil, fmt.Errorf("create table %s: %w", helper, err)
		}
	}
	checks, keys, err := constraintsOf(original, c.GetTable())
	// An index stays generated after its key is dropped or has become remote, but only on the shard
	// that created it. The statement would otherwise replace it there and keep it on the others.
	if err == nil {
		err = pinIndexes(ctx, conn, c, helper)
	}
	renamed = map[string]string{}
	// MariaDB scopes the names of CHECK constraints to the table, so LIKE has kept them.
	if err != nil || conn.IsMariaDB() || len(checks) == 0 {
		return keys, renamed, err
	}
	// MySQL's CREATE TABLE ... LIKE generates new names, which are replaced below.
	generated, _, err := loadConstraints(ctx, conn, c, helper)
	if err != nil {
		return nil, nil, err
	}
	var add []string
	for _, k := range checks {
		name := c.checkName(k.name, helper)
		renamed[strings.ToLower(k.name)] = name
		renamed[strings.ToLower(ddl.ClientCheckName(k.name))] = name
		add = append(add, "ADD CONSTRAINT "+value.Ident(name)+" "+k.body)
	}
	begin := c.tag() + "ALTER TABLE " + c.qualified(helper) + " "
	for name, to := range maps.Clone(renamed) { // a statement may use the name from before an earlier copy
		if plain := strings.TrimPrefix(name, "_"); renamed[plain] == "" {
			renamed[plain] = to
		}
	}
	return keys, renamed, conn.ExecAll(ctx,
		begin+join(generated, ", ", func(_ int, k check) string { return "DROP CHECK " + value.Ident(k.name) }),
		begin+strings.Join(add, ", "))
}

// runStatement runs the submitted statement's clauses on a table, with the submitter's settings.
// The session then has those of move.SessionSQL, and foreign_key_checks = 0.
func runStatement(ctx context.Context, conn *client.Conn, c Change, begin, clauses string) error {
	if _, err := conn.Exec(ctx, fmt.Sprintf("SET sql_mode = %s, time_zone = %s, foreign_key_checks = %t",
		value.String(c.GetSqlMode()), value.String(c.GetTimeZone()), !c.GetSkipForeignKeyChecks())); err != nil {
		return err
	}
	_, err := conn.Exec(ctx, begin+clauses)
	return cmp.Or(err, conn.ExecAll(ctx, append(move.SessionSQL(), "SET foreign_key_checks = 0")...))
}

// statement parses the submitted statement for a server.
func (c Change) statement(conn *client.Conn) (*ddl.Alter, error) {
	return ddl.ParseAlter(c.GetSql(), ddl.ModeOf(c.GetSqlMode(), conn.ServerVersion()))
}

// CheckStatement returns ErrRejected for common mistakes in the statement. It tries the statement
// on a temporary table, which changes nothing but cannot have partitions or full-text indexes.
func CheckStatement(ctx context.Context, conn *client.Conn, c Change) error {
	s, err := c.statement(conn)
	if err != nil {
		return err
	}
	if s.ChangesForeignKeys || len(s.Constraints) > 0 {
		return nil
	}
	trial := c.qualified(c.helper(newSide))
	if _, err = conn.Exec(ctx, "CREATE TEMPORARY TABLE "+trial+" LIKE "+c.qualified(c.GetTable())); err == nil {
		err = runStatement(ctx, conn, c, "ALTER TABLE "+trial+" ", s.Clauses(s.Table, nil))
	}
	// Other errors may be due to the limits of temporary tables. CreateShadow finds the real ones.
	if errno.Is(err, errno.BadField, errno.DuplicateColumn, errno.DuplicateIndex, errno.Syntax, errno.InvalidDefault,
		errno.MultiplePrimaryKeys, errno.NoSuchKeyColumn, errno.ColumnTooLong, errno.DropMissingColumnOrKey) {
		return c.rejection(err)
	}
	return nil
}

// CreateShadow creates an empty table with the new definition, replacing any earlier helper tables.
// If admin is not nil, it also finds out whether the statement changes only metadata.
func CreateShadow(
	ctx context.Context, conn *client.Conn, c Change, admin blockers.Query,
) (l Layout, instant Instant, _ error) {
	s, err := c.statement(conn)
	if err != nil {
		return l, instant, err
	}
	shadow := c.helper(newSide)
	oldKeys, renamed, err := createHelper(ctx, conn, c, shadow)
	if err != nil {
		return l, instant, err
	}
	lost, err := RenamedChecks(ctx, conn, c)
	if err != nil {
		return l, instant, err
	}
	l.RenamesChecks = len(lost) > 0
	keys, err := addTrialKeys(ctx, conn, c, oldKeys)
	if err != nil {
		return l, instant, err
	}
	for i, k := range oldKeys {
		renamed[strings.ToLower(k.Name)] = keys.own[i].Name
	}

	begin := c.tag() + "ALTER TABLE " + c.qualified(shadow) + " "
	clauses := s.Clauses(shadow, renamed)
	avoidsInstant := !conn.IsMariaDB() && damagesChildKey(s, keys.children)
	isAltered := false
	switch {
	case admin == nil:
	case avoidsInstant:
		instant.Obstacle = "the server would damage the foreign key of a child"
	default:
		if instant, isAltered, err = tryInstant(ctx, conn, admin, c, s, clauses); err != nil {
			return l, instant, err
		}
	}
	if !isAltered {
		// The server also judges the ALGORITHM and LOCK of a plain statement. Applications use them
		// to avoid a costly change.
		if c.GetPlain() {
			begin += s.Methods()
		}
		// The server would choose INSTANT by itself. It never renames such a column with COPY.
		if avoidsInstant {
			begin += "ALGORITHM = INPLACE, "
		}
		if err := runStatement(ctx, conn, c, begin, clauses); err != nil {
			return l, instant, c.rejection(err, keys.realNames()...)
		}
	}

	before, err := loadTable(ctx, conn, c.GetDatabase(), c.GetTable())
	if err != nil {
		return l, instant, err
	}
	after, err := loadTable(ctx, conn, c.GetDatabase(), shadow)
	if err != nil {
		return l, instant, err
	}
	if l.Columns, err = mapColumns(s, before, after); err != nil {
		return l, instant, err
	}
	newKeys, err := keys.remove(ctx, conn)
	if err != nil {
		return l, instant, err
	}
	l.OldForeignKeys = clausesOf(oldKeys)
	l.NewForeignKeys = clausesOf(newKeys)
	all, err := tabledef.Reader(ctx, conn, c.GetDatabase()).ForeignKeys()
	l.Parents = ancestors(all, c.GetTable(), append(oldKeys, newKeys...))
	if slices.ContainsFunc(l.Parents, helperName.MatchString) {
		return l, instant, ErrParentIsMoving
	}
	return l, instant, err
}

// damagesChildKey reports whether a statement would meet the bug that ddl.RenamesAtRisk describes.
func damagesChildKey(s *ddl.Alter, children []childKey) bool {
	renamed := ddl.RenamesAtRisk(s.Stmt)
	isRenamed := func(column string) bool { return slices.Contains(renamed, strings.ToLower(column)) }
	refersToRenamed := func(k childKey) bool { return slices.ContainsFunc(k.Key.ParentColumns, isRenamed) }
	return slices.ContainsFunc(children, refersToRenamed)
}

// Start creates the first stream. For an instant change, it replaces the shadow table with an empty
// table that has the old definition, which a revert fills. The stream of a blocking change copies
// nothing either. Each call needs a new table from CreateShadow.
func Start(ctx context.Context, conn *client.Conn, c Change, instant bool) error {
	// The position is read first, so that DDL after the digest is ahead of the stream in the
	// binlog.
	position, err := tailer.Position(ctx, conn)
	if err != nil {
		return err
	}
	p := Progress{Phase: Copy}
	if p.Digest, err = Digest(ctx, conn, c); err != nil {
		return err
	}
	if instant {
		if _, _, err := createHelper(ctx, conn, c, c.helper(oldSide)); err != nil {
			return err
		}
	}
	if instant || c.GetBlocking() {
		p.Phase = Standby
	} else if p.Deferred, err = deferIndexes(ctx, conn, c); err != nil {
		return err
	}
	// An earlier attempt may have started a stream, which must not overwrite the new position.
	if err := applier.StopStream(ctx, conn, c.StreamID()); err != nil {
		return err
	}
	return conn.ExecAll(ctx, move.CreateStreamSQL(c.StreamID(), 0, position.String(), p.encode())+
		", position = VALUES(position), progress = VALUES(progress)")
}
