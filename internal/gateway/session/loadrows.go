package session

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/loaddata"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/rowdata"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// rowLoader runs the INSERT statements of one LOAD DATA. Under autocommit it collects as many as
// one cross-shard transaction can hold, so that it can repeat them after a cutover or reparent.
type rowLoader struct {
	s          *Session
	autocommit bool
	pending    []loaddata.Batch
	size       int // of pending, in bytes
	loadTotals
}

type loadTotals struct {
	records, affected, firstID uint64
	warningCount               int
	warnings                   []backend.Warning
}

const loadSavepoint = "pelorus_load"

// loadRows inserts the rows of a file and returns the response.
func (s *Session) loadRows(rows *loaddata.Reader, into loaddata.Target) (wire.OK, error) {
	l := &rowLoader{s: s, autocommit: s.back.Tx.Autocommit && !s.back.Tx.Open()}
	defer func() { s.back.Memory.Release(l.size) }()
	// Inside a transaction, a failed load must undo only its own batches.
	if err := s.back.Savepoint(loadSavepoint); err != nil {
		return wire.OK{}, err
	}
	assign, err := loaddata.Insert(rows, into, l.add)
	if err == nil {
		err = l.commit()
	}
	// The row would become a statement, so the client gets the error for one that is too large.
	if errors.Is(err, loaddata.ErrRowTooLarge) {
		err = errcode.New(errcode.PacketTooLarge, loaddata.MaxRow)
	}
	// The user variables of the column list keep the values of the last row.
	if err == nil && assign != nil {
		_, _, err = s.runStep(assign)
	}
	if err != nil {
		return wire.OK{}, l.undo(err)
	}
	s.last.setWarnings(l.warnings...)
	s.last.insertID = cmp.Or(l.firstID, s.last.insertID)
	// A replaced row is affected twice and a skipped row not at all.
	both := min(l.records, l.affected)
	return wire.OK{
		Affected: l.affected, Warnings: uint16(min(l.warningCount, math.MaxUint16)),
		Info: fmt.Sprintf("Records: %d  Deleted: %d  Skipped: %d  Warnings: %d",
			l.records, l.affected-both, l.records-both, l.warningCount),
	}, nil
}

// undo rolls back what it can after a failure, and returns the error for the client.
func (l *rowLoader) undo(err error) error {
	b := l.s.back
	err = b.HandleError(err)
	switch {
	case l.autocommit && l.records > 0: // earlier transactions of the load have committed
		return errcode.New(errcode.PartialLoad, l.records, rowdata.Message(err))
	// Otherwise the client could commit a part of the file.
	case !l.autocommit && b.Tx.Open() && b.RollbackTo(loadSavepoint) != nil:
		b.Rollback()
		return errcode.Wrap(errcode.TxnRolledBack, err, "cannot roll back only the failed LOAD DATA")
	}
	return err
}

func (l *rowLoader) add(batch loaddata.Batch) error {
	// The client's transaction cannot be repeated, so there is no reason to keep the batch.
	if !l.autocommit {
		return l.insert(batch)
	}
	if l.size+len(batch.SQL) > l.s.shared.Backend.MaxRedoBytes/4 { // the shards' statements are longer
		if err := l.commit(); err != nil {
			return err
		}
	}
	// The text is kept until the commit, for a retry.
	if err := l.s.back.Memory.Reserve(len(batch.SQL)); err != nil {
		return err
	}
	l.pending = append(l.pending, batch)
	l.size += len(batch.SQL)
	return nil
}

// commit inserts the pending batches in one transaction.
func (l *rowLoader) commit() error {
	b, before := l.s.back, l.loadTotals
	retryable := !b.Tx.Active()
	deadline := time.Now().Add(l.s.shared.Backend.WaitPrimary)
	for len(l.pending) > 0 {
		err := l.insertPending()
		if err == nil {
			break
		}
		l.loadTotals = before // the batches of this transaction were rolled back
		if !retryable {
			return err
		}
		// After a cutover the new shards already serve. After any other failure, wait for a
		// primary.
		moved := errors.Is(err, route.ErrMoved)
		if !moved && !b.Route.BufferPlan(b.WaitContext(), deadline, err) {
			return err
		}
		b.RollbackIfAborted()
		b.MarkRetry()
	}
	b.Memory.Release(l.size)
	l.pending, l.size = nil, 0
	return nil
}

func (l *rowLoader) insertPending() error {
	// One statement is atomic by itself.
	if len(l.pending) == 1 {
		return l.insert(l.pending[0])
	}
	b := l.s.back
	err := b.StartTxn(&parse.TxnStmt{})
	for i := 0; err == nil && i < len(l.pending); i++ {
		// A retry repeats all batches, and must reuse the generated values of each.
		if i > 0 {
			b.KeepEffects()
		}
		err = l.insert(l.pending[i])
	}
	// The transaction ends either way, but the error of a batch is the one to report.
	return cmp.Or(err, b.EndTxn(err == nil, false))
}

func (l *rowLoader) insert(batch loaddata.Batch) error {
	ok, r, err := l.s.runStep(batch.SQL)
	if err != nil {
		return err
	}
	// The reader has warnings of its own, and the count includes those beyond the list's limit.
	warnings := batch.Explain(r.Warnings)
	l.warningCount += int(ok.Warnings) + len(warnings) - len(r.Warnings)
	l.warnings = append(l.warnings, warnings[:min(len(warnings), backend.MaxWarnings-len(l.warnings))]...)
	l.records += uint64(batch.Rows)
	l.affected += ok.Affected
	l.firstID = cmp.Or(l.firstID, r.InsertID)
	return nil
}
