package exact

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// MySQL's JSON has scalars that its text form cannot express: DECIMAL, dates, times, binary strings
// and small unsigned integers. Its parser may also change the last digit of a double. No function
// returns the binary form. So the encoding is a JSON object with the types of these scalars, a
// semicolon, and the document's text. The object's keys number the values of the document as
// JSON_EXTRACT finds them: the root, all array elements, then all object members.

// maxJSONDepth is MySQL's limit on the nesting of a document.
const maxJSONDepth = 100

func selectJSON(column string) string {
	return "CONCAT(CONVERT(COALESCE((SELECT JSON_OBJECTAGG(_pelorus_n, CONVERT(JSON_TYPE(_pelorus_v) USING ascii)) " +
		"FROM JSON_TABLE(JSON_EXTRACT(JSON_ARRAY(" + column + "), '$**[*]', '$**.*'), '$[*]' " +
		"COLUMNS (_pelorus_n FOR ORDINALITY, _pelorus_v JSON PATH '$')) AS _pelorus_j " +
		"WHERE JSON_TYPE(_pelorus_v) NOT IN ('OBJECT', 'ARRAY', 'STRING', 'INTEGER', 'BOOLEAN', 'NULL')), " +
		"JSON_OBJECT()) USING binary), x'3b', CONVERT(" + column + " USING binary))"
}

// PlainJSON returns the text of an encoded JSON document, and whether parsing that text gives the
// same document.
func PlainJSON(v []byte) (text []byte, ok bool) { return bytes.CutPrefix(v, []byte("{};")) }

// jsonNode is a value in a document.
type jsonNode struct {
	token    json.Token // the scalar, or the opening delimiter
	key      string     // set for a member of an object
	children []*jsonNode
	sqlType  string // JSON_TYPE, if the text does not imply it
}

// appendJSON appends an expression for the document that selectJSON has encoded as v.
func appendJSON(dst, v []byte) ([]byte, error) {
	if text, ok := PlainJSON(v); ok {
		return appendCast(dst, text, "JSON"), nil
	}
	root, err := decodeJSON(v)
	if err != nil {
		return nil, err
	}
	dst, err = root.appendSQL(append(dst, "CAST("...))
	return append(dst, " AS JSON)"...), err
}

// SameJSON returns the condition that a column has exactly the document v, a result of Select. A
// comparison would not tell a DECIMAL from a DOUBLE, and the text would not tell a date from a
// string. Unlike Select, the condition has no subquery. It fails if v is malformed.
func SameJSON(column string, v []byte) (string, error) {
	root, err := decodeJSON(v)
	if err != nil {
		return "", err
	}
	literal, err := appendJSON(nil, v)
	if err != nil {
		return "", err
	}
	sql := fmt.Appendf(nil, "%[1]s = %[2]s AND CAST(%[1]s AS BINARY) = CAST(%[2]s AS BINARY)", column, literal)
	var calls, types []byte
	root.eachScalar("$", func(path string, n *jsonNode) {
		if _, isNumber := n.token.(json.Number); isNumber || n.sqlType != "" {
			calls = fmt.Appendf(calls, ", JSON_TYPE(JSON_EXTRACT(%s, %s))", column, appendUTF8(nil, []byte(path)))
			types = append(types, cmp.Or(n.sqlType, "INTEGER")...)
		}
	})
	if calls != nil {
		sql = fmt.Appendf(sql, " AND CAST(CONCAT(%s) AS BINARY) = x'%x'", calls[len(", "):], types)
	}
	return string(sql), nil
}

// eachScalar visits the scalars within the value at a JSON path, and any empty containers.
func (n *jsonNode) eachScalar(path string, visit func(path string, scalar *jsonNode)) {
	if n.children == nil {
		visit(path, n)
	}
	for i, c := range n.children {
		if n.token == json.Delim('[') {
			c.eachScalar(fmt.Sprintf("%s[%d]", path, i), visit)
			continue
		}
		key, _ := json.Marshal(c.key) // it cannot fail for a string
		c.eachScalar(path+"."+string(key), visit)
	}
}

// decodeJSON returns the document that selectJSON has encoded as v.
func decodeJSON(v []byte) (*jsonNode, error) {
	head, text, _ := bytes.Cut(v, []byte{';'})
	var types map[int]string
	if err := json.Unmarshal(head, &types); err != nil {
		return nil, fmt.Errorf("read the types of a JSON document: %w", err)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber() // a float64 would lose digits
	root, err := readJSON(d, 0)
	if err != nil {
		return nil, fmt.Errorf("read a JSON document: %w", err)
	}
	for i, n := range root.numbered() {
		n.sqlType = types[i+1]
	}
	return root, nil
}

// numbered returns the values of a document in the order in which JSON_EXTRACT finds them. The
// encoding numbers them from 1.
func (n *jsonNode) numbered() []*jsonNode { return n.contents('{', n.contents('[', []*jsonNode{n})) }

// FromJSONText returns what Select would for a document that MySQL has printed as text. Its numbers
// keep their digits, whereas MySQL's parser would turn 19.90 into 19.9. The text does not show the
// types of other scalars, so a date becomes a string. It fails if text is no JSON.
func FromJSONText(text []byte) ([]byte, error) {
	root, err := decodeJSON(append([]byte("{};"), text...))
	if err != nil {
		return nil, err
	}
	types := map[int]string{}
	for i, n := range root.numbered() {
		if number, ok := n.token.(json.Number); ok && typeOfNumber(string(number)) != "" {
			types[i+1] = typeOfNumber(string(number))
		}
	}
	head, err := json.Marshal(types)
	return slices.Concat(head, []byte(";"), text), err
}

// typeOfNumber returns the JSON_TYPE with which MySQL prints a number in that way, or "" for an
// ordinary integer. If both a DOUBLE and a DECIMAL would do, it is DOUBLE.
func typeOfNumber(text string) string {
	if _, err := strconv.ParseInt(text, 10, 64); err == nil {
		return ""
	}
	if _, err := strconv.ParseUint(text, 10, 64); err == nil {
		return "UNSIGNED INTEGER"
	}
	x, _ := strconv.ParseFloat(text, 64) // the decoder has checked its syntax
	// MySQL prints a DOUBLE outside this range with an exponent.
	const smallestPlain, largestPlain = 1e-15, 1e15
	isPlain := x == 0 || math.Abs(x) >= smallestPlain && math.Abs(x) < largestPlain
	shortest := strconv.FormatFloat(x, 'f', -1, 64)
	isShortest := shortest == strings.TrimSuffix(text, ".0")
	if strings.ContainsAny(text, "eE") || isPlain && isShortest {
		return "DOUBLE"
	}
	return "DECIMAL"
}

// appendCast appends an expression that converts text to an SQL type.
func appendCast(dst, text []byte, sqlType string) []byte {
	dst = append(dst, "CAST("...)
	dst = appendUTF8(dst, text)
	return append(dst, " AS "+sqlType+")"...)
}

func readJSON(d *json.Decoder, depth int) (*jsonNode, error) {
	if depth > maxJSONDepth {
		return nil, errors.New("the nesting is too deep")
	}
	token, err := d.Token()
	n := &jsonNode{token: token}
	if _, container := token.(json.Delim); err != nil || !container {
		return n, err
	}
	for d.More() {
		var key json.Token
		if token == json.Delim('{') {
			if key, err = d.Token(); err != nil {
				return nil, err
			}
		}
		child, err := readJSON(d, depth+1)
		if err != nil {
			return nil, err
		}
		child.key, _ = key.(string)
		n.children = append(n.children, child)
	}
	// Consume the closing delimiter.
	_, err = d.Token()
	return n, err
}

// contents appends the children of all containers of one kind, visiting the containers in preorder.
func (n *jsonNode) contents(kind json.Delim, out []*jsonNode) []*jsonNode {
	if n.token == kind {
		out = append(out, n.children...)
	}
	for _, c := range n.children {
		out = c.contents(kind, out)
	}
	return out
}

func (n *jsonNode) appendSQL(dst []byte) (_ []byte, err error) {
	switch x := n.token.(type) {
	case nil:
		return append(dst, "NULL"...), nil
	case bool:
		return fmt.Append(dst, x), nil
	case json.Number:
		return appendJSONNumber(dst, string(x), n.sqlType), nil
	case string:
		return appendJSONString(dst, x, n.sqlType)
	}
	// Constructors keep the SQL types of their arguments, whereas parsed text would lose them.
	object := n.token == json.Delim('{')
	if object {
		dst = append(dst, "JSON_OBJECT("...)
	} else {
		dst = append(dst, "JSON_ARRAY("...)
	}
	for i, c := range n.children {
		if i > 0 {
			dst = append(dst, ',')
		}
		if object {
			dst = append(appendUTF8(dst, []byte(c.key)), ',')
		}
		if dst, err = c.appendSQL(dst); err != nil {
			return nil, err
		}
	}
	return append(dst, ')'), nil
}

func appendJSONNumber(dst []byte, text, sqlType string) []byte {
	switch {
	case sqlType == "DOUBLE":
		return appendDouble(dst, []byte(text))
	case sqlType == "DECIMAL" && strings.Contains(text, "."):
		return append(dst, text...)
	case sqlType == "DECIMAL":
		// Without a point, the literal would be an integer.
		return append(dst, "CAST("+text+" AS DECIMAL(65))"...)
	case sqlType == "UNSIGNED INTEGER":
		return append(dst, "CAST("+text+" AS UNSIGNED)"...)
	}
	return append(dst, "CAST("+text+" AS SIGNED)"...)
}

func appendJSONString(dst []byte, text, sqlType string) ([]byte, error) {
	switch sqlType {
	case "":
		return appendUTF8(dst, []byte(text)), nil
	case "DATE":
		return appendCast(dst, []byte(text), "DATE"), nil
	case "TIME":
		return appendCast(dst, []byte(text), "TIME(6)"), nil
	case "DATETIME", "TIMESTAMP": // CAST has no TIMESTAMP
		return appendCast(dst, []byte(text), "DATETIME(6)"), nil
	}
	// An opaque value includes its column type. Only VARBINARY, type 15, has a literal.
	encoded, ok := strings.CutPrefix(text, "base64:type15:")
	raw, err := base64.StdEncoding.DecodeString(encoded)
	if !ok || err != nil {
		return nil, rowdata.Errorf("a JSON document contains the %s value %s, which has no SQL literal",
			sqlType, rowdata.Valuef("%.30q", text))
	}
	return value.AppendBytes(append(dst, "_binary "...), raw), nil
}

func appendUTF8(dst, text []byte) []byte { return value.AppendBytes(append(dst, "_utf8mb4 "...), text) }
