package blame

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

// Block keeps statements from running until it expires.
type Block struct {
	Subject
	// Values limits the block to one statement of the digest, unless it is 0.
	Values uint64
	// Strikes is the evidence, oldest first. It is not empty.
	Strikes []Strike
}

// Name returns the name of the block's query rule.
func (b Block) Name() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d %d", b.User, b.Database, b.Digest, b.Values))
	return fmt.Sprintf("crash-%x", sum[:6])
}

// Latest returns the last strike.
func (b Block) Latest() Strike { return b.Strikes[len(b.Strikes)-1] }

// Expires returns the end of the block.
func (b Block) Expires() time.Time {
	lastCrash := b.Latest().Lost
	if b.Crashes() > 2 {
		return lastCrash.Add(BlockTime)
	}
	// Two crashes can be a coincidence. If a primary and its successor fail within seconds, the
	// statements that the first failure has interrupted are running again at the second. Only
	// another trial can clear the blocked one, and a third crash then shows that it is the cause.
	hasSucceeded := slices.ContainsFunc(b.Strikes, func(s Strike) bool { return s.FamiliarValues })
	if b.Values != 0 && hasSucceeded {
		// The application repeats this statement all the time, and cannot work without it.
		return lastCrash.Add(ShortBlockTime)
	}
	return lastCrash.Add(FirstBlockTime)
}

// Crashes returns the number of successive crashes that the evidence shows.
func (b Block) Crashes() int { return rounds(b.Strikes) }

// Servers returns the sorted addresses of the servers that crashed.
func (b Block) Servers() (list []string) {
	for _, s := range b.Strikes {
		list = append(list, s.Server)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// Blocks returns the blocks that are in force at now, sorted by name. The order of the strikes does
// not matter.
func Blocks(strikes []Strike, now time.Time) (blocks []Block) {
	strikes = slices.SortedFunc(slices.Values(strikes), func(a, b Strike) int {
		return cmp.Or(a.Lost.Compare(b.Lost), cmp.Compare(a.ID, b.ID))
	})
	var suspects []Block
	for subject, own := range groupBy(strikes, func(s Strike) Subject { return s.Subject }) {
		suspects = append(suspects, suspectsOf(subject, own)...)
	}
	for _, b := range suspects {
		if now.Before(b.Expires()) && !slices.ContainsFunc(suspects, b.yieldsTo) && !b.isFramed(strikes) {
			blocks = append(blocks, b)
		}
	}
	slices.SortFunc(blocks, func(a, b Block) int { return cmp.Compare(a.Name(), b.Name()) })
	return blocks
}

// suspectsOf returns the blocks that one subject's strikes, oldest first, would justify if no other
// statement had been running.
func suspectsOf(subject Subject, strikes []Strike) (suspects []Block) {
	whole := Block{Subject: subject, Strikes: recent(strikes)}
	if !whole.isFamiliar() && whole.Crashes() >= 2 {
		return []Block{whole}
	}

	// The application depends on a familiar digest, so only the values at fault are blocked.
	byValues := groupBy(strikes, func(s Strike) uint64 { return s.Values })
	var repeated []Strike
	for values, own := range byValues {
		b := Block{Subject: subject, Values: values, Strikes: recent(own)}
		crashes := b.Crashes()
		if crashes < 2 {
			continue
		}
		// Many writers of a few rows can have the same values at two ordinary failovers by chance.
		hasCompany := slices.ContainsFunc(strikes, func(s Strike) bool {
			return len(byValues[s.Values]) == 1 && b.ranAt(s)
		})
		wasResent := slices.ContainsFunc(b.Strikes, func(s Strike) bool { return s.Resent })
		if crashes > 2 || wasResent || !hasCompany {
			suspects = append(suspects, b)
			repeated = append(repeated, b.Strikes...)
		}
	}

	// Blocking value after value would never end for a digest with many bad ones, or only those.
	succeeded := slices.MaxFunc(strikes, func(a, b Strike) int { return a.Succeeded.Compare(b.Succeeded) }).Succeeded
	neverSucceeds := rounds(after(whole.Strikes, succeeded)) >= 3 && len(byValues) > 1
	hasManyBadValues := len(suspects) >= 3 && rounds(repeated) >= 6
	if neverSucceeds || hasManyBadValues {
		return []Block{whole}
	}
	return suspects
}

// yieldsTo reports whether other explains all crashes of b, and does so better. A slow statement
// that its client repeats is running at every crash that another one causes. The next crash
// corrects a wrong choice, because the blocked statement is absent from that.
func (b Block) yieldsTo(other Block) bool {
	switch {
	case !other.ranAtAll(b.Strikes):
		return false
	case !b.ranAtAll(other.Strikes):
		return true
	case b.isFamiliar() != other.isFamiliar():
		return b.isFamiliar()
	}
	// A server usually crashes soon after it gets the statement that is at fault.
	return other.meanAge() < b.meanAge()
}

// isFramed reports whether one other tenant had a likelier cause at every crash of b. That tenant
// may use a new digest each time, and so never become a suspect.
func (b Block) isFramed(strikes []Strike) bool {
	// That tenant may instead be a bystander that always has some new query running. No block would
	// then ever end the crashes.
	const maxExcused = 3
	if b.Crashes() > maxExcused {
		return false
	}
	isFamiliar, age := b.isFamiliar(), b.meanAge()
	byTenant := map[Subject][]Strike{}
	for _, s := range strikes {
		isLikelier := !s.Familiar && (isFamiliar || s.Lost.Sub(s.Sent) < age)
		if isLikelier && !s.sharesTenant(b.Subject) {
			tenant := Subject{User: s.User, Database: s.Database}
			byTenant[tenant] = append(byTenant[tenant], s)
		}
	}
	for _, theirs := range byTenant {
		if (Block{Strikes: theirs}).ranAtAll(b.Strikes) {
			return true
		}
	}
	return false
}

// ranAt reports whether b has a strike from the same crash as s.
func (b Block) ranAt(s Strike) bool {
	return slices.ContainsFunc(b.Strikes, func(own Strike) bool { return own.SameCrash(s.Loss) })
}

func (b Block) ranAtAll(strikes []Strike) bool {
	return !slices.ContainsFunc(strikes, func(s Strike) bool { return !b.ranAt(s) })
}

func (b Block) isFamiliar() bool {
	return slices.ContainsFunc(b.Strikes, func(s Strike) bool { return s.Familiar })
}

// meanAge returns how long the statements had been running at their crashes.
func (b Block) meanAge() (mean time.Duration) {
	for _, s := range b.Strikes {
		mean += s.Lost.Sub(s.Sent)
	}
	return mean / time.Duration(len(b.Strikes))
}

// Lift returns the IDs of the strikes to delete to end the named block, or nil if it is not
// in force. They include those of its bystanders, which would otherwise take the blame.
func Lift(strikes []Strike, name string, now time.Time) (ids []string) {
	blocks := Blocks(strikes, now)
	at := slices.IndexFunc(blocks, func(b Block) bool { return b.Name() == name })
	if at < 0 {
		return nil
	}
	lifted := blocks[at]
	needed := evidence(slices.Delete(blocks, at, at+1))
	for _, s := range strikes {
		if (s.Subject == lifted.Subject || lifted.ranAt(s)) && !needed[s.ID] {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// Excess returns the IDs of the strikes to delete so that at most limit remain. blocks are those in
// force. Each ordinary failover leaves strikes against familiar writes, which go first.
func Excess(strikes []Strike, blocks []Block, limit int) (ids []string) {
	if len(strikes) <= limit {
		return nil
	}
	needed := evidence(blocks)
	worth := func(s Strike) int {
		switch {
		case needed[s.ID]:
			return 2
		case !s.Familiar:
			return 1
		}
		return 0
	}
	sorted := slices.SortedFunc(slices.Values(strikes), func(a, b Strike) int {
		return cmp.Or(cmp.Compare(worth(a), worth(b)), a.Lost.Compare(b.Lost))
	})
	for _, s := range sorted[:len(sorted)-limit] {
		ids = append(ids, s.ID)
	}
	return ids
}

// evidence returns the set of the IDs of the blocks' strikes.
func evidence(blocks []Block) map[string]bool {
	ids := map[string]bool{}
	for _, b := range blocks {
		for _, s := range b.Strikes {
			ids[s.ID] = true
		}
	}
	return ids
}

// recent returns the strikes within the window before the last. They must be sorted.
func recent(strikes []Strike) []Strike {
	return after(strikes, strikes[len(strikes)-1].Lost.Add(-window))
}

func after(sorted []Strike, t time.Time) []Strike {
	for len(sorted) > 0 && !sorted[0].Lost.After(t) {
		sorted = sorted[1:]
	}
	return sorted
}

func groupBy[K comparable](strikes []Strike, key func(Strike) K) map[K][]Strike {
	groups := map[K][]Strike{}
	for _, s := range strikes {
		groups[key(s)] = append(groups[key(s)], s)
	}
	return groups
}
