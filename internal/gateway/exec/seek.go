package exec

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// errNoLiteral reports a key that a condition cannot name, or too many bytes of keys.
var errNoLiteral = errors.New("the keys of the page cannot be written as a condition")

// openSeek finds the keys of the rows after an OFFSET, and then reads only those rows.
func (e *Executor) openSeek(ctx context.Context, op *plan.Seek) (Stream, error) {
	var page *memoryStream
	// Without a common snapshot, a row that changes between the steps would be missing.
	read := func() error {
		// The second step evaluates the conditions again, and would repeat their warnings.
		dropWarnings := e.session.MarkWarnings()
		keys, err := e.readAll(ctx, op.Keys, &Memory{limits: e.memory.limits})
		if err != nil {
			return err
		}
		dropWarnings()
		// FOUND_ROWS() includes the skipped rows. If the OFFSET is beyond the end, only the first
		// step has counted them.
		foundRows := e.foundRows
		if len(keys.rows) > 0 {
			foundRows = uint64(op.Offset) + uint64(len(keys.rows))
		}
		e.located, err = locatedCondition(op.Columns, keys.rows)
		if err != nil {
			return err
		}
		defer func() { e.located = nil }()
		page, err = e.readAll(ctx, op.Rows, &Memory{limits: e.memory.limits})
		e.foundRows = foundRows
		e.countsFound = true
		return err
	}
	err := e.attempt(ctx, read, func() {})
	if errors.Is(err, errNoLiteral) || isOutOfMemory(err) {
		return e.Open(ctx, op.Fallback)
	}
	if err != nil {
		return nil, err
	}
	return page, nil
}

// locatedCondition returns the condition that the columns have the values of one of the rows.
func locatedCondition(columns []plan.KeyFilter, rows [][][]byte) (condition []byte, err error) {
	if len(rows) == 0 { // a server must still describe the result
		return []byte("FALSE"), nil
	}
	// A single column is the primary key, and so is never NULL.
	isList := len(columns) == 1
	if isList {
		condition = append(condition, columns[0].Column+" IN "...)
	}
	condition = append(condition, '(')
	for i, row := range rows {
		switch {
		case i == 0:
		case isList:
			condition = append(condition, ',')
		default:
			condition = append(condition, " OR "...)
		}
		for j := range columns {
			column := &columns[j]
			// The session's sql_mode can reject a zero date as a literal.
			if !exact.Comparable(row[j], &column.Type) || len(condition) > maxFilterBytes {
				return nil, errNoLiteral
			}
			if j > 0 {
				condition = append(condition, " AND "...)
			}
			if !isList { // a sharding column can be NULL
				condition = append(condition, column.Column+" <=> "...)
			}
			condition, err = appendKey(condition, row[j], column.Type)
			if err != nil {
				return nil, err
			}
		}
	}
	return append(condition, ')'), nil
}
