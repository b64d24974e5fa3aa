package vindex

import (
	"encoding/json"
	"fmt"
)

// cfc is a vindex on one column that concatenates fixed-width components. Each component is hashed
// separately, so values with a common prefix map to a common key range. A component's hash is
// truncated to the component's length. Without a hash, the keyspace ID is the value itself.
type cfc struct {
	base
	add     func(dst, b []byte) []byte // nil: no hash
	offsets []int                      // ascending end offsets of all but the last component; only with a hash
}

func newCFC(b base, p params) (Vindex, error) {
	c := &cfc{base: b}
	switch h := p["hash"]; h {
	case "":
		if p["offsets"] != "" {
			return nil, fmt.Errorf("parameter offsets is valid only together with the parameter hash")
		}
		return c, nil
	case "md5":
		c.add = appendMD5
	case "xxhash64":
		c.add = appendXX
	default:
		return nil, fmt.Errorf("parameter hash is %q: want md5 or xxhash64", h)
	}
	text := p["offsets"]
	if err := json.Unmarshal([]byte(text), &c.offsets); err != nil || !ascending(c.offsets) {
		return nil, fmt.Errorf("parameter offsets is %q: want ascending positive numbers such as [2,4]", text)
	}
	return c, nil
}

func ascending(ns []int) bool {
	prev := 0
	for _, n := range ns {
		if n <= prev {
			return false
		}
		prev = n
	}
	return len(ns) > 0
}

func (c *cfc) Map(v Value, scratch []byte) (Dest, error) {
	b, err := bytesOf(v)
	if err != nil {
		return Dest{}, err
	}
	if c.add == nil {
		return destID(b)
	}
	if need := c.offsets[len(c.offsets)-1]; len(b) < need {
		return Dest{}, fmt.Errorf("value has %d bytes, vindex %s needs at least %d (its last offset)",
			len(b), c.name, need)
	}
	return destID(c.appendParts(scratch[:0], b))
}

// appendParts appends the hash of each component of b. It omits an incomplete fixed-width
// component.
func (c *cfc) appendParts(dst, b []byte) []byte {
	from := 0
	for _, to := range c.offsets {
		if len(b) < to {
			return dst
		}
		dst = c.appendPart(dst, b[from:to])
		from = to
	}
	if from < len(b) {
		dst = c.appendPart(dst, b[from:])
	}
	return dst
}

func (c *cfc) appendPart(dst, part []byte) []byte {
	at := len(dst)
	dst = c.add(dst, part)
	return dst[:min(len(dst), at+len(part))]
}
