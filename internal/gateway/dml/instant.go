package dml

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// A local time occurs twice when daylight saving time ends, and a server reads it as the earlier
// instant. This file keeps a TIMESTAMP with the later one from moving when the gateway writes it.

func errRepeatedHour() error {
	return errcode.New(errcode.Unsupported,
		"this write of a TIMESTAMP in the hour that repeats when daylight saving time ends",
		"run the statement after SET time_zone = '+00:00'")
}

// appendInstant appends a literal that stores v, a result of exact.Select, in a TIMESTAMP column
// in any time zone. It fails on MariaDB, which has no such literal.
func (r *run) appendInstant(dst, v []byte) ([]byte, error) {
	if r.session.MariaDB() {
		return nil, errRepeatedHour()
	}
	return exact.AppendWithOffset(dst, v)
}

// isAmbiguous reports whether a row has a TIMESTAMP in one of the columns that the literal of
// exact.AppendLiteral would move. It asks the shard, unless the session's time zone has no
// daylight saving time.
func (t *storedTable) isAmbiguous(
	ctx context.Context, shard exec.ShardRef, values [][]byte, columns []int,
) (found bool, _ error) {
	var tests []byte
	for _, at := range columns {
		if t.def.Columns[at].Base != "timestamp" || values[at] == nil {
			continue
		}
		seconds, err := exact.Scalar(values[at])
		if err != nil {
			return false, err
		}
		tests = fmt.Appendf(tests, " OR %[1]s > 0 AND UNIX_TIMESTAMP(CONCAT(FROM_UNIXTIME(%[1]s))) <> %[1]s", seconds)
	}
	if tests == nil || t.env.HasFixedZone() {
		return false, nil
	}
	sql := fmt.Appendf(nil, "SELECT 1 FROM DUAL WHERE FALSE%s LIMIT 1", tests)
	query := exec.Query{SQL: sql, Lock: true, Internal: true}
	err := exec.ForEachRow(ctx, t.session, shard, query, func([][]byte) error {
		found = true
		return nil
	})
	return found, err
}
