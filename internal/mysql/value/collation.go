package value

import (
	_ "embed" // for the table of collations
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Collation describes a collation of MySQL, MariaDB or both.
type Collation struct {
	ID      uint16
	Name    string
	Charset string
	// PadSpace is true if comparisons ignore trailing spaces.
	PadSpace bool
	// InMySQL and InMariaDB indicate which flavors have the collation under this ID.
	InMySQL, InMariaDB bool
}

// BinaryID is the collation of byte strings, numbers and dates.
const BinaryID = 63

// Binary reports whether strings compare by code point or by byte.
func (c *Collation) Binary() bool {
	return c.Name == "binary" || strings.HasSuffix(c.Name, "_bin") || strings.HasSuffix(c.Name, "_nopad_bin")
}

// existsIn reports whether flavor f has the collation. The zero flavor matches every collation.
func (c *Collation) existsIn(f gtid.Flavor) bool {
	switch f {
	case gtid.MySQL:
		return c.InMySQL
	case gtid.MariaDB:
		return c.InMariaDB
	}
	return true
}

// collationText has one line for each collation of MySQL 9.7 and MariaDB 11.8, sorted by ID. A
// line contains the ID, the name and flags: m (in MySQL), a (in MariaDB) and n (NO PAD). The name
// starts with the character set name.
//
//go:embed collations.txt
var collationText string

// collations lists all collations, sorted by ID. It is never modified after initialization.
var collations = func() []Collation {
	out := make([]Collation, 0, 1300)
	for line := range strings.Lines(collationText) {
		id, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		name, flags, _ := strings.Cut(rest, " ")
		n, err := strconv.ParseUint(id, 10, 16)
		if err != nil {
			panic("collations.txt: " + line)
		}
		charset, _, _ := strings.Cut(name, "_")
		out = append(out, Collation{
			ID: uint16(n), Name: name, Charset: charset, PadSpace: !strings.Contains(flags, "n"),
			InMySQL: strings.Contains(flags, "m"), InMariaDB: strings.Contains(flags, "a"),
		})
	}
	return out
}()

// CollationByID returns the collation with the given ID in flavor f. With the zero flavor it
// searches both and prefers MySQL's name. The caller must not modify the result.
func CollationByID(f gtid.Flavor, id uint16) (*Collation, bool) {
	i, ok := slices.BinarySearchFunc(collations, id, func(c Collation, id uint16) int { return int(c.ID) - int(id) })
	for ; ok && i < len(collations) && collations[i].ID == id; i++ {
		if collations[i].existsIn(f) {
			return &collations[i], true
		}
	}
	return nil, false
}
