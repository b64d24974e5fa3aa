package dml

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// autoValues assigns the AUTO_INCREMENT values of one statement. It reserves them in the same
// portions as InnoDB, so that it also leaves the same gaps.
type autoValues struct {
	run     *run
	table   *vschema.Table
	column  string
	def     *catalog.Column // may be nil for a table with a sequence
	series  autoinc.Series
	missing int  // the number of values to take from a sequence at once; 0 for all remaining rows
	ignore  bool // the statement has IGNORE

	rows, row    int    // rows of the statement, or 0 if unknown; rows seen
	reservations int    // so far
	expected     uint64 // rows that the latest reservation still expects
	end          uint64 // the last reserved value
	autoPosition
	previous    autoPosition // before the current row
	hasExplicit bool
	frozen      bool        // next fails instead of making a reservation
	reserved    [][2]uint64 // the first and last value of each reservation; see rewind
}

type autoPosition struct {
	used     uint64 // the highest value that the statement has passed
	explicit uint64 // the highest value that the client supplied
}

// autoIncrement returns nil if the gateway generates no values for t. rows is the number of rows in
// the statement, or 0 if they come from a query or a file.
func (r *run) autoIncrement(t *vschema.Table, rows int) *autoValues {
	t = cmp.Or(t.Source, t)
	column := r.env.AutoColumn(t)
	if column == "" {
		return nil
	}
	a := &autoValues{
		run: r, table: t, column: column, rows: rows, def: r.env.Catalog.Table(t.Keyspace.Name, t.Name).Column(column),
		series: autoinc.Series{Increment: 1, Offset: 1},
	}
	s := r.env.Conversion
	if t.AutoIncrement == nil {
		a.series = autoinc.Series{Increment: max(s.Increment, 1), Offset: max(s.Offset, 1)}
	}
	return a
}

// next returns the column's value for the next row. v is the client's value, or NULL if it has
// none.
func (a *autoValues) next(ctx context.Context, v vindex.Value) (_ vindex.Value, generated bool, err error) {
	a.row, a.previous = a.row+1, a.autoPosition
	defer func() { a.expected -= min(a.expected, 1) }()
	stored := v
	if a.def != nil && a.def.Kind.Numeric() {
		if stored, err = shardkey.StoredNumber(a.def, v, a.run.env.Conversion, a.run.s.MariaDB()); err != nil {
			return v, false, err
		}
	}
	if stored.Kind != vindex.Null && (string(stored.Raw) != "0" || a.run.env.Conversion.KeepsZero || a.rejects(v)) {
		whole, _, _ := strings.Cut(string(stored.Raw), ".")
		if n, err := strconv.ParseUint(whole, 10, 64); err == nil && a.table.AutoIncrement == nil {
			a.used, a.explicit, a.hasExplicit = max(a.used, n), max(a.explicit, n), true
		}
		return v, false, nil
	}
	n := a.series.After(a.used)
	if n > a.end {
		if n, err = a.reserveOnce(ctx); err != nil {
			return v, false, err
		}
	}
	if a.table.AutoIncrement == nil && n > largestValue(a.def) {
		return v, false, a.exhausted()
	}
	a.used, v = n, vindex.Value{Kind: vindex.Int, Raw: strconv.AppendUint(nil, n, 10)}
	if n > math.MaxInt64 {
		v.Kind = vindex.Uint
	}
	return v, true, nil
}

// rejects reports whether the server will reject v instead of converting it to 0.
func (a *autoValues) rejects(v vindex.Value) bool {
	f, err := strconv.ParseFloat(strings.TrimSpace(string(v.Raw)), 64)
	return !a.run.env.Conversion.Lenient && !a.ignore && (err != nil && v.Kind == vindex.Text || f <= -1)
}

// mark returns the position for rewind. a may be nil.
func (a *autoValues) mark() autoValues { return *cmp.Or(a, &autoValues{}) }

// rewind undoes the calls since mark. The values that they reserved are used again.
func (a *autoValues) rewind(to autoValues) {
	if a != nil {
		to.reserved = a.reserved
		*a = to
	}
}

// reserveOnce is reserve, unless a reservation is left from before a rewind.
func (a *autoValues) reserveOnce(ctx context.Context) (first uint64, err error) {
	if a.frozen {
		return 0, errConflict
	}
	for _, r := range a.reserved {
		if r[0] > max(a.used, a.end) {
			a.reservations, a.expected = a.reservations+1, (r[1]-r[0])/a.series.Increment+1
			a.end, a.previous.used = r[1], r[0]-1
			return r[0], nil
		}
	}
	if first, err = a.reserve(ctx); err == nil {
		a.reserved = append(a.reserved, [2]uint64{first, a.end})
	}
	return first, err
}

func (a *autoValues) reserve(ctx context.Context) (first uint64, err error) {
	count := a.expected
	switch {
	case a.table.AutoIncrement != nil:
		n := min(max(cmp.Or(a.missing, a.rows-a.row+1), 1), exec.MaxSequenceCount)
		first, err := a.run.s.Sequence(ctx, a.table.AutoIncrement.Sequence, int64(n))
		a.end = uint64(first) + uint64(n) - 1
		return uint64(first), err
	case count > 0:
	case a.reservations == 0 && a.rows > 0:
		count = uint64(a.rows)
	default:
		count = min(uint64(1)<<min(a.reservations, 16), math.MaxUint16)
	}
	q := autoinc.Request{Series: a.series, Count: count, Above: a.used}
	err = a.withCounter(ctx, func(ctx context.Context, c *autoinc.Counters, t *autoinc.Table) (err error) {
		first, err = Once(a.run.s, fmt.Sprint(a.table, t.Layout, q), func() (uint64, error) {
			return c.Next(ctx, t, q)
		})
		return err
	})
	a.reservations, a.expected = a.reservations+1, count
	a.end = first + min((count-1)*a.series.Increment, math.MaxUint64-first)
	a.previous.used = first - 1
	return first, err
}

// skip declares that the row last passed to next was not inserted. The next row reuses its value.
func (a *autoValues) skip() {
	if a == nil || a.table.AutoIncrement != nil {
		return
	}
	a.autoPosition = a.previous
}

// assigned declares that an upsert has stored id in an existing row, so that no later row gets it.
// MariaDB continues after any such value. MySQL continues in the values that it has reserved.
func (a *autoValues) assigned(id uint64) {
	if a != nil && a.table.AutoIncrement == nil && (id <= a.end || a.run.s.MariaDB()) {
		a.used = max(a.used, id)
	}
}

// finish advances the counter past the client's values. outcome is the error of the writes. a may
// be nil.
func (a *autoValues) finish(ctx context.Context, outcome error) {
	if a == nil || !a.hasExplicit {
		return
	}
	_ = a.withCounter(ctx, func(ctx context.Context, c *autoinc.Counters, t *autoinc.Table) error {
		if outcome != nil {
			c.Suspect(t)
		} else if a.explicit > a.end {
			c.Advance(ctx, t, a.series.After(a.explicit)-1)
		}
		return nil
	})
}

// syncCounter advances the counter of t, if it has one, past the values on its shards.
func (r *run) syncCounter(ctx context.Context, t *vschema.Table) {
	if a := r.autoIncrement(t, 0); a != nil && a.table.AutoIncrement == nil {
		_ = a.withCounter(ctx, func(ctx context.Context, c *autoinc.Counters, t *autoinc.Table) error {
			c.Sync(ctx, t)
			return nil
		})
	}
}

func (a *autoValues) withCounter(
	ctx context.Context, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
) error {
	return a.run.s.WithCounter(ctx, autoinc.Table{
		Keyspace: a.table.Keyspace.Name, Name: a.table.Name, Column: a.column, Max: largestValue(a.def),
	}, use)
}

// largestValue returns the largest value that a server generates for a column.
func largestValue(c *catalog.Column) uint64 { return min(c.MaxInteger(), math.MaxUint64-1) }

// exhausted returns the server's error for a column that has no values left.
func (a *autoValues) exhausted() error {
	switch largest := largestValue(a.def); {
	case largest > math.MaxInt64:
		return wire.Errorf(errno.AutoIncReadFailed, "Failed to read auto-increment value from storage engine")
	case a.run.s.MariaDB():
		return wire.Errorf(errno.AutoIncOutOfRange, "Out of range value for column '%s' at row %d",
			a.column, a.row)
	default:
		return wire.Errorf(errno.DuplicateEntry, "Duplicate entry '%d' for key '%s.PRIMARY'",
			largest, a.table.Name)
	}
}
