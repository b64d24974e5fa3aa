// Package claim decides which operations exclude each other. An operation only says what it does (a
// Mode) to which data (a Path). One matrix has the answer for each two modes on overlapping paths,
// so no operation knows another by name.
//
// The package is pure. Package topo stores the claims, and package run takes them in the
// transaction that writes a workflow's record. See docs/design/claims.md.
package claim

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// Claim is a mode with a path. Mode.On creates one.
type Claim = workflowv1.Claim

// Path names the data of a claim. Only Keyspace is required.
type Path struct {
	Keyspace string
	// Shards is empty for all shards, including future ones.
	Shards []string
	// Database is the name that clients use. It is empty for everything on the shards.
	Database string
	// Tables is empty for the whole database, including future tables.
	Tables []string
}

// maxTableBytes exceeds the length of every name that a server accepts.
const maxTableBytes = 300

// On returns the claim of a mode on a path. A workflow does not hold it while it is idle in one of
// the stages of releasedIn, or runs one of the operations.
func (m Mode) On(p Path, releasedIn ...string) *Claim {
	c := &Claim{
		Mode: new(string(m)), Keyspace: &p.Keyspace, Shards: sortedSet(p.Shards), Database: &p.Database,
		ReleasedIn: releasedIn,
	}
	// A name from a statement can be anything. If two become equal, they only exclude each other.
	for _, table := range p.Tables {
		c.Tables = append(c.Tables, prose.Clip(strings.ToValidUTF8(table, "?"), maxTableBytes))
	}
	c.Tables = sortedSet(c.Tables)
	return c
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// common intersects two sorted sets, of which an empty one stands for everything.
func common(a, b []string) (names []string, overlap bool) {
	if len(a) == 0 || len(b) == 0 {
		return slices.Concat(a, b), true
	}
	for _, name := range a {
		if _, found := slices.BinarySearch(b, name); found {
			names = append(names, name)
		}
	}
	return names, len(names) > 0
}

// intersect returns the data that both claims cover.
func intersect(a, b *Claim) (p Path, overlap bool) {
	if a.GetKeyspace() != b.GetKeyspace() {
		return p, false
	}
	p = Path{Keyspace: a.GetKeyspace(), Database: cmp.Or(a.GetDatabase(), b.GetDatabase())}
	p.Tables, overlap = common(a.GetTables(), b.GetTables())
	// A table is one object, on whichever shards each operation has found it.
	if a.GetDatabase() != "" && b.GetDatabase() != "" {
		return p, overlap && a.GetDatabase() == b.GetDatabase()
	}
	p.Shards, overlap = common(a.GetShards(), b.GetShards())
	return p, overlap
}

// Conflict is an operation that is in the way of a wanted claim.
type Conflict struct {
	// Answer is Yield, Wait or Refuse.
	Answer       Answer
	Holder       *workflowv1.Holder
	Wanted, Held *Claim
	// Path is the data that both claims cover.
	Path Path
}

// Conflicts has one entry for each operation, sorted by ID.
type Conflicts []Conflict

// Check returns the holders that exclude one of the wanted claims, each with its strictest answer.
// It ignores the holder whose ID is self.
func Check(wanted []*Claim, holders []*workflowv1.Holder, self string, now time.Time) (found Conflicts) {
	for _, h := range holders {
		if h.GetId() == self {
			continue
		}
		for _, held := range h.GetClaims() {
			for _, want := range wanted {
				answer := Decide(Mode(want.GetMode()), Mode(held.GetMode())).given(h, now)
				if answer == Allow {
					continue
				}
				if path, overlap := intersect(want, held); overlap {
					found = append(found, Conflict{Answer: answer, Holder: h, Wanted: want, Held: held, Path: path})
				}
			}
		}
	}
	slices.SortStableFunc(found, func(a, b Conflict) int {
		return cmp.Or(cmp.Compare(a.Holder.GetId(), b.Holder.GetId()), cmp.Compare(b.Answer, a.Answer))
	})
	return slices.CompactFunc(found, func(a, b Conflict) bool { return a.Holder.GetId() == b.Holder.GetId() })
}

// Answer returns the strictest answer, which is Allow if there is no conflict.
func (cs Conflicts) Answer() (strictest Answer) {
	for _, c := range cs {
		strictest = max(strictest, c.Answer)
	}
	return strictest
}

// With returns the conflicts that have one of the answers.
func (cs Conflicts) With(answers ...Answer) Conflicts {
	return slices.DeleteFunc(slices.Clone(cs), func(c Conflict) bool { return !slices.Contains(answers, c.Answer) })
}
