package wire

import "math"

const nullValue = 0xfb

// AppendTextRow appends a text row's payload; a nil value is NULL.
func AppendTextRow(dst []byte, values [][]byte) []byte {
	for _, v := range values {
		if v == nil {
			dst = append(dst, nullValue)
			continue
		}
		dst = AppendLenencString(dst, v)
	}
	return dst
}

// ParseTextRow parses a text row payload. The slice into must have one element per column, or be
// nil to accept any number of values. NULL is returned as nil and the empty string as a non-nil
// empty slice. The values are slices of payload.
func ParseTextRow(payload []byte, into [][]byte) ([][]byte, error) {
	p := payload
	open := into == nil
	for i := 0; i < len(into) || open && len(p) > 0; i++ {
		if open {
			into = append(into, nil)
		}
		if len(p) > 0 && p[0] == nullValue {
			into[i] = nil
			p = p[1:]
			continue
		}
		n, size := LenencInt(p)
		if size == 0 || n > math.MaxInt32 || int(n) > len(p)-size {
			return nil, malformed("text row")
		}
		end := size + int(n)
		into[i] = p[size:end:end]
		p = p[end:]
	}
	if len(p) > 0 {
		return nil, malformed("text row: more values than columns")
	}
	return into, nil
}
