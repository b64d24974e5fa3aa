package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// modification is the state of one plan.Modify. See docs/design/writes.md.
type modification struct {
	*run
	// joinedRows has the rows of a join in the chunks so far. It is nil if all rows are in memory.
	joinedRows map[rowDigest]bool

	op       *plan.Modify
	selected resultSet // the result of op.Select
	returned resultSet // the rows of RETURNING, which are sent after the commit
	// selectedRows and selectedBytes are the share of selected in run.memory. overflow replaces it
	// if that is exhausted.
	selectedRows, selectedBytes int
	overflow                    spill.Rows
	// shortfall, unless it is 0, limits the selected rows. See plan.Shortfall.
	shortfall int
	totals
	home exec.ShardRef // a shard that the statement uses, for questions about the session
}

// resultSet is a result that is kept in memory.
type resultSet struct {
	cols []wire.Column
	rows [][][]byte
}

func (r *resultSet) send(warnings uint16, sink exec.Sink) (wire.OK, error) {
	return exec.SendBuffered(r.cols, r.rows, wire.OK{Warnings: warnings}, sink)
}

// totals are the numbers in the response to a write.
type totals struct {
	affected, matched, changed, warnings uint64
	insertID                             uint64 // the last argument of LAST_INSERT_ID(x)
	statements                           uint64 // writes that shards have answered
	skipped                              uint64 // rows that IGNORE is known to have skipped
}

// batchOverhead estimates the bytes that a rowWriter needs for each selected row.
const batchOverhead = 200

var errTooManyRows = errors.New("too many rows to change by key")

// modify runs an UPDATE or DELETE that the shards cannot run independently.
func (r *run) modify(ctx context.Context, op *plan.Modify, sink exec.Sink) (ok wire.OK, err error) {
	m := &modification{run: r, op: op}
	defer m.overflow.Reset()
	r.targets = op.Targets
	if op.Unchanged != nil {
		dropWarnings := r.session.MarkWarnings()
		ok, err = r.executor.Write(ctx, op.Unchanged, nil)
		// Without a match, the row needs a new parent or has children to follow, or does not exist.
		if matched, _ := exec.UpdateCounts(ok); err != nil || matched > 0 {
			return ok, err
		}
		dropWarnings()
	}
	r.executor.LockInOrder()
	err = r.writeByCatalog(ctx, true, func() error {
		err := m.selectAndWrite(ctx)
		ok = m.response()
		if errors.Is(err, errTooManyRows) {
			return errcode.New(errcode.WriteRowLimit, len(m.selected.rows))
		}
		return err
	})
	if err != nil {
		return ok, err
	}
	// After SET id = id + 100, no gateway may generate the new values.
	for _, target := range op.Targets {
		if target.Counted && m.changed > 0 {
			r.syncCounter(ctx, target.Table)
		}
	}
	if m.returned.cols == nil || sink == nil {
		return ok, nil
	}
	return m.returned.send(ok.Warnings, sink)
}

func (m *modification) response() wire.OK {
	ok := wire.OK{Affected: m.affected, InsertID: m.insertID, Warnings: uint16(min(m.warnings, math.MaxUint16))}
	if !m.op.Delete { // a server sends no info string for DELETE
		ok.Info = fmt.Sprintf("Rows matched: %d  Changed: %d  Warnings: %d", m.matched, m.changed, m.warnings)
	}
	return ok
}

// selectAndWrite validates the statement, selects its rows and changes them by key.
func (m *modification) selectAndWrite(ctx context.Context) error {
	check, err := m.executor.Targets(ctx, m.op.Check, 0)
	if err != nil {
		return err
	}
	m.home = check[0].Shard
	original := check[0].SQL
	// No shard runs the original statement, so none would report an error such as 1093. The writes
	// by key reveal the errors of a simple statement, which saves this round trip.
	if !m.op.Simple {
		if err := m.validate(ctx, original); err != nil {
			return err
		}
	}
	if m.op.Select == nil {
		return m.explainInvalid(ctx, original)
	}
	// Each write by key would pass a server's own test for sql_safe_updates.
	if m.op.Unrestricted {
		if err := m.failIf(ctx, "@@sql_safe_updates", errcode.New(errcode.UnsafeUpdate)); err != nil {
			return err
		}
	}
	// The plan assumes that b gets the new a in SET a = 1, b = a.
	if m.op.Sequential {
		unsupported := errcode.New(errcode.Unsupported,
			"this UPDATE under SIMULTANEOUS_ASSIGNMENT", "remove that mode from sql_mode")
		if err := m.failIf(ctx, "LOCATE('SIMULTANEOUS', @@sql_mode)", unsupported); err != nil {
			return err
		}
	}

	isDeleted, err := m.selectOrDelete(ctx, original)
	// IGNORE would make this error a warning, but a SELECT has no IGNORE.
	if m.op.Ignore && errno.Is(err, errno.SubqueryRows) {
		return errcode.New(errcode.Unsupported, "IGNORE for a scalar subquery that returns several rows",
			"make the subquery return one row")
	}
	if err != nil || isDeleted {
		return err
	}
	// Without rows there is no write that could report an error in the assignments.
	if m.op.Simple && len(m.selected.rows) == 0 {
		if err := m.validate(ctx, original); err != nil {
			return err
		}
	}
	if m.op.KeylessView { // a single server gives this note
		m.warnings++
		m.session.Note(errno.ViewWithoutKey, "View being updated does not have complete key of underlying table in it")
	}

	if err := m.describeReturned(ctx); err != nil {
		return err
	}
	if m.op.Shortfall != plan.NoShortfall {
		return m.deleteToLimit(ctx, original)
	}
	return m.writeSelected(ctx)
}

// deleteToLimit is writeSelected, but selects another row for each that a cascade has removed.
// original is the argument of validate.
func (m *modification) deleteToLimit(ctx context.Context, original []byte) error {
	for {
		count, before := m.selectedCount(), m.totals
		if err := m.writeSelected(ctx); err != nil {
			return err
		}
		counted := int(m.changed - before.changed + m.skipped - before.skipped)
		if counted >= count || counted == 0 {
			return nil
		}
		if m.op.Shortfall == plan.RefuseShortfall {
			return errcode.New(errcode.Unsupported, "LIMIT in this DELETE, whose cascades remove rows that it selects,",
				"select the keys first, and delete the rows by key")
		}
		m.shortfall = count - counted
		m.dropSelected()
		m.overflow.Reset()
		m.overflow = spill.Rows{}
		m.moves = moveLog{} // the query finds each row on its present shard
		warnings, dropWarnings := m.warnings, m.session.MarkWarnings()
		if err := m.selectRows(ctx, m.op.Select.Root, original); err != nil {
			return err
		}
		dropWarnings() // they repeat those of the first query
		m.warnings = warnings
	}
}

// writeSelected changes the selected rows of all targets.
func (m *modification) writeSelected(ctx context.Context) error {
	if m.overflow.Count() > 0 {
		return m.writeOverflow(ctx)
	}
	// All rows are identified before any changes, because two targets can be the same table.
	var writers []*rowWriter
	for _, target := range m.op.Targets {
		w, err := m.newRowWriter(ctx, target)
		if err != nil {
			return err
		}
		writers = append(writers, w)
	}
	slices.SortStableFunc(writers, func(a, b *rowWriter) int { return cmp.Compare(a.turn(), b.turn()) })
	for i, w := range writers {
		// A trigger or a generated column can change a key that the statement does not assign.
		hasOtherAlias := slices.ContainsFunc(writers[:i], func(earlier *rowWriter) bool { return earlier.def == w.def })
		isChild := len(w.def.ForeignKeys) > 0 || len(m.env.ForeignKeys(w.table)) > 0
		mayFollowCascade := i > 0 && isChild
		w.mayBeRekeyed = !m.op.Delete && (hasOtherAlias || mayFollowCascade)
		if err := w.writeAll(ctx); err != nil {
			return err
		}
	}
	return nil
}

// turn orders the targets of a statement. Those with a lower number are written first.
func (w *rowWriter) turn() int {
	switch {
	case w.target.Early:
		return 0
	case placedByLookup(w.table):
		// In SET visit.login = 'x', member.login = 'x', the visit can be placed only after the
		// owner has written the new lookup row.
		return 2
	}
	return 1
}

// validate returns the error that a single server would report before it reads any row. sql is
// empty if the planner has no statement that one shard could prepare.
func (m *modification) validate(ctx context.Context, sql []byte) error {
	if len(sql) == 0 {
		return nil
	}
	err := m.session.Validate(ctx, m.home, sql)
	// The client prepared nothing, so it must not fail at max_prepared_stmt_count.
	if m.causedByStandIn(err) || errno.Is(err, errno.TooManyStatements) {
		return nil
	}
	return err
}

// causedByStandIn reports whether err may be due to the derived tables that stand in for the tables
// of other databases. They lack the collations, indexes and functions of the originals, so errors
// about those say nothing about the statement.
func (m *modification) causedByStandIn(err error) bool {
	collation := errno.Is(err, errno.CollationMismatch, errno.MixOfTwoCollations, errno.MixOfThreeCollations,
		errno.MixOfCollations)
	index := errno.Is(err, errno.NoFulltextIndex, errno.FulltextUnsupported)
	function := errno.Is(err, errno.NoSuchRoutine) && !m.op.Simple
	return collation || index || function
}

// describeReturned asks a server for the columns of RETURNING, if the writes by key contain
// selected values. Each of their results would have the types of its own literals, such as NULL or
// CHAR(2).
func (m *modification) describeReturned(ctx context.Context) error {
	if m.op.Describe == nil {
		return nil
	}
	sql := m.op.Describe.Append(nil, m.input.Src, m.input.Slots)
	result, err := m.session.Query(ctx, m.home, exec.Query{SQL: sql, Lock: true, Internal: true})
	if m.causedByStandIn(err) { // addResult then combines the types of the results
		return nil
	}
	if err != nil {
		return err
	}
	m.returned.cols = slices.Clone(result.Columns())
	return exec.CloseWithError(result, nil)
}

// explainInvalid returns the error for a statement that the planner finds invalid, although a
// server has prepared it.
func (m *modification) explainInvalid(ctx context.Context, sql []byte) error {
	// MariaDB finds some errors only when it optimizes the statement.
	if len(sql) > 0 {
		query := exec.Query{SQL: append([]byte("EXPLAIN "), sql...), Lock: true, Internal: true}
		if err := exec.ForEachRow(ctx, m.session, m.home, query, discardRow); err != nil {
			return err
		}
	}
	return errcode.New(errcode.Unsupported, "changing this view or column", "write to its table")
}

// selectRows runs a query and keeps its rows. It fails with errTooManyRows if they do not fit.
// original is the argument of validate.
func (m *modification) selectRows(ctx context.Context, query plan.Op, original []byte) error {
	earlier := len(*m.session.Diagnostics())
	result, err := m.executor.OpenConfirmed(ctx, query)
	if err != nil {
		return err
	}
	m.selected.cols = slices.Clone(result.Columns())
	for result.Next() {
		if err := m.keepSelected(result.Values()); err != nil {
			return exec.CloseWithError(result, err)
		}
	}
	if err := exec.CloseWithError(result, result.Err()); err != nil {
		return err
	}
	warnings := (*m.session.Diagnostics())[earlier:]
	// The list can be shorter than the count, because max_error_count limits it.
	m.warnings = uint64(max(int(result.OK().Warnings), len(warnings)))
	// Strict mode yields to IGNORE, and MariaDB does not apply it to DELETE.
	if m.op.Ignore || (m.op.Delete && m.session.MariaDB()) {
		return nil
	}
	// MariaDB converts some constants before strict mode applies, as for a BIGINT column.
	mayPassAnyway := m.op.Simple && m.env.Replayable && m.session.MariaDB()
	err = m.applyStrictMode(ctx, warnings)
	if mayPassAnyway && errno.Is(err, errno.TruncatedValue) {
		return m.confirmFailure(ctx, original, err)
	}
	return err
}

// confirmFailure has the shards try the original statement, and undoes that. It returns the
// expected error, unless the trial shows that a server would not report it.
func (m *modification) confirmFailure(ctx context.Context, original []byte, expected error) error {
	t, err := m.storedTable(m.op.Targets[0].Table)
	canUndo := err == nil && !props.IsNontransactional(t.def) && len(t.def.Triggers) == 0
	if !canUndo || m.changesState || len(original) == 0 {
		return expected
	}
	defer m.session.MarkWarnings()()
	err = m.attempt(ctx, func() error {
		for _, shard := range t.shards {
			query := exec.Query{SQL: original, Write: true, Serial: true}
			target := exec.ShardRef{Database: t.table.Database.Name, Shard: shard.Name}
			if err := exec.ForEachRow(ctx, m.session, target, query, discardRow); err != nil {
				return err
			}
		}
		return errUndo
	})
	if errors.Is(err, errUndo) {
		return nil
	}
	return err
}

// applyStrictMode returns the error that the warnings of a query would have been in a write. For
// example, WHERE n = 'x' is a warning in a SELECT, but error 1292 in an UPDATE.
func (m *modification) applyStrictMode(ctx context.Context, warnings []Warning) error {
	failure := strictFailure(warnings, m.session.MariaDB())
	if failure == nil {
		return nil
	}
	// Asking only now spares the usual statement a round trip.
	return m.failIf(ctx, isStrictMode, failure)
}

// isStrictMode is an SQL condition on the session's settings.
const isStrictMode = "LOCATE('STRICT_', @@sql_mode)"

// strictFailure returns the first of a query's warnings that strict mode makes an error in a write,
// as that error. It returns nil if there is none.
func strictFailure(warnings []Warning, isMariaDB bool) error {
	for _, w := range warnings {
		if w.Level == "Warning" && errno.FailsStrictWrite(w.Code, isMariaDB) && !concernsPartialAggregate(w) {
			return &wire.MySQLError{Errno: w.Code, State: errno.State(w.Code), Message: w.Text}
		}
	}
	return nil
}

// failIf returns failure if a condition on the session's settings holds.
func (m *modification) failIf(ctx context.Context, condition string, failure error) error {
	// The LIMIT overrides sql_select_limit, which could be 0.
	sql := "SELECT 1 FROM DUAL WHERE " + condition + " LIMIT 1"
	query := exec.Query{SQL: []byte(sql), Lock: true, Internal: true}
	return exec.ForEachRow(ctx, m.session, m.home, query, func([][]byte) error { return failure })
}

// addResult reads and closes the response to one statement, and adds it to the totals.
func (m *modification) addResult(result exec.Rows) error {
	if m.returned.cols == nil && len(result.Columns()) > 0 {
		m.returned.cols = slices.Clone(result.Columns())
	}
	// The binary protocol sends no value for a column whose type is that of the literal NULL.
	for i, c := range result.Columns() {
		if i < len(m.returned.cols) && m.returned.cols[i].Type == wire.TypeNull {
			m.returned.cols[i] = c
		}
	}
	for result.Next() {
		m.memory.Rows-- // the row was counted when it was selected
		row, err := m.memory.CopyRow(result.Values())
		if err != nil {
			return exec.CloseWithError(result, err)
		}
		m.returned.rows = append(m.returned.rows, row)
		m.changed++ // the response to RETURNING has no counts
	}
	ok := result.OK()
	if err := exec.CloseWithError(result, result.Err()); err != nil {
		return err
	}
	matched, changed := exec.UpdateCounts(ok)
	m.affected += ok.Affected
	m.matched += matched
	m.changed += changed
	m.warnings += uint64(ok.Warnings)
	m.insertID = cmp.Or(ok.InsertID, m.insertID)
	m.statements++
	return nil
}
