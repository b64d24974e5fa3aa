package rewrite

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Table returns the quoted table name, qualified with its schema if it has one.
func Table(t parse.TableName) string {
	if t.Schema.Name != "" {
		return value.Ident(t.Schema.Name) + "." + value.Ident(t.Name.Name)
	}
	return value.Ident(t.Name.Name)
}

// String returns a string literal that has the same meaning with and without NO_BACKSLASH_ESCAPES.
func String(v string) string {
	if strings.ContainsRune(v, '\\') {
		return fmt.Sprintf("_utf8mb4 x'%x'", v)
	}
	return "'" + strings.ReplaceAll(v, "'", "''") + "'"
}

// Literal converts a text protocol value to a SQL literal; nil is NULL.
func Literal(col wire.Column, v []byte) string {
	const binary = 63 // ID of the binary character set
	switch {
	case v == nil:
		return "NULL"
	case col.Type == wire.TypeBit:
		return fmt.Sprintf("b'%s'", bits(v))
	// The literal goes to other shards too, so a server must not be able to put SQL into it.
	case isNumber(col.Type) && value.IsScalar(v):
		return string(v)
	case col.Charset == binary:
		return fmt.Sprintf("x'%x'", v)
	default:
		return String(string(v))
	}
}

// VariableValue returns a constant with the value of a user variable that was assigned literal. The
// variable makes x'32' a binary string, which counts as 2. The literal itself would count as 50.
func VariableValue(literal string) string {
	if len(literal) < 2 {
		return literal
	}
	switch strings.ToLower(literal[:2]) {
	case "x'", "0x", "b'", "0b":
		return "_binary " + literal
	}
	return literal
}

func bits(v []byte) string {
	var b strings.Builder
	for _, x := range v {
		fmt.Fprintf(&b, "%08b", x)
	}
	return b.String()
}

func isNumber(t byte) bool {
	switch t {
	case wire.TypeTiny, wire.TypeShort, wire.TypeInt24, wire.TypeLong, wire.TypeLongLong,
		wire.TypeDecimal, wire.TypeNewDecimal, wire.TypeFloat, wire.TypeDouble, wire.TypeYear:
		return true
	}
	return false
}

// Unquote returns the value of a string literal, including the hexadecimal forms that Literal
// produces.
func Unquote(literal string, mode parse.Mode) string {
	if _, digits, ok := strings.Cut(strings.TrimSuffix(literal, "'"), "x'"); ok && !strings.HasPrefix(literal, "'") &&
		!strings.HasPrefix(literal, `"`) {
		if text, err := hex.DecodeString(digits); err == nil {
			return string(text)
		}
	}
	slot := parse.Slot{End: int32(len(literal)), Kind: parse.SlotString, Escaped: true}
	return string(parse.Unquote([]byte(literal), slot, mode, nil))
}

// Params replaces the placeholders in sql with literals. It also returns the number of
// placeholders.
func Params(sql []byte, slots []parse.Slot, values [][]byte) ([]byte, int) {
	out := make([]byte, 0, len(sql)+64)
	at, n := 0, 0
	for _, sl := range slots {
		if sl.Kind != parse.SlotParam {
			continue
		}
		if n < len(values) {
			out = append(out, sql[at:sl.Start]...)
			at = int(sl.End)
			// A placeholder needs no spaces, as in LIMIT?OFFSET?, but its value would join the
			// words.
			if len(out) > 0 && joinsValue(out[len(out)-1]) {
				out = append(out, ' ')
			}
			out = append(out, values[n]...)
			if at < len(sql) && joinsValue(sql[at]) {
				out = append(out, ' ')
			}
		}
		n++
	}
	return append(out, sql[at:]...), n
}

// joinsValue reports whether the byte b could form one token with an adjacent value.
func joinsValue(b byte) bool { return b > ' ' && !strings.ContainsRune("(),;=<>+-*/%|&^!~", rune(b)) }

// ContainsNumber reports whether any literal or parameter of the statement equals n.
func ContainsNumber(sql []byte, slots []parse.Slot, params []wire.Param, n uint64) bool {
	matches := func(text []byte) bool {
		const digits = 20
		text = bytes.Trim(text, `'"`)
		// ParseUint would allocate an error for each literal that is not a number.
		startsWithDigit := len(text) > 0 && text[0] >= '0' && text[0] <= '9'
		if !startsWithDigit || len(text) > digits {
			return false
		}
		v, err := strconv.ParseUint(string(text), 10, 64)
		return err == nil && v == n
	}
	for _, sl := range slots {
		if int(sl.End) <= len(sql) && matches(sql[sl.Start:sl.End]) {
			return true
		}
	}
	for i := range params {
		p := &params[i]
		integer, isInteger := p.Int()
		double, isDouble := p.Float()
		switch {
		case isInteger && integer == n,
			isDouble && double == float64(n), // some drivers send all numbers as doubles
			p.IsBytes() && matches(p.Raw):
			return true
		}
	}
	return false
}

// Sidecar is the name of Pelorus's internal database.
const Sidecar = "_pelorus"

// ReferencesSidecar reports whether a statement mentions the sidecar database outside its literals.
// That includes the index tables of global indexes, whose names start with the same word.
func ReferencesSidecar(sql []byte, slots []parse.Slot) bool {
	if !containsFold(sql, Sidecar) {
		return false
	}
	at := 0
	for _, sl := range slots {
		if containsFold(sql[at:sl.Start], Sidecar) {
			return true
		}
		at = int(sl.End)
	}
	return containsFold(sql[at:], Sidecar)
}

func containsFold(b []byte, lower string) bool {
	for len(b) >= len(lower) {
		i := bytes.IndexByte(b, lower[0])
		if i < 0 || len(b)-i < len(lower) {
			return false
		}
		if bytes.EqualFold(b[i:i+len(lower)], []byte(lower)) {
			return true
		}
		b = b[i+1:]
	}
	return false
}

// Blank reports whether sql contains only whitespace and semicolons.
func Blank(sql []byte) bool { return len(bytes.Trim(sql, " \t\r\n;")) == 0 }

// Empty reports whether sql contains only whitespace, semicolons and non-executable comments.
func Empty(sql []byte) bool {
	for {
		sql = bytes.TrimLeft(sql, " \t\r\n;")
		switch {
		case len(sql) == 0:
			return true
		case sql[0] == '#' || bytes.HasPrefix(sql, []byte("-- ")):
			_, sql, _ = bytes.Cut(sql, []byte("\n"))
		case bytes.HasPrefix(sql, []byte("/*")) && !bytes.HasPrefix(sql, []byte("/*!")) &&
			!bytes.HasPrefix(sql, []byte("/*M!")):
			_, sql, _ = bytes.Cut(sql, []byte("*/"))
		default:
			return false
		}
	}
}
