package dml

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// selectedLiteral returns an expression with the value and type of v in a row of a Modify's query.
// The type matters because the literal can be an operand, as in SET a = a + other.b.
func (r *run) selectedLiteral(v plan.SelectedValue, cols []wire.Column, row [][]byte) ([]byte, error) {
	text := row[v.At]
	source := cmp.Or(v.Use.Column, v.Type, resultType(&cols[v.At]))
	if text == nil && !v.IsOperand {
		if err := checkConstant(v.Use, nil, source, false); err != nil {
			return nil, err
		}
		if v.Use.Role == plan.RoleStored || v.Use.Role == plan.RoleReturned {
			return []byte("NULL"), nil
		}
		weak := *source // like the constants of the other rows, it adopts a collation
		weak.Collation = ""
		return exact.AppendOperand(nil, nil, &weak)
	}
	hasAllDigits := v.Type != nil || v.Double != 0 || v.Precise != 0
	if source.Kind == value.KindFloat && !hasAllDigits && v.Use.Role != plan.RoleReturned {
		return nil, errNoConstant("using the FLOAT that this expression computes")
	}
	checked := text
	if v.Double != 0 && source.Kind == value.KindFloat { // its text is rounded
		checked = row[v.Double]
	}
	if err := checkConstant(v.Use, checked, source, v.Type != nil); err != nil {
		return nil, err
	}
	if v.Instant != 0 && row[v.Instant] != nil {
		return r.appendInstant(nil, row[v.Instant])
	}
	if v.Member != 0 && exact.IsEnumError(row[v.Member], v.Use.Column) {
		return appendEnumError(nil, v.Use.Target)
	}
	if v.IsOperand {
		return exact.AppendOperand(nil, text, v.Type)
	}
	if v.Type != nil { // the planner knew the type, and has selected an exact encoding
		return exact.AppendLiteral(nil, text, v.Type)
	}

	kind := exec.TypeOf(&cols[v.At]).Kind()
	switch kind {
	case value.KindFloat, value.KindDouble, value.KindDecimal, value.KindEnum, value.KindSet:
		// The text of these omits something that a server would use: 1 / 3 prints as 0.3333, PI()
		// as 3.141593, and an ENUM as its label.
		if isFloating := kind == value.KindFloat || kind == value.KindDouble; isFloating && v.Double != 0 {
			text = row[v.Double]
		} else if v.Precise != 0 {
			text = row[v.Precise]
			kind = exec.TypeOf(&cols[v.Precise]).Kind()
			if kind == value.KindDecimal {
				text = trimDecimal(text, int(cols[v.At].Decimals), v.Padded)
			}
		}
	}

	var format string
	switch kind {
	case value.KindDecimal:
		format = "(%s)"
		if v.Use.Role != plan.RoleStored && !bytes.ContainsRune(text, '.') {
			format = "CAST(%s AS DECIMAL(65))" // as an integer, it could overflow
		}
	case value.KindInt, value.KindFloat, value.KindDouble, value.KindYear:
		format = "(%s)" // a sign must not combine with the operator before it
	case value.KindUint:
		format = "CAST(%s AS UNSIGNED)" // a small literal would be signed
	case value.KindDate:
		format = "DATE%s"
	case value.KindDateTime:
		format = "TIMESTAMP%s"
	case value.KindTime:
		format = "TIME%s"
	case value.KindBit:
		if v.AsNumber { // as a signed number, or in IF, the plain form would have another value
			return fmt.Appendf(nil, "CAST(0x%x AS UNSIGNED)", text), nil
		}
		// Like a BIT value, this form acts as a number or as bytes, depending on its context.
		return fmt.Appendf(nil, "0x%x", text), nil
	default:
		if cols[v.At].Type == wire.TypeJSON {
			return documentLiteral(v, row)
		}
		return r.stringLiteral(v, cols, row), nil
	}
	typ := &catalog.Type{Kind: kind}
	if !exact.Comparable(text, typ) { // a typed literal cannot hold an invalid date
		format = "%s"
	}
	literal, err := exact.AppendLiteral(nil, text, typ)
	return fmt.Appendf(nil, format, literal), err
}

// literalToStore returns the literal that copies v, a result of exact.Select for a column of type
// source, to a column of type target. An ENUM's error value needs its own literal, because its
// number would raise a warning, or an error in a strict mode.
func literalToStore(v []byte, source, target *catalog.Type) ([]byte, error) {
	if exact.IsEnumError(v, target) {
		return appendEnumError(nil, target)
	}
	return exact.AppendLiteral(nil, v, source)
}

// appendEnumError appends the literal that gives an ENUM column its error value.
func appendEnumError(dst []byte, column *catalog.Type) ([]byte, error) {
	literal, ok := exact.EnumError(column)
	if !ok {
		return nil, errNoConstant("copying an invalid value to this ENUM")
	}
	return append(dst, literal...), nil
}

// resultType returns what the protocol tells about the type of a column of a result.
func resultType(c *wire.Column) *catalog.Type {
	if exec.IsUUIDOrAddress(c) {
		return &catalog.Type{}
	}
	t := &catalog.Type{Kind: exec.TypeOf(c).Kind()}
	switch t.Kind {
	case value.KindDecimal:
		t.Scale = int(c.Decimals)
	case value.KindDouble:
		if c.Decimals <= 30 { // like DOUBLE(M,D), it has a fixed number of decimals
			t.Length = int(c.Length)
		}
	case value.KindDateTime, value.KindTime: // a greater number means that the decimals vary
		t.Scale = min(int(c.Decimals), 6)
	}
	return t
}

// trimDecimal removes the zeros at the end of a precise value that go beyond the scale of the
// original expression. They would show if the value is stored as text.
func trimDecimal(text []byte, scale int, padded bool) []byte {
	point := bytes.IndexByte(text, '.')
	if point < 0 {
		return text
	}
	if padded && len(bytes.Trim(text, "0.")) == 0 { // a quotient of zero has no decimals
		return []byte("0")
	}
	if padded { // a server computes a quotient in groups of nine digits
		scale = (scale + 8) / 9 * 9
	}
	significant := len(bytes.TrimRight(text, "0"))
	length := max(significant, point+1+scale)
	return text[:min(length, len(text))]
}

// documentLiteral returns the expression for a JSON value of MySQL. Its text would turn a DECIMAL
// into a DOUBLE, and a date into a string.
func documentLiteral(v plan.SelectedValue, row [][]byte) ([]byte, error) {
	if !v.IsDocument {
		return nil, errcode.New(errcode.Unsupported, "across shards, assigning the JSON value of this expression",
			"enclose it in CAST(... AS JSON)")
	}
	return exact.AppendLiteral(nil, row[v.Bytes], &catalog.Type{Kind: value.KindJSON})
}

func (r *run) stringLiteral(v plan.SelectedValue, cols []wire.Column, row [][]byte) []byte {
	column := &cols[v.At]
	if v.Bytes == 0 && exec.TypeOf(column).Kind() == value.KindBytes {
		return fmt.Appendf(nil, "_binary x'%x'", row[v.At]) // without the introducer, it is a number
	}
	// The bytes of a MariaDB UUID or address are not its text.
	if v.Bytes == 0 || exec.IsUUIDOrAddress(column) {
		return columnValue(column, row[v.At]).AppendSQL(nil, r.session.Mode().NoBackslashEscapes)
	}
	// The text was converted to character_set_results, which can lose characters. The bytes were
	// not.
	stored := row[v.Bytes]
	charset := value.Word(row[v.Bytes+1])
	return fmt.Appendf(nil, "_%s x'%x'", charset, stored)
}

// asValueError returns the client's error for a value that has no literal.
func asValueError(err error) error {
	if errcode.Has(err, errcode.Unsupported) {
		return err
	}
	return errcode.Wrap(errcode.GatherValue, err)
}
