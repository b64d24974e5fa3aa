package shadow

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
)

const (
	// drainPollInterval is how often Drain looks for the stream's answer.
	drainPollInterval = 2 * time.Millisecond
	// crossShardTimeout limits the wait for cross-shard commits that are in flight.
	crossShardTimeout = 2 * time.Second
	// idleTimeout is how long the session of a stalled control node keeps its lock.
	idleTimeout = 10 * time.Second
	// maxLockAttempts limits the attempts of a statement that kills the sessions in its way.
	maxLockAttempts = 3
)

var (
	// ErrBusy means that another session is running a cutover of the same change.
	ErrBusy = errors.New("another session is cutting the table over")
	// ErrLocked means that other sessions keep a table locked.
	ErrLocked = errors.New("cannot lock table")
	// ErrNotInstant means that the server accepted instant DDL on an empty copy but not on the
	// table.
	ErrNotInstant = errors.New("the table cannot be altered instantly")
)

// Cutover swaps the tables of one server. All its statements run on one connection, which holds a
// named lock. A control node that crashes or stalls loses the connection. It then can change
// nothing, and the agent can take the lock and remove the write block.
type Cutover struct {
	Change
	Conn *client.Conn
	// Admin finds and kills sessions. Exempt lists the accounts that are neither killed nor
	// blocked.
	Admin  blockers.Query
	Exempt []string
	// DialAdmin opens a session that may name any account as a definer. It must be initialized with
	// move.SessionSQL.
	DialAdmin func(ctx context.Context) (*client.Conn, error)
	// Force kills the sessions that keep Block waiting.
	Force bool
	// ExtraIdleTime is added to the time after which the server closes the idle session.
	ExtraIdleTime time.Duration
	// PollInterval, if it is longer than the default, is how often Drain reads the stream's row.
	PollInterval time.Duration
	// Unblocked, if set, is called by Unblock as soon as applications can write again.
	Unblocked func()
	// Children lists the tables whose foreign keys the swap moves. Prepare sets it.
	Children []string
	// together lists the tables of the Group, if there is one.
	together []string
	// renames is true once Prepare has succeeded. revert is then set, for a revert.
	renames bool
	revert  reversal
	// replacement has the result of describeReplacement if the change has a staging table.
	// lacksStaging is true if it has none, although a merged binlog would need one.
	replacement  []string
	lacksStaging bool
	// avoidsInstant is true if Prepare has found that instant DDL would damage a child's key.
	avoidsInstant bool
	// reported, if set, replaces the submitted statement for change feeds.
	reported string
}

// reversal has the statements that a revert amounts to. They omit constraints.
type reversal struct {
	statements []string
	// isComplete is false if the definitions could not be compared.
	isComplete bool
}

func (c *Cutover) initSession(ctx context.Context) error {
	idleSeconds := int((idleTimeout + c.ExtraIdleTime).Seconds())
	// A statement that waits for a metadata lock blocks all other users of the table.
	return c.Conn.ExecAll(ctx, "USE "+value.Ident(c.GetDatabase()),
		fmt.Sprintf("SET SESSION lock_wait_timeout = 1, wait_timeout = %d, foreign_key_checks = 0", idleSeconds))
}

// Lock initializes the session and takes the named lock, or returns ErrBusy after wait.
func (c *Cutover) Lock(ctx context.Context, wait time.Duration) error {
	if err := c.initSession(ctx); err != nil {
		return err
	}
	if err := c.getLock(ctx, 0); !errors.Is(err, ErrBusy) {
		return err
	}
	if _, err := blockers.KillLockHolders(ctx, c.Admin, "SELECT IS_USED_LOCK("+c.lockName()+")"); err != nil {
		return err
	}
	return c.getLock(ctx, wait)
}

func (c *Cutover) getLock(ctx context.Context, wait time.Duration) error {
	_, rows, err := c.Conn.QueryAll(ctx, fmt.Sprintf("SELECT GET_LOCK(%s, %d)", c.lockName(), int(wait.Seconds())))
	if err == nil && rows[0][0].String() != "1" {
		return ErrBusy
	}
	return err
}

func (c Change) lockName() string { return value.String(c.streamPrefix()) }

// IsCuttingOver reports whether a server may yet swap the tables of a change without a new attempt
// of its workflow. That needs either the named lock, or a write block that an agent will find.
func IsCuttingOver(ctx context.Context, conn *client.Conn, database, id string) (bool, error) {
	c := Change{SchemaChange: &migrationv1.SchemaChange{Id: &id}}
	// The lock is asked for first, because its holder creates the write block.
	for _, query := range []string{
		"SELECT 1 FROM DUAL WHERE IS_USED_LOCK(" + c.lockName() + ") IS NOT NULL",
		"SELECT 1 FROM information_schema.triggers WHERE trigger_schema = " + value.String(database) + " AND " +
			flavor.HasPrefixSQL("trigger_name", c.blockPrefix()) + " LIMIT 1",
	} {
		if _, rows, err := conn.QueryAll(ctx, query); len(rows) > 0 || err != nil {
			return len(rows) > 0, err
		}
	}
	return false, nil
}

// RevertStatements returns the DDL that a revert amounts to. Prepare must have succeeded.
func (c *Cutover) RevertStatements() []string { return c.revert.statements }

// BreakLock kills the session that holds the named lock.
func (c *Cutover) BreakLock(ctx context.Context) error {
	rows, err := c.Admin(ctx, "SELECT COALESCE(IS_USED_LOCK("+c.lockName()+"), 0)")
	if err == nil && rows[0][0] != "0" {
		_, err = c.Admin(ctx, "KILL CONNECTION "+rows[0][0])
	}
	return err
}

// Swapped reports whether the server has left the record's generation. instant is true if the swap
// is an instant ALTER TABLE.
func (c *Cutover) Swapped(ctx context.Context) (swapped, instant bool, _ error) {
	p, err := ReadProgress(ctx, c.Conn, c.Change)
	if err != nil {
		return false, false, err
	}
	// An instant change renames nothing, so only the definition shows that it has run.
	if p.Phase == Standby && c.GetGeneration() == 1 && !c.GetBlocking() {
		current, err := Digest(ctx, c.Conn, c.Change)
		return current != p.Digest, true, err
	}
	// The rename gives the previous table the other helper name, so the target's name disappears.
	exists, err := applier.TableExists(ctx, c.Conn, c.GetDatabase(), c.Target())
	return !exists, false, err
}

// Prepare does the work before a rename that need not delay writes. It gives the target statistics,
// which replicas also compute. It blocks the target's writes, so that the table stays blocked after
// the swap. It returns errcode.NotOnline if other DDL has made the swap impossible.
func (c *Cutover) Prepare(ctx context.Context) (err error) {
	if err := c.checkUnguarded(ctx); err != nil {
		return err
	}
	check := c.check
	if c.Moves() {
		check = c.checkMove
	}
	if err := check(ctx); err != nil {
		return err
	}
	if !c.Forward() {
		if c.revert, err = c.describeRevert(ctx); err != nil {
			return err
		}
		c.reported = cmp.Or(strings.Join(c.revert.statements, "; "), "ALTER TABLE "+value.Ident(c.GetTable())) +
			" /* reverts " + c.GetWorkflow() + " */"
	}
	if c.Stages() {
		c.replacement, err = c.describeReplacement(ctx)
	} else {
		c.lacksStaging, err = NeedsStaging(ctx, c.Conn, c.Change)
	}
	if err != nil {
		return err
	}
	if err := c.checkIndexed(ctx); err != nil {
		return err
	}
	if _, _, err := c.Conn.QueryAll(ctx, "ANALYZE TABLE "+c.qualified(c.Target())); err != nil {
		return err
	}
	if len(c.GetOldForeignKeys())+len(c.GetNewForeignKeys()) > 0 {
		if err := pinIndexes(ctx, c.Conn, c.Change, c.Target()); err != nil {
			return err
		}
	}
	if err := c.pinChildren(ctx); err != nil {
		return err
	}
	if err := c.addReplaceTrigger(ctx); err != nil {
		return err
	}
	_, receiving := c.sides()
	err = c.block(ctx, c.Target(), receiving)
	c.renames = err == nil
	return err
}

// Block rejects application writes to the table and its parents. After Prepare, it also saves what
// Unblock must move after a swap.
func (c *Cutover) Block(ctx context.Context) error {
	// A cascade from a parent changes the table without firing its triggers, so the parents are
	// blocked too.
	for i, parent := range c.GetParents() {
		if err := c.block(ctx, parent, parentLabel+strconv.Itoa(i)); err != nil {
			return err
		}
	}
	serving, _ := c.sides()
	if err := c.block(ctx, c.GetTable(), serving); err != nil {
		return err
	}
	if err := c.checkAlone(ctx); err != nil {
		return err
	}
	if c.renames {
		if err := c.checkUnguarded(ctx); err != nil {
			return err
		}
		d, err := c.findDependents(ctx)
		if err != nil {
			return err
		}
		if err := c.saveDependents(ctx, d); err != nil {
			return err
		}
	}
	// Replays bypass the block.
	return applier.WaitForCrossShardCommits(ctx, c.Conn, footprint.Named(c.GetTable()), crossShardTimeout)
}

// checkAlone fails if a parent or a child of the table is being cut over too. Both cutovers would
// move the key between them. Both block the parent first, so at least one notices the other.
func (c *Cutover) checkAlone(ctx context.Context) error {
	for _, table := range append([]string{c.GetTable()}, c.GetParents()...) {
		_, rows, err := c.Conn.QueryAll(ctx, "SELECT trigger_name FROM information_schema.triggers WHERE "+
			c.triggersOf(table)+" AND "+flavor.HasPrefixSQL("trigger_name", move.SchemaChangeBlockPrefix))
		if err != nil {
			return err
		}
		for _, r := range rows {
			name := r[0].String()
			// Two children of one parent have no key in common.
			bySibling := table != c.GetTable() && strings.Contains(name, "_"+parentLabel)
			if !strings.HasPrefix(name, c.blockPrefix()) && !bySibling && !move.IsReplaceTrigger(name) {
				return fmt.Errorf("another migration has blocked table %s for its cutover", table)
			}
		}
	}
	return nil
}

// parentLabel starts the labels of the write blocks on parents.
const parentLabel = "parent"

func (c Change) blockPrefix() string { return move.SchemaChangeBlockPrefix + c.GetId() + "_" }

// block creates the triggers of one table. They are named after a label that a swap does not
// change.
func (c *Cutover) block(ctx context.Context, table, label string) error {
	statements := move.NamedWriteBlockSQL(c.blockPrefix()+label, c.GetDatabase(), table, c.Exempt)
	return c.withTable(ctx, table, c.Force, func() error { return c.execTriggerDDL(ctx, statements) })
}

// withTable calls fn while it holds a table's lock.
func (c *Cutover) withTable(ctx context.Context, table string, kill bool, fn func() error) error {
	if err := c.execLocking(ctx, "LOCK TABLES "+c.qualified(table)+" WRITE", kill, table); err != nil {
		return err
	}
	return errors.Join(fn(), c.Conn.ExecAll(ctx, "UNLOCK TABLES"))
}

// execTriggerDDL runs statements. It skips the triggers that an earlier attempt has created.
func (c *Cutover) execTriggerDDL(ctx context.Context, statements []string) error {
	for _, sql := range statements {
		if _, err := c.Conn.Exec(ctx, sql); err != nil && !errno.Is(err, errno.TriggerExists) {
			return err
		}
	}
	return nil
}

// execLocking runs a statement that needs exclusive locks on tables.
func (c *Cutover) execLocking(ctx context.Context, sql string, kill bool, tables ...string) error {
	return c.retryLocking(ctx, kill, tables, func() error { return c.Conn.ExecAll(ctx, sql) })
}

func (c *Cutover) retryLocking(ctx context.Context, kill bool, tables []string, try func() error) error {
	for attempt := 1; ; attempt++ {
		err := try()
		if !errno.Is(err, errno.LockWaitTimeout, errno.Deadlock) {
			return err
		}
		sessions, findErr := blockers.Find(ctx, c.Admin, c.GetDatabase(), tables)
		if findErr != nil {
			return errors.Join(err, findErr)
		}
		if !kill || attempt == maxLockAttempts {
			names, cause, _ := blockers.Describe(ctx, c.Admin, c.GetDatabase(), sessions, tables)
			return fmt.Errorf("%w %s: %s", ErrLocked, names, cause)
		}
		blockers.Kill(ctx, c.Admin, sessions, c.GetDatabase(), c.Exempt)
	}
}

// Drain waits until the target has every change that is committed now. It inserts the next
// generation's stream row, which the stream completes when it reaches that insert in the binlog.
func (c *Cutover) Drain(ctx context.Context, timeout time.Duration) error {
	next := c.streamID(c.GetGeneration() + 1)
	// The random epoch identifies this insert, so that a late answer to an earlier Drain matches no
	// row.
	if err := c.Conn.ExecAll(ctx, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN",
		"DELETE FROM "+move.StreamTable+" WHERE id IN ("+value.String(next)+", "+
			value.String(c.streamID(c.GetGeneration()-1))+")",
		move.CreateStreamSQL(next, 1+rand.Uint64N(1<<62), "", ""), "COMMIT"); err != nil {
		return err
	}
	// A canceled statement would close the connection, which must stay open for Unblock.
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := retry.Poll(waiting, max(drainPollInterval, c.PollInterval), func() (bool, error) {
		_, rows, err := c.Conn.QueryAll(ctx, move.ReadStreamSQL(next))
		return len(rows) == 1 && rows[0][2].String() != "", err
	})
	if err != nil {
		return fmt.Errorf("wait for the stream to apply the latest changes: %w", err)
	}
	return nil
}

// Swap gives the table its other definition. The caller must have blocked and drained it. Sessions
// that have started to read the table since then are killed if they delay the swap.
func (c *Cutover) Swap(ctx context.Context, instant bool) error {
	tables := append([]string{c.GetTable(), c.Target()}, c.Children...) // MySQL locks the children too
	if instant {
		s, err := c.statement(c.Conn)
		if err != nil {
			return err
		}
		d, err := readDefinition(ctx, c.Conn, c.Change, c.GetTable())
		if err != nil {
			return err
		}
		var checks map[string]string
		if !c.Conn.IsMariaDB() {
			checks = d.MarkedChecks()
		}
		err = c.retryLocking(ctx, true, tables[:1], func() error {
			begin := feedComment(c.GetSql()) + c.tag() + "ALTER TABLE " + c.qualified(c.GetTable()) +
				" ALGORITHM = " + c.GetInstantAlgorithm() + ", "
			return c.atFillTime(ctx, c.Conn, func() error {
				return runStatement(ctx, c.Conn, c.Change, c.swapNote().On(begin), s.Clauses(s.Table, checks))
			})
		})
		if isRejection(err) {
			return fmt.Errorf("%w: %w", ErrNotInstant, err)
		}
		return err
	}
	// Otherwise the new table could hand out the IDs of deleted rows again.
	if err := c.carryCounter(ctx); err != nil {
		return err
	}
	serving, _ := c.sides()
	rename := c.tag() + "RENAME TABLE " + c.qualified(c.GetTable()) + " TO " + c.qualified(c.helper(serving)) + ", " +
		c.qualified(c.Target()) + " TO " + c.qualified(c.GetTable())
	if c.reported != "" || c.Stages() {
		swap := feedComment(cmp.Or(c.reported, c.GetSql())) + rename
		return c.execLocking(ctx, c.swapNote().On(swap), true, tables...)
	}
	// A replica of the merged binlog runs the submitted statement under the sql_mode of this one.
	if err := c.Conn.ExecAll(ctx, "SET sql_mode = "+value.String(c.GetSqlMode())); err != nil {
		return err
	}
	err := c.execLocking(ctx, c.swapNote().On(feedComment(c.GetSql())+rename), true, tables...)
	return cmp.Or(err, c.Conn.ExecAll(ctx, move.SessionSQL()...))
}

// feedComment returns the comment from which change feeds take the statement to report for a swap.
func feedComment(statement string) string {
	return marker.SwapComment + hex.EncodeToString([]byte(statement)) + " */ "
}

func (c *Cutover) describeRevert(ctx context.Context) (reversal, error) {
	var clauses, statements []string
	oldNames := map[string]string{}
	for _, p := range c.GetColumns() {
		if from, to := p.GetNewName(), p.GetOldName(); from != to {
			oldNames[from] = to
			clauses = append(clauses, "RENAME COLUMN "+value.Ident(from)+" TO "+value.Ident(to))
		}
	}
	var schemas [2]schemadiff.Schema
	for i, table := range []string{c.GetTable(), c.Target()} {
		var renamed map[string]string
		if i == 0 { // Diff would take a renamed column for a dropped and a new one
			renamed = oldNames
		}
		o, err := c.objectToCompare(ctx, table, renamed)
		if err != nil {
			return reversal{}, err
		}
		schemas[i].Objects = []schemadiff.Object{o}
	}
	begin := "ALTER TABLE " + value.Ident(c.GetTable())
	if len(clauses) > 0 {
		statements = append(statements, begin+" "+strings.Join(clauses, ", "))
	}
	// Diff fails only for foreign keys and unknown syntax, and the revert does not depend on its
	// description.
	changes, err := schemadiff.Diff(schemas[0], schemas[1], ddl.ModeOf("", c.Conn.ServerVersion()))
	for _, change := range changes {
		statements = append(statements, change.SQL)
	}
	return reversal{statements: statements, isComplete: err == nil}, nil
}

// objectToCompare returns a table without its constraints, under the name of the changed table.
// renamed maps the names of columns to those that they have in the result.
func (c *Cutover) objectToCompare(
	ctx context.Context, table string, renamed map[string]string,
) (schemadiff.Object, error) {
	d, err := readDefinition(ctx, c.Conn, c.Change, table)
	if err != nil {
		return schemadiff.Object{}, err
	}
	loaded, err := loadTable(ctx, c.Conn, c.GetDatabase(), table)
	if err != nil {
		return schemadiff.Object{}, err
	}
	// Diff ignores the character sets and collations in the text, and compares these.
	collations := map[string]string{}
	for _, column := range loaded.Definition.Columns {
		collations[cmp.Or(renamed[column.Name], column.Name)] = column.Type.Collation
	}
	return schemadiff.Object{
		Kind: schemadiff.Table, Name: c.GetTable(), Collations: collations,
		Create: tabledef.StripConstraints(d.WithColumnsRenamed(renamed)),
	}, nil
}

// carryCounter raises the target's AUTO_INCREMENT counter to the table's. The table's is higher if
// the last rows were deleted.
func (c *Cutover) carryCounter(ctx context.Context) error {
	var counters [2]uint64
	for i, table := range []string{c.GetTable(), c.Target()} {
		d, err := readDefinition(ctx, c.Conn, c.Change, table)
		if err != nil {
			return err
		}
		counters[i] = d.Counter()
	}
	if counters[0] <= counters[1] {
		return nil
	}
	return c.setCounter(ctx, counters[0])
}

// Unblock moves the triggers and foreign keys to the serving table, and then removes all write
// blocks of the change. It does nothing if there are none. It kills the sessions that delay it.
func (c *Cutover) Unblock(ctx context.Context) error {
	_, rows, err := c.Conn.QueryAll(ctx, "SELECT event_object_table, trigger_name FROM information_schema.triggers "+
		"WHERE trigger_schema = "+value.String(c.GetDatabase())+" AND "+
		flavor.HasPrefixSQL("trigger_name", c.blockPrefix()))
	if err != nil || len(rows) == 0 {
		return err
	}
	if err := c.restoreDependents(ctx); err != nil {
		return err
	}
	drops := map[string][]string{}
	for _, r := range rows {
		drops[r[0].String()] = append(drops[r[0].String()], "DROP TRIGGER IF EXISTS "+c.qualified(r[1].String()))
	}
	unblock := func(table string) error {
		return c.withTable(ctx, table, true, func() error { return c.execTriggerDDL(ctx, drops[table]) })
	}
	// Applications wait for their own tables, and not for the helper table.
	var helpers []string
	for table := range drops {
		if helperName.MatchString(table) {
			helpers = append(helpers, table)
		} else if err := unblock(table); err != nil {
			return err
		}
	}
	if c.Unblocked != nil {
		c.Unblocked()
	}
	for _, table := range helpers {
		if err := unblock(table); err != nil {
			return err
		}
	}
	return nil
}

// Remove deletes the change's streams, triggers and helper tables. The caller must hold the lock.
func (c *Cutover) Remove(ctx context.Context) error {
	if err := c.detach(ctx); err != nil {
		return err
	}
	tables := []string{c.helper(oldSide), c.helper(newSide)}
	return c.execLocking(ctx, "DROP TABLE IF EXISTS "+c.qualified(tables[0])+", "+c.qualified(tables[1]), false,
		tables...)
}

// detach removes all of the change but the helper tables of its two definitions.
func (c *Cutover) detach(ctx context.Context) error {
	// Deleting the streams first fences them, so that none writes to the tables that are dropped.
	// Unblock still needs the dependents.
	if err := c.Conn.ExecAll(ctx, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
		"DELETE FROM "+move.StreamTable+" WHERE "+flavor.HasPrefixSQL("id", c.streamPrefix())+
			" AND id <> "+value.String(c.dependentsID())); err != nil {
		return err
	}
	if err := c.Unblock(ctx); err != nil {
		return err
	}
	// Traces finds a change only by the other helper tables, so those go last.
	if err := c.dropReplaceTriggers(ctx); err != nil {
		return err
	}
	return c.dropStagingTables(ctx, c.Conn, "")
}

// Trace is evidence on a server that a schema change has existed.
type Trace struct {
	// Change has only its ID and database set.
	Change
	// Blocked is true if the change has a write block.
	Blocked bool
}

// Traces lists the changes that have helper tables in a database, or in any if database is "".
func Traces(ctx context.Context, conn *client.Conn, database string) (out []Trace, _ error) {
	// MariaDB answers from the names of the files, without opening a table.
	query := "SELECT table_schema, table_name FROM information_schema.tables WHERE table_name LIKE '\\_plr\\_%'"
	if database != "" {
		query += " AND table_schema = " + value.String(database)
	}
	_, tables, err := conn.QueryAll(ctx, query)
	if err != nil {
		return nil, err
	}
	// A change that has write blocks also has a helper table.
	for _, r := range tables {
		m := helperName.FindStringSubmatch(r[1].String())
		if m == nil {
			continue
		}
		c := Change{&migrationv1.SchemaChange{Id: &m[1], Database: new(r[0].String())}}
		_, blocks, err := conn.QueryAll(ctx, "SELECT 1 FROM information_schema.triggers WHERE trigger_schema = "+
			value.String(c.GetDatabase())+" AND "+flavor.HasPrefixSQL("trigger_name", c.blockPrefix())+" LIMIT 1")
		if err != nil {
			return nil, err
		}
		out = append(out, Trace{Change: c, Blocked: len(blocks) > 0})
	}
	return out, nil
}
