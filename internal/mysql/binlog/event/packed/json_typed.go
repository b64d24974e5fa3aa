package packed

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math"
	"strconv"
	"strings"
)

// TypedJSONNames lists the results of JSON_TYPE for the values that JSON text cannot represent.
const TypedJSONNames = "'DATE', 'TIME', 'DATETIME', 'DECIMAL', 'BLOB', 'BIT', 'OPAQUE'"

// Type digits of AppendTypedJSON. Those up to digitOpaque are positions in TypedJSONNames.
const (
	digitPlain = '0' + iota
	digitDate
	digitTime
	digitDateTime
	digitDecimal
	digitBlob
	digitBit
	digitOpaque
	digitUnsigned
	digitLargeSigned
)

// jsonNode is a parsed JSON value. token is the opening delimiter of a container.
type jsonNode struct {
	key     string
	token   json.Token
	digit   byte
	members []*jsonNode
}

var errJSONTypes = errors.New("the types do not match the JSON text")

// AppendTypedJSON is like AppendJSONLiteral, but takes JSON text as printed by MySQL, and one digit
// for the type of each value. A digit is the position of the type in TypedJSONNames, 8 for UNSIGNED
// INTEGER, 9 for an INTEGER above 32 bits, and otherwise 0. The digits are in the order in which
// the server finds the paths $**[*] and $**.* in an array that holds the document. ok is false if
// they do not match the text.
func AppendTypedJSON(dst, digits, text []byte) (out []byte, ok bool) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	root, err := parseJSONNode(d, 0)
	if err != nil {
		return dst, false
	}
	wrapper := &jsonNode{token: json.Delim('['), members: []*jsonNode{root}}
	nodes := wrapper.appendMembers(wrapper.appendMembers(nil, '['), '{')
	if len(nodes) != len(digits) {
		return dst, false
	}
	typed := false
	for i, n := range nodes {
		n.digit = digits[i]
		typed = typed || n.needsExpression()
	}
	if !typed {
		return AppendQuoted(dst, text, "utf8mb4"), true
	}
	if out, err = root.appendSQL(append(dst, "/*!50700 JSON_EXTRACT(JSON_ARRAY("...)); err != nil {
		return dst, false
	}
	return append(appendInComment(append(out, "),'$[0]')*//*M! "...), text, "utf8mb4"), "*/"...), true
}

func parseJSONNode(d *json.Decoder, depth int) (n *jsonNode, err error) {
	n = new(jsonNode)
	if n.token, err = d.Token(); err != nil {
		return nil, err
	}
	if _, container := n.token.(json.Delim); !container {
		return n, nil
	}
	for d.More() && depth < maxDepth {
		var key json.Token
		if n.token == json.Delim('{') {
			if key, err = d.Token(); err != nil {
				return nil, err
			}
		}
		m, err := parseJSONNode(d, depth+1)
		if err != nil {
			return nil, err
		}
		m.key, _ = key.(string)
		n.members = append(n.members, m)
	}
	if d.More() {
		return nil, errJSONTypes
	}
	_, err = d.Token()
	return n, err
}

// appendMembers appends the members of all containers of one kind, which it visits in preorder.
func (n *jsonNode) appendMembers(dst []*jsonNode, kind json.Delim) []*jsonNode {
	if n.token == kind {
		dst = append(dst, n.members...)
	}
	for _, m := range n.members {
		dst = m.appendMembers(dst, kind)
	}
	return dst
}

// needsExpression reports whether the server would give the value's text another type. It parses
// integers above 32 bits as unsigned.
func (n *jsonNode) needsExpression() bool {
	if number, ok := n.token.(json.Number); ok && n.digit == digitUnsigned {
		v, err := strconv.ParseUint(string(number), 10, 64)
		return err != nil || v <= math.MaxUint32
	}
	return n.digit != digitPlain
}

func (n *jsonNode) appendSQL(dst []byte) (_ []byte, err error) {
	switch v := n.token.(type) {
	case string:
		return appendTypedString(dst, n.digit, v)
	case json.Number:
		return appendTypedNumber(dst, n.digit, string(v))
	}
	if n.digit != digitPlain {
		return nil, errJSONTypes
	}
	switch v := n.token.(type) {
	case bool:
		return strconv.AppendBool(dst, v), nil
	case json.Delim:
		dst = append(dst, map[json.Delim]string{'{': "JSON_OBJECT(", '[': "JSON_ARRAY("}[v]...)
		for i, m := range n.members {
			if i > 0 {
				dst = append(dst, ", "...)
			}
			if v == '{' {
				dst = append(appendInComment(dst, []byte(m.key), "utf8mb4"), ", "...)
			}
			if dst, err = m.appendSQL(dst); err != nil {
				return nil, err
			}
		}
		return append(dst, ')'), nil
	}
	return append(dst, "null"...), nil
}

func appendTypedNumber(dst []byte, digit byte, number string) ([]byte, error) {
	point := strings.Contains(number, ".")
	switch {
	case digit == digitUnsigned:
		return append(dst, "CAST("+number+" AS UNSIGNED)"...), nil
	case digit == digitLargeSigned && !point: // in SQL, unlike in JSON, such a literal is signed
	case digit == digitDecimal && !point:
		number += "." // the decimal point makes it a DECIMAL literal
	case digit == digitPlain && point && !strings.Contains(number, "e"):
		number += "e0"
	case digit != digitPlain && digit != digitDecimal:
		return nil, errJSONTypes
	}
	return append(dst, number...), nil
}

func appendTypedString(dst []byte, digit byte, s string) ([]byte, error) {
	switch digit {
	case digitPlain:
		return appendInComment(dst, []byte(s), "utf8mb4"), nil
	case digitDate, digitTime, digitDateTime:
		dst = appendInComment(append(dst, "CAST("...), []byte(s), "utf8mb4")
		return append(dst, [...]string{" AS DATE)", " AS TIME(6))", " AS DATETIME(6))"}[digit-digitDate]...), nil
	case digitBlob, digitBit, digitOpaque:
		number, encoded, _ := strings.Cut(strings.TrimPrefix(s, "base64:type"), ":")
		code, codeErr := strconv.ParseUint(number, 10, 8)
		data, err := base64.StdEncoding.DecodeString(encoded)
		switch code {
		case codeDecimal, codeDate, codeTime, codeDateTime, codeTimestamp: // never printed in this form
		default:
			tooManyBits := code == codeBit && len(data) > 8
			if codeErr == nil && err == nil && !tooManyBits {
				return (&opaque{byte(code), data}).appendSQL(dst), nil
			}
		}
	}
	return nil, errJSONTypes
}
