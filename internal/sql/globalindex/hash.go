package globalindex

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// Hashes and digests are stored, so nothing in this file can change without a new identity.
const (
	// Two values with the same hash cost at most a needless query.
	hashBytes = 8
	// Two values with the same hash and digest could release each other's entries, so the digest
	// is long enough to withstand a client that searches for such a pair.
	digestBytes = 16
)

// Value is what an index keeps of a key value.
type Value struct {
	// Hash is the same for all values that the key treats as equal. It is nil if a part is NULL.
	// Such a row has no entry.
	Hash []byte
	// Digest differs between values that the key tells apart. It is empty if Hash already does.
	// A fill stores none, so that its entry stands for all values with the hash.
	Digest []byte
}

// Hasher computes hashes. It asks a server for the weights of a collation when it first meets that
// collation, and from then on only for strings outside printable ASCII and for functional key
// parts. It is safe for concurrent use if its fields are.
type Hasher struct {
	// Query runs a SELECT without tables on any server of the database, and returns its one row,
	// with nil for NULL. It needs no privileges. The session must have exact.StoreSettings if an
	// index has a functional part, and can otherwise have any settings.
	Query func(ctx context.Context, sql string) ([][]byte, error)
	// Cache keeps the learned weights. One *sync.Map can serve all databases of a process. It gets
	// one small entry for each collation.
	Cache interface {
		Load(key any) (value any, ok bool)
		Store(key, value any)
	}
}

// cell is the value of one part in one row.
type cell struct {
	value []byte // in the encoding of exact.Select; nil for NULL
	// isUTF8 is true for a string that has yet to be converted to the column's character set.
	isUTF8 bool
	// weights is the result of Part.weightsSQL, or nil if it is not known yet.
	weights []byte
}

// Rows returns the Value of each row. A row has one element for each column of x.Def, in the
// encoding of exact.Select. Only those in x.Columns are read.
func (h Hasher) Rows(ctx context.Context, x *Index, rows [][][]byte) ([]Value, error) {
	return h.hashRows(ctx, x, rows, nil)
}

// SelectList returns the select items that Hasher.Scanned needs. They include the weights of
// strings, so that a scan needs no further query for them.
func (x *Index) SelectList() (items []string) {
	for _, at := range x.Columns {
		c := &x.Def.Columns[at]
		items = append(items, exact.Select(value.Ident(c.Name), &c.Type))
	}
	for i := range x.Parts {
		if p := &x.Parts[i]; p.Column >= 0 && p.needsWeights() {
			items = append(items, p.weightsSQL(value.Ident(x.Def.Columns[p.Column].Name)))
		}
	}
	return items
}

// MatchSQL returns the condition for the rows that have the same key value as a result row of
// SelectList. It must run with exact.StoreSettings.
func (x *Index) MatchSQL(result [][]byte) (string, error) {
	row := make([][]byte, len(x.Def.Columns))
	for n, at := range x.Columns {
		row[at] = result[n]
	}
	var terms []string
	for _, p := range x.Parts {
		if p.Column < 0 {
			sql, err := exact.Substitute(p.Expression, x.Def, row)
			if err != nil {
				return "", err
			}
			terms = append(terms, fmt.Sprintf("(%s) = (%s)", p.Expression, sql))
			continue
		}
		name := value.Ident(x.Def.Columns[p.Column].Name)
		literal, err := exact.AppendLiteral(nil, row[p.Column], &p.Type)
		if err != nil {
			return "", err
		}
		if p.Prefix == 0 {
			terms = append(terms, fmt.Sprintf("%s = %s", name, literal))
			continue
		}
		// The server can use the index only for the LIKE.
		prefix := fmt.Sprintf("LEFT(%s, %d)", literal, p.Prefix)
		pattern := "CONCAT(REPLACE(REPLACE(REPLACE(" + prefix + ", '!', '!!'), '%', '!%'), '_', '!_'), '%')"
		terms = append(terms, fmt.Sprintf("%s LIKE %s ESCAPE '!' AND LEFT(%[1]s, %[3]d) = %[4]s",
			name, pattern, p.Prefix, prefix))
	}
	return strings.Join(terms, " AND "), nil
}

// Scanned is like Rows for result rows that start with the items of x.SelectList.
func (h Hasher) Scanned(ctx context.Context, x *Index, results [][][]byte) ([]Value, error) {
	rows := make([][][]byte, len(results))
	weights := make([][][]byte, len(results))
	for i, result := range results {
		rows[i] = make([][]byte, len(x.Def.Columns))
		for n, at := range x.Columns {
			rows[i][at] = result[n]
		}
		weights[i] = result[len(x.Columns):]
	}
	return h.hashRows(ctx, x, rows, weights)
}

// hashRows implements Rows. weights is nil, or has for each row the weights of SelectList.
func (h Hasher) hashRows(ctx context.Context, x *Index, rows, weights [][][]byte) ([]Value, error) {
	keys := make([][]cell, len(rows))
	var expressions []question
	for i, row := range rows {
		keys[i] = make([]cell, len(x.Parts))
		weighed := 0
		for n := range x.Parts {
			p := &x.Parts[n]
			c := &keys[i][n]
			if p.Column < 0 {
				sql, err := p.valueSQL(x.Def, row)
				if err != nil {
					return nil, fmt.Errorf("hash a value of index %s: %w", x, err)
				}
				expressions = append(expressions, question{sql, &c.value})
				continue
			}
			c.value = row[p.Column]
			if weights != nil && p.needsWeights() {
				c.weights = weights[i][weighed]
				weighed++
			}
		}
	}
	if err := h.ask(ctx, expressions); err != nil {
		return nil, err
	}
	return h.hashKeys(ctx, x, keys)
}

// hashKeys returns the Value of each key, which has one cell for each part.
func (h Hasher) hashKeys(ctx context.Context, x *Index, keys [][]cell) ([]Value, error) {
	collations, err := h.weigh(ctx, x, keys)
	if err != nil {
		return nil, err
	}
	out := make([]Value, len(keys))
	for i, key := range keys {
		if hasNull(key) {
			continue
		}
		if out[i], err = x.hashKey(key, collations); err != nil {
			return nil, fmt.Errorf("hash a value of index %s: %w", x, err)
		}
	}
	return out, nil
}

func hasNull(key []cell) bool {
	for i := range key {
		if key[i].value == nil {
			return true
		}
	}
	return false
}

func (x *Index) isOneInteger() bool { return len(x.Parts) == 1 && x.Parts[0].class == classInteger }

func (x *Index) hashKey(key []cell, collations []*collation) (Value, error) {
	// With the number itself as the hash, ascending IDs append to each shard's index table.
	if x.isOneInteger() {
		hash, err := encodeInteger(key[0].value)
		if err != nil {
			return Value{}, err
		}
		return Value{Hash: shortenInteger(hash), Digest: []byte{}}, nil
	}
	var folded, identical []byte
	for n := range x.Parts {
		p := &x.Parts[n]
		canonical, err := p.canonical(key[n].value)
		if err != nil {
			return Value{}, err
		}
		identical = appendCounted(identical, canonical)
		switch {
		case p.needsWeights():
			canonical, err = collations[n].fold(&key[n])
		case p.class == classText:
			canonical = bytes.TrimRight(firstRunes(canonical, p.Prefix), " ")
		case p.class == classBytes:
			// A server pads the search value for a BINARY column when it uses the index.
			canonical = bytes.TrimRight(firstBytes(canonical, p.Prefix), "\x00")
		}
		if err != nil {
			return Value{}, err
		}
		folded = appendCounted(folded, canonical)
	}
	hash := sha256.Sum256(folded)
	// The hash then is the first half of the digest already. The shorter digest equals none of a
	// value that folding has changed.
	if bytes.Equal(folded, identical) {
		return Value{Hash: hash[:hashBytes:hashBytes], Digest: hash[hashBytes:digestBytes]}, nil
	}
	digest := sha256.Sum256(identical)
	return Value{Hash: hash[:hashBytes], Digest: digest[:digestBytes]}, nil
}

// appendCounted appends a part with its length, which keeps ('ab', 'c') apart from ('a', 'bc').
func appendCounted(dst, part []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(part))), part...)
}

// canonical returns the bytes that identify a stored value. They do not depend on the width, scale
// or ZEROFILL of its type, nor on the session that read it.
func (p *Part) canonical(v []byte) ([]byte, error) {
	if exact.IsBytes(&p.Type) {
		// PAD_CHAR_TO_FULL_LENGTH returns the spaces that CHAR otherwise strips.
		if p.Type.Base == "char" {
			v = trimSuffixes(v, encodedSpace(p.Type.Charset))
		}
		return v, nil
	}
	v, err := exact.Scalar(v)
	if err != nil {
		return nil, err
	}
	switch p.class {
	case classInteger, classYear, classBit, classEnum, classSet:
		return encodeInteger(v)
	case classFloat:
		f, err := strconv.ParseFloat(string(v), 64)
		if err != nil {
			return nil, errMalformed
		}
		if f == 0 { // -0 equals 0
			f = 0
		}
		return binary.BigEndian.AppendUint64(nil, math.Float64bits(f)), nil
	case classDecimal, classTimestamp:
		digits, negative := bytes.CutPrefix(trimFraction(v), []byte("-"))
		digits = bytes.TrimLeft(digits, "0")
		if negative && len(digits) > 0 {
			return append([]byte("-"), digits...), nil
		}
		return digits, nil
	}
	return trimFraction(v), nil
}

// errMalformed does not quote the value, which is row data.
var errMalformed = errors.New("the value does not have the type of its column")

// encodeInteger returns nine bytes that order the values of all signed and unsigned types.
func encodeInteger(text []byte) ([]byte, error) {
	text, err := exact.Scalar(text)
	if err != nil {
		return nil, err
	}
	digits, negative := bytes.CutPrefix(text, []byte("-"))
	n, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil {
		return nil, errMalformed
	}
	out := make([]byte, 1, 9)
	if negative && n > 0 {
		n = -n
	} else {
		out[0] = 1
	}
	return binary.BigEndian.AppendUint64(out, n), nil
}

// shortenInteger removes, in place, the leading bytes that only repeat the sign from a result of
// encodeInteger. The first byte then has the sign and the length, which keeps the order.
func shortenInteger(full []byte) []byte {
	padding, direction := byte(0), 1
	if full[0] == 0 {
		padding, direction = 0xff, -1
	}
	for len(full) > 2 && full[1] == padding {
		full = full[1:]
	}
	full[0] = byte(0x80 + direction*(len(full)-1))
	return full
}

// trimFraction removes the zeros at the end of a fraction, and then a point without digits.
func trimFraction(text []byte) []byte {
	if bytes.IndexByte(text, '.') < 0 {
		return text
	}
	return bytes.TrimSuffix(bytes.TrimRight(text, "0"), []byte("."))
}

// trimSuffixes removes all repetitions of suffix from the end of text.
func trimSuffixes(text, suffix []byte) []byte {
	for len(suffix) > 0 && bytes.HasSuffix(text, suffix) {
		text = text[:len(text)-len(suffix)]
	}
	return text
}

// firstBytes returns a prefix of text. With n = 0, that is all of it.
func firstBytes(text []byte, n int) []byte {
	if n == 0 {
		return text
	}
	return text[:min(len(text), n)]
}

// firstRunes is like firstBytes for the characters of UTF-8.
func firstRunes(text []byte, n int) []byte {
	if n == 0 {
		return text
	}
	for at, b := range text {
		// A server accepts surrogates, which package utf8 would count as three characters.
		isContinuation := b&0xc0 == 0x80
		if isContinuation {
			continue
		}
		if n == 0 {
			return text[:at]
		}
		n--
	}
	return text
}

// question is an expression for a server, and the place for its result.
type question struct {
	sql    string
	answer *[]byte
}

// Limits of one query. A single larger expression gets a query of its own.
const (
	maxQuestions     = 250
	maxQuestionBytes = 512 << 10
)

// ask evaluates expressions with as few queries as the limits allow.
func (h Hasher) ask(ctx context.Context, list []question) error {
	for len(list) > 0 {
		var sql strings.Builder
		n := 0
		for separator := "SELECT "; n < min(len(list), maxQuestions); separator = ", " {
			if n > 0 && sql.Len()+len(list[n].sql) > maxQuestionBytes {
				break
			}
			// Without an alias, the server would send the expression back as the column's name.
			sql.WriteString(separator + list[n].sql + " AS v")
			n++
		}
		// The LIMIT overrides sql_select_limit.
		row, err := h.Query(ctx, sql.String()+" LIMIT 1")
		if err != nil {
			return err
		}
		if len(row) != n {
			return fmt.Errorf("hash the values of an index: the server returned %d results instead of %d", len(row), n)
		}
		for i := range n {
			*list[i].answer = row[i]
		}
		list = list[n:]
	}
	return nil
}
