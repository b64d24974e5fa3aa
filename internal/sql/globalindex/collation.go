package globalindex

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Only a server knows which strings its collations equate. WEIGHT_STRING shows it: equal strings
// have the same weights, apart from those of trailing spaces. The hash uses the first level of
// weights, which is the only one that is a plain sequence in every collation. It ignores accents
// and case even where the collation does not, and a coarser hash is safe.

// unhashable lists the collations whose weights can differ for equal strings. TestAgainstServers
// tries all others.
var unhashable = []string{
	"cp1250_czech_cs",      // on MySQL, trailing spaces add weights in the middle
	"tis620_thai_ci",       // the weight of a tone mark moves behind the trailing spaces
	"tis620_thai_nopad_ci", // the empty string equals a zero byte
}

func hashable(collation string) bool {
	return collation != "" && !slices.Contains(unhashable, collation)
}

// maxWeightBytes limits the weights of a value, because WEIGHT_STRING returns NULL if they might
// exceed max_allowed_packet. It is a multiple of every size of a weight.
const maxWeightBytes = 1536

// needsWeights is false for other types than text, and for UTF-8 that compares by its bytes.
func (p *Part) needsWeights() bool {
	comparesBytes := isUTF8(p.Type.Charset) && strings.HasSuffix(p.Type.Collation, "_bin")
	return p.class == classText && !comparesBytes
}

func isUTF8(charset string) bool { return strings.HasPrefix(charset, "utf8") }

// encodedSpace returns the space of a character set.
func encodedSpace(charset string) []byte {
	switch charset {
	case "ucs2", "utf16":
		return []byte{0, ' '}
	case "utf16le":
		return []byte{' ', 0}
	case "utf32":
		return []byte{0, 0, 0, ' '}
	}
	return []byte{' '}
}

// weightsSQL returns the expression for the weights of the indexed prefix of a string. text must
// have the part's collation.
func (p *Part) weightsSQL(text string) string {
	if p.Prefix > 0 {
		text = fmt.Sprintf("LEFT(%s, %d)", text, p.Prefix)
	}
	// The arguments are the size of the result, the number of characters (all), and flags. Flag 1
	// selects the first level on MariaDB. MySQL ignores it.
	return fmt.Sprintf("WEIGHT_STRING(%s, %d, 0, 1)", text, maxWeightBytes)
}

// literal returns a string in the part's collation. Hexadecimal digits mean the same in every
// sql_mode and connection character set.
func (p *Part) literal(text []byte, isUTF8 bool) string {
	if isUTF8 {
		return fmt.Sprintf("CONVERT(_utf8mb4 x'%x' USING %s) COLLATE %s", text, p.Type.Charset, p.Type.Collation)
	}
	return fmt.Sprintf("_%s x'%x' COLLATE %s", p.Type.Charset, text, p.Type.Collation)
}

// collation is what a Hasher has learned about a collation. It is immutable.
type collation struct {
	// endsLevel is true if the server returns all levels, with the weight 0 between them.
	endsLevel bool
	space     []byte
	// ascii has the weights of the stored bytes that are characters of their own, and that weigh
	// the same next to any other such byte. The other elements are nil.
	ascii [128][]byte
}

// collationKey is the key of a *collation in Hasher.Cache.
type collationKey struct {
	name    string
	mariaDB bool
}

// weigh fills in the weights of all strings in keys. It returns the collation of each part that has
// weights.
func (h Hasher) weigh(ctx context.Context, x *Index, keys [][]cell) ([]*collation, error) {
	collations := make([]*collation, len(x.Parts))
	var unknown []question
	for n := range x.Parts {
		p := &x.Parts[n]
		for _, key := range keys {
			if !p.needsWeights() || hasNull(key) {
				continue
			}
			if collations[n] == nil {
				var err error
				if collations[n], err = h.learn(ctx, x, p); err != nil {
					return nil, err
				}
			}
			c := &key[n]
			if c.weights == nil {
				c.weights = collations[n].weighLocally(p, c)
			}
			if c.weights == nil {
				unknown = append(unknown, question{p.weightsSQL(p.literal(c.value, c.isUTF8)), &c.weights})
			}
		}
	}
	return collations, h.ask(ctx, unknown)
}

// weighLocally returns the weights of a string, or nil if only a server can tell.
func (c *collation) weighLocally(p *Part, v *cell) []byte {
	// Elsewhere a conversion can change ASCII: sjis has two bytes for the backslash.
	charset := p.Type.Charset
	keepsASCII := isUTF8(charset) || charset == "latin1" || charset == "ascii"
	if v.isUTF8 && !keepsASCII && len(v.value) > 0 {
		return nil
	}
	text := firstBytes(v.value, p.Prefix)
	weights := make([]byte, 0, 2*min(len(text), maxWeightBytes))
	for _, b := range text {
		if int(b) >= len(c.ascii) || c.ascii[b] == nil {
			return nil
		}
		if len(weights) < maxWeightBytes {
			weights = append(weights, c.ascii[b]...)
		}
	}
	return firstBytes(weights, maxWeightBytes)
}

// fold returns the bytes to hash for a string whose weights are known.
func (c *collation) fold(v *cell) ([]byte, error) {
	if v.weights == nil {
		return nil, errors.New("the server returned no weights for a string")
	}
	// Characters such as the no-break space can weigh the same as a space, so trimming the string
	// would not be enough. Trimming also in NO PAD collations makes the padding of CHAR irrelevant.
	return trimSuffixes(c.firstLevel(v.weights), c.space), nil
}

func (c *collation) firstLevel(weights []byte) []byte {
	for at := 0; c.endsLevel && at+1 < len(weights); at += 2 {
		if weights[at] == 0 && weights[at+1] == 0 {
			return weights[:at]
		}
	}
	return weights
}

// learn returns the collation of a part. The first call for a collation costs one query.
func (h Hasher) learn(ctx context.Context, x *Index, part *Part) (*collation, error) {
	key := collationKey{name: part.Type.Collation, mariaDB: x.db.Flavor.IsMariaDB()}
	if known, ok := h.Cache.Load(key); ok {
		return known.(*collation), nil
	}
	c := &collation{endsLevel: !key.mariaDB && strings.Contains(key.name, "_0900_")}
	whole := Part{Type: part.Type}
	space := encodedSpace(part.Type.Charset)
	list := []question{{whole.weightsSQL(whole.literal(space, false)), &c.space}}

	// In ucs2, utf16 and utf32, no byte is a character of its own.
	var printable []byte
	for b := byte(' '); len(space) == 1 && b <= '~'; b++ {
		printable = append(printable, b)
	}
	// A contraction, such as the Czech ch, weighs differently from its letters. The sample for a
	// character has it before every other one, and so reveals each contraction that it starts.
	var samples, sampleWeights [len(c.ascii)][]byte
	for _, b := range printable {
		for _, next := range printable {
			samples[b] = append(samples[b], b, next)
		}
		list = append(list,
			question{whole.weightsSQL(whole.literal([]byte{b}, false)), &c.ascii[b]},
			question{whole.weightsSQL(whole.literal(samples[b], false)), &sampleWeights[b]})
	}
	if err := h.ask(ctx, list); err != nil {
		return nil, err
	}
	if c.space == nil {
		return nil, fmt.Errorf("learn collation %s: the server returned no weights for a space", key.name)
	}

	c.space = c.firstLevel(c.space)
	for _, b := range printable {
		c.ascii[b] = c.firstLevel(c.ascii[b])
	}
	var contextual []byte
	for _, b := range printable {
		var expected []byte
		for _, letter := range samples[b] {
			expected = append(expected, c.ascii[letter]...)
		}
		if !bytes.Equal(expected, c.firstLevel(sampleWeights[b])) {
			contextual = append(contextual, b)
		}
	}
	for _, b := range contextual {
		c.ascii[b] = nil
	}
	h.Cache.Store(key, c)
	return c, nil
}
