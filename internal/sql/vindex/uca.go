package vindex

import (
	"bytes"
	_ "embed"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// Each table describes the primary weights of one version of the Unicode Collation Algorithm, as
// WEIGHT_STRING returns them. It names a weight by a character that has only that weight, or by a
// number above all code points if there is no such character.
//
// A line such as "000DF=73 73" has one character or a contraction, and its weights. A character
// without a line stands for its own weight. The lines are sorted, so a table is searched in place.
// Keyspace IDs depend on the tables, so they can never change.
var (
	//go:embed uca/uca400.txt
	uca400Table string
	//go:embed uca/uca520.txt
	uca520Table string
	//go:embed uca/uca900.txt
	uca900Table string
	//go:embed uca/uca1400.txt
	uca1400Table string
)

// codePointDigits is the width of each code point on the left side of a line.
const codePointDigits = 5

// uca is a vindex that hashes the primary weights of a string, apart from those of trailing spaces.
// Strings that are equal at any strength of the collation have the same primary weights.
type uca struct {
	base
	input Input
	table string
	// folder supplies the buffers, and the bytes for the weights of ASCII. With those, ASCII text
	// has the same keyspace ID as under unicode_loose_xxhash, whatever its collation.
	folder folder
	ascii  [utf8.RuneSelf]string // the weights of each character
}

func newUCA(b base, input Input, table string) Vindex {
	u := &uca{base: b, input: input, table: table, folder: newFolder()}
	for i := range u.ascii {
		weights, size := u.find([]byte{byte(i)})
		if size == 0 {
			weights = strconv.FormatInt(int64(i), 16)
		}
		u.ascii[i] = weights
	}
	return u
}

// find returns the right side of the line that matches the longest start of text, and the size of
// that start in bytes. The size is 0 if no line matches.
func (u *uca) find(text []byte) (weights string, size int) {
	first, _ := utf8.DecodeRune(text)
	// low is always the start of a line. It ends at the first whose character is not below first.
	low, high := 0, len(u.table)
	for low < high {
		start := strings.LastIndexByte(u.table[:(low+high)/2], '\n') + 1
		if parseHex(u.table[start:start+codePointDigits]) < first {
			low = start + strings.IndexByte(u.table[start:], '\n') + 1
		} else {
			high = start
		}
	}
	for line := range strings.Lines(u.table[low:]) {
		if parseHex(line[:codePointDigits]) != first {
			break
		}
		characters, right, _ := strings.Cut(line, "=")
		if matched := matchCharacters(characters, text); matched > size {
			weights = right
			size = matched
		}
	}
	return weights, size
}

// matchCharacters returns the size of the start of text that has the characters of a line, or 0.
func matchCharacters(characters string, text []byte) (size int) {
	for field := range strings.FieldsSeq(characters) {
		r, n := utf8.DecodeRune(text[size:])
		if n == 0 || r != parseHex(field) {
			return 0
		}
		size += n
	}
	return size
}

func parseHex(digits string) rune {
	n, _ := strconv.ParseInt(digits, 16, 32) // the tables have only valid numbers
	return rune(n)
}

// weightKey is the bytes for a sequence of weights.
type weightKey struct {
	ascii *[utf8.RuneSelf][]byte
	bytes []byte
	// end is the length of bytes without the weights of trailing spaces. A PAD SPACE collation
	// ignores those, whichever characters have them.
	end int
}

func (k *weightKey) add(weight rune) {
	if weight < utf8.RuneSelf {
		k.bytes = append(k.bytes, k.ascii[weight]...)
	} else {
		k.bytes = append(k.bytes, 0xff, byte(weight>>16), byte(weight>>8), byte(weight))
	}
	if weight != ' ' {
		k.end = len(k.bytes)
	}
}

func (k *weightKey) addAll(weights string) {
	for field := range strings.FieldsSeq(weights) {
		k.add(parseHex(field))
	}
}

// addHangul adds the weights of a syllable, which are those of its two or three letters. See
// section 3.12 of the Unicode Standard.
func (k *weightKey) addHangul(syllable rune) {
	const firstLeading, firstVowel, noTrailing, vowels, trailings = 0x1100, 0x1161, 0x11a7, 21, 28
	n := syllable - firstHangul
	k.add(firstLeading + n/(vowels*trailings))
	k.add(firstVowel + n/trailings%vowels)
	if n%trailings != 0 {
		k.add(noTrailing + n%trailings)
	}
}

const firstHangul, lastHangul = 0xac00, 0xd7a3

// addNext adds the weights of the first character or contraction of text, and returns its size.
func (u *uca) addNext(key *weightKey, text []byte) int {
	r, size := utf8.DecodeRune(text)
	// No contraction consists of ASCII alone, but one starts with the letter l.
	if r < utf8.RuneSelf && (len(text) == 1 || text[1] < utf8.RuneSelf) {
		key.addAll(u.ascii[r])
		return size
	}
	weights, matched := u.find(text)
	switch {
	case matched > 0:
		key.addAll(weights)
		return matched
	// These two rules would take tens of thousands of lines.
	case u.input == InputUCA400 && r > 0xffff: // all supplementary characters are equal
		key.add(utf8.MaxRune)
	case u.input == InputUCA900 && firstHangul <= r && r <= lastHangul:
		key.addHangul(r)
	default:
		key.add(r)
	}
	return size
}

func (u *uca) Map(v Value, scratch []byte) (Dest, error) {
	text, err := bytesOf(v)
	if err != nil {
		return Dest{}, err
	}
	if !utf8.Valid(text) {
		return Dest{}, rowdata.Errorf("value %s is not valid UTF-8, which vindex type %s needs",
			rowdata.Valuef("%.64q", text), u.typ)
	}
	c := u.folder.get()
	key := weightKey{ascii: u.folder.ascii, bytes: c.key[:0]}
	for rest := bytes.TrimRight(text, " "); len(rest) > 0; {
		rest = rest[u.addNext(&key, rest):]
	}
	id := appendXX(scratch[:0], key.bytes[:key.end])
	c.key = key.bytes
	if len(text) <= maxPooledTextLen {
		u.folder.put(c)
	}
	return destID(id)
}
