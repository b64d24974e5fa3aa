package gtid

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// ParseSet parses a MySQL GTID set as leniently as the server does. It accepts UUIDs with or
// without hyphens or braces, tags, unordered intervals, white space and empty elements. An interval
// that ends before it starts is empty.
func ParseSet(text string) (Set, error) {
	if len(text) > MaxText {
		return Set{}, fmt.Errorf("parse gtid set: %d bytes, the limit is %d: %w", len(text), MaxText, ErrSyntax)
	}
	p := setParser{in: text}
	var entries []sidEntry
	for {
		p.skipSpace()
		if p.done() {
			break
		}
		if p.take(',') {
			continue
		}
		var ok bool
		if entries, ok = p.server(entries); !ok {
			return Set{},
				fmt.Errorf("parse gtid set: %s at byte %d of %q: %w", p.errMsg, p.pos, prose.Clip(text, 80), ErrSyntax)
		}
	}
	return canonical(entries), nil
}

type setParser struct {
	in     string
	pos    int
	errMsg string // describes the syntax error, if any
}

func (p *setParser) done() bool { return p.pos >= len(p.in) }

func (p *setParser) skipSpace() {
	for p.pos < len(p.in) {
		switch p.in[p.pos] {
		case ' ', '\t', '\n', '\r', '\v', '\f':
			p.pos++
		default:
			return
		}
	}
}

func (p *setParser) take(c byte) bool {
	if p.pos < len(p.in) && p.in[p.pos] == c {
		p.pos++
		return true
	}
	return false
}

func (p *setParser) fail(msg string) bool {
	p.errMsg = msg
	return false
}

// server parses a UUID with its tags and intervals, up to a comma or the end of input.
func (p *setParser) server(entries []sidEntry) ([]sidEntry, bool) {
	sid := SID{}
	if !p.uuid(&sid.UUID) {
		return entries, p.fail("expected a UUID")
	}
	cur := -1
	for {
		p.skipSpace()
		if !p.take(':') {
			break
		}
		p.skipSpace()
		if tag, ok := p.tag(); ok {
			sid.Tag, cur = tag, -1
			continue
		}
		iv, ok := p.interval()
		if !ok {
			return entries, false
		}
		if iv.Last < iv.First {
			continue
		}
		if cur < 0 {
			cur = len(entries)
			entries = append(entries, sidEntry{sid: sid})
		}
		entries[cur].intervals = append(entries[cur].intervals, iv)
	}
	if !p.done() && !p.take(',') {
		return entries, p.fail("expected a comma")
	}
	return entries, true
}

func (p *setParser) uuid(out *[16]byte) bool {
	brace := p.take('{')
	hyphens := len(p.in) > p.pos+8 && p.in[p.pos+8] == '-'
	for i := range out {
		if hyphens && followsHyphen(i) && !p.take('-') {
			return false
		}
		if p.pos+2 > len(p.in) {
			return false
		}
		hi, lo := unhex(p.in[p.pos]), unhex(p.in[p.pos+1])
		if hi > 15 || lo > 15 {
			return false
		}
		out[i] = hi<<4 | lo
		p.pos += 2
	}
	return !brace || p.take('}')
}

func unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	}
	return 255
}

// maxTag is the longest tag, in bytes.
const maxTag = 32

// tag parses a tag and lowercases it. It consumes nothing if the tag is missing or too long.
func (p *setParser) tag() (string, bool) {
	end := p.pos
	for end < len(p.in) && tagByte(p.in[end], end == p.pos) {
		end++
	}
	if end == p.pos || end-p.pos > maxTag {
		return "", false
	}
	raw := []byte(p.in[p.pos:end])
	for i, c := range raw {
		if 'A' <= c && c <= 'Z' {
			raw[i] = c + 'a' - 'A'
		}
	}
	p.pos = end
	return string(raw), true
}

func tagByte(c byte, first bool) bool {
	switch {
	case c == '_', 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z':
		return true
	case '0' <= c && c <= '9':
		return !first // a leading digit starts an interval
	}
	return false
}

func (p *setParser) interval() (iv Interval, ok bool) {
	if iv.First, ok = p.number(); !ok {
		return iv, false
	}
	if iv.First == 0 {
		return iv, p.fail("transaction number is zero")
	}
	iv.Last = iv.First
	p.skipSpace()
	if !p.take('-') {
		return iv, true
	}
	p.skipSpace()
	iv.Last, ok = p.number()
	return iv, ok
}

func (p *setParser) number() (int64, bool) {
	start := p.pos
	var n int64
	for p.pos < len(p.in) && '0' <= p.in[p.pos] && p.in[p.pos] <= '9' {
		d := int64(p.in[p.pos] - '0')
		if n > (MaxNumber-d)/10 {
			return 0, p.fail("transaction number is out of range")
		}
		n = n*10 + d
		p.pos++
	}
	if p.pos == start {
		return 0, p.fail("expected a number")
	}
	return n, true
}
