package shadow

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/rowdata"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// ErrRejected wraps a server's refusal of the submitted statement.
var ErrRejected = errors.New("the server rejects the statement")

// Obstacles returns what keeps a shadow table from replacing the table, and the tables whose writes
// a cutover must also block. It fails with errcode.RecordMissing if there is no such table.
func Obstacles(ctx context.Context, conn *client.Conn, c Change) (reasons, parents []string, _ error) {
	database, name := value.String(c.GetDatabase()), value.String(c.GetTable())
	_, kind, err := conn.QueryAll(ctx, "SELECT table_type, engine FROM information_schema.tables WHERE table_schema = "+
		database+" AND table_name = "+name)
	if err != nil {
		return nil, nil, err
	}
	if len(kind) == 0 || kind[0][0].String() == "VIEW" {
		return nil, nil, errcode.New(errcode.RecordMissing, "table", c.GetKeyspace()+"."+c.GetTable())
	}
	if kind[0][0].String() != "BASE TABLE" || kind[0][1].String() != "InnoDB" {
		reasons = append(reasons, "it is not an ordinary InnoDB table")
	}
	_, triggers, err := conn.QueryAll(ctx, "SELECT trigger_name FROM information_schema.triggers WHERE "+
		"event_object_schema = "+database+" AND event_object_table = "+name+" AND NOT "+
		flavor.HasPrefixSQL("trigger_name", move.SchemaChangeBlockPrefix))
	if err != nil {
		return nil, nil, err
	}
	for _, r := range triggers {
		reasons = append(reasons, "trigger "+r[0].String()+" would stay with the old table")
	}
	keys, err := tabledef.Reader(ctx, conn, c.GetDatabase()).ForeignKeys()
	if err != nil {
		return nil, nil, err
	}
	for _, k := range keys {
		switch {
		case k.ParentTable == c.GetTable() && k.ParentDatabase == "" && !helperName.MatchString(k.ChildTable):
			reasons = append(reasons, "foreign key "+k.Name+" of table "+k.ChildTable+" would refer to the old table")
		case k.ChildTable == c.GetTable() && k.ParentDatabase != "":
			reasons = append(reasons, "foreign key "+k.Name+" refers to another database")
		}
	}
	parents, chained := ancestors(keys, c.GetTable())
	if chained {
		reasons = append(reasons, "cascades reach it through another table, and the binlog does not show them")
	}
	return reasons, parents, nil
}

// ObstacleError returns errcode.NotOnline for a result of Obstacles.
func ObstacleError(c Change, reasons []string) error {
	return ddl.Refuse("a copy cannot replace table " + c.GetTable() + ": " + strings.Join(reasons, "; "))
}

// Layout describes how the two definitions of a table relate. See migrationv1.SchemaChange.
type Layout struct {
	Columns                        []*migrationv1.ColumnPair
	OldForeignKeys, NewForeignKeys []string
}

// maxNameLength is the servers' limit for identifiers, in characters.
const maxNameLength = 64

// checkName returns the name of a CHECK constraint on a helper table. MySQL requires names that are
// unique in the database, and cannot rename a constraint. RENAME TABLE does restore generated
// names. Other names alternately gain and lose a leading underscore.
func checkName(name, table, helper string) string {
	if suffix, generated := strings.CutPrefix(name, table+"_chk_"); generated {
		return helper + "_chk_" + suffix
	}
	if plain, ok := strings.CutPrefix(name, "_"); ok && plain != "" {
		return plain
	}
	if runes := []rune(name); len(runes) >= maxNameLength {
		return fmt.Sprintf("_%s_%.4x", string(runes[:maxNameLength-10]), sha256.Sum256([]byte(name)))
	}
	return "_" + name
}

// createHelper creates an empty copy of the table, without foreign keys. It returns the table's
// constraints and, by lower-case name, the new names of the CHECK constraints.
func createHelper(
	ctx context.Context, conn *client.Conn, c Change, helper string,
) (constraints []constraint, renamed map[string]string, err error) {
	if err := conn.ExecAll(ctx, "USE "+value.Ident(c.GetDatabase()),
		"SET SESSION lock_wait_timeout = 1, foreign_key_checks = 0",
		"DROP TABLE IF EXISTS "+c.qualified(c.helper(oldSide))+", "+c.qualified(c.helper(newSide)),
		c.tag()+"CREATE TABLE "+c.qualified(helper)+" LIKE "+c.qualified(c.GetTable())); err != nil {
		return nil, nil, fmt.Errorf("create table %s: %w", helper, err)
	}
	constraints, err = loadConstraints(ctx, conn, c, c.GetTable())
	if err == nil && slices.ContainsFunc(constraints, constraint.isForeignKey) {
		err = pinIndexes(ctx, conn, c, helper)
	}
	// MariaDB scopes the names of CHECK constraints to the table, so LIKE has kept them.
	if err != nil || conn.IsMariaDB() {
		return constraints, nil, err
	}
	// MySQL's CREATE TABLE ... LIKE generates new names, which are replaced below.
	generated, err := loadConstraints(ctx, conn, c, helper)
	if err != nil || len(generated) == 0 {
		return constraints, nil, err
	}
	var add []string
	renamed = map[string]string{}
	for _, k := range constraints {
		if !k.isForeignKey() {
			name := checkName(k.name, c.GetTable(), helper)
			renamed[strings.ToLower(k.name)], add = name, append(add, "ADD "+k.named(name).String())
		}
	}
	begin := c.tag() + "ALTER TABLE " + c.qualified(helper) + " "
	for name, to := range maps.Clone(renamed) { // a statement may use the name from before an earlier copy
		if plain := strings.TrimPrefix(name, "_"); renamed[plain] == "" {
			renamed[plain] = to
		}
	}
	return constraints, renamed, conn.ExecAll(ctx,
		begin+join(generated, ", ", func(_ int, k constraint) string { return "DROP CHECK " + value.Ident(k.name) }),
		begin+strings.Join(add, ", "))
}

// runStatement runs the submitted statement's clauses on a table, with the submitter's settings.
func runStatement(ctx context.Context, conn *client.Conn, c Change, begin, clauses string) error {
	if _, err := conn.Exec(ctx, "SET sql_mode = "+value.String(c.GetSqlMode())+", time_zone = "+
		value.String(c.GetTimeZone())); err != nil {
		return err
	}
	_, err := conn.Exec(ctx, begin+clauses)
	// The session goes on to run other statements, which expect its usual settings.
	return cmp.Or(err, conn.ExecAll(ctx, move.SessionSQL()...))
}

// statement parses the submitted statement for a server.
func (c Change) statement(conn *client.Conn) (*ddl.Alter, error) {
	return ddl.ParseAlter(c.GetSql(), ddl.ModeOf(c.GetSqlMode(), conn.ServerVersion()))
}

// CheckStatement returns ErrRejected for common mistakes in the statement. It tries the statement
// on a temporary table, which changes nothing but cannot have partitions or full-text indexes.
func CheckStatement(ctx context.Context, conn *client.Conn, c Change) error {
	s, err := c.statement(conn)
	if err != nil || len(s.Constraints) > 0 {
		return err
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
// If algorithm is not "", instant reports whether the server accepts the statement with it.
func CreateShadow(
	ctx context.Context, conn *client.Conn, c Change, algorithm string,
) (l Layout, instant bool, _ error) {
	s, err := c.statement(conn)
	if err != nil {
		return l, false, err
	}
	shadow := c.helper(newSide)
	constraints, renamed, err := createHelper(ctx, conn, c, shadow)
	if err != nil {
		return l, false, err
	}
	// The table has its foreign keys only while it is empty, so that the server checks the
	// statement against them.
	begin, original := c.tag()+"ALTER TABLE "+c.qualified(shadow)+" ", map[string]string{}
	for _, k := range slices.DeleteFunc(constraints, func(k constraint) bool { return !k.isForeignKey() }) {
		if slices.Contains(s.Constraints, strings.ToLower(k.name)) {
			return l, false, ddl.Refuse("foreign key " + k.name + " needs a DROP FOREIGN KEY statement of its own")
		}
		name := shadow + "_fk" + strconv.Itoa(len(original))
		original[name], l.OldForeignKeys = k.name, append(l.OldForeignKeys, k.String())
		if _, err := conn.Exec(ctx, begin+"ADD "+k.named(name).String()); err != nil {
			return l, false, fmt.Errorf("copy foreign key %s: %w", k.name, err)
		}
	}
	instant = algorithm != "" &&
		runStatement(ctx, conn, c, begin+"ALGORITHM = "+algorithm+", ", s.Clauses(shadow, renamed)) == nil
	if !instant {
		if err := runStatement(ctx, conn, c, begin, s.Clauses(shadow, renamed)); err != nil {
			return l, false, c.rejection(err)
		}
	}
	if constraints, err = loadConstraints(ctx, conn, c, shadow); err != nil {
		return l, false, err
	}
	for _, k := range constraints {
		if k.isForeignKey() {
			l.NewForeignKeys = append(l.NewForeignKeys, k.named(original[k.name]).String())
		}
	}
	// Stale rows in the shadow table would block deletes in the parents.
	if sql := c.dropForeignKeysSQL(shadow, constraints); sql != "" {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return l, false, err
		}
	}
	before, after, err := loadBoth(ctx, conn, c)
	if err == nil {
		l.Columns, err = mapColumns(s, before, after)
	}
	return l, instant, err
}

// rejection wraps a server's error in ErrRejected, unless a retry may succeed.
func (c Change) rejection(err error) error {
	e, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || errno.IsTransient(err) {
		return err
	}
	text := strings.ReplaceAll(e.Message, c.helper(newSide), c.GetTable())
	return fmt.Errorf("%w: %w", ErrRejected, &rewordedError{e, text})
}

// rewordedError is a server's error with a text that names the application's table, where the
// server names a helper table.
type rewordedError struct {
	cause *wire.MySQLError
	text  string
}

func (e *rewordedError) Error() string { return e.Quote(rowdata.Hide) }
func (e *rewordedError) Unwrap() error { return e.cause }

func (e *rewordedError) Quote(style rowdata.Style) string {
	reworded := wire.MySQLError{Errno: e.cause.Errno, Message: e.text}
	return fmt.Sprintf("%s (error %d)", reworded.Text().Quote(style), e.cause.Errno)
}

func loadBoth(ctx context.Context, conn *client.Conn, c Change) (before, after *table, err error) {
	if before, err = loadTable(ctx, conn, c.GetDatabase(), c.GetTable()); err == nil {
		after, err = loadTable(ctx, conn, c.GetDatabase(), c.helper(newSide))
	}
	return before, after, err
}

// CheckCopy returns errcode.NotOnline unless rows can be copied between the table and the result of
// CreateShadow. The reverse direction is checked only if revertible is true.
func CheckCopy(ctx context.Context, conn *client.Conn, c Change, l Layout, revertible bool) error {
	reasons, _, err := Obstacles(ctx, conn, c)
	if err != nil {
		return err
	}
	if len(reasons) > 0 {
		return ObstacleError(c, reasons)
	}
	d, err := readDefinition(ctx, conn, c, c.helper(newSide))
	if err != nil {
		return err
	}
	if d.Options.Value("ENGINE") != "InnoDB" {
		return ddl.Refuse("the new definition must use InnoDB")
	}
	before, after, err := loadBoth(ctx, conn, c)
	if err != nil {
		return err
	}
	p, err := newPlan(before, after, l.Columns, true)
	if err != nil {
		return err
	}
	if _, err := newPlan(after, before, l.Columns, false); err != nil && revertible {
		return ddl.Refuse("the old definition has no index for the new key, so the change could not be reverted; " +
			"set the revert window to 0")
	}
	_, zone, err := conn.QueryAll(ctx, "SELECT @@system_time_zone")
	if err != nil {
		return err
	}
	submitted := c.GetTimeZone()
	if submitted == "SYSTEM" {
		submitted = zone[0][0].String()
	}
	inUTC := submitted == "+00:00" || submitted == "UTC"
	if p.needsUTC() && p.dependsOnZone() && !inUTC {
		return ddl.Refuse("a table with a TIMESTAMP in its key is copied in UTC; submit the statement with " +
			"time_zone = '+00:00'")
	}
	return nil
}

// Start creates the first stream. For an instant change, it replaces the shadow table with an empty
// table that has the old definition, which a revert fills.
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
		p.Phase = Standby
	}
	// An earlier attempt may have started a stream, which must not overwrite the new position.
	if err := applier.StopStream(ctx, conn, c.StreamID()); err != nil {
		return err
	}
	return conn.ExecAll(ctx, move.CreateStreamSQL(c.StreamID(), 0, position.String(), p.encode())+
		", position = VALUES(position), progress = VALUES(progress)")
}
