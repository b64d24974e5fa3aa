package parse

import (
	"encoding/binary"
	"math"
	"math/bits"
)

// maxSlots limits the number of slots in a fingerprint. Each Slot uses 12 bytes, and statements
// worth caching have far fewer.
const maxSlots = 4096

// Fingerprint appends the slots of src to slots and returns a digest of all other bytes. The digest
// is sensitive to whitespace and case. Fingerprint allocates only if slots lacks capacity. It
// returns false, and no valid digest, if src cannot be tokenized (an unterminated string, a NUL
// byte), has more than 4096 slots, or exceeds 2 GB.
//
// The digest covers numeric signs, introducers (_utf8mb4, N), optimizer hints and versioned
// comments. A versioned comment that the server would not execute is hashed verbatim.
func Fingerprint(src []byte, mode Mode, slots []Slot) (Digest, []Slot, bool) {
	if len(src) > math.MaxInt32 {
		return Digest{}, slots, false
	}
	f := fingerprinter{src: src, slots: slots, limit: len(slots) + maxSlots, a: seedA ^ mode.Seed, b: seedB + mode.Seed}
	if !f.scan(&mode) {
		return Digest{}, f.slots, false
	}
	f.hash(f.done, len(src), markEnd)
	return f.digest(), f.slots, true
}

// maxPreparedSlots leaves room for the protocol's 65,535 parameters and the literals between them.
const maxPreparedSlots = 1 << 19

// Slots returns the slots of a statement that is to be prepared. It fails like Fingerprint, but
// accepts up to 524,288 slots.
func Slots(src []byte, mode Mode) ([]Slot, bool) {
	f := fingerprinter{src: src, limit: maxPreparedSlots}
	ok := len(src) <= math.MaxInt32 && f.scan(&mode)
	return f.slots, ok
}

// Seeds and multipliers of the two lanes: odd, with about half of their bits set, otherwise
// arbitrary.
const (
	seedA = 0x9c6e6877736c46e3
	seedB = 0xd1b54a32d192ed03
	mulA  = 0xa24baed4963ee407
	mulB  = 0x9fb21c651e98df25

	markLine = uint64(SlotComment) + 1 // line comments and block comments hash differently
	markEnd  = markLine + 1
)

type fingerprinter struct {
	src   []byte
	slots []Slot
	limit int // maximum length of slots
	done  int // offset of the first unprocessed byte
	a, b  uint64
}

func (f *fingerprinter) word(w uint64) {
	hi, lo := bits.Mul64(f.a^w, mulA)
	f.a = hi ^ lo
	hi, lo = bits.Mul64(f.b^bits.RotateLeft64(w, 32), mulB)
	f.b = hi ^ lo
}

// hash adds src[from:to] to the hash. mark identifies the slot that follows. Hashing the length and
// the mark keeps the sequence of pieces unambiguous.
func (f *fingerprinter) hash(from, to int, mark uint64) {
	p := f.src[from:to]
	n := len(p)
	f.word(uint64(n)<<8 | mark)
	for ; len(p) > 8; p = p[8:] {
		f.word(binary.LittleEndian.Uint64(p))
	}
	switch {
	case n >= 8: // the last eight bytes, possibly overlapping the previous word
		f.word(binary.LittleEndian.Uint64(f.src[to-8 : to]))
	case n >= 4:
		f.word(uint64(binary.LittleEndian.Uint32(p))<<32 | uint64(binary.LittleEndian.Uint32(p[n-4:])))
	case n > 0:
		f.word(uint64(p[0])<<16 | uint64(p[n/2])<<8 | uint64(p[n-1]))
	}
}

func (f *fingerprinter) digest() Digest {
	a, b := f.a, f.b
	hi, lo := bits.Mul64(a^seedB, b^mulA)
	return Digest{Hi: hi ^ lo ^ a, Lo: b ^ bits.RotateLeft64(a*mulB, 31)}
}

// add hashes the text before a slot and records the slot.
func (f *fingerprinter) add(start, end int, kind SlotKind, mark uint64, escaped bool) bool {
	f.hash(f.done, start, mark)
	f.done = end
	if len(f.slots) >= f.limit {
		return false
	}
	f.slots = append(f.slots, Slot{Start: int32(start), End: int32(end), Kind: kind, Escaped: escaped})
	return true
}

// scan finds the slots. It must agree with lexer.next about them; a fuzz test compares the two.
func (f *fingerprinter) scan(m *Mode) bool {
	src := f.src
	code := false // inside an executable comment
	for i := 0; i < len(src); {
		switch c := src[i]; class[c] {
		case classIdent:
			end, kind := i, tokenKind(0)
			if i+1 < len(src) && src[i+1] == '\'' {
				end, kind = quotedBits(src, i)
			}
			if kind != 0 {
				if end < 0 || !f.add(i, end, SlotHexBit, uint64(SlotHexBit), false) {
					return false
				}
				i = end
				continue
			}
			if c == '$' {
				if end = dollarQuoted(src, i, m); end > 0 {
					i = end
					continue
				}
			}
			for i++; i < len(src) && identByte[src[i]]; {
				i++
			}
			if i < len(src) && src[i] == '.' {
				i = skipDotted(src, i)
			}
		case classSpace, classPunct:
			i++
		case classDot:
			if i+1 == len(src) || !isDigit(src[i+1]) {
				i++
				continue
			}
			fallthrough
		case classDigit:
			end, kind := number(src, i)
			if end < 0 {
				return false
			}
			switch kind {
			case kindIdent:
				end = skipDotted(src, end)
			case kindHex, kindBit:
				if !f.add(i, end, SlotHexBit, uint64(SlotHexBit), false) {
					return false
				}
			default:
				if !f.add(i, end, SlotNumber, uint64(SlotNumber), false) {
					return false
				}
			}
			i = end
		case classQuote, classDoubleQuote:
			if c == '"' && m.ANSIQuotes {
				if i = skipQuotedName(src, i); i < 0 {
					return false
				}
				i = skipDotted(src, i)
				continue
			}
			end, escaped := skipStrings(src, i, m)
			if end < 0 || !f.add(i, end, SlotString, uint64(SlotString), escaped) {
				return false
			}
			i = end
		default:
			if i = f.scanRareToken(i, m, &code); i < 0 {
				return false
			}
		}
	}
	return !code
}

// scanRareToken handles uncommon tokens for scan. It returns the end of the token, or -1 if the
// token is invalid.
func (f *fingerprinter) scanRareToken(i int, m *Mode, code *bool) int {
	src := f.src
	switch class[src[i]] {
	case classParam:
		if !f.add(i, i+1, SlotParam, uint64(SlotParam), false) {
			return -1
		}
		return i + 1
	case classBacktick:
		if i = skipQuotedName(src, i); i < 0 {
			return -1
		}
		return skipDotted(src, i)
	case classAt:
		return skipVariable(src, i, m)
	case classStar:
		if *code && i+1 < len(src) && src[i+1] == '/' {
			*code = false
			return i + 2
		}
		return i + 1
	case classNul:
		return -1
	}
	end, what := comment(src, i, m)
	switch what {
	case commentNone:
		return i + 1
	case commentUnterminated:
		return -1
	case commentCode:
		*code = true
	case commentLine, commentBlock:
		mark := uint64(SlotComment)
		if what == commentLine {
			mark = markLine
		}
		if !f.add(i, end, SlotComment, mark, false) {
			return -1
		}
	}
	return end
}
