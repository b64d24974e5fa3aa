package packed

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
)

const (
	// maxSafeIntDigits is the number of digits that always fits in a 64-bit integer.
	maxSafeIntDigits = 18
	// maxScale is the maximum scale of a DECIMAL.
	maxScale = 30
)

// AppendJSONText is like AppendJSONLiteral, but takes JSON text as printed by MySQL. The only type
// that can be recovered from text is DECIMAL, for numbers in a form that no DOUBLE has. Parsing
// these as plain JSON would change them.
func AppendJSONText(dst, text []byte) []byte {
	if !hasDecimal(text) {
		return AppendQuoted(dst, text, "utf8mb4")
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	out, err := appendJSONTokens(append(dst, "/*!50700 JSON_EXTRACT(JSON_ARRAY("...), d)
	if err != nil { // servers never print invalid JSON
		return AppendQuoted(dst, text, "utf8mb4")
	}
	return append(appendInComment(append(out, "),'$[0]')*//*M! "...), text, "utf8mb4"), "*/"...)
}

// hasDecimal reports whether the JSON text contains a number for which isDecimal is true.
func hasDecimal(text []byte) bool {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			for i++; i < len(text) && text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
		case c == '-' || c >= '0' && c <= '9':
			n := bytes.IndexAny(text[i:], ",]} ")
			if n < 0 {
				n = len(text) - i
			}
			if isDecimal(text[i : i+n]) {
				return true
			}
			i += n - 1
		}
	}
	return false
}

// isDecimal reports whether number must come from a DECIMAL, because no integer or DOUBLE is
// printed that way.
func isDecimal(number []byte) bool {
	whole, fraction, point := bytes.Cut(number, []byte{'.'})
	digits := len(bytes.TrimPrefix(whole, []byte{'-'}))
	smallInteger := !point && digits <= maxSafeIntDigits
	exceedsDecimal := digits+len(fraction) > MaxDecimal || len(fraction) > maxScale
	if smallInteger || exceedsDecimal || bytes.IndexByte(number, 'e') >= 0 {
		return false
	}
	if !point {
		_, signed := strconv.ParseInt(string(number), 10, 64)
		_, unsigned := strconv.ParseUint(string(number), 10, 64)
		return signed != nil && unsigned != nil
	}
	v, err := strconv.ParseFloat(string(number), 64)
	var buf [2 * MaxDecimal]byte
	return err == nil && !bytes.Equal(appendJSONDouble(buf[:0], v), number)
}

// appendJSONTokens appends the next value from d as an SQL expression that preserves the types of
// its members.
func appendJSONTokens(dst []byte, d *json.Decoder) ([]byte, error) {
	token, err := d.Token()
	if err != nil {
		return dst, err
	}
	switch v := token.(type) {
	case json.Delim:
		dst = append(dst, map[json.Delim]string{'{': "JSON_OBJECT(", '[': "JSON_ARRAY("}[v]...)
		for i := 0; d.More(); i++ {
			if i > 0 {
				dst = append(dst, ", "...)
			}
			if v == '{' {
				if dst, err = appendJSONTokens(dst, d); err != nil {
					return dst, err
				}
				dst = append(dst, ", "...)
			}
			if dst, err = appendJSONTokens(dst, d); err != nil {
				return dst, err
			}
		}
		_, err = d.Token()
		return append(dst, ')'), err
	case string:
		return appendInComment(dst, []byte(v), "utf8mb4"), nil
	case json.Number:
		dst = append(dst, v...)
		switch fractional := strings.ContainsAny(v.String(), ".e"); {
		case isDecimal([]byte(v)):
			if !fractional {
				dst = append(dst, '.') // the decimal point makes it a DECIMAL literal
			}
		case fractional && !strings.Contains(v.String(), "e"):
			dst = append(dst, "e0"...)
		}
		return dst, nil
	case bool:
		return strconv.AppendBool(dst, v), nil
	}
	return append(dst, "null"...), nil
}
