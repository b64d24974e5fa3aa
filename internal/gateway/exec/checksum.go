package exec

import (
	"context"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// openChecksum opens the result of CHECKSUM TABLE. A server's checksum is the sum of the checksums
// of the rows, modulo 2^32, so the results of the shards add up to it.
func (e *Executor) openChecksum(ctx context.Context, op *plan.Checksum) (Stream, error) {
	input, err := e.Open(ctx, op.Input)
	if err != nil {
		return nil, err
	}
	out := &memoryStream{cols: slices.Clone(input.Columns())}
	// Each shard lists the tables in the order of the statement, which cannot name one twice.
	positions := map[string]int{}
	for input.Next() {
		row := input.Values()
		at, seen := positions[string(row[0])]
		if !seen {
			positions[string(row[0])] = len(out.rows)
			out.rows = append(out.rows, CloneRow(row))
			continue
		}
		if at < len(op.Copied) && op.Copied[at] {
			continue
		}
		out.rows[at][1], err = addChecksums(out.rows[at][1], row[1])
		if err != nil {
			return nil, CloseWithError(input, err)
		}
	}
	out.ok = input.OK()
	if err := CloseWithError(input, input.Err()); err != nil {
		return nil, err
	}
	return out, nil
}

// addChecksums returns the checksum of two parts of a table.
func addChecksums(a, b []byte) ([]byte, error) {
	// A view or a missing table has NULL, and so has InnoDB under QUICK.
	if a == nil || b == nil {
		return nil, nil
	}
	var sum uint32
	for _, text := range [][]byte{a, b} {
		part, err := strconv.ParseUint(string(text), 10, 32)
		if err != nil { // the digits are in UTF-16 or UTF-32
			return nil, errcode.New(errcode.Unsupported, "CHECKSUM TABLE with this character_set_results",
				"use SET NAMES utf8mb4")
		}
		sum += uint32(part)
	}
	return strconv.AppendUint(nil, uint64(sum), 10), nil
}
