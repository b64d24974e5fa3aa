package vindex

import (
	"bytes"
	"unicode/utf8"

	"golang.org/x/text/collate"
	"golang.org/x/text/language"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// folder computes the level 1 collation key that the unicode_loose vindexes hash. The key ignores
// case, accents and width. It also ignores trailing spaces, like MySQL's PAD SPACE collations.
type folder struct {
	free chan *collation // idle pool; each is about 10 KB and not safe for concurrent use
	// ascii contains the key of each ASCII character. The root collation has no ASCII-only
	// contractions, so the key of an ASCII string is the concatenation of these keys.
	ascii *[utf8.RuneSelf][]byte
}

type collation struct {
	collator *collate.Collator
	buffer   collate.Buffer
	key      []byte // buffer for the ASCII fast path
}

func newCollation() *collation {
	// Package collate requires a language. At level 1, English matches the Unicode root collation.
	return &collation{collator: collate.New(language.English, collate.Loose)}
}

// maxIdleCollations limits the idle memory of one vindex to a few hundred KB. Additional concurrent
// callers allocate their own collation.
const maxIdleCollations = 16

func newFolder() folder {
	f := folder{free: make(chan *collation, maxIdleCollations), ascii: new([utf8.RuneSelf][]byte)}
	c := newCollation()
	for i := range f.ascii {
		c.buffer.Reset()
		f.ascii[i] = bytes.Clone(c.collator.Key(&c.buffer, []byte{byte(i)}))
	}
	f.put(c)
	return f
}

// appendKey passes the collation key of text to add, which appends its hash to dst. add must not
// retain the key.
func (f folder) appendKey(dst, text []byte, add func(dst, key []byte) []byte) ([]byte, error) {
	if !utf8.Valid(text) {
		return nil, rowdata.Errorf("value %s is not valid UTF-8, which a unicode_loose vindex needs",
			rowdata.Valuef("%.64q", text))
	}
	c := f.get()
	dst = add(dst, f.keyOf(c, bytes.TrimRight(text, " ")))
	if len(text) <= maxPooledTextLen {
		f.put(c)
	}
	return dst, nil
}

// keyOf returns the key of text; it is valid until c's next use.
func (f folder) keyOf(c *collation, text []byte) []byte {
	c.key = c.key[:0]
	for _, b := range text {
		if b >= utf8.RuneSelf {
			c.buffer.Reset()
			return c.collator.Key(&c.buffer, text)
		}
		c.key = append(c.key, f.ascii[b]...)
	}
	return c.key
}

func (f folder) get() *collation {
	select {
	case c := <-f.free:
		return c
	default:
		return newCollation()
	}
}

// maxPooledTextLen is the longest input after which a collation returns to the pool. Its buffers
// grow by about 10 bytes per input byte.
const maxPooledTextLen = 4 << 10

func (f folder) put(c *collation) {
	select {
	case f.free <- c:
	default:
	}
}

// loose is a vindex that hashes the value's collation key.
type loose struct {
	base
	folder folder
	add    func(dst, key []byte) []byte
}

func (l *loose) Map(v Value, scratch []byte) (Dest, error) {
	b, err := bytesOf(v)
	if err != nil {
		return Dest{}, err
	}
	id, err := l.folder.appendKey(scratch[:0], b, l.add)
	if err != nil {
		return Dest{}, err
	}
	return destID(id)
}
