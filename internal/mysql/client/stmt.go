package client

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Stmt is a prepared statement on one connection. Close, ResetConnection and ChangeUser on the
// connection invalidate it.
type Stmt struct {
	ID       uint32
	Params   []wire.Column
	Columns  []wire.Column // at prepare time; may differ at execution
	Warnings uint16
	c        *Conn
}

// Prepare prepares a statement.
func (c *Conn) Prepare(ctx context.Context, sql string) (*Stmt, error) {
	k, err := c.begin(ctx, wire.ComStmtPrepare, []byte(sql))
	if err != nil {
		return nil, err
	}
	s, err := k.prepared()
	if err = k.done(err); err != nil {
		return nil, err
	}
	return s, nil
}

func (k *call) prepared() (*Stmt, error) {
	p, err := k.read()
	if err != nil {
		return nil, err
	}
	head, err := wire.ParsePrepared(p, k.c.caps)
	if err != nil {
		return nil, err
	}
	s := &Stmt{c: k.c, ID: head.ID, Warnings: head.Warnings}
	if s.Params, err = k.columns(head.Params); err != nil {
		return nil, err
	}
	s.Columns, err = k.columns(head.Columns)
	return s, err
}

// columns reads n column definitions and the trailing EOF packet, if any.
func (k *call) columns(n int) ([]wire.Column, error) {
	if n == 0 {
		return nil, nil
	}
	cols := make([]wire.Column, n)
	for i := range cols {
		p, err := k.read()
		if err != nil {
			return nil, err
		}
		if cols[i], err = wire.ParseColumn(p, k.c.caps); err != nil {
			return nil, err
		}
	}
	if k.c.caps.Has(wire.ClientDeprecateEOF) {
		return cols, nil
	}
	_, err := k.ok()
	return cols, err
}

// Execute runs the statement. As with Query, row values are returned as text.
func (s *Stmt) Execute(ctx context.Context, params ...wire.Param) (*Rows, error) {
	return s.execute(ctx, 0, params)
}

// QueryExactFloats is like QueryBytes for a query with one result, but FLOAT values have all their
// digits instead of six. It prepares the query, which costs a round trip. The rows must be closed.
func (c *Conn) QueryExactFloats(ctx context.Context, sql []byte) (*Rows, error) {
	s, err := c.Prepare(ctx, string(sql))
	if err != nil {
		return nil, err
	}
	r, err := s.Execute(ctx)
	if err != nil {
		_ = s.Close(context.WithoutCancel(ctx)) // fails only on a broken connection
		return nil, err
	}
	r.stmt, r.exact = s, slices.Clone(r.cols)
	for i := range r.exact {
		if r.exact[i].Type == wire.TypeFloat {
			r.exact[i].Decimals = wire.AllDigits
		}
	}
	return r, nil
}

// OpenCursor runs the statement with a read-only cursor. Use Fetch to read the rows. The returned
// Rows contains rows only if the server did not open a cursor.
func (s *Stmt) OpenCursor(ctx context.Context, params ...wire.Param) (*Rows, error) {
	return s.execute(ctx, wire.CursorReadOnly, params)
}

func (s *Stmt) execute(ctx context.Context, flags byte, params []wire.Param) (*Rows, error) {
	if len(params) != len(s.Params) {
		return nil, fmt.Errorf("the statement has %d parameters, not %d", len(s.Params), len(params))
	}
	p := wire.AppendStmtExecute(nil, s.ID, flags, params, nil, s.c.caps)
	k, err := s.c.begin(ctx, p[0], p[1:])
	if err != nil {
		return nil, err
	}
	return k.rows(true, flags&wire.CursorReadOnly != 0)
}

// Fetch reads up to n rows from an open cursor. The cursor is exhausted when the OK packet of the
// returned Rows has wire.StatusLastRowSent set.
func (s *Stmt) Fetch(ctx context.Context, n uint32, cols []wire.Column) (*Rows, error) {
	p := wire.AppendFetch(nil, s.ID, n)
	k, err := s.c.begin(ctx, p[0], p[1:])
	if err != nil {
		return nil, err
	}
	s.c.busy = true
	return &Rows{k: k, cols: cols, values: make([][]byte, len(cols)), binary: true, inRows: true}, nil
}

// SendLongData sends part of a parameter value before the next execution, which then omits that
// value. The server sends no response and reports any error at execution.
func (s *Stmt) SendLongData(ctx context.Context, param int, data []byte) error {
	p := wire.AppendLongData(nil, wire.LongData{ID: s.ID, Param: uint16(param), Data: data})
	k, err := s.c.begin(ctx, p[0], p[1:])
	if err != nil {
		return err
	}
	return k.done(nil)
}

// Reset drops the long data and closes the cursor.
func (s *Stmt) Reset(ctx context.Context) error {
	_, err := s.c.simpleCommand(ctx, wire.ComStmtReset, binary.LittleEndian.AppendUint32(nil, s.ID))
	return err
}

// Close deallocates the statement. The server sends no response.
func (s *Stmt) Close(ctx context.Context) error {
	k, err := s.c.begin(ctx, wire.ComStmtClose, binary.LittleEndian.AppendUint32(nil, s.ID))
	if err != nil {
		return err
	}
	return k.done(nil)
}
