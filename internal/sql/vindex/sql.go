package vindex

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Format formats values for an error message, truncating long ones.
func Format(values []Value) rowdata.Text {
	out := ""
	for i, v := range values {
		if i > 0 {
			out += ", "
		}
		switch {
		case v.Kind == Null:
			out += "NULL"
		case v.Kind == Text || v.Kind == Binary:
			out += fmt.Sprintf("%.64q", v.Raw)
		default:
			out += string(v.Raw[:min(len(v.Raw), 64)])
		}
	}
	return rowdata.Of(out)
}

// Bind replaces the question marks in sql with values. Every question mark in sql must be a
// placeholder.
func Bind(sql string, values []Value, noBackslashEscapes bool) []byte {
	return bind(sql, values, func(dst []byte, v Value) []byte { return v.AppendSQL(dst, noBackslashEscapes) })
}

// BindHex is like Bind, but writes strings in hexadecimal, which every sql_mode and character set
// reads alike. charset names the character set of the text values that are not marked as UTF-8.
func BindHex(sql string, values []Value, charset string) []byte {
	return bind(sql, values, func(dst []byte, v Value) []byte {
		switch {
		case v.Kind != Text:
			return v.AppendSQL(dst, false)
		case v.UTF8:
			return fmt.Appendf(dst, "_utf8mb4 x'%x'", v.Raw)
		}
		return fmt.Appendf(dst, "_%s x'%x'", charset, v.Raw)
	})
}

func bind(sql string, values []Value, appendValue func([]byte, Value) []byte) []byte {
	out := make([]byte, 0, len(sql)+16*len(values))
	for _, part := range strings.SplitAfter(sql, "?") {
		if len(values) == 0 || !strings.HasSuffix(part, "?") {
			out = append(out, part...)
			continue
		}
		out = append(out, part[:len(part)-1]...)
		out = appendValue(out, values[0])
		values = values[1:]
	}
	return out
}

// AppendSQL appends v as an SQL literal.
func (v Value) AppendSQL(dst []byte, noBackslashEscapes bool) []byte {
	switch v.Kind {
	case Null:
		return append(dst, "NULL"...)
	case Int, Uint, Decimal, Float:
		return append(dst, v.Raw...)
	case Binary:
		return value.AppendBytes(dst, v.Raw)
	}
	if v.UTF8 {
		dst = append(dst, "_utf8mb4"...)
	}
	return value.AppendString(dst, string(v.Raw), noBackslashEscapes)
}
