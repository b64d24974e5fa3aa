package wire

import (
	"encoding/binary"
	"iter"
)

// bulkSendsTypes is the flag of COM_STMT_BULK_EXECUTE that says that the parameter types follow.
const bulkSendsTypes = 128

// In COM_STMT_BULK_EXECUTE, an indicator precedes each parameter.
const (
	indicatorValue byte = iota
	indicatorNull
	indicatorDefault
	indicatorIgnore
)

// Bulk is a parsed COM_STMT_BULK_EXECUTE, with which MariaDB's clients send the parameters of many
// executions at once. The format is in MariaDB's documentation of its client/server protocol.
type Bulk struct {
	// Types has the type of each parameter. As with Execute.NewTypes, a later command can omit
	// them.
	Types []ParamType
	// Count is the number of executions, at least 1.
	Count int
	// OmitsValues is true if a parameter has the indicator DEFAULT or IGNORE. Rows yields NULL for
	// it.
	OmitsValues bool

	rows []byte
}

// ParseBulk parses COM_STMT_BULK_EXECUTE for a statement with nparams parameters. types contains
// the parameter types most recently sent for the handle. The result refers to payload.
func ParseBulk(payload []byte, nparams int, types []ParamType) (Bulk, error) {
	r := reader{p: payload}
	command := r.u8()
	r.u32() // see StmtID
	flags := r.u16()
	// The only other flag asks for a result for each execution, which needs MariaDBBulkUnitResults.
	if r.bad || command != ComStmtBulkExecute || flags&^bulkSendsTypes != 0 {
		return Bulk{}, malformed("bulk execute")
	}
	if flags&bulkSendsTypes != 0 {
		var e Execute
		e.readTypes(&r, nparams, false)
		types = e.types
	}
	// Without parameters, nothing would show the number of executions.
	if r.bad || nparams == 0 || len(types) != nparams {
		return Bulk{}, malformed("bulk execute: types of the parameters")
	}
	b := Bulk{Types: types, rows: r.p}
	row := make([]Param, nparams)
	for len(r.p) > 0 && !r.bad {
		b.readRow(&r, row)
		b.Count++
	}
	if r.bad || b.Count == 0 {
		return Bulk{}, malformed("bulk execute: values of the parameters")
	}
	return b, nil
}

// Rows yields the position and the parameters of each execution. It reuses the slice.
func (b *Bulk) Rows() iter.Seq2[int, []Param] {
	return func(yield func(int, []Param) bool) {
		r := reader{p: b.rows}
		row := make([]Param, len(b.Types))
		for i := range b.Count {
			b.readRow(&r, row)
			if !yield(i, row) {
				return
			}
		}
	}
}

func (b *Bulk) readRow(r *reader, row []Param) {
	for i, t := range b.Types {
		p := Param{Type: t.Type, Unsigned: t.Unsigned, Null: true}
		switch r.u8() {
		case indicatorValue:
			p.Null = t.Type == TypeNull
			p.Raw = r.value(t.Type)
		case indicatorNull:
		case indicatorDefault, indicatorIgnore:
			b.OmitsValues = true
		default:
			r.bad = true
		}
		row[i] = p
	}
}

// AppendBulk appends COM_STMT_BULK_EXECUTE. All rows must have the types of the first.
func AppendBulk(dst []byte, id uint32, rows [][]Param) []byte {
	dst = binary.LittleEndian.AppendUint32(append(dst, ComStmtBulkExecute), id)
	dst = binary.LittleEndian.AppendUint16(dst, bulkSendsTypes)
	for _, p := range rows[0] {
		sign := byte(0)
		if p.Unsigned {
			sign = 0x80
		}
		dst = append(dst, p.Type, sign)
	}
	for _, row := range rows {
		for _, p := range row {
			if p.Null {
				dst = append(dst, indicatorNull)
			} else {
				dst = p.appendValue(append(dst, indicatorValue))
			}
		}
	}
	return dst
}
