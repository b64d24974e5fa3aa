package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// PlanSwitchover plans a planned reparent from a responding primary to the requested tablet, or to
// the best replica if requested is empty. The replicas' statuses must have been read before the
// primary's, so that a transaction that only a replica has is errant and not merely newer. An unfit
// replica is selected only with force, and only on request or as the last resort.
func PlanSwitchover(s Shard, requested string, force bool) (Plan, error) {
	old := s.Record.GetPrimary()
	if s.Record.GetTerm() == 0 || old == "" {
		return Plan{}, errcode.Refused(
			"shard %s has no primary yet; initialize it with \"pelorus shard init\"", s.Path())
	}
	// If the topology was restored from an old backup, the record's next term has already been
	// used.
	if err := s.CheckRecordCurrent(); err != nil {
		return Plan{}, err
	}
	primary, ok := s.Tablets[old]
	if !ok {
		return Plan{}, errcode.Refused(
			"the primary %s of shard %s is not registered; an emergency reparent is needed", old, s.Path())
	}
	if err := checkPrimary(s, primary); err != nil {
		return Plan{}, err
	}
	next := requested
	if requested != "" {
		if err := s.checkRequested(requested); err != nil {
			return Plan{}, err
		}
		if requested == old {
			return Plan{}, errcode.Refused("%s is already the primary of shard %s",
				requested, s.Path())
		}
		if u := cmp.Or(s.Tablets[next].unfit(), s.Tablets[next].lagging()); u.known() && !force {
			return Plan{}, u.refusal(next)
		}
		if err := checkSuccessor(s, requested); err != nil {
			return Plan{}, err
		}
	} else {
		var err error
		if next, err = bestSuccessor(s, force, func(Tablet) bool { return true }); err != nil {
			return Plan{}, err
		}
	}
	p := s.plan(next, s.Tablets[next].diverged(nil).forcedNotes(next))
	// This is only a note, because the old primary may be the last server of a rolling upgrade.
	if ok, why := s.versionsCompatible(next, []string{old}); ok != fact.True {
		p.Notes = append(p.Notes, why+"; the old primary will not replicate until it is upgraded")
	}
	if d := s.Tablets[next].delay(); d > 0 {
		p.Notes = append(p.Notes,
			fmt.Sprintf(
				"%s has a configured delay of %s and will not catch up in time; set its SOURCE_DELAY to 0 first",
				next, d))
	}
	return p, checkAckers(s, p)
}

// checkPrimary verifies that the primary can be demoted. It need not be writable, because a planned
// reparent can also replace a primary that was left fenced.
func checkPrimary(s Shard, primary Tablet) error {
	alias := primary.Record.GetAlias()
	if err := require(primary.Responding(), fmt.Sprintf("the server of the primary %s responds", alias),
		primary); err != nil {
		return err
	}
	// A primary that is still applying its relay log may have the only copy of acknowledged
	// transactions, which its successor could not fetch yet.
	if received := s.pendingPrimaryPosition(); received.Known() && covers(primary.Executed(), received) != fact.True {
		return errcode.Refused(
			"the primary %s has not applied its whole relay log; \"pelorus status\" shows what blocks it",
			alias)
	}
	// A later term on the agent means that this tablet has already been replaced.
	term := is(primary.Status.Term, func(v uint64) bool { return v <= s.Record.GetTerm() })
	return require(term, fmt.Sprintf("%s is primary in term %d", alias, s.Record.GetTerm()), primary)
}

// checkSuccessor returns an error if the replica cannot be promoted.
func checkSuccessor(s Shard, alias string) error {
	t, primary := s.Tablets[alias], s.Tablets[s.Record.GetPrimary()]
	if err := require(t.Responding(), fmt.Sprintf("the server of %s responds", alias), t); err != nil {
		return err
	}
	if t.Status.GetServer().GetStopping() {
		return errcode.Refused("%s is shutting down", alias)
	}
	if err := require(t.replicating(primary.Record),
		fmt.Sprintf("%s replicates from the primary, with both threads running", alias), t); err != nil {
		return err
	}
	// Ignore the old primary's version, because it may be the last server to be upgraded.
	if ok, why := s.versionsCompatible(alias, s.reachable(alias, s.Record.GetPrimary())); ok != fact.True {
		return require(ok, fmt.Sprintf("all other replicas can replicate from %s: %s", alias, why), t)
	}
	// The comparison of positions below cannot see these on MariaDB.
	if masked := s.maskedErrant(alias, []string{s.Record.GetPrimary()}); masked != "" {
		return errcode.Refused(
			"%s has errant transactions masked by later replication: %s", alias, masked)
	}
	mine, theirs := t.Executed(), primary.Executed()
	switch gtid.Compare(mine, theirs) {
	// Being behind is no obstacle: the successor catches up before and after the demotion.
	case gtid.Equal, gtid.Behind:
		return nil
	case gtid.Unknown:
		return require(fact.Unknown, fmt.Sprintf("%s has errant transactions", alias), t)
	}
	errant, err := mine.Subtract(theirs)
	if err != nil {
		return errcode.New(errcode.EvidenceMissing,
			fmt.Sprintf("which transactions %s has that the primary lacks (%v)", alias, err))
	}
	return errcode.Refused("%s has errant transactions: %s", alias, errant)
}

// AheadOfPrimary returns the replicas that have executed transactions from the primary which the
// primary does not yet report as committed. On MySQL, a replica can apply a transaction while the
// primary still waits for its ACK. The caller resolves this by refreshing only the primary's
// status. On MariaDB, the primary's position advances first.
func AheadOfPrimary(s Shard) []string {
	primary := s.Tablets[s.Record.GetPrimary()]
	theirs, ok := primary.Executed().Set()
	if !ok {
		return nil
	}
	var out []string
	for _, alias := range s.aliases() {
		mine, ok := s.Tablets[alias].Executed().Set()
		if !ok || alias == s.Record.GetPrimary() {
			continue
		}
		// Transactions of any other origin are errant, and waiting would not change that.
		if slices.ContainsFunc(mine.Subtract(theirs).SIDs(), func(id gtid.SID) bool {
			return id.HasUUID(primary.Status.GetServer().GetServerUuid())
		}) {
			out = append(out, alias)
		}
	}
	return out
}

// reachable returns the sorted aliases of the tablets whose agents responded, except those in
// without.
func (s Shard) reachable(without ...string) []string {
	var out []string
	for _, alias := range s.aliases() {
		if s.Tablets[alias].Status != nil && !slices.Contains(without, alias) {
			out = append(out, alias)
		}
	}
	return out
}

// bestSuccessor prefers fit replicas, then the readier one (see compareReadiness), then the better
// promotion rule, the primary's cell, the most advanced position and the lowest alias. It considers
// only the replicas that accepts allows.
func bestSuccessor(s Shard, force bool, accepts func(Tablet) bool) (string, error) {
	var best string
	var reasons []error
	cell := s.Tablets[s.Record.GetPrimary()].Record.GetCell()
	for _, alias := range s.aliases() {
		t := s.Tablets[alias]
		if alias == s.Record.GetPrimary() || !Promotable(t.Record) || !accepts(t) {
			continue
		}
		if u := t.unfit(); u.known() && !force {
			reasons = append(reasons, fmt.Errorf("%s: %s", alias, u))
			continue
		}
		if err := checkSuccessor(s, alias); err != nil {
			reasons = append(reasons, fmt.Errorf("%s: %w", alias, err))
			continue
		}
		if best == "" || s.better(t, s.Tablets[best], cell) {
			best = alias
		}
	}
	if best == "" {
		return "", noCandidate(s, reasons)
	}
	return best, nil
}

// better reports whether a is strictly better than b. Both must be eligible for promotion.
func (s Shard) better(a, b Tablet, cell string) bool {
	if x, y := a.unfit().known(), b.unfit().known(); x != y {
		return y
	}
	if order := s.compareReadiness(a, b, a.Executed(), b.Executed()); order != 0 {
		return order < 0
	}
	if x, y := a.promotionRank(), b.promotionRank(); x != y {
		return x < y
	}
	if inA, inB := a.Record.GetCell() == cell, b.Record.GetCell() == cell; inA != inB {
		return inA
	}
	return gtid.Compare(a.Executed(), b.Executed()) == gtid.Ahead
}

func noCandidate(s Shard, reasons []error) error {
	detail := "it has no replica whose type and promotion rule allow promotion"
	if len(reasons) > 0 {
		detail = errors.Join(reasons...).Error()
	}
	return errcode.New(errcode.NoCandidate, s.Path(), detail)
}

// checkAckers rejects a plan under which no replica could acknowledge the new primary's commits.
func checkAckers(s Shard, p Plan) error {
	if !p.SemiSync {
		return nil
	}
	available := 0
	for _, alias := range durability.Ackers(s.Keyspace, s.records(), p.New) {
		// A replica that is too old to replicate from the new primary cannot acknowledge either.
		if ok, _ := s.versionsCompatible(p.New, []string{alias}); ok == fact.True &&
			s.Tablets[alias].Responding() == fact.True {
			available++
		}
	}
	if available < durability.Acks {
		return errcode.Refused(
			"cannot promote %s: no other replica of shard %s is available to acknowledge its commits",
			p.New, s.Path())
	}
	return nil
}

// PlanInitial selects the first primary of a shard: the requested tablet, or the best
// promotable replica. All servers must respond and be at the same position. With force, only the
// new primary must respond, and servers that differ stay detached until an operator restores them.
func PlanInitial(s Shard, requested string, force bool) (Plan, error) {
	if s.Record.GetTerm() != 0 || s.Record.GetPrimary() != "" {
		return Plan{}, errcode.Refused(
			"shard %s is already initialized: %s is primary in term %d",
			s.Path(), s.Record.GetPrimary(), s.Record.GetTerm())
	}
	next := requested
	if requested != "" {
		if err := s.checkRequested(requested); err != nil {
			return Plan{}, err
		}
	} else {
		for _, alias := range s.aliases() {
			t := s.Tablets[alias]
			eligible := t.Record.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA && Promotable(t.Record)
			if eligible && (next == "" || s.betterFirst(t, s.Tablets[next])) {
				next = alias
			}
		}
	}
	if next == "" {
		return Plan{}, noCandidate(s, nil)
	}
	first := s.Tablets[next]
	if u := first.unfit(); u.known() && !force {
		return Plan{}, u.refusal(next)
	}
	if err := require(first.Responding(), fmt.Sprintf("the server of %s responds", next), first); err != nil {
		return Plan{}, err
	}
	external, source := s.externalSource(first)
	if external == fact.Unknown && !force {
		return Plan{}, require(external, fmt.Sprintf("%s replicates from a server outside shard %s", next, s.Path()),
			first)
	}
	if external == fact.True && !force {
		return Plan{}, errcode.Refused(
			"%s replicates from %s, which is outside shard %s, and promotion would end that replication; "+
				"stop it first, or use --force", next, source, s.Path())
	}
	p := s.plan(next, s.Tablets[next].diverged(nil).forcedNotes(next))
	for _, t := range s.Tablets { // agents reject terms they have seen, even if the topology lost them
		p.Term = max(p.Term, t.Status.GetTerm()+1)
	}
	err := checkEqual(s, &p, force)
	return p, err
}

// betterFirst reports whether a is a better first primary than b: by fitness, primary cells,
// promotion rule and UID.
func (s Shard) betterFirst(a, b Tablet) bool {
	if x, y := a.unfit().known(), b.unfit().known(); x != y {
		return y
	}
	return cmp.Or(falseFirst(s.isOutside(a), s.isOutside(b)), cmp.Compare(a.promotionRank(), b.promotionRank()),
		cmp.Compare(a.Record.GetUid(), b.Record.GetUid())) < 0
}

// externalSource reports whether a tablet replicates from a server outside the shard, and returns
// that server's address.
func (s Shard) externalSource(t Tablet) (fact.Truth, string) {
	r := t.Status.GetReplication()
	if r == nil {
		return fact.Unknown, ""
	}
	// A source that is configured but stopped delivers nothing that the promotion would end.
	if runs := fact.And(truth(r.Configured),
		is(r.Receiver, func(v string) bool { return v != "No" })); runs != fact.True {
		return runs, ""
	}
	if r.SourceHost == nil || r.SourcePort == nil {
		return fact.Unknown, ""
	}
	for _, other := range s.Tablets {
		if other.Record.GetHost() == r.GetSourceHost() && other.Record.GetMysqlPort() == r.GetSourcePort() {
			return fact.False, ""
		}
	}
	return fact.True, fmt.Sprintf("%s:%d", r.GetSourceHost(), r.GetSourcePort())
}

// checkEqual compares all servers with the first primary. With force a server that differs is noted
// and not attached.
func checkEqual(s Shard, p *Plan, force bool) error {
	mine := s.Tablets[p.New].Executed()
	var attached []string
	for _, alias := range p.Replicas {
		t := s.Tablets[alias]
		cond := fact.False
		switch gtid.Compare(t.Executed(), mine) {
		case gtid.Equal:
			cond = fact.True
		case gtid.Unknown:
			cond = fact.Unknown
		}
		err := require(cond, fmt.Sprintf("%s holds the same transactions as %s", alias, p.New), t)
		switch {
		case err == nil:
			attached = append(attached, alias)
		case !force:
			return err
		default:
			p.Notes = append(p.Notes, fmt.Sprintf("%s is left unattached: %v", alias, err))
		}
	}
	p.Replicas = attached
	return nil
}
