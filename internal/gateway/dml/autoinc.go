package dml

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// autoValues assigns the AUTO_INCREMENT values of one statement. They come from the table's
// counter, or from a sequence that the vschema names. It reserves a counter's values in the same
// portions as InnoDB, so that it also leaves the same gaps.
type autoValues struct {
	run     *run
	table   *vschema.Table
	column  string
	def     *catalog.Column // may be nil for a table with a sequence
	series  autoinc.Series
	missing int  // the number of values to take from a sequence at once; 0 for all remaining rows
	ignore  bool // the statement has IGNORE

	totalRows    int    // of the statement; 0 if unknown
	seenRows     int    // calls of next
	reservations int    // so far
	expectedRows uint64 // rows that the latest reservation still expects
	lastReserved uint64
	autoPosition
	beforeRow   autoPosition  // before the current row; see skip
	hasExplicit bool          // finish must tell the counter about the client's values
	frozen      bool          // next fails instead of making a reservation
	reserved    []reservation // all so far, including those that rewind has given back
}

type autoPosition struct {
	used     uint64 // the highest value that the statement has passed
	explicit uint64 // the highest value that the client supplied
}

type reservation struct{ first, last uint64 }

// autoIncrement returns nil if the gateway generates no values for table. rows is the number of
// rows in the statement, or 0 if they come from a query or a file.
func (r *run) autoIncrement(table *vschema.Table, rows int) *autoValues {
	// All copies of a reference table share the counter of the source.
	table = cmp.Or(table.Source, table)
	column := r.env.AutoColumn(table)
	if column == "" {
		return nil
	}
	a := &autoValues{
		run:       r,
		table:     table,
		column:    column,
		def:       r.env.Catalog.Table(table.Database.Name, table.Name).Column(column),
		series:    autoinc.Series{Increment: 1, Offset: 1},
		totalRows: rows,
	}
	// A sequence ignores auto_increment_increment and auto_increment_offset.
	if a.hasCounter() {
		settings := r.env.Conversion
		a.series = autoinc.Series{Increment: max(settings.Increment, 1), Offset: max(settings.Offset, 1)}
	}
	return a
}

// hasCounter reports whether the values come from a counter and not from a sequence. a may be nil.
func (a *autoValues) hasCounter() bool { return a != nil && a.table.AutoIncrement == nil }

// next returns the column's value for the next row. given is the client's value, or NULL if it has
// none.
func (a *autoValues) next(ctx context.Context, given vindex.Value) (_ vindex.Value, generated bool, err error) {
	a.seenRows++
	a.beforeRow = a.autoPosition // restored if the row is skipped
	// InnoDB counts every row against its estimate, whether or not it gets a generated value.
	defer func() { a.expectedRows -= min(a.expectedRows, 1) }()

	// What counts is the converted value: '0' and 0.4 also ask for a generated one.
	stored := given
	if a.def != nil && a.def.Kind.Numeric() {
		stored, err = shardkey.StoredNumber(a.def, given, a.run.env.Conversion, a.run.session.MariaDB())
		if err != nil {
			return given, false, err
		}
	}
	wantsValue := stored.Kind == vindex.Null
	if string(stored.Raw) == "0" {
		// NO_AUTO_VALUE_ON_ZERO stores the zero. An invalid value must reach the shard unchanged,
		// so that the client gets the error.
		wantsValue = !a.run.env.Conversion.KeepsZero && !a.serverRejects(given)
	}
	if !wantsValue {
		// In VALUES (100), (NULL), the second row gets 101. A negative value has no such effect.
		// Only a counter imitates this. A Vitess sequence ignores the values that clients give.
		whole, _, _ := strings.Cut(string(stored.Raw), ".")
		if id, err := strconv.ParseUint(whole, 10, 64); err == nil && a.hasCounter() {
			a.used = max(a.used, id)
			a.explicit = max(a.explicit, id)
			a.hasExplicit = true
		}
		return given, false, nil
	}

	id := a.series.After(a.used)
	if id > a.lastReserved {
		id, err = a.nextReservation(ctx)
		if err != nil {
			return given, false, err
		}
	}
	// The shard would take the value for the client's, and report another error or clamp it.
	if a.hasCounter() && id > largestValue(a.def) {
		return given, false, a.exhausted()
	}
	a.used = id
	kind := vindex.Int
	if id > math.MaxInt64 {
		kind = vindex.Uint
	}
	return vindex.Value{Kind: kind, Raw: strconv.AppendUint(nil, id, 10)}, true, nil
}

// serverRejects reports whether a server fails on v, which it would otherwise convert to 0.
func (a *autoValues) serverRejects(v vindex.Value) bool {
	if a.run.env.Conversion.Lenient || a.ignore { // these make the error a warning
		return false
	}
	number, err := strconv.ParseFloat(strings.TrimSpace(string(v.Raw)), 64)
	notANumber := err != nil && v.Kind == vindex.Text
	belowUnsigned := number <= -1
	return notANumber || belowUnsigned
}

// mark returns the position for rewind. a may be nil.
func (a *autoValues) mark() autoValues {
	if a == nil {
		return autoValues{}
	}
	return *a
}

// rewind undoes the calls since mark. a may be nil.
func (a *autoValues) rewind(to autoValues) {
	if a == nil {
		return
	}
	// The counter does not take values back. Using them again avoids a gap.
	to.reserved = a.reserved
	*a = to
}

// nextReservation makes more values available and returns the first.
func (a *autoValues) nextReservation(ctx context.Context) (first uint64, err error) {
	if a.frozen {
		return 0, errConflict
	}
	// A reservation may be left from before a rewind.
	for _, r := range a.reserved {
		if r.first > max(a.used, a.lastReserved) {
			count := (r.last-r.first)/a.series.Increment + 1
			a.begin(r, count)
			return r.first, nil
		}
	}
	if a.hasCounter() {
		first, err = a.reserveFromCounter(ctx)
	} else {
		first, err = a.reserveFromSequence(ctx)
	}
	if err != nil {
		return 0, err
	}
	a.reserved = append(a.reserved, reservation{first, a.lastReserved})
	return first, nil
}

// begin makes r, which has count values, the current reservation.
func (a *autoValues) begin(r reservation, count uint64) {
	a.reservations++
	a.expectedRows = count
	a.lastReserved = r.last
	// If the current row is skipped, the next one must get r.first, not a value from before it.
	a.beforeRow.used = r.first - 1
}

func (a *autoValues) reserveFromSequence(ctx context.Context) (first uint64, err error) {
	remainingRows := a.totalRows - a.seenRows + 1
	count := cmp.Or(a.missing, remainingRows)
	count = min(max(count, 1), exec.MaxSequenceCount)
	next, err := a.run.session.Sequence(ctx, a.table.AutoIncrement.Sequence, int64(count))
	if err != nil {
		return 0, err
	}
	a.lastReserved = uint64(next) + uint64(count) - 1
	return uint64(next), nil
}

func (a *autoValues) reserveFromCounter(ctx context.Context) (first uint64, err error) {
	var count uint64
	switch {
	case a.expectedRows > 0:
		// An explicit value has jumped past the reservation. InnoDB reserves for the rows left.
		count = a.expectedRows
	case a.reservations == 0 && a.totalRows > 0:
		// It first reserves one value for each row, even for those that have their own.
		count = uint64(a.totalRows)
	default:
		// When it cannot count the rows, as in INSERT ... SELECT, it reserves 1, 2, 4 and so on.
		count = min(uint64(1)<<min(a.reservations, 16), math.MaxUint16)
	}
	request := autoinc.Request{Series: a.series, Count: count, Above: a.used}
	err = a.withCounter(ctx, func(ctx context.Context, counters *autoinc.Counters, table *autoinc.Table) (err error) {
		// A retry of the statement reuses the values, unless rows have moved in between.
		key := fmt.Sprint(a.table, table.Layout, request, a.run.session.Regenerations())
		first, err = Once(a.run.session, key, func() (uint64, error) { return counters.Next(ctx, table, request) })
		return err
	})
	if err != nil {
		return 0, err
	}
	span := min((count-1)*a.series.Increment, math.MaxUint64-first) // the sum must not overflow
	a.begin(reservation{first, first + span}, count)
	return first, nil
}

// skip declares that the row last passed to next was not inserted. As in InnoDB, the next row
// reuses its value. a may be nil.
func (a *autoValues) skip() {
	if a.hasCounter() {
		a.autoPosition = a.beforeRow
	}
}

// assigned declares that an upsert has stored id in an existing row, so that no later row gets it.
// a may be nil.
func (a *autoValues) assigned(id uint64) {
	if !a.hasCounter() {
		return
	}
	// MariaDB continues after any such value. MySQL continues in the values that it has reserved.
	if id <= a.lastReserved || a.run.session.MariaDB() {
		a.used = max(a.used, id)
	}
}

// finish advances the counter past the client's values. outcome is the error of the writes. a may
// be nil.
func (a *autoValues) finish(ctx context.Context, outcome error) {
	if a == nil || !a.hasExplicit {
		return
	}
	// The rows are written, so a failure here must not fail the statement. The shards' agents pass
	// their values on too.
	_ = a.withCounter(ctx, func(ctx context.Context, counters *autoinc.Counters, table *autoinc.Table) error {
		switch {
		case outcome != nil:
			// Only the shards know which values they reached before the error.
			counters.Suspect(table.Database, table.Name, table.Written())
		case a.explicit > a.lastReserved:
			counters.Advance(ctx, table, a.series.After(a.explicit)-1)
		}
		return nil
	})
}

// syncCounter advances the counter of table, if it has one, past the values on the shards that the
// statement has used.
func (r *run) syncCounter(ctx context.Context, table *vschema.Table) {
	a := r.autoIncrement(table, 0)
	if !a.hasCounter() {
		return
	}
	// As in finish, a failure must not fail the statement.
	_ = a.withCounter(ctx, func(ctx context.Context, counters *autoinc.Counters, table *autoinc.Table) error {
		counters.Sync(ctx, table)
		return nil
	})
}

func (a *autoValues) withCounter(
	ctx context.Context, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
) error {
	return a.run.session.WithCounter(ctx, autoinc.Table{
		Database: a.table.Database.Name, Name: a.table.Name, Column: a.column, Max: largestValue(a.def),
	}, use)
}

func largestValue(c *catalog.Column) uint64 { return autoinc.Largest(&c.Type) }

// exhausted returns the server's error for a column that has no values left.
func (a *autoValues) exhausted() error {
	largest := largestValue(a.def)
	switch {
	case largest > math.MaxInt64: // the engine's own 64-bit counter has overflowed
		return wire.Errorf(errno.AutoIncReadFailed, "Failed to read auto-increment value from storage engine")
	case a.run.session.MariaDB():
		return wire.Errorf(errno.AutoIncOutOfRange, "Out of range value for column '%s' at row %d",
			a.column, a.seenRows)
	}
	// MySQL's counter stops at the largest value and generates it again.
	return wire.Errorf(errno.DuplicateEntry, "Duplicate entry '%d' for key '%s.PRIMARY'", largest, a.table.Name)
}
