package dml

import (
	"bytes"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// selectedLiteral returns an expression with the value and type of v in row.
func (r *run) selectedLiteral(v plan.SelectedValue, cols []wire.Column, row [][]byte) ([]byte, error) {
	text, kind := row[v.At], exec.TypeOf(&cols[v.At]).Kind()
	switch {
	case text == nil:
		return []byte("NULL"), nil
	case v.Type != nil:
		return exact.AppendLiteral(nil, text, v.Type)
	case v.Precise != 0 && (kind == value.KindFloat || kind == value.KindDouble || kind == value.KindDecimal ||
		kind == value.KindEnum || kind == value.KindSet):
		text, kind = row[v.Precise], exec.TypeOf(&cols[v.Precise]).Kind()
		if point := bytes.IndexByte(text, '.'); kind == value.KindDecimal && point >= 0 {
			scale := int(cols[v.At].Decimals)
			if v.Padded {
				scale = (scale + 8) / 9 * 9
			}
			text = text[:min(len(text), max(len(bytes.TrimRight(text, "0")), point+1+scale))]
		}
	}
	t := &catalog.Type{Kind: kind}
	format := "(%s)"
	switch kind {
	case value.KindInt, value.KindDecimal, value.KindFloat, value.KindDouble, value.KindYear:
	case value.KindUint:
		format = "CAST(%s AS UNSIGNED)"
	case value.KindDate:
		format = "DATE%s"
	case value.KindDateTime:
		format = "TIMESTAMP%s"
	case value.KindTime:
		format = "TIME%s"
	case value.KindBit:
		return fmt.Appendf(nil, "0x%x", text), nil
	default:
		return r.stringLiteral(v, cols, row), nil
	}
	if !exact.Comparable(text, t) { // a typed literal cannot hold an invalid date
		format = "%s"
	}
	literal, err := exact.AppendLiteral(nil, text, t)
	return fmt.Appendf(nil, format, literal), err
}

func (r *run) stringLiteral(v plan.SelectedValue, cols []wire.Column, row [][]byte) []byte {
	c := &cols[v.At]
	switch {
	case v.Bytes == 0 || exec.IsUUIDOrAddress(c):
		return columnValue(c, row[v.At]).AppendSQL(nil, r.s.Mode().NoBackslashEscapes)
	case c.Type == wire.TypeJSON:
		return fmt.Appendf(nil, "CAST(_utf8mb4 x'%x' AS JSON)", row[v.Bytes])
	}
	return fmt.Appendf(nil, "_%s x'%x'", row[v.Bytes+1], row[v.Bytes])
}
