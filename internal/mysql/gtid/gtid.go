// Package gtid parses, formats, compares and combines replication positions. A position is a GTID
// set on MySQL, and the last GTID of each domain on MariaDB.
//
// A MariaDB position does not identify the transactions before its last one. When a result cannot
// be determined, the package reports unknown or diverged instead of guessing.
package gtid

import (
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// Flavor identifies the GTID implementation. The zero value is NoFlavor.
type Flavor uint8

// GTID flavors.
const (
	NoFlavor Flavor = iota
	MySQL
	MariaDB
)

// String returns "mysql", "mariadb" or "unknown".
func (f Flavor) String() string {
	switch f {
	case MySQL:
		return "mysql"
	case MariaDB:
		return "mariadb"
	}
	return "unknown"
}

// MaxText is the maximum length in bytes of a position to parse. 8 MiB holds more than 150,000
// UUIDs with one interval each.
const MaxText = 8 << 20

// ErrSyntax is wrapped by every parse error for a malformed position.
var ErrSyntax = errors.New("malformed gtid")

// ErrFlavorMismatch is wrapped by errors about positions whose flavors differ or are unknown.
var ErrFlavorMismatch = errors.New("GTID positions have different flavors")

// Order is the result of comparing two positions.
type Order uint8

// The results of Compare.
const (
	Unknown  Order = iota // a position is unknown, or the flavors differ
	Equal                 // the same transactions
	Behind                // the first is a proper subset of the second
	Ahead                 // the first is a proper superset of the second
	Diverged              // each has transactions that the other lacks
)

// String returns the name of the order.
func (o Order) String() string {
	switch o {
	case Equal:
		return "equal"
	case Behind:
		return "behind"
	case Ahead:
		return "ahead"
	case Diverged:
		return "diverged"
	}
	return "unknown"
}

// Position is an immutable MySQL or MariaDB replication position. The zero value is an unknown
// position, which differs from an empty one.
type Position struct {
	flavor Flavor
	set    Set     // MySQL
	list   Domains // MariaDB
}

// FromSet returns the position for a MySQL GTID set.
func FromSet(s Set) Position { return Position{flavor: MySQL, set: s} }

// FromDomains returns the position for a MariaDB GTID list.
func FromDomains(d Domains) Position { return Position{flavor: MariaDB, list: d} }

// Parse parses a position of flavor f. An empty string yields the empty position. The caller must
// handle cases where empty means unknown, such as MariaDB's Gtid_IO_Pos after a restart.
func Parse(f Flavor, text string) (Position, error) {
	switch f {
	case MySQL:
		s, err := ParseSet(text)
		return Position{flavor: MySQL, set: s}, err
	case MariaDB:
		d, err := ParseDomains(text)
		return Position{flavor: MariaDB, list: d}, err
	}
	return Position{}, fmt.Errorf("parse position %q: %w", prose.Clip(text, 80), ErrFlavorMismatch)
}

// Flavor returns the flavor of the position, or NoFlavor if it is unknown.
func (p Position) Flavor() Flavor { return p.flavor }

// Known reports whether p is a known position, possibly an empty one.
func (p Position) Known() bool { return p.flavor != NoFlavor }

// Empty reports whether p is known and contains no transactions.
func (p Position) Empty() bool {
	return p.flavor != NoFlavor && p.set.Empty() && len(p.list) == 0
}

// Set returns the GTID set. ok is false unless p is a MySQL position.
func (p Position) Set() (s Set, ok bool) { return p.set, p.flavor == MySQL }

// Domains returns the GTID list, which the caller must not modify. ok is false unless p is a
// MariaDB position.
func (p Position) Domains() (d Domains, ok bool) { return p.list, p.flavor == MariaDB }

// String returns the canonical text, which servers accept. Both unknown and empty positions yield
// "", so check Known first.
func (p Position) String() string {
	switch p.flavor {
	case MySQL:
		return p.set.String()
	case MariaDB:
		return p.list.String()
	}
	return ""
}

// Compare returns the order of a relative to b. MariaDB positions are compared domain by domain.
// Equal sequence numbers from different servers are Diverged. A lower number counts as Behind,
// although the positions cannot prove that the earlier histories match.
func Compare(a, b Position) Order {
	if a.flavor != b.flavor {
		return Unknown
	}
	switch a.flavor {
	case MySQL:
		return a.set.Compare(b.set)
	case MariaDB:
		return a.list.Compare(b.list)
	}
	return Unknown
}

// Contains reports whether p includes all transactions of q. On MariaDB the result is unknown if p
// is ahead of q in a domain and the server IDs differ. The last transaction of q could then be in
// p's history or be an errant write of a former primary.
func (p Position) Contains(q Position) fact.Truth {
	if p.flavor != q.flavor {
		return fact.Unknown
	}
	switch p.flavor {
	case MySQL:
		return fact.Of(p.set.Contains(q.set))
	case MariaDB:
		return p.list.Contains(q.list)
	}
	return fact.Unknown
}

// Union returns the position that includes the transactions of both. On MariaDB it takes the later
// GTID in each domain, and fails if a domain has diverged.
func (p Position) Union(q Position) (Position, error) {
	if p.flavor != q.flavor || p.flavor == NoFlavor {
		return Position{}, fmt.Errorf("union of %v and %v positions: %w", p.flavor, q.flavor, ErrFlavorMismatch)
	}
	if p.flavor == MySQL {
		return FromSet(p.set.Union(q.set)), nil
	}
	d, err := p.list.Union(q.list)
	return Position{flavor: MariaDB, list: d}, err
}

// Subtract returns the transactions of p that q lacks. For a replica at p and its source at q,
// these are the errant transactions.
func (p Position) Subtract(q Position) (Difference, error) {
	if p.flavor != q.flavor || p.flavor == NoFlavor {
		return Difference{}, fmt.Errorf("difference of %v and %v positions: %w", p.flavor, q.flavor, ErrFlavorMismatch)
	}
	if p.flavor == MySQL {
		return Difference{set: p.set.Subtract(q.set)}, nil
	}
	return Difference{runs: p.list.Subtract(q.list)}, nil
}

// Difference holds the transactions that one position has and another lacks.
type Difference struct {
	set  Set
	runs []Run
}

// Empty reports whether the difference contains no transactions.
func (d Difference) Empty() bool { return d.set.Empty() && len(d.runs) == 0 }

// Set returns the difference of MySQL positions.
func (d Difference) Set() Set { return d.set }

// Runs returns the difference of MariaDB positions. The caller must not change it.
func (d Difference) Runs() []Run { return d.runs }

// String formats the difference for display, as a MySQL GTID set or as MariaDB runs such as
// 0-11-51..53 (domain, last server ID, sequence numbers).
func (d Difference) String() string {
	if len(d.runs) == 0 {
		return d.set.String()
	}
	var b []byte
	for i, r := range d.runs {
		if i > 0 {
			b = append(b, ',')
		}
		b = r.append(b)
	}
	return string(b)
}
