package session

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/loaddata"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// maxRepeatedLoad is the size in bytes of the INSERT statements that an autocommit LOAD DATA keeps,
// so that it can start again after a cutover or reparent. The client sends its file only once.
const maxRepeatedLoad = 6 << 20

// rowLoader runs the INSERT statements of one LOAD DATA.
type rowLoader struct {
	s       *Session
	batches *loaddata.Batches

	// kept has the first batches of the file, and size their bytes. isWhole is true if there are no
	// others.
	kept    []loaddata.Batch
	size    int
	isWhole bool
	// hasStreamed is true once a batch has been read that is not in kept.
	hasStreamed bool
	isRetry     bool

	loadTotals
}

type loadTotals struct {
	records, affected, firstID uint64
	warningCount               int
	warnings                   []backend.Warning
}

// loadRows inserts all rows of a file or none, and returns the response.
func (s *Session) loadRows(rows *loaddata.Reader, into loaddata.Target) (wire.OK, error) {
	l := &rowLoader{s: s, batches: loaddata.NewBatches(rows, into)}
	defer func() { s.back.Memory.Release(l.size) }()
	var err error
	// The client's transaction cannot be repeated, so there is no reason to keep any batch.
	if s.autocommits() {
		err = l.readAhead()
	}
	if err == nil {
		err = s.runAtomically(steps{
			run: l.insertAll, mayRepeat: func() bool { return !l.hasStreamed }, isSingle: l.isWhole && len(l.kept) == 1,
		})
	}
	// The row would become a statement, so the client gets the error for one that is too large.
	if errors.Is(err, loaddata.ErrRowTooLarge) {
		err = errcode.New(errcode.PacketTooLarge, loaddata.MaxRow)
	}
	// The user variables of the column list keep the values of the last row.
	if assign := l.batches.Assignments(); err == nil && assign != nil {
		_, _, err = s.runStep(assign)
	}
	if err != nil {
		return wire.OK{}, s.back.HandleError(err)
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

// readAhead fills kept.
func (l *rowLoader) readAhead() error {
	for l.size < maxRepeatedLoad {
		batch, err := l.batches.Next()
		if err != nil {
			return err
		}
		if batch.Rows == 0 {
			l.isWhole = true
			return nil
		}
		if err := l.s.back.Memory.Reserve(len(batch.SQL)); err != nil {
			return err
		}
		l.kept = append(l.kept, batch)
		l.size += len(batch.SQL)
	}
	return nil
}

// insertAll inserts the batches in kept, and then the rest of the file.
func (l *rowLoader) insertAll() error {
	l.loadTotals = loadTotals{}
	// A retry must reuse the generated values of each batch.
	if l.isRetry {
		l.s.back.MarkRetry()
	}
	l.isRetry = true
	for i, batch := range l.kept {
		if i > 0 {
			l.s.back.KeepEffects()
		}
		if err := l.insert(batch); err != nil {
			return err
		}
	}
	for !l.isWhole {
		l.hasStreamed = true
		batch, err := l.batches.Next()
		if err != nil || batch.Rows == 0 {
			return err
		}
		if err := l.insert(batch); err != nil {
			return err
		}
	}
	return nil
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
