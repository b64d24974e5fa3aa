package reconcile

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// A host that joins a running cluster gets its share of the tablets and primaries once. An
// imbalance that arises later is the result of a failover or of an operator's command, and stays.

const shareReason = "to give a new host its share"

// noticeHosts starts a rebalance for each empty host that the record does not know.
func (p *pass) noticeHosts() {
	rec := p.Record
	hasLeft := func(name string) bool {
		mode := rec.GetProviderModes()[name]
		return mode == specv1.ProviderMode_PROVIDER_MODE_EVACUATED || mode == specv1.ProviderMode_PROVIDER_MODE_REMOVED
	}
	rec.KnownHosts = slices.DeleteFunc(rec.KnownHosts, hasLeft)
	if b := rec.GetRebalance(); b != nil {
		b.NewHosts = slices.DeleteFunc(b.NewHosts, hasLeft)
	}
	for _, r := range p.providers {
		name := r.GetProvider()
		takesTablets := r.GetSingleHost() && slices.Contains(r.GetRoles(), specv1.Role_ROLE_TABLET)
		if !takesTablets || hasLeft(name) || slices.Contains(rec.KnownHosts, name) {
			continue
		}
		rec.KnownHosts = append(rec.KnownHosts, name)
		if p.tabletsOn[name] > 0 || !p.cluster.hasPrimaries() {
			continue
		}
		rec.Rebalance = cmp.Or(rec.Rebalance, &reconcilev1.Rebalance{})
		rec.Rebalance.NewHosts = append(rec.Rebalance.NewHosts, name)
		rec.Rebalance.Terms = map[string]uint64{}
		for keyspace, k := range p.cluster.Keyspaces {
			for shard, s := range k.Shards {
				rec.Rebalance.Terms[keyspace+"/"+shard] = s.Record.GetTerm()
			}
		}
	}
}

// shares counts by host. It omits the old shards of a reshard, which will go away.
type shares struct{ tablets, primaries map[string]int }

// transfer is a possible step of a rebalance.
type transfer struct {
	shard *shard
	from  *member
	host  *specv1.Report
	// heir is the host's tablet that becomes the primary. If it is nil, the tablet from moves.
	heir *member
	// tabletGap is by how much the old host is fuller than the new one. primaryGap is how many more
	// primaries the host of the shard's primary has, or 0 if that primary will not follow.
	tabletGap  float64
	primaryGap int
}

// rebalance begins the next transfer to a new host, unless any tablet or primary is changing.
func (p *pass) rebalance(keyspaces []*keyspace) {
	b := p.Record.GetRebalance()
	if b == nil {
		return
	}
	var shards []*shard
	counts := shares{tablets: map[string]int{}, primaries: map[string]int{}}
	for _, k := range keyspaces {
		for _, s := range k.selectShards((*shard).willServe) {
			if s.isChanging() {
				p.note(waiting, "cluster", "the next move to a new host follows the work on %s", s.path)
				return
			}
			if k.want != nil {
				shards = append(shards, s)
			}
			for _, m := range s.members {
				counts.tablets[m.GetProvider()]++
				if m.isPrimary {
					counts.primaries[m.GetProvider()]++
				}
			}
		}
	}
	b.Moving = nil
	b.Successor = nil

	var transfers []transfer
	var postponed []string
	for _, name := range b.GetNewHosts() {
		host := p.cluster.Reports[name]
		if obstacle := p.hostObstacle(host, shards); obstacle != "" {
			p.note(drift, name, "the new host cannot get its share of the tablets yet: %s", obstacle)
			postponed = append(postponed, name)
			continue
		}
		for _, s := range shards {
			transfers = append(transfers, s.transfersTo(host, counts)...)
		}
	}
	if len(transfers) == 0 {
		b.NewHosts = postponed
		if len(postponed) == 0 {
			p.Record.Rebalance = nil
		}
		return
	}

	// A primary follows as soon as it can, so that the next tablet is chosen from a shard whose
	// primary is still on a crowded host.
	slices.SortStableFunc(transfers, func(a, b transfer) int {
		return cmp.Or(
			trueFirst(a.heir != nil, b.heir != nil),
			trueFirst(a.primaryGap > 0, b.primaryGap > 0),
			cmp.Compare(b.tabletGap, a.tabletGap),
			b.primaryGap-a.primaryGap,
			trueFirst(!a.from.isPrimary, !b.from.isPrimary),
		)
	})
	for _, t := range transfers {
		if t.obstacle() == "" {
			t.begin()
			return
		}
	}
	first := transfers[0]
	p.note(waiting, first.shard.path, "the move to the new host %s waits: %s", first.host.GetProvider(),
		first.obstacle())
}

// isChanging reports whether a tablet is joining, restarting or leaving, or the primary is moving.
func (s *shard) isChanging() bool {
	return s.isCalling(s.path) || s.seen.Recovery != "" || slices.ContainsFunc(s.members, func(m *member) bool {
		return m.GetPhase() != serving || m.GetReplaced() || m.GetTemporary()
	})
}

// hostObstacle returns why a host, whose report may be nil, can take nothing now, or "".
func (p *pass) hostObstacle(host *specv1.Report, shards []*shard) string {
	switch {
	case !IsCurrent(host, p.now):
		return "it does not report"
	case !isActive(p.Record.GetProviderModes()[host.GetProvider()]):
		return "it is drained"
	case !slices.Contains(p.cells(), host.GetCell()):
		return "the spec lacks its cell"
	}
	for _, s := range shards {
		if obstacle := lacking(host, s.initialSettings(host)); obstacle != "" {
			return obstacle
		}
	}
	return ""
}

// transfersTo returns the shard's transfers that would improve the balance. It reads no health, so
// that a missing status delays a rebalance, but does not end it.
func (s *shard) transfersTo(host *specv1.Report, counts shares) (out []transfer) {
	name, cell := host.GetProvider(), host.GetCell()
	primary := s.member(s.seen.Record.GetPrimary())
	mayLead := primary != nil && s.mayMovePrimary() && s.mayHavePrimaryIn(cell)
	primaryGap := 0
	// With a difference of one, the two hosts would only change places.
	if mayLead && counts.primaries[primary.GetProvider()] >= counts.primaries[name]+2 {
		primaryGap = counts.primaries[primary.GetProvider()] - counts.primaries[name]
	}
	if i := slices.IndexFunc(s.members, func(m *member) bool { return m.GetProvider() == name }); i >= 0 {
		if heir := s.members[i]; primaryGap > 0 && heir.maySucceed(primary) {
			out = append(out, transfer{shard: s, from: primary, host: host, heir: heir, primaryGap: primaryGap})
		}
		return out
	}
	if s.isFull(host) {
		return nil
	}
	for _, m := range s.members {
		t := transfer{shard: s, from: m, host: host}
		t.tabletGap = counts.tabletGap(s.cluster.Reports[m.GetProvider()], host)
		if m.GetType() == replica {
			t.primaryGap = primaryGap
		}
		// A successor would lack the rule or the type that an operator has given to this tablet.
		isOrdinary := m.promotion() == topov1.Promotion_PROMOTION_NEUTRAL &&
			servingType(m.tablet.Record) == m.GetType() &&
			m.isInService()
		mayMove := isOrdinary && (mayLead || !m.isPrimary)
		byCell := s.census(m.GetType()).byCell
		isLastInPrimaryCell := slices.Contains(s.spec.PrimaryCells, m.cell()) && byCell[m.cell()] == 1
		keepsSpread := m.cell() == cell || byCell[m.cell()] > byCell[cell] && !isLastInPrimaryCell
		if t.tabletGap > 0 && mayMove && keepsSpread {
			out = append(out, t)
		}
	}
	return out
}

// tabletGap compares how full two hosts are halfway through the move of a tablet. If it is
// positive, the move lowers the sum of tablets²/room over all hosts, so a rebalance must end.
func (c shares) tabletGap(from, to *specv1.Report) float64 {
	have := float64(c.tablets[from.GetProvider()])
	if have < 2 { // no host is emptied for the sake of a larger one
		return 0
	}
	room := func(r *specv1.Report) float64 { return float64(cmp.Or(r.GetMaxTablets(), spec.MaxShards)) }
	return (have-0.5)/room(from) - (float64(c.tablets[to.GetProvider()])+0.5)/room(to)
}

// mayMovePrimary reports whether the shard has had no reparent since the last host joined.
func (s *shard) mayMovePrimary() bool {
	term, isKnown := s.Record.GetRebalance().GetTerms()[s.path]
	return isKnown && term == s.seen.Record.GetTerm()
}

// mayHavePrimaryIn keeps a primary in its cell, where the application may be, unless the spec asks
// for a spread that the move does not make worse.
func (s *shard) mayHavePrimaryIn(cell string) bool {
	home := s.primary().Record.GetCell()
	improvesSpread := s.spec.SpreadPrimaries && s.keyspace.primariesIn[home] > s.keyspace.primariesIn[cell]
	return cell == home || improvesSpread && s.keyspace.isPrimaryCell(cell)
}

// maySucceed reports whether m's type and promotion rule allow a reparent that is not necessary.
func (m *member) maySucceed(primary *member) bool {
	return servingType(m.tablet.Record) == replica &&
		m.promotion() <= min(primary.promotion(), topov1.Promotion_PROMOTION_NEUTRAL)
}

// obstacle returns why the transfer cannot begin now, or "".
func (t transfer) obstacle() string {
	s := t.shard
	switch obstacle := cmp.Or(s.disruptionObstacle(t.from), s.unhealthyTablet(nil)); {
	case obstacle != "":
		return obstacle
	case s.keyspace.has(taskShards) || s.isRollingOut():
		return "the last change of the spec comes first"
	case t.from.offer == nil:
		return t.from.GetProvider() + " does not report"
	case t.heir != nil && !slices.Contains(s.candidates(s.primary().Server), t.heir):
		return t.heir.name() + " cannot take over"
	}
	return ""
}

func (t transfer) begin() {
	s := t.shard
	if t.heir != nil {
		s.reparent(t.heir, shareReason)
		return
	}
	// The usual replacement does the rest: it removes the tablet once its successor serves.
	at := &site{provider: t.host, cell: t.host.GetCell(), settings: s.initialSettings(t.host)}
	successor := s.addTabletAt(at, t.from.GetType(), " in place of "+t.from.name()+", "+shareReason)
	t.from.Replaced = new(true)
	s.Record.Rebalance.Moving = t.from.Instance.Name
	s.Record.Rebalance.Successor = successor.Instance.Name
	s.noteStart(successor)
}

// currentMove returns the shard's tablet that is moving to a new host, and its successor there.
// Each can be nil.
func (s *shard) currentMove() (moving, successor *member) {
	b := s.Record.GetRebalance()
	return s.member(b.GetMoving()), s.member(b.GetSuccessor())
}

// reviewMove gives up a transfer that has become harmful. The old tablet then stays, and its
// successor is removed instead.
func (s *shard) reviewMove() {
	b := s.Record.GetRebalance()
	if b == nil || s.isCalling(s.path) || s.seen.Recovery != "" {
		return
	}
	// Each attempt can delay the shard's writes, which a better balance is not worth.
	if s.mayMovePrimary() && s.cluster.Calls[s.path].Failures >= toleratedFailures {
		s.event(s.path, "keep the primary where it is: %s", s.cluster.Calls[s.path].Error)
		delete(b.Terms, s.path)
	}
	moving, successor := s.currentMove()
	if moving == nil || successor == nil {
		return
	}
	isPlaceTaken := slices.ContainsFunc(s.members, func(m *member) bool {
		return m != moving && m.GetProvider() == moving.GetProvider()
	})
	canStay := moving.GetPhase() == serving && !moving.isEvacuated() && !isPlaceTaken
	if !canStay || successor.isPrimary {
		return
	}
	isUnfit := successor.GetPhase() == serving && !successor.maySucceed(moving)
	// A tablet that has never registered is not found dead.
	isLost := successor.offer == nil && successor.tablet.Record == nil
	switch {
	case moving.isPrimary && (!s.mayMovePrimary() || isUnfit):
		s.event(s.path, "keep %s, because it is to remain the primary", moving.name())
		delete(b.Terms, s.path)
	case moving.promotion() != topov1.Promotion_PROMOTION_NEUTRAL:
		s.event(s.path, "keep %s, because it has been given a promotion rule", moving.name())
	case s.mayBeLastCopy(successor):
		return
	case successor.GetPhase() == joining && successor.tablet.Failing && s.isDead(successor):
		host := successor.GetProvider()
		s.event(s.path, "keep %s and move nothing more to %s, because %s keeps failing: %s",
			moving.name(), host, successor.name(), successor.tablet.Problem)
		b.NewHosts = slices.DeleteFunc(b.NewHosts, func(name string) bool { return name == host })
	case isLost || !isActive(successor.mode) || s.whyReplace(successor) != "":
		s.event(s.path, "keep %s, because %s cannot take its place", moving.name(), successor.name())
	default:
		return
	}
	moving.Replaced = nil
	successor.Replaced = new(true)
	b.Moving = nil
	b.Successor = nil
}
