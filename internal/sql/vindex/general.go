package vindex

import (
	"bytes"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// generalPairs has the characters that utf8mb4_general_ci or latin1_swedish_ci equates although
// their level 1 collation keys differ. It comes from comparing those keys with WEIGHT_STRING for
// every character. The first of each pair is hashed as the second. Keyspace IDs depend on the list,
// so it can never change.
const generalPairs = "ıi ßs \u0345ι їі ӑа ӓа ѓг ӗе ӝж ӟз ӥи ќк ӧо ӳу ўу ӱу ӵч ӹы ӭэ ѷѵ ӛә ӫө " +
	`yu [a \a æa ]o` // the Swedish collation equates ü with y, å with [, ä with \ and æ, and ö with ]

// general is the vindex "general_ci_xxhash", for the default collations of older servers. They
// compare strings one character at a time, so it hashes the collation key of each character on its
// own. It folds more than either collation does, which is safe.
type general struct {
	base
	folder folder
	merged map[string][]byte // by the key of the first character of each of generalPairs
}

func newGeneral(b base) Vindex {
	g := &general{base: b, folder: newFolder(), merged: map[string][]byte{}}
	c := g.folder.get()
	for pair := range strings.FieldsSeq(generalPairs) {
		letters := []rune(pair)
		from := string(g.keyOf(c, letters[0]))
		g.merged[from] = bytes.Clone(g.keyOf(c, letters[1]))
	}
	g.folder.put(c)
	return g
}

// keyOf returns the collation key of one character. It is valid until c's next use.
func (g *general) keyOf(c *collation, r rune) []byte {
	if r < utf8.RuneSelf {
		return g.folder.ascii[r]
	}
	if r > 0xffff { // utf8mb4_general_ci equates all of these with the replacement character
		r = utf8.RuneError
	}
	c.buffer.Reset()
	return c.collator.KeyFromString(&c.buffer, string(r))
}

func (g *general) Map(v Value, scratch []byte) (Dest, error) {
	text, err := bytesOf(v)
	if err != nil {
		return Dest{}, err
	}
	if !utf8.Valid(text) {
		return Dest{}, rowdata.Errorf("value %s is not valid UTF-8, which vindex type general_ci_xxhash needs",
			rowdata.Valuef("%.64q", text))
	}
	c := g.folder.get()
	c.key = c.key[:0]
	for rest := bytes.TrimRight(text, " "); len(rest) > 0; {
		r, size := utf8.DecodeRune(rest)
		rest = rest[size:]
		key := g.keyOf(c, r)
		if other, ok := g.merged[string(key)]; ok {
			key = other
		}
		c.key = append(c.key, key...)
	}
	id := appendXX(scratch[:0], c.key)
	if len(text) <= maxPooledTextLen {
		g.folder.put(c)
	}
	return destID(id)
}
