package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// ReportedPosition is the position that a replica reported after its receiver was stopped.
// Unreported fields are nil.
type ReportedPosition struct {
	Received *string
	Applied  *string
	// Required is the position that a restarted replica had received before it lost its relay log,
	// or nil if unknown.
	Required *string
	// Incomplete is true if Received is nil because transactions may have been lost. On MariaDB, a
	// nil Received always implies this.
	Incomplete bool
	// Fitness was read after the receiver stopped.
	Fitness *tabletv1.FitnessStatus
	// Acknowledged contains all transactions that the replica acknowledged, if it withheld ACKs.
	Acknowledged *string
	// Err is the error from stopping the receiver. If it is set, the other fields are unknown.
	Err string
}

// Evidence holds the positions that an emergency reparent collects before it selects a candidate.
type Evidence struct {
	// Stopped has an entry for each tablet that was asked to stop its receiver.
	Stopped map[string]ReportedPosition
	// Demoted is the final position of the old primary if it could be fenced; nil if it could not.
	Demoted *string
	// Settled is a position that the old primary had at least evidence.MaxLag before its last known
	// write, or nil if unknown.
	Settled *string
	// SemiSyncSince is a position after which every commit of the old primary has waited for an
	// ACK, or nil if unknown.
	SemiSyncSince *string
}

// Responded reports whether a replica has confirmed that its receiver is stopped.
func (ev Evidence) Responded(alias string) bool {
	r, answered := ev.Stopped[alias]
	return answered && r.Err == ""
}

// PlanEmergency selects the replacement for a failed primary without losing an acknowledged
// transaction. Under semi-sync, every replica that sends ACKs must have stopped its receiver and
// reported its position, unless the old primary reported its final position. With force, missing
// reports become notes in the plan, and the best known candidate is selected.
func PlanEmergency(s Shard, ev Evidence, requested string, force bool) (Plan, error) {
	if s.Record.GetTerm() == 0 || s.Record.GetPrimary() == "" {
		return Plan{}, errcode.Refused(
			"shard %s has no primary yet; initialize it with \"pelorus shard init\"", s.Path())
	}
	if requested != "" {
		if err := s.checkRequested(requested); err != nil {
			return Plan{}, err
		}
		if requested == s.Record.GetPrimary() {
			return Plan{}, errcode.Refused(
				"cannot promote %s: it is the primary that is being replaced", requested)
		}
	}
	c := newSelection(s, ev)
	// Candidates are excluded before positions are compared, because errant transactions would make
	// a replica look most advanced. An excluded replica keeps its position, since it may still have
	// the only copy of an acknowledged transaction.
	c.dropErrant(force)
	c.dropTooNew(force)
	c.dropUnfit(requested, force)
	next, from, err := c.choose(requested, force)
	if err == nil && requested == "" {
		next, from = c.preferPrimaryCells(next, from)
		next, from = c.avoidFullDisk(next, from)
	}
	if err == nil {
		err = c.checkRecent(cmp.Or(from, next), force)
	}
	if err != nil {
		return Plan{}, err
	}
	// Only semi-sync or a final position proves that the candidate has every acknowledged commit.
	if !c.demoted.Known() && !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		c.notes = append(c.notes,
			fmt.Sprintf("%s could not be fenced and does not use semi-sync, so its unreplicated transactions are lost",
				s.Record.GetPrimary()))
	}
	p := s.plan(next, append(c.notes, c.unfit(next).forcedNotes(next)...))
	p.CatchUp, p.PromotionPosition = from, c.all[cmp.Or(from, next)]
	return p, nil
}

// KeepsCommits reports whether an unforced emergency plan is proven to keep every acknowledged
// commit. The policy alone proves nothing, because the primary may not have applied it yet, and
// its earlier commits may not have reached a replica.
func KeepsCommits(s Shard, ev Evidence, p Plan) bool {
	old := s.Tablets[p.Old]
	final := old.position(ev.Demoted)
	// A primary with an empty position may have lost its data.
	hasFinal := covers(p.PromotionPosition, final).IsTrue() && !final.Empty()
	hasAsyncCommits := covers(p.PromotionPosition, old.position(ev.SemiSyncSince)).IsTrue()
	return durability.SemiSync(s.Keyspace, s.records(), p.Old) && (hasFinal || hasAsyncCommits)
}

// selection compares the candidates for promotion.
type selection struct {
	shard    Shard
	evidence Evidence
	demoted  gtid.Position
	// all holds the combined (received and applied) position of every replica that responded,
	// promotable or not. received and applied hold the two parts.
	all, received, applied map[string]gtid.Position
	// incomplete holds the reason why a replica may have received more than it reports. Such a
	// replica counts as unaccounted for, but may still be promoted.
	incomplete map[string]string
	// required holds the required position of each incomplete replica, if known.
	required map[string]gtid.Position
	// excluded holds the reason why a replica is not a candidate.
	excluded map[string]string
	notes    []string
}

func newSelection(s Shard, ev Evidence) *selection {
	c := &selection{
		shard: s, evidence: ev, all: make(map[string]gtid.Position), received: make(map[string]gtid.Position),
		applied:  make(map[string]gtid.Position),
		required: make(map[string]gtid.Position), incomplete: make(map[string]string),
		excluded: make(map[string]string),
	}
	if primary, ok := s.Tablets[s.Record.GetPrimary()]; ok && ev.Demoted != nil {
		c.demoted = primary.position(ev.Demoted)
	}
	for _, alias := range s.aliases() {
		if alias == s.Record.GetPrimary() {
			continue
		}
		t, r := s.Tablets[alias], ev.Stopped[alias]
		combined := t.CombinedPosition(r)
		applied := t.position(r.Applied)
		omitsReceived := r.Err == "" && r.Received == nil
		// MariaDB reports no received position after a restart, which discards its relay log.
		mayHaveLost := r.Incomplete || applied.Flavor() == gtid.MariaDB
		if omitsReceived && mayHaveLost && !combined.Known() {
			// What it has applied is a lower bound, so it can still be compared and promoted.
			combined = applied
			c.incomplete[alias] = "it lost received transactions through a restart or a new data directory"
			c.required[alias] = t.position(r.Required)
		}
		switch {
		case r.Err != "":
			c.excluded[alias] = r.Err
		case !combined.Known():
			c.excluded[alias] = "it did not report its received and applied positions"
		default:
			// A replica that cannot be promoted keeps its position, because the candidate may have
			// to fetch from it.
			c.all[alias], c.received[alias], c.applied[alias] = combined, t.position(r.Received), t.position(r.Applied)
			if !Promotable(t.Record) {
				c.excluded[alias] = "its type is " + TypeName(t.Record.GetType()) + " and its promotion rule is " +
					ruleName(t.Record.GetPromotion())
			}
		}
	}
	return c
}

// ruleName returns the user-facing name of a promotion rule.
func ruleName(p topov1.Promotion) string {
	if p == topov1.Promotion_PROMOTION_UNSPECIFIED {
		p = topov1.Promotion_PROMOTION_NEUTRAL
	}
	return strings.ToLower(strings.TrimPrefix(p.String(), "PROMOTION_"))
}

// CombinedPosition returns the union of a replica's received and applied positions. After a
// restart, MariaDB has discarded its relay log and reports an empty received position, so the
// result is the applied position.
func (t Tablet) CombinedPosition(r ReportedPosition) gtid.Position {
	applied := t.position(r.Applied)
	if !applied.Known() {
		return gtid.Position{}
	}
	received := t.position(r.Received)
	if !received.Known() {
		return gtid.Position{}
	}
	if received.Empty() {
		return applied
	}
	both, err := received.Union(applied)
	if err != nil {
		return gtid.Position{}
	}
	return both
}

// unaccountedAckers lists the semi-sync replicas that did not respond or that lost transactions
// which best may lack. It returns nil if there are fewer than durability.Acks of them. Every commit
// has that many ACKs, so one of the remaining replicas then has it.
func (c *selection) unaccountedAckers(best string) []string {
	s := c.shard
	if !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		return nil
	}
	var unaccounted []string
	for _, alias := range durability.Ackers(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		_, responded := c.all[alias]
		// The required position bounds what the replica acknowledged before it lost transactions.
		mayLackAcked := c.incomplete[alias] != "" && covers(c.all[best], c.required[alias]) != fact.True
		if !responded || mayLackAcked {
			unaccounted = append(unaccounted, alias+" ("+cmp.Or(c.incomplete[alias], c.excluded[alias])+")")
		}
	}
	if len(unaccounted) < durability.Acks {
		return nil
	}
	return unaccounted
}

// checkEvidence verifies that no acknowledged transaction can exist only on an unaccounted replica.
// Either all semi-sync replicas responded, or best contains the old primary's final position.
func (c *selection) checkEvidence(best string, force bool) error {
	if err := c.checkPromotionPosition(best, force); err != nil {
		return err
	}
	if err := c.checkRestorePositions(best, force); err != nil {
		return err
	}
	// The final position of a fenced primary contains every commit, so the replicas do not matter.
	hasFinal := c.demoted.Known() && covers(c.all[best], c.demoted) == fact.True
	// An empty final position proves nothing about an incomplete replica, because the primary may
	// have lost its data too.
	bothMayBeEmpty := c.incomplete[best] != "" && c.demoted.Empty()
	if hasFinal && !bothMayBeEmpty {
		return nil
	}
	// This applies under any durability policy, because more than the latest commits would be lost.
	if c.incomplete[best] != "" && (c.all[best].Empty() || c.emptied(best)) {
		if err := c.refuseUnlessForced("whether losing the shard's data is acceptable: "+best+
			" lost its data and has not fully caught up", force); err != nil {
			return err
		}
	}
	unaccounted := c.unaccountedAckers(best)
	if len(unaccounted) == 0 {
		return nil
	}
	return c.refuseUnlessForced("whether acknowledged transactions exist only on these replicas: "+
		strings.Join(unaccounted, ", "), force)
}

// emptied reports whether a replica is known to have lost its data directory and not yet caught up.
func (c *selection) emptied(alias string) bool {
	return c.shard.Tablets[alias].Status.GetReplication().GetDataLost()
}

// refuseUnlessForced returns an error for missing evidence. With force, it adds a note instead.
func (c *selection) refuseUnlessForced(what string, force bool) error {
	if !force {
		return errcode.New(errcode.EvidenceMissing, what)
	}
	c.notes = append(c.notes, "forced although it is not known "+what)
	return nil
}

// responders returns the sorted aliases of the replicas whose positions are known.
func (c *selection) responders() []string {
	return slices.DeleteFunc(c.shard.aliases(), func(alias string) bool { _, ok := c.all[alias]; return !ok })
}

// dropErrant excludes candidates that have, or may have, errant transactions. With force, uncertain
// cases are only noted.
func (c *selection) dropErrant(force bool) {
	for _, alias := range c.responders() {
		if c.excluded[alias] != "" {
			continue
		}
		errant, possible := c.errantGTIDs(alias)
		errant = cmp.Or(errant, c.shard.maskedErrant(alias, c.responders()))
		switch {
		case errant != "":
			c.excluded[alias] = "it has errant transactions: " + errant
		case possible != "" && !force:
			c.excluded[alias] = "these transactions may be errant: " + possible
		case possible != "":
			c.notes = append(c.notes,
				"forced although it is not known whether "+alias+" has errant transactions: "+possible)
			continue
		default:
			continue
		}
		c.notes = append(c.notes, alias+" was excluded: "+c.excluded[alias])
	}
}

// dropTooNew excludes candidates whose version is, or may be, too new for another responding
// replica to replicate from. With force, uncertain cases are only noted. Replicas that did not
// respond are ignored, so that a broken one cannot block the failover.
func (c *selection) dropTooNew(force bool) {
	others := c.responders()
	for _, alias := range others {
		if c.excluded[alias] != "" {
			continue
		}
		ok, why := c.shard.versionsCompatible(alias, others)
		switch {
		case ok == fact.False, ok == fact.Unknown && !force:
			c.excluded[alias] = why
			c.notes = append(c.notes, alias+" was excluded: "+why)
		case ok == fact.Unknown:
			c.notes = append(c.notes, "forced although "+why)
		}
	}
}

// errantGTIDs returns the transactions that originated on a replica and that no other responding
// server has, as a certain set and a possible set. The replica may have written transactions
// legitimately as an earlier primary. Only servers that have the current term's first transaction
// are sure to have those, so no others are used for comparison.
func (c *selection) errantGTIDs(alias string) (certain, possible string) {
	mine := c.all[alias]
	known, maybe := c.referencePositions(alias)
	rest, err := without(mine, known...)
	if err != nil {
		return "", ""
	}
	// Only a server that is known to be in the current term can prove a transaction errant. One
	// that did not report its term can still clear a transaction by having it.
	if len(known) > 0 {
		least, err := without(rest, maybe...)
		if err != nil {
			return "", c.originatedOn(alias, rest, true)
		}
		return cmp.Or(c.originatedOn(alias, least, false), c.foreignGTIDs(alias, least)),
			c.originatedOn(alias, rest, true)
	}
	// No server is known to be in the current term, so nothing is certain to be errant.
	for _, p := range maybe {
		if rest, err := without(mine, p); err == nil && possible == "" {
			possible = c.originatedOn(alias, rest, true)
		}
	}
	return "", possible
}

// referencePositions returns the positions of the other servers that have the current term's first
// transaction (known) and of those that did not report their term (maybe).
func (c *selection) referencePositions(alias string) (known, maybe []gtid.Position) {
	add := func(t Tablet, p gtid.Position) {
		switch c.shard.reachedCurrentTerm(t) {
		case fact.True:
			known = append(known, p)
		case fact.Unknown:
			maybe = append(maybe, p)
		}
	}
	for _, other := range c.responders() {
		if other != alias {
			add(c.shard.Tablets[other], c.all[other])
		}
	}
	if c.demoted.Known() {
		add(c.shard.Tablets[c.shard.Record.GetPrimary()], c.demoted)
	}
	return known, maybe
}

func without(p gtid.Position, others ...gtid.Position) (gtid.Position, error) {
	var err error
	for _, q := range others {
		if p, err = minus(p, q); err != nil {
			return p, err
		}
	}
	return p, nil
}

// originatedOn returns the transactions in rest that originated on the given replica. If the
// replica did not report its UUID or server ID, all of rest possibly did.
func (c *selection) originatedOn(alias string, rest gtid.Position, includePossible bool) string {
	server := c.shard.Tablets[alias].Status.GetServer()
	if set, ok := rest.Set(); ok {
		if uuid := server.GetServerUuid(); uuid != "" {
			return ownOfSet(set, uuid)
		}
	}
	if domains, ok := rest.Domains(); ok && server.GetServerId() != 0 {
		return ownOfDomains(domains, server.GetServerId())
	}
	if includePossible {
		return rest.String()
	}
	return ""
}

// minus returns p without q. For MariaDB, the result has the domains in which p is ahead.
func minus(p, q gtid.Position) (gtid.Position, error) {
	if ps, ok := p.Set(); ok {
		qs, ok := q.Set()
		if !ok {
			return gtid.Position{}, gtid.ErrFlavorMismatch
		}
		return gtid.FromSet(ps.Subtract(qs)), nil
	}
	diff, err := p.Subtract(q)
	if err != nil {
		return gtid.Position{}, err
	}
	var rest gtid.Domains
	for _, run := range diff.Runs() {
		rest = rest.Add(gtid.Triple{Domain: run.Domain, Server: run.Server, Seq: run.Last})
	}
	return gtid.FromDomains(rest), nil
}

func ownOfSet(set gtid.Set, uuid string) string {
	var own []string
	for line := range strings.SplitSeq(set.String(), ",") {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(strings.ToLower(line), strings.ToLower(uuid)) {
			own = append(own, line)
		}
	}
	return strings.Join(own, ",")
}

func ownOfDomains(domains gtid.Domains, serverID uint32) string {
	var own []string
	for _, t := range domains {
		if t.Server == serverID {
			own = append(own, gtid.Domains{t}.String())
		}
	}
	return strings.Join(own, ",")
}

// choose selects the candidate that has all transactions of the others. If only a non-promotable
// replica has them all, from is its alias, and the candidate must first catch up from it.
func (c *selection) choose(requested string, force bool) (next, from string, err error) {
	best := ""
	cell := c.shard.Tablets[c.shard.Record.GetPrimary()].Record.GetCell()
	for _, alias := range c.shard.aliases() {
		if c.isCandidate(alias) && (best == "" || c.prefer(alias, best, requested, cell)) {
			best = alias
		}
	}
	if best == "" {
		var reasons []error
		for _, alias := range c.shard.aliases() {
			if why := c.excluded[alias]; why != "" {
				reasons = append(reasons, fmt.Errorf("%s: %s", alias, why))
			}
		}
		return "", "", noCandidate(c.shard, reasons)
	}
	// prefer gives ties to the requested tablet, so if it lost, it is excluded or lacks
	// transactions.
	overridesBest := requested != "" && requested != best
	// With force, the operator's choice stands, and the checks note what may be lost.
	if overridesBest && force && c.isCandidate(requested) {
		if err := c.checkEvidence(requested, force); err != nil {
			return "", "", err
		}
		return requested, "", c.checkComplete(requested, force)
	}
	if overridesBest {
		if why := c.excluded[requested]; why != "" {
			return "", "", errcode.Refused(
				"%s cannot become primary: %s", requested, why)
		}
		return "", "", errcode.Refused(
			"%s lacks transactions that %s has received; promote %s instead", requested, best, best)
	}
	mostAdvanced := best
	if from = c.catchUpSource(best, force); from != "" {
		mostAdvanced = from
		c.notes = append(c.notes,
			fmt.Sprintf("%s lacks transactions that %s has received and will fetch them before promotion", best, from))
	}
	// The new primary starts its term at the position of mostAdvanced, so that is what must contain
	// the acknowledged transactions.
	if err := c.checkEvidence(mostAdvanced, force); err != nil {
		return "", "", err
	}
	if required := c.required[best]; c.emptied(best) && required.Known() && covers(c.all[mostAdvanced],
		required) != fact.True {
		// Its agent would keep it fenced.
		if err := c.refuseUnlessForced("where "+best+" can fetch its missing transactions, up to "+required.String(),
			force); err != nil {
			return "", "", err
		}
	}
	return best, from, c.checkComplete(mostAdvanced, force)
}

// isCandidate reports whether a replica has reported its position and is not excluded.
func (c *selection) isCandidate(alias string) bool {
	return c.all[alias].Known() && c.excluded[alias] == ""
}

// catchUpSource returns the most advanced non-promotable replica that is ahead of best and that
// best can replicate from, or "" if there is none.
func (c *selection) catchUpSource(best string, force bool) string {
	furthest, from := c.all[best], ""
	for _, alias := range c.responders() {
		p := c.all[alias]
		certain, possible := c.errantGTIDs(alias)
		if alias == best || gtid.Compare(p, furthest) != gtid.Ahead {
			continue
		}
		// The new primary would fetch the errant transactions too, and pass them to the whole
		// shard.
		errant := certain != "" || c.shard.maskedErrant(alias, c.responders()) != ""
		mayBeErrant := possible != "" && !force
		// The binlog of an unfit replica lacks what that replica skipped.
		if errant || mayBeErrant || c.unfit(alias).known() {
			continue
		}
		// Force does not help here: if best cannot replicate from the source, the catch-up fails.
		if can, _ := c.shard.versionsCompatible(alias, []string{best}); can == fact.True {
			furthest, from = p, alias
		}
	}
	return from
}

// hasErrant reports whether a replica is certain to have errant transactions.
func (c *selection) hasErrant(alias string) bool {
	certain, _ := c.errantGTIDs(alias)
	return certain != ""
}

// prefer reports whether a is a better candidate than b. The more advanced position wins. Ties go,
// in order, to the requested tablet, one that has not lost its data, the readier one, the
// better promotion rule, the old primary's cell, and the smaller apply backlog.
func (c *selection) prefer(a, b, requested, cell string) bool {
	switch gtid.Compare(c.all[a], c.all[b]) {
	case gtid.Ahead:
		return true
	case gtid.Equal:
		if requested == a || requested == b {
			return requested == a
		}
		if x, y := c.emptied(a), c.emptied(b); x != y {
			return y
		}
		order := c.shard.compareReadiness(c.shard.Tablets[a], c.shard.Tablets[b], c.applied[a], c.applied[b])
		if order != 0 {
			return order < 0
		}
		if x, y := c.shard.Tablets[a].promotionRank(), c.shard.Tablets[b].promotionRank(); x != y {
			return x < y
		}
		if inA, inB := c.shard.Tablets[a].Record.GetCell() == cell,
			c.shard.Tablets[b].Record.GetCell() == cell; inA != inB {
			return inA
		}
		return gtid.Compare(c.applied[a], c.applied[b]) == gtid.Ahead
	}
	// a is behind, or the positions cannot be ordered. In the latter case checkComplete refuses the
	// winner.
	return false
}

// withoutErrant returns a replica's position without its errant transactions, which the new primary
// does not need.
func (c *selection) withoutErrant(alias string) gtid.Position {
	combined := c.all[alias]
	own, _ := c.errantGTIDs(alias)
	if own == "" {
		return combined
	}
	if combined.Flavor() == gtid.MariaDB {
		// A MariaDB position holds only the last transaction of a domain, which here is errant. The
		// received position contains only replicated transactions.
		return c.received[alias]
	}
	errant, err := gtid.Parse(gtid.MySQL, own)
	// The whole position is the safe fallback, because it only demands more of the new primary.
	if err != nil {
		return combined
	}
	rest, err := minus(combined, errant)
	if err != nil {
		return combined
	}
	return rest
}

// acknowledges reports whether a client's commit may have succeeded because of this replica's ACK.
func (c *selection) acknowledges(alias string) bool {
	s, primary := c.shard, c.shard.Record.GetPrimary()
	return durability.SemiSync(s.Keyspace, s.records(), primary) &&
		slices.Contains(durability.Ackers(s.Keyspace, s.records(), primary), alias)
}

// checkComplete verifies that best has every transaction that the other replicas have received.
// This includes replicas with errant transactions, because they may still have acknowledged valid
// ones.
func (c *selection) checkComplete(best string, force bool) error {
	for _, alias := range c.shard.aliases() {
		if _, ok := c.all[alias]; !ok || alias == best || c.leftBehind(alias, best) {
			continue
		}
		p := c.withoutErrant(alias)
		// No client was told of a commit because of a replica that sends no ACKs.
		dispensable := c.hasErrant(alias) && !c.acknowledges(alias)
		if covers(c.all[best], p) == fact.True || dispensable {
			continue
		}
		if c.unfit(alias).known() {
			if err := c.checkUnfitAhead(best, alias, force); err != nil {
				return err
			}
			continue
		}
		if err := c.refuseUnlessForced(fmt.Sprintf("whether %s has all transactions that %s has received: %s versus %s",
			best, alias, c.all[best], p), force); err != nil {
			return err
		}
	}
	return nil
}

// leftBehind reports whether a tablet has no source and never joined the current term, which best
// has. Whatever only that tablet has is errant, such as the last commits of a former primary.
func (c *selection) leftBehind(alias, best string) bool {
	s, t := c.shard, c.shard.Tablets[alias]
	r := t.Status.GetReplication()
	// The status may predate the revocation. It is still valid if the position has not moved since.
	return r != nil && gtid.Compare(t.Executed(), c.all[alias]) == gtid.Equal &&
		fact.And(truth(r.Configured).Not(), s.reachedCurrentTerm(t).Not(),
			s.reachedCurrentTerm(s.Tablets[best])).IsTrue()
}

// covers reports whether a is equal to or ahead of b. For MariaDB, a later GTID in the same domain
// counts as ahead.
func covers(a, b gtid.Position) fact.Truth {
	switch gtid.Compare(a, b) {
	case gtid.Equal, gtid.Ahead:
		return fact.True
	case gtid.Unknown:
		return fact.Unknown
	}
	return fact.False
}
