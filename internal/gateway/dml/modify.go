package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// modification is the state of one plan.Modify.
type modification struct {
	*run
	op       *plan.Modify
	selected resultSet // the result of op.Select
	returned resultSet // the rows of RETURNING, which are sent after the commit
	totals
	home exec.ShardRef // a shard that the statement uses, for questions about the session
}

type resultSet struct {
	cols []wire.Column
	rows [][][]byte
}

// totals are the numbers in the response to a write.
type totals struct{ affected, matched, updated, warnings, insertID, statements uint64 }

const (
	// batchOverhead estimates the bytes that a rowWriter needs for each selected row.
	batchOverhead = 200
	// maxCopiedRows is the number of rows of a reference table above which plan.Modify.Direct runs.
	// The keys would otherwise fill the redo record once for each copy.
	maxCopiedRows = 10_000
)

var errTooManyRows = errors.New("too many rows to change by key")

// modify runs an UPDATE or DELETE that the shards cannot run independently.
func (r *run) modify(ctx context.Context, op *plan.Modify, sink exec.Sink) (ok wire.OK, err error) {
	if op.Direct != nil && !op.Direct.CountOnce && !r.s.InTransaction() {
		return r.executor.Write(ctx, op.Direct, sink)
	}
	m := &modification{run: r, op: op}
	r.executor.LockInOrder()
	err = r.executor.Atomic(ctx, true, func() error {
		err := m.execute(ctx)
		ok = m.response()
		if !errors.Is(err, errTooManyRows) {
			return err
		}
		if op.Direct == nil || !op.Direct.CountOnce {
			return errcode.New(errcode.WriteRowLimit, len(m.selected.rows))
		}
		ok, err = r.executor.Write(ctx, op.Direct, nil)
		return err
	})
	for _, t := range op.Targets {
		if err == nil && t.Counted && m.updated > 0 {
			r.syncCounter(ctx, t.Table)
		}
	}
	if err != nil || m.returned.cols == nil || sink == nil {
		return ok, err
	}
	return exec.SendBuffered(m.returned.cols, m.returned.rows, wire.OK{Warnings: ok.Warnings}, sink)
}

func (m *modification) response() wire.OK {
	ok := wire.OK{Affected: m.affected, InsertID: m.insertID, Warnings: uint16(min(m.warnings, math.MaxUint16))}
	if !m.op.Delete {
		ok.Info = fmt.Sprintf("Rows matched: %d  Changed: %d  Warnings: %d", m.matched, m.updated, m.warnings)
	}
	return ok
}

func (m *modification) execute(ctx context.Context) error {
	check, err := m.executor.Targets(ctx, m.op.Check, 0)
	if err != nil {
		return err
	}
	m.home = check[0].Shard
	if !m.op.Simple {
		if err := m.validate(ctx, check[0].SQL); err != nil {
			return err
		}
	}
	if m.op.Select == nil {
		if len(check[0].SQL) > 0 { // MariaDB finds some errors only when it optimizes the statement
			q := exec.Query{SQL: append([]byte("EXPLAIN "), check[0].SQL...), Lock: true, Internal: true}
			err = exec.ForEachRow(ctx, m.s, m.home, q, func([][]byte) error { return nil })
		}
		return cmp.Or[error](err,
			errcode.New(errcode.Unsupported, "changing this view or column", "write to its table"))
	}
	if m.op.Unrestricted {
		if err := m.failIf(ctx, "@@sql_safe_updates", errcode.New(errcode.UnsafeUpdate)); err != nil {
			return err
		}
	}
	if m.op.Sequential {
		if err := m.failIf(ctx, "LOCATE('SIMULTANEOUS', @@sql_mode)", errcode.New(errcode.Unsupported,
			"this UPDATE under SIMULTANEOUS_ASSIGNMENT", "remove that mode from sql_mode")); err != nil {
			return err
		}
	}
	if err := m.selectRows(ctx); m.op.Ignore && errno.Is(err, errno.SubqueryRows) {
		return errcode.New(errcode.Unsupported, "IGNORE for a scalar subquery that returns several rows",
			"make the subquery return one row")
	} else if err != nil {
		return err
	}
	if m.op.Simple && len(m.selected.rows) == 0 {
		if err := m.validate(ctx, check[0].SQL); err != nil {
			return err
		}
	}
	if m.op.KeylessView {
		m.warnings++
		m.s.Note(errno.ViewWithoutKey,
			"View being updated does not have complete key of underlying table in it")
	}
	// All rows are identified before any changes, because two targets can be the same table.
	var writers []*rowWriter
	for _, t := range m.op.Targets {
		w, err := m.newRowWriter(ctx, t)
		if err != nil {
			return err
		}
		writers = append(writers, w)
	}
	for _, w := range writers {
		if err := w.writeAll(ctx); err != nil {
			return err
		}
	}
	return nil
}

// validate returns the error that a single server would report before it reads any row.
func (m *modification) validate(ctx context.Context, sql []byte) error {
	if len(sql) == 0 {
		return nil
	}
	err := m.s.Validate(ctx, m.home, sql)
	// The stand-ins for other keyspaces' tables lack their collations, indexes and functions. The
	// server may also be at its limit of prepared statements.
	collation := errno.Is(err, errno.CollationMismatch, errno.MixOfTwoCollations, errno.MixOfThreeCollations,
		errno.MixOfCollations)
	index := errno.Is(err, errno.NoFulltextIndex, errno.FulltextUnsupported)
	function := errno.Is(err, errno.NoSuchRoutine) && !m.op.Simple
	if collation || index || function || errno.Is(err, errno.TooManyStatements) {
		return nil
	}
	return err
}

// selectRows runs op.Select and keeps its rows.
func (m *modification) selectRows(ctx context.Context) error {
	earlier := len(*m.s.Diagnostics())
	in, err := m.executor.Open(ctx, m.op.Select.Root)
	if err != nil {
		return err
	}
	m.selected.cols = slices.Clone(in.Columns())
	for in.Next() {
		row, err := m.mem.CopyRow(in.Values())
		if err != nil || m.mem.Add(0, batchOverhead*len(m.op.Targets)) != nil ||
			len(m.selected.rows) == maxCopiedRows && m.op.Direct != nil && m.op.Direct.CountOnce {
			return exec.CloseWithError(in, errTooManyRows)
		}
		m.selected.rows = append(m.selected.rows, row)
	}
	if err := exec.CloseWithError(in, in.Err()); err != nil {
		return err
	}
	warnings := (*m.s.Diagnostics())[earlier:]
	m.warnings = uint64(max(int(in.OK().Warnings), len(warnings)))
	if m.op.Ignore || m.op.Delete && m.s.MariaDB() {
		return nil
	}
	return m.applyStrictMode(ctx, warnings)
}

// strictState returns the SQLSTATE of a warning that strict mode makes an error in a write, or "".
func strictState(code uint16) string {
	switch code {
	case errno.TruncatedValue, errno.IllegalValue, errno.MariaDBBadData:
		return "22007"
	case errno.DivisionByZero:
		return "22012"
	case errno.DatetimeOverflow:
		return "22008"
	case errno.ColumnOutOfRange, errno.MariaDBDataOverflow:
		return "22003"
	case errno.InvalidLogarithm:
		return "2201E"
	case errno.GroupConcatCut, errno.InvalidString, errno.ResultTooLarge, errno.IncorrectValue,
		errno.WrongFunctionValue, errno.MariaDBCannotConvert:
		return "HY000"
	}
	return ""
}

// applyStrictMode returns the error that the warnings of a query would have been in a write.
func (m *modification) applyStrictMode(ctx context.Context, warnings []Warning) error {
	at := slices.IndexFunc(warnings, func(w Warning) bool {
		// MySQL warns about a zero date when an aggregate starts with NULL.
		partial := strings.Contains(w.Text, " 'MIN(`") || strings.Contains(w.Text, " 'MAX(`") ||
			strings.Contains(w.Text, "'0000-00-00") && strings.Contains(w.Text, "' for column ")
		return w.Level == "Warning" && strictState(w.Code) != "" && !partial
	})
	if at < 0 {
		return nil
	}
	w := warnings[at]
	return m.failIf(ctx, "LOCATE('STRICT_', @@sql_mode)",
		&wire.MySQLError{Errno: w.Code, State: strictState(w.Code), Message: w.Text})
}

// failIf returns failure if a condition on the session's settings holds.
func (m *modification) failIf(ctx context.Context, condition string, failure error) error {
	q := exec.Query{SQL: []byte("SELECT 1 FROM DUAL WHERE " + condition + " LIMIT 1"), Lock: true, Internal: true}
	return exec.ForEachRow(ctx, m.s, m.home, q, func([][]byte) error { return failure })
}
