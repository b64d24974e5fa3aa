// Package exact moves column values between servers without changing them.
//
// The text protocol loses information. It rounds FLOAT to six digits, converts strings to
// character_set_results, prints TIMESTAMP in a time zone that may repeat an hour, and drops the
// types of JSON scalars. Select returns an expression whose result has none of these losses under
// any session settings. AppendStored and AppendLiteral turn that result back into SQL.
package exact

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// StoreSettings is the list of assignments for SET that the output of AppendStored requires.
// Without the introducers, MySQL rejects the values if character_set_connection is a wide one.
const StoreSettings = "NAMES utf8mb4, sql_mode = _ascii'ALLOW_INVALID_DATES', time_zone = _ascii'+00:00'"

// Bytes returns an expression for the bytes of text, which has the characters of a column of type
// t. A server does not convert the result to character_set_results.
func Bytes(text string, t *catalog.Type) string {
	// If MariaDB groups or sorts in a temporary table, it gives the result of CONVERT one byte for
	// each declared character, and silently cuts off the rest. It gives that of CAST enough room.
	cast := "CAST(" + text + " AS BINARY)"
	if t.Base != "mediumtext" && t.Base != "longtext" {
		return cast
	}
	// CAST would return NULL for a value above max_allowed_packet, so here it only widens the type.
	return "IFNULL(CONVERT(" + text + " USING binary), " + cast + ")"
}

// WidenedPrefix and WidenedSuffix enclose the argument of Widened.
const (
	WidenedPrefix = "COALESCE("
	// Unlike a string, NULL has no character set that could replace that of the argument.
	WidenedSuffix = ", RPAD(NULL, 65536, NULL))"
)

// Widened returns an expression for the same string as text, with a type that can hold any string.
//
// Servers underestimate the length of many computed strings, such as the text of a DOUBLE, or on
// MySQL the result of REPLACE. A derived table with that type cuts them off without a warning.
func Widened(text string) string { return WidenedPrefix + text + WidenedSuffix }

// Select returns the expression that encodes a column of type t. The result is NULL if and only if
// the column is NULL. The expression may name the column more than once.
func Select(column string, t *catalog.Type) string {
	switch t.Kind {
	case value.KindFloat, value.KindDouble:
		// FLOAT and DOUBLE(M,D) are printed rounded.
		return "CAST(" + column + " AS DOUBLE)"
	case value.KindEnum, value.KindSet, value.KindBit:
		// A label can be empty or look like a number, so only the number identifies the value.
		return "(" + column + " | 0)"
	case value.KindString:
		return Bytes(column, t)
	case value.KindJSON:
		return selectJSON(column)
	case value.KindNull: // MariaDB's UUID, INET4 and INET6
		return "CAST(" + column + " AS BINARY)"
	}
	if t.Base == "timestamp" { // MariaDB returns NULL for a zero timestamp that is not in a table
		return "COALESCE(UNIX_TIMESTAMP(" + column + "), 0 * LENGTH(" + column + "))"
	}
	return column
}

// SelectStored is Select for a value that identifies a row. It has no trailing spaces if the column
// is a CHAR, even in a session with the SQL mode PAD_CHAR_TO_FULL_LENGTH. It therefore equals the
// value that an INSERT gave the column, and the value in a related column of another length.
func SelectStored(column string, t *catalog.Type) string { return Select(Unpadded(column, t), t) }

// Unpadded returns an expression for a column that does not depend on PAD_CHAR_TO_FULL_LENGTH.
func Unpadded(column string, t *catalog.Type) string {
	if t.Base == "char" {
		return "RTRIM(" + column + ")"
	}
	return column
}

// ComparesPadding reports whether PAD_CHAR_TO_FULL_LENGTH changes which strings equal a column.
func ComparesPadding(t *catalog.Type) bool { return t.Base == "char" && !t.PadSpace() }

// AppendMembers appends the members of an IN list that matches the columns of type t with the value
// v, a result of SelectStored, in any SQL mode. There are several only if ComparesPadding is true.
func AppendMembers(dst, v []byte, t *catalog.Type) ([]byte, error) {
	literal, err := AppendLiteral(nil, v, t)
	if err != nil || !ComparesPadding(t) {
		return append(dst, literal...), err
	}
	dst = append(dst, literal...)
	// The planner can route by a literal, but not by a call.
	if length, known := Characters(v, t.Charset); known {
		if length >= t.Length {
			return dst, nil
		}
		padded := slices.Concat(v, bytes.Repeat([]byte(" "), t.Length-length))
		return AppendLiteral(append(dst, ','), padded, t)
	}
	// GREATEST keeps RPAD from cutting the value of a longer column, which would match other rows.
	return fmt.Appendf(dst, ",RPAD(%[1]s, GREATEST(CHAR_LENGTH(%[1]s), %[2]d), _ascii' ')", literal, t.Length), nil
}

// Characters returns the length of a string, if its character set is a common one in which a space
// is one byte.
func Characters(v []byte, charset string) (length int, known bool) {
	switch charset {
	case "utf8mb4", "utf8mb3", "utf8":
		return utf8.RuneCount(v), true
	case "latin1", "ascii":
		return len(v), true
	}
	return 0, false
}

// IsBytes reports whether Select returns the stored bytes of the type's values.
func IsBytes(t *catalog.Type) bool {
	switch t.Kind {
	case value.KindString, value.KindBytes, value.KindGeometry, value.KindVector, value.KindNull:
		return true
	}
	return false
}

// AppendStored appends an expression that stores v, a result of Select, in a column of type t. The
// session must have StoreSettings. A nil v is NULL. It fails if v is malformed or is a JSON
// document with a scalar that SQL cannot construct.
func AppendStored(dst, v []byte, t *catalog.Type) ([]byte, error) {
	switch {
	case v == nil:
		return append(dst, "NULL"...), nil
	case IsBytes(t):
		return value.AppendBinary(dst, v), nil
	case t.Kind == value.KindJSON:
		return appendJSON(dst, v)
	}
	v, err := Scalar(v)
	if err != nil {
		return nil, err
	}
	switch t.Kind {
	case value.KindFloat, value.KindDouble:
		return appendDouble(dst, v), nil
	case value.KindDate, value.KindDateTime, value.KindTime:
		if t.Base == "timestamp" {
			// Select returned seconds, and StoreSettings selects UTC.
			return appendUTC(dst, v)
		}
		return value.AppendString(dst, v, true), nil
	}
	return append(dst, v...), nil
}

// AppendLiteral is like AppendStored, but the expression is valid under any session settings. It
// can be assigned to or compared with a column of type t. A string has t's character set and adopts
// the column's collation. An ENUM or SET is a number. A TIMESTAMP is in the session's time zone, so
// it is ambiguous in the hour that repeats when daylight saving time ends.
func AppendLiteral(dst, v []byte, t *catalog.Type) ([]byte, error) {
	switch {
	case v == nil:
	case t.Kind == value.KindString && t.Charset != "":
		// Hexadecimal digits mean the same in every sql_mode and connection character set.
		return value.AppendBytes(append(dst, "_"+t.Charset+" "...), v), nil
	case IsBytes(t):
		return value.AppendBytes(append(dst, "_binary "...), v), nil
	case t.Base == "timestamp":
		v, err := Scalar(v)
		if err != nil {
			return nil, err
		}
		// FROM_UNIXTIME(0) would be a time in 1970, and not the zero timestamp.
		if !isZero(v) {
			return fmt.Appendf(dst, "FROM_UNIXTIME(%s)", v), nil
		}
	}
	return AppendStored(dst, v, t)
}

// AppendWithOffset appends a TIMESTAMP from Select as a string with a time zone offset. Assigned to
// a TIMESTAMP column, it is unambiguous in any time zone. Only MySQL accepts it.
func AppendWithOffset(dst, v []byte) ([]byte, error) {
	if v == nil {
		return append(dst, "NULL"...), nil
	}
	v, err := Scalar(v)
	if err != nil {
		return nil, err
	}
	dst, err = appendUTC(dst, v)
	if err != nil || isZero(v) { // the zero timestamp is no point in time, and has no offset
		return dst, err
	}
	return append(bytes.TrimSuffix(dst, []byte("'")), "+00:00'"...), nil
}

// LaterInstant returns an expression for the seconds since the epoch of a TIMESTAMP whose local
// time a server would read as an earlier instant, because clocks were set back. It is NULL for any
// other value. The expression names the column more than once.
func LaterInstant(column string) string {
	// The text of the zero timestamp would raise a warning.
	return fmt.Sprintf("NULLIF(%[1]s, IF(%[1]s > 0, UNIX_TIMESTAMP(CONCAT(%[2]s)), %[1]s))",
		"UNIX_TIMESTAMP("+column+")", column)
}

// Comparable reports whether the literal for v is certain to equal the stored value. Depending on
// sql_mode, a server rejects a comparison with a zero or invalid date.
func Comparable(v []byte, t *catalog.Type) bool {
	if v == nil || t.Kind != value.KindDate && t.Kind != value.KindDateTime {
		return true
	}
	day, err := time.Parse(time.DateOnly, string(v[:min(len(v), len(time.DateOnly))]))
	return err == nil && day.Year() > 0
}

// Scalar returns the ASCII text of a number, date or time from Select. A server may have converted
// it to a wide character_set_results. It fails if v has any other characters.
func Scalar(v []byte) ([]byte, error) {
	if bytes.IndexByte(v, 0) >= 0 { // UTF-16 and UTF-32 pad each ASCII character with zero bytes
		v = bytes.ReplaceAll(v, []byte{0}, nil)
	}
	if !value.IsScalar(v) {
		return nil, rowdata.Errorf("%s is not a number, date or time", rowdata.Valuef("%.40q", v))
	}
	return v, nil
}

func isZero(number []byte) bool { return len(bytes.Trim(number, "0.")) == 0 }

// appendDouble adds an exponent if there is none, so that the server does not read a DECIMAL.
func appendDouble(dst, v []byte) []byte {
	dst = append(dst, v...)
	if bytes.IndexByte(v, 'e') < 0 {
		dst = append(dst, "e0"...)
	}
	return dst
}

// appendUTC converts seconds since the epoch to a quoted time. 0 is the zero timestamp.
func appendUTC(dst, v []byte) ([]byte, error) {
	if isZero(v) {
		return append(dst, "'0000-00-00 00:00:00'"...), nil
	}
	whole, _, _ := bytes.Cut(v, []byte{'.'})
	seconds, err := strconv.ParseInt(string(whole), 10, 64)
	if err != nil {
		return nil, fmt.Errorf("read a timestamp: %w", err)
	}
	// The fraction is copied as text, so that it keeps all its digits.
	dst = time.Unix(seconds, 0).UTC().AppendFormat(append(dst, '\''), time.DateTime)
	return append(append(dst, v[len(whole):]...), '\''), nil
}
