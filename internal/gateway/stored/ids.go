package stored

import (
	"math"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A server reserves the AUTO_INCREMENT values of all rows of VALUES when it stores the first. If
// the gateway must store those rows one at a time, it makes that reservation itself.

// errIDsInterleaved ends an INSERT whose rows have not got consecutive values. Drivers compute the
// values of all rows from the first.
var errIDsInterleaved = errcode.New(errcode.Unsupported,
	"an INSERT of several rows whose triggers must run between them, while other clients insert",
	"insert one row at a time, or give the rows their AUTO_INCREMENT values")

// reservation has the values that an INSERT has yet to use. next is 0 if it has reserved none.
type reservation struct {
	next, last uint64
	// isWanted is true once another client has taken a value between those of two rows.
	isWanted bool
}

// assignID sets the reservedID of a row that is about to be stored alone.
func (ins *inserter) assignID(r *row) error {
	if ins.auto < 0 || !ins.isPlain() || ins.isTemporary() {
		return nil
	}
	ids := &ins.ids
	if !ins.generates(r) {
		// In VALUES (NULL), (100), (NULL), the last row gets 101.
		given, _ := strconv.ParseUint(string(r.after[ins.auto].data), 10, 64) // 0 if negative
		if ids.next != 0 {
			ids.next = max(ids.next, ins.series().After(given))
		}
		return nil
	}
	if ins.records == 1 {
		if err := ins.reserveIDs(r); err != nil {
			return err
		}
	}
	if ids.next != 0 && ids.next <= ids.last {
		r.reservedID = ids.next
		ids.next += ins.increment
		if ids.next < r.reservedID { // it has wrapped, so the next INSERT must report the end of the range
			ids.next = 0
		}
	}
	return nil
}

func (ins *inserter) series() autoinc.Series {
	return autoinc.Series{Increment: ins.increment, Offset: max(ins.env.Conversion.Offset, 1)}
}

// reserveIDs precedes the INSERT of the first row. It returns errIDsInterleaved if the write must
// be undone and repeated before it can use the values.
func (ins *inserter) reserveIDs(first *row) (err error) {
	count := len(ins.x.Rows)
	if ins.x.Bulk != nil {
		count = 0
		for _, span := range ins.x.Bulk {
			count += len(parse.Lexemes(span.Text(ins.sql.Text), ins.back.Mode).Items())
		}
	}
	ids, span := &ins.ids, uint64(max(count-1, 0))*ins.increment
	isReserved := ids.next != 0 && ids.next+span == ids.last
	if count < 2 || isReserved {
		return nil
	}
	ids.next = 0 // an attempt that was undone may have left a part
	column, database := &ins.def.Columns[ins.auto], ins.target.Database.Name
	largest := autoinc.Largest(&column.Type)
	t := ins.env.VSchema.Database(database).Table(ins.def.Name)
	switch {
	case t != nil && t.AutoIncrement == nil && ins.env.Counted(t) != nil:
		counter := autoinc.Table{Database: database, Name: t.Name, Column: column.Name, Max: largest}
		ids.next, err = ins.back.ReserveValues(counter, autoinc.Request{Series: ins.series(), Count: uint64(count)})
	case ids.isWanted && ins.def.Engine == "InnoDB": // otherwise the copies would stay
		ids.next, err = ins.reserveOnServer(first, count)
	}
	// A row beyond the column's range asks for a value again, and gets the usual error.
	ids.last = min(ids.next+min(span, math.MaxUint64-ids.next), largest)
	return err
}

// reserveOnServer returns the first of count values, or 0. Only an INSERT can take them from a
// server's own counter, so it inserts copies of a row. A rollback does not give the values back.
func (ins *inserter) reserveOnServer(r *row, count int) (first uint64, _ error) {
	const maxCopiedBytes = 4 << 20
	ins.ids.isWanted = false
	if ins.batchBytes*count > maxCopiedBytes {
		return 0, nil
	}
	sql, err := ins.insertSQL("INSERT IGNORE", slices.Repeat([]*row{r}, count)...)
	if err != nil {
		return 0, err
	}
	ok, _, err := ins.step(sql)
	if err != nil {
		return 0, err
	}
	return ok.InsertID, errIDsInterleaved
}
