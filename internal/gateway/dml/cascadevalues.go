package dml

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// InnoDB cascades by copying the stored bytes of the key, and leaves the rest of the child alone.
// The gateway has to send an UPDATE, which converts the key to the child's type and computes the
// generated columns again. This file refuses the cascades in which that would show.

// keyFit tells what becomes of a parent's value in a column of a child.
type keyFit int

const (
	keyMayChange keyFit = iota // an UPDATE may store another value than InnoDB would
	keyFits
	keyDoesNotFit // InnoDB rejects the change of the parent
)

// fitOf returns the fit of v, a result of exact.SelectStored for source, in target.
func fitOf(v []byte, source, target *catalog.Column) keyFit {
	switch {
	case v == nil && target.Nullable:
		return keyFits
	case v == nil:
		return keyDoesNotFit
	case source.Kind != target.Kind:
		return keyMayChange
	}
	isSafe := source.Base == target.Base
	switch source.Kind {
	case value.KindString:
		return fitOfText(v, &source.Type, &target.Type)
	case value.KindBytes:
		wouldBePadded := target.Base == "binary" && len(v) < target.Length
		if wouldBePadded || len(v) > target.Length {
			return keyDoesNotFit
		}
		return keyFits
	case value.KindEnum, value.KindSet: // the number is copied, whatever the members are
		isSafe = len(target.Values) >= len(source.Values)
	case value.KindInt, value.KindUint: // the length is only a display width
	default:
		isSafe = isSafe && source.Length == target.Length && source.Scale == target.Scale
	}
	if !isSafe {
		return keyMayChange
	}
	return keyFits
}

// fitOfText is fitOf for CHAR and VARCHAR. Even a strict UPDATE cuts off white space that does not
// fit, so the gateway must check the length itself.
func fitOfText(v []byte, source, target *catalog.Type) keyFit {
	hasRoom := source.Length <= target.Length || len(v) <= target.Length
	if source.Base == target.Base && hasRoom {
		return keyFits
	}
	length, isKnown := exact.Characters(v, source.Charset)
	losesSpaces := target.Base == "char" && bytes.HasSuffix(v, []byte(" "))
	// InnoDB passes on the padding of a CHAR, which a VARCHAR keeps.
	gainsSpaces := source.Base == "char" && target.Base != "char" && length < source.Length
	switch {
	case isKnown && length > target.Length:
		return keyDoesNotFit
	case !isKnown || losesSpaces || gainsSpaces:
		return keyMayChange
	}
	return keyFits
}

// checkNewValues fails unless updateSQL gives the children exactly their parent's new key.
func (a *action) checkNewValues(ctx context.Context) error {
	if a.deletesChildren() {
		return nil
	}
	for i, v := range a.newValues() {
		source, target := a.copiedColumns(i)
		switch fitOf(v, source, target) {
		case keyDoesNotFit:
			return a.restricted()
		case keyMayChange:
			return errcode.New(errcode.Unsupported,
				fmt.Sprintf("cascading this value of the remote foreign key %s from the type %s to %s",
					a.key.Name, source.SQL, target.SQL),
				"give both columns the same type")
		}
	}
	if !a.copiesValues() {
		return nil
	}
	parent := a.cascade.changes[0].after
	isAmbiguous, err := a.from.isAmbiguous(ctx, parent.shard, parent.values, a.assigned.sources)
	if isAmbiguous {
		return errRepeatedHour()
	}
	return err
}

// copiedColumns returns the parent's and the child's column for element i of newValues.
func (a *action) copiedColumns(i int) (source, target *catalog.Column) {
	return &a.from.def.Columns[a.assigned.sources[i]], a.def.Column(a.assigned.columns[i])
}

// changedColumns returns the positions of the assigned columns, and of the generated columns that
// depend on them.
func (a *action) changedColumns() []int {
	changed := a.positions(a.assigned.columns)
	isChanged := func(at int) bool { return slices.Contains(changed, at) }
	// A generated column reads only earlier generated columns, so one pass finds them all.
	for at := range a.def.Columns {
		if slices.ContainsFunc(a.def.ColumnsIn(a.def.Columns[at].Generated), isChanged) {
			changed = append(changed, at)
		}
	}
	return changed
}

// keptColumns returns the positions of the stored generated columns that the cascade must leave as
// they are. An UPDATE changes one if its writer had another time zone or SQL mode.
func (a *action) keptColumns() (kept []int) {
	if a.deletesChildren() {
		return nil
	}
	changed := a.changedColumns()
	for at := range a.def.Columns {
		column := &a.def.Columns[at]
		if !column.Stored || slices.Contains(changed, at) {
			continue
		}
		lacksColumn := func(def *catalog.Table) bool { return def.Column(column.Name) == nil }
		if !slices.ContainsFunc(a.def.Versions(), lacksColumn) { // as while ADD COLUMN runs
			kept = append(kept, at)
		}
	}
	return kept
}

// countValues counts locked rows by their values in the columns. Without columns, it reads nothing.
func (t *storedTable) countValues(ctx context.Context, rows []*storedRow, columns []int) (map[rowDigest]int, error) {
	if len(columns) == 0 {
		return nil, nil
	}
	var items []string
	for _, at := range columns {
		items = append(items, exact.SelectStored(t.quotedColumn(at), &t.def.Columns[at].Type))
	}
	counts := map[rowDigest]int{}
	for _, batch := range t.batchesOfRows(rows) {
		where, err := t.match(t.rowKey, batch.keys...)
		if err != nil {
			return nil, err
		}
		query := t.ownQuery(fmt.Appendf(nil, "SELECT %s FROM %s WHERE %s%s FOR UPDATE",
			strings.Join(items, ", "), t.sqlName(), where, batch.limit()))
		query.Lock = true
		result, err := t.session.Query(ctx, batch.shard, query)
		if err != nil {
			return nil, err
		}
		for result.Next() {
			counts[digest(batch.shard, result.Values())]++
		}
		if err := exec.CloseWithError(result, result.Err()); err != nil {
			return nil, err
		}
	}
	return counts, nil
}

// updatePage updates locked children, and fails if that has changed one of keptColumns. If there
// are such columns, the row key must be unique and keep its value.
func (a *action) updatePage(ctx context.Context, page []*storedRow) error {
	if err := a.checkNewValues(ctx); err != nil {
		return err
	}
	kept := a.keptColumns()
	before, err := a.countValues(ctx, page, kept)
	if err != nil {
		return err
	}
	if err := a.writeByKey(ctx, page, a.updateSQL, a.role()); err != nil {
		return err
	}
	after, err := a.countValues(ctx, page, kept)
	if err == nil && !maps.Equal(before, after) {
		return a.errRecomputed()
	}
	return err
}

func (a *action) errRecomputed() error {
	return errcode.New(errcode.Unsupported,
		"cascading the remote foreign key "+a.key.Name+" to a row whose stored generated column would change",
		"use the time zone in which that row was written, or update the child rows yourself")
}

// rejectsValue reports whether a server has rejected a value of a row with this error.
func rejectsValue(err error, isMariaDB bool) bool {
	return errno.Is(err, errno.BadNull, errno.CheckViolated) ||
		errno.InClass(err, errno.ClassWarning, errno.ClassData) ||
		errno.FailsStrictWrite(errno.Of(err), isMariaDB)
}

// errRejectedChild replaces an error that rejectsValue accepts. The key has been checked, so the
// cause is an expression that a single server would not have evaluated. A handler in stored code
// could catch the original error, and go on without the write.
func (a *action) errRejectedChild(number uint16) error {
	return errcode.New(errcode.Unsupported,
		fmt.Sprintf("cascading the remote foreign key %s to a row whose generated column or CHECK fails "+
			"with error %d in strict mode", a.key.Name, number),
		"correct the values of that child row")
}
