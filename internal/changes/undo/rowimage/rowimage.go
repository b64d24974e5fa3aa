// Package rowimage encodes the values of a row as one byte string, in the same way whether they
// come from a binlog or from a query. Undo compares such images and turns them into SQL.
//
// Each value starts with a varint. It is 0 for NULL, and otherwise 2*(length+1), plus 1 if a
// literal follows the text. A literal is its length as a varint, and its bytes.
package rowimage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// SessionSQL sets up a session for Selected and AppendLiteral. The sql_mode accepts every value
// that a column can hold.
const SessionSQL = "SET NAMES utf8mb4, character_set_results = NULL, time_zone = '+00:00', " +
	"sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'"

// The values of Column.type that need special treatment.
const floatType, jsonType = "float", "json"

// ErrMalformed indicates that bytes are not a row image.
var ErrMalformed = errors.New("malformed row image")

// Value is the value of one column.
type Value struct {
	// Text is nil for NULL. It is what SELECT returns under SessionSQL, except that a FLOAT has as
	// many digits as it needs.
	Text []byte
	// Literal is set if the text would not restore the value, as for a date inside JSON.
	Literal []byte
}

// Equal reports whether two values have the same text.
func (v Value) Equal(other Value) bool {
	return (v.Text == nil) == (other.Text == nil) && bytes.Equal(v.Text, other.Text)
}

// Append adds a value to an image.
func Append(image []byte, v Value) []byte {
	if v.Text == nil {
		return append(image, 0)
	}
	header := 2 * uint64(len(v.Text)+1)
	if v.Literal == nil {
		return append(binary.AppendUvarint(image, header), v.Text...)
	}
	image = append(binary.AppendUvarint(image, header+1), v.Text...)
	return append(binary.AppendUvarint(image, uint64(len(v.Literal))), v.Literal...)
}

// Decode returns the values of an image, which they refer to. It reuses the memory of values.
func Decode(values []Value, image []byte) ([]Value, error) {
	values = values[:0]
	for len(image) > 0 {
		header, n := binary.Uvarint(image)
		if n <= 0 || header == 1 {
			return nil, ErrMalformed
		}
		image = image[n:]
		var v Value
		if header != 0 {
			length := header/2 - 1
			if length > uint64(len(image)) {
				return nil, ErrMalformed
			}
			v.Text, image = image[:length:length], image[length:]
		}
		if header%2 == 1 {
			length, n := binary.Uvarint(image)
			if n <= 0 || length > uint64(len(image)-n) {
				return nil, ErrMalformed
			}
			image = image[n:]
			v.Literal, image = image[:length:length], image[length:]
		}
		values = append(values, v)
	}
	return values, nil
}

// FromEvent returns the image of a binlog row, or nil if r is nil. positions has the index in r of
// each of the columns.
func FromEvent(r *event.Row, columns []*changev1.Column, positions []int) (image []byte, err error) {
	if r == nil {
		return nil, nil
	}
	scratch := make([]byte, 0, 64)
	for i, at := range positions {
		if !r.Has(at) {
			return nil, fmt.Errorf("column %s is missing from the binlog: binlog_row_image must be FULL",
				columns[i].GetName())
		}
		var v Value
		switch kind := columns[i].GetType(); {
		case r.IsNull(at):
		case kind == floatType:
			v.Text, err = r.AppendLiteral(scratch, at)
			v.Text = shortestFloat(v.Text)
		case kind == jsonType:
			var literalErr error
			v.Literal, literalErr = r.AppendLiteral(nil, at)
			v.Text, err = r.AppendText(scratch, at)
			err = errors.Join(err, literalErr)
		default:
			v.Text, err = r.AppendText(scratch, at)
		}
		if err != nil {
			return nil, err
		}
		image = Append(image, v)
	}
	return image, nil
}

// Selected returns the expression with which a query reads a column for FromText.
func Selected(c *changev1.Column) string {
	if c.GetType() == floatType { // a server prints only six digits of the column itself
		return value.Ident(c.GetName()) + " + 0e0"
	}
	return value.Ident(c.GetName())
}

// FromText returns the value for the result of Selected, which is nil for NULL.
func FromText(c *changev1.Column, text []byte) Value {
	if text != nil && c.GetType() == floatType {
		text = shortestFloat(text)
	}
	return Value{Text: text}
}

func shortestFloat(double []byte) []byte {
	f, err := strconv.ParseFloat(string(double), 64)
	if err != nil {
		return double
	}
	return strconv.AppendFloat(nil, f, 'g', -1, 32)
}

// AppendLiteral appends SQL that stores the value in a column like c, and compares equal to it.
func AppendLiteral(sql []byte, c *changev1.Column, v Value) []byte {
	kind := c.GetType()
	switch {
	case v.Text == nil:
		return append(sql, "NULL"...)
	case v.Literal != nil:
		return append(sql, v.Literal...)
	case kind == floatType:
		// A server reads a double, so the literal must be the float's exact value.
		if f, err := strconv.ParseFloat(string(v.Text), 32); err == nil {
			return strconv.AppendFloat(sql, f, 'e', -1, 64)
		}
	case kind == "double":
		if f, err := strconv.ParseFloat(string(v.Text), 64); err == nil {
			return strconv.AppendFloat(sql, f, 'e', -1, 64)
		}
	case kind == "integer", kind == "decimal":
		if isNumber(v.Text) {
			return append(sql, v.Text...)
		}
	case strings.HasPrefix(kind, "bit("):
		return strconv.AppendUint(sql, packed.BigEndian(v.Text), 10)
	case c.GetCharset() == "binary":
		return value.AppendBytes(sql, v.Text)
	case c.Charset != nil:
		return packed.AppendQuoted(sql, v.Text, c.GetCharset())
	}
	return value.AppendString(sql, v.Text, false)
}

func isNumber(text []byte) bool {
	digits := bytes.TrimPrefix(text, []byte("-"))
	return len(digits) > 0 && len(bytes.Trim(digits, "0123456789.")) == 0
}

// maxShownBytes limits the part of a value that Display shows.
const maxShownBytes = 200

// Display returns the start of a value as UTF-8 text. Bytes that are not text become hexadecimal.
func Display(c *changev1.Column, v Value) string {
	if v.Text == nil {
		return "NULL"
	}
	isControl := func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) }
	isText := c.GetCharset() != "binary" && utf8.Valid(v.Text) && !bytes.ContainsFunc(v.Text, isControl)
	shown := v.Text[:min(len(v.Text), maxShownBytes)]
	suffix := ""
	if len(shown) < len(v.Text) {
		suffix = "..."
	}
	if isText {
		return strings.ToValidUTF8(string(shown), "") + suffix
	}
	return fmt.Sprintf("0x%X%s", shown, suffix)
}
