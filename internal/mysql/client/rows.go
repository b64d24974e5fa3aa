package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Rows is the response to a query: a sequence of results, each of which is a result set or an OK
// packet. It must be fully read or closed before the connection is used again.
type Rows struct {
	k      *call
	cols   []wire.Column
	values [][]byte
	raw    []byte
	text   []byte // values of binary rows, as text
	ok     wire.OK
	err    error
	binary bool
	cursor bool   // the request asked for a cursor; see wire.ResponseCursor
	inRows bool   // the current result has unread rows
	out    uint16 // status flags to add to the end of the result, see wire.AfterOutParams
	closed bool
	// hadRow and hadResultSet describe all results so far.
	hadRow, hadResultSet bool
	// lazy makes Values split a text row. unsplit is true until it has.
	lazy, unsplit bool

	// For QueryExactFloats: the statement to close, the columns to decode with, and the text row.
	stmt    *Stmt
	exact   []wire.Column
	encoded []byte
}

// Query runs a statement and reads the header of the first result. If the response starts with an
// error, Query returns it.
func (c *Conn) Query(ctx context.Context, sql string) (*Rows, error) {
	return c.QueryBytes(ctx, []byte(sql))
}

// QueryBytes is like Query but takes a byte slice, which it does not retain.
func (c *Conn) QueryBytes(ctx context.Context, sql []byte) (*Rows, error) {
	return c.Send(ctx, sql).Rows()
}

// rows reads the header of the first result.
func (k *call) rows(binary, cursor bool) (*Rows, error) {
	r := &Rows{k: k, binary: binary, cursor: cursor}
	k.c.busy = true
	r.readHeader()
	if r.err != nil {
		return nil, r.err
	}
	return r, nil
}

// readHeader reads the start of a result, which is an OK packet or column definitions.
func (r *Rows) readHeader() {
	r.cols, r.values, r.raw, r.ok, r.inRows, r.out = nil, nil, nil, wire.OK{}, false, 0
	p, err := r.k.read()
	if err == nil && wire.IsLocalInfile(p) {
		if err = r.k.sendFile(p); err == nil {
			p, err = r.k.read()
		}
	}
	if err != nil {
		r.finish(err)
		return
	}
	if wire.IsOK(p) {
		r.endResult(p)
		return
	}
	if err := r.readColumns(p); err != nil {
		r.finish(err)
	}
}

func (r *Rows) readColumns(p []byte) error {
	caps := r.k.c.caps
	n, _, err := wire.ParseColumnCount(p, caps)
	if err != nil {
		return err
	}
	r.cols, r.hadResultSet = make([]wire.Column, n), true
	r.values = make([][]byte, n)
	for i := range r.cols {
		if p, err = r.k.read(); err != nil {
			return err
		}
		if r.cols[i], err = wire.ParseColumn(p, caps); err != nil {
			return err
		}
	}
	r.inRows = true
	if caps.Has(wire.ClientDeprecateEOF) {
		return nil
	}
	if p, err = r.k.read(); err != nil {
		return err
	}
	ok, err := wire.ParseOK(p, caps)
	if err != nil {
		return err
	}
	r.out = wire.AfterOutParams(ok.Status)
	if r.cursor && ok.Status&wire.StatusCursorExists != 0 {
		r.endResult(p)
	}
	return nil
}

// endResult handles the packet that terminates a result. It finishes the response if no more
// results follow.
func (r *Rows) endResult(p []byte) {
	ok, err := wire.ParseOK(p, r.k.c.caps)
	if err != nil {
		r.finish(err)
		return
	}
	// State points into the read buffer, which the next packet overwrites.
	ok.State = append([]byte(nil), ok.State...)
	ok.Status |= r.out
	r.ok, r.inRows, r.raw = ok, false, nil
	r.k.c.status = ok.Status
	if ok.Status&wire.StatusMoreResults == 0 {
		r.finish(nil)
	}
}

// finish ends the response.
func (r *Rows) finish(err error) {
	r.closed, r.inRows, r.raw = true, false, nil
	r.k.c.busy = false
	// The server has answered the empty file, so the connection stays usable.
	if fileErr, ok := errors.AsType[*noFileError](err); ok {
		if e := r.k.done(nil); e == nil {
			r.err = fileErr.err
			return
		}
	}
	if err = r.k.done(err); r.err == nil {
		r.err = err
	}
}

// Columns returns the columns of the current result, or nil if it is not a result set.
func (r *Rows) Columns() []wire.Column { return r.cols }

// Next advances to the next row of the current result.
func (r *Rows) Next() bool {
	if !r.inRows {
		return false
	}
	p, err := r.k.read()
	if err != nil {
		r.finish(err)
		return false
	}
	if wire.IsEnd(p) {
		r.endResult(p)
		return false
	}
	switch {
	case r.exact != nil:
		r.values, r.text, err = wire.ParseBinaryRow(p, r.exact, r.values, r.text[:0])
		r.encoded = wire.AppendTextRow(r.encoded[:0], r.values)
		p = r.encoded
	case r.binary:
		r.values, r.text, err = wire.ParseBinaryRow(p, r.cols, r.values, r.text[:0])
	case r.lazy:
		r.unsplit = true
	default:
		_, err = wire.ParseTextRow(p, r.values)
	}
	if err != nil {
		r.finish(err)
		return false
	}
	r.raw = p
	r.hadRow = true
	return true
}

// HadRow reports whether any row of the response has been read or discarded so far.
func (r *Rows) HadRow() bool { return r.hadRow }

// HadResultSet reports whether any result of the response so far has had columns.
func (r *Rows) HadResultSet() bool { return r.hadResultSet }

// Raw returns the payload of the current row. It is valid until the next call to Next.
func (r *Rows) Raw() []byte { return r.raw }

// Values returns the values of the current row as text, with nil for NULL. The next call to Next
// reuses the slice and its contents.
func (r *Rows) Values() [][]byte {
	if r.unsplit && r.inRows {
		r.unsplit = false
		if _, err := wire.ParseTextRow(r.raw, r.values); err != nil {
			clear(r.values)
			r.finish(err)
		}
	}
	return r.values
}

// SplitLazily makes Next leave text rows undecoded, for a caller that mostly uses Raw. A malformed
// row then ends the response when Values is called.
func (r *Rows) SplitLazily() { r.lazy = true }

// Finished reports whether the whole response has been read.
func (r *Rows) Finished() bool { return r.closed }

// Err returns the error that ended the response, if any.
func (r *Rows) Err() error { return r.err }

// OK returns the OK or EOF that ended the current result.
func (r *Rows) OK() wire.OK { return r.ok }

// NextResult discards the rest of the current result and advances to the next one.
func (r *Rows) NextResult() bool {
	for r.Next() {
	}
	if r.closed {
		return false
	}
	r.readHeader()
	return r.err == nil
}

// Close discards the rest of the response and returns the error that ended it, if any.
func (r *Rows) Close() error {
	for r.NextResult() {
	}
	if s := r.stmt; s != nil {
		r.stmt, r.err = nil, cmp.Or(r.err, s.Close(context.WithoutCancel(r.k.ctx)))
	}
	return r.err
}

// Exec runs a statement and returns the OK of its last result; rows are skipped.
func (c *Conn) Exec(ctx context.Context, sql string) (wire.OK, error) {
	if c.interceptor != nil {
		return c.interceptor(ctx, sql, c.exec)
	}
	return c.exec(ctx, sql)
}

func (c *Conn) exec(ctx context.Context, sql string) (wire.OK, error) {
	return c.Send(ctx, []byte(sql)).Wait()
}

// ExecFunc is Exec without the Interceptor.
type ExecFunc func(ctx context.Context, sql string) (wire.OK, error)

// Interceptor takes the place of Exec. It runs the statement, and any others, by calling send.
type Interceptor func(ctx context.Context, sql string, send ExecFunc) (wire.OK, error)

// Intercept sets the Interceptor for Exec and ExecAll, or removes it if i is nil. Queries do not
// pass through it.
func (c *Conn) Intercept(i Interceptor) { c.interceptor = i }

// Load runs a LOAD DATA LOCAL statement with r as the file. The connection must have
// Config.LocalFiles set.
func (c *Conn) Load(ctx context.Context, sql string, r io.Reader) (wire.OK, error) {
	prev := c.cfg.LocalInfile
	defer func() { c.cfg.LocalInfile = prev }()
	c.cfg.LocalInfile = func(string) (io.ReadCloser, error) { return io.NopCloser(r), nil }
	return c.Exec(ctx, sql)
}

// Value is one value of a row as text; nil is NULL.
type Value []byte

// IsNull reports whether the value is NULL.
func (v Value) IsNull() bool { return v == nil }

// String returns the text, "" for NULL.
func (v Value) String() string { return string(v) }

// Raw converts a row to plain byte slices.
func Raw(row []Value) [][]byte {
	out := make([][]byte, len(row))
	for i, v := range row {
		out[i] = v
	}
	return out
}

// MaxQueryAllRows is the row limit of QueryAll, which is meant for administrative queries. Use
// Query to stream larger results.
const MaxQueryAllRows = 1 << 20

// QueryAll runs a statement and returns the rows of its first result. It fails if there are more
// than MaxQueryAllRows rows.
func (c *Conn) QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]Value, error) {
	r, err := c.Query(ctx, sql)
	if err != nil {
		return nil, nil, err
	}
	cols := r.Columns()
	var rows [][]Value
	for r.Next() {
		if len(rows) == MaxQueryAllRows {
			// Closing the connection is the only way to abort a result.
			return nil, nil, r.k.fail(fmt.Errorf("result exceeds the limit of %d buffered rows", MaxQueryAllRows))
		}
		rows = append(rows, copyRow(r.Values()))
	}
	if err := r.Close(); err != nil {
		return nil, nil, err
	}
	return cols, rows, nil
}

// EachRow runs a statement and calls row with the text of each row of its first result. NULL is
// passed as "". row may keep the strings, but not the slice.
func (c *Conn) EachRow(ctx context.Context, sql string, row func([]string)) error {
	r, err := c.Query(ctx, sql)
	if err != nil {
		return err
	}
	var fields []string
	for r.Next() {
		fields = fields[:0]
		for _, v := range r.Values() {
			fields = append(fields, string(v))
		}
		row(fields)
	}
	return r.Close()
}

// copyRow copies a row's values into a single allocation.
func copyRow(values [][]byte) []Value {
	n := 0
	for _, v := range values {
		n += len(v)
	}
	buf := make([]byte, 0, n)
	row := make([]Value, len(values))
	for i, v := range values {
		if v == nil {
			continue
		}
		at := len(buf)
		buf = append(buf, v...)
		row[i] = Value(buf[at:len(buf):len(buf)])
	}
	return row
}

// ExecAll runs statements one after the other, and stops at the first error.
func (c *Conn) ExecAll(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if _, err := c.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}
