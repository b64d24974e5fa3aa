package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// Received is what a replica said after its receiver was stopped. Texts that were not reported are nil.
type Received struct {
	Received *string
	Applied  *string
	// Owed is the position up to which a restarted replica had received, and has lost what it had not applied; nil if that is not known.
	Owed *string
	// Incomplete says that Received is nil because something may be lost. With MariaDB that goes without saying.
	Incomplete bool
	// Err is why the receiver could not be stopped; then nothing else is known.
	Err string
}

// Evidence is what an emergency reparent has gathered before it decides.
type Evidence struct {
	// Stopped has an entry for each tablet that was asked to stop its receiver.
	Stopped map[string]Received
	// Demoted is the final position of the old primary if it could be fenced; nil if it could not.
	Demoted *string
}

// Heard says whether a replica has stopped its receiver and said so.
func (ev Evidence) Heard(alias string) bool {
	r, answered := ev.Stopped[alias]
	return answered && r.Err == ""
}

// Emergency decides who replaces a primary that is lost. No acknowledged transaction may be lost: under semi-sync each
// replica that acknowledges must have said what it received with its receiver stopped, unless the old primary itself said
// where it ended. With force a missing answer is noted and the best of those known is taken.
func Emergency(s Shard, ev Evidence, asked string, force bool) (Plan, error) {
	if s.Record.GetTerm() == 0 || s.Record.GetPrimary() == "" {
		return Plan{}, errcode.New(errcode.RefusedByState, fmt.Sprintf("shard %s has no primary yet; initialise it first", s.Path()))
	}
	if asked != "" {
		if err := s.checkAsked(asked); err != nil {
			return Plan{}, err
		}
		if asked == s.Record.GetPrimary() {
			return Plan{}, errcode.New(errcode.RefusedByState, fmt.Sprintf("%s is the primary that is to be replaced", asked))
		}
	}
	c := newContest(s, ev)
	c.dropErrant(force)
	c.dropTooNew(force)
	next, from, err := c.choose(asked, force)
	if err != nil {
		return Plan{}, err
	}
	if !c.demoted.Known() && !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		c.notes = append(c.notes, fmt.Sprintf("%s could not be fenced and its commits need no acknowledgement: what only it has is lost", s.Record.GetPrimary()))
	}
	p := s.plan(next, c.notes)
	p.CatchUp, p.Inherits = from, c.all[cmp.Or(from, next)]
	return p, nil
}

// contest is the comparison of those who may reign.
type contest struct {
	shard   Shard
	demoted gtid.Position
	// all holds the whole position (received and applied) of every replica that answered, promotable or not, received that of its receiver, applied
	// that of its applier.
	all, received, applied map[string]gtid.Position
	// mute says of a replica why it may have had more: it counts as one that is silent, but it may reign.
	mute map[string]string
	// owed is up to where one of those had received, if that is known.
	owed map[string]gtid.Position
	// out says why a replica is no candidate.
	out   map[string]string
	notes []string
}

func newContest(s Shard, ev Evidence) *contest {
	c := &contest{
		shard: s, all: make(map[string]gtid.Position), received: make(map[string]gtid.Position), applied: make(map[string]gtid.Position),
		owed: make(map[string]gtid.Position), mute: make(map[string]string), out: make(map[string]string),
	}
	if primary, ok := s.Tablets[s.Record.GetPrimary()]; ok && ev.Demoted != nil {
		c.demoted = primary.position(ev.Demoted)
	}
	for _, alias := range s.aliases() {
		if alias == s.Record.GetPrimary() {
			continue
		}
		t, r := s.Tablets[alias], ev.Stopped[alias]
		whole := t.Whole(r)
		if applied := t.position(r.Applied); r.Err == "" && !whole.Known() && r.Received == nil && (r.Incomplete || applied.Family() == gtid.MariaDB) {
			whole, c.mute[alias], c.owed[alias] = applied, "it was restarted or has a new data directory, and has lost what it had received", t.position(r.Owed)
		}
		switch {
		case r.Err != "":
			c.out[alias] = r.Err
		case !whole.Known():
			c.out[alias] = "it did not say what it has received and applied"
		default:
			c.all[alias], c.received[alias], c.applied[alias] = whole, t.position(r.Received), t.position(r.Applied)
			if !Promotable(t.Record) {
				c.out[alias] = "its type is " + TypeName(t.Record.GetType()) + ", its promotion rule " + ruleName(t.Record.GetPromotion())
			}
		}
	}
	return c
}

// ruleName is a promotion rule as people write it.
func ruleName(p topov1.Promotion) string {
	if p == topov1.Promotion_PROMOTION_UNSPECIFIED {
		p = topov1.Promotion_PROMOTION_NEUTRAL
	}
	return strings.ToLower(strings.TrimPrefix(p.String(), "PROMOTION_"))
}

// Whole is what a replica has received and applied. MariaDB says nothing of what it has received after a restart: then it
// has what it has applied, because it throws the rest away.
func (t Tablet) Whole(r Received) gtid.Position {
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

// silent lists the replicas that acknowledge and did not answer, or have lost something that best may lack, if there are enough of them for an
// acknowledged transaction to hide there: a commit has durability.Acks acknowledgements, so it is on one of any group that leaves out fewer.
func (c *contest) silent(best string) []string {
	s := c.shard
	if !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		return nil
	}
	var silent []string
	for _, alias := range durability.Ackers(s.Keyspace, s.records(), s.Record.GetPrimary()) {
		if _, ok := c.all[alias]; !ok || c.mute[alias] != "" && covers(c.all[best], c.owed[alias]) != fact.True {
			silent = append(silent, alias+" ("+cmp.Or(c.mute[alias], c.out[alias])+")")
		}
	}
	if len(silent) < durability.Acks {
		return nil
	}
	return silent
}

// checkEvidence makes sure that no acknowledged transaction can hide on a replica that did not answer: all did, or the
// winner has everything that the old primary had.
func (c *contest) checkEvidence(best string, force bool) error {
	if err := c.checkInherited(best, force); err != nil {
		return err
	}
	// A primary that has nothing vouches for nobody who has lost something: it may have lost its data too.
	if c.demoted.Known() && covers(c.all[best], c.demoted) == fact.True && (c.mute[best] == "" || !c.demoted.Empty()) {
		return nil
	}
	// Whatever the durability: not only the last commits would be lost.
	if c.mute[best] != "" && (c.all[best].Empty() || c.emptied(best)) {
		if err := c.missing("whether the shard's data may be given up: "+best+" has lost them, and has not fetched all again", force); err != nil {
			return err
		}
	}
	silent := c.silent(best)
	if len(silent) == 0 {
		return nil
	}
	return c.missing("whether one of these alone has acknowledged transactions: "+strings.Join(silent, ", "), force)
}

// emptied says that a replica is known to have lost its data directory, and not to have all again.
func (c *contest) emptied(alias string) bool {
	return c.shard.Tablets[alias].Status.GetReplication().GetEmptied()
}

// missing refuses for want of evidence, or with force notes it.
func (c *contest) missing(what string, force bool) error {
	if !force {
		return errcode.New(errcode.EvidenceMissing, what)
	}
	c.notes = append(c.notes, "forced although it is not known "+what)
	return nil
}

// answered are the replicas whose positions are known, in order.
func (c *contest) answered() []string {
	return slices.DeleteFunc(c.shard.aliases(), func(alias string) bool { _, ok := c.all[alias]; return !ok })
}

// dropErrant removes candidates with transactions of their own making that nobody else has, or of which nobody can tell; with force the latter
// are only noted.
func (c *contest) dropErrant(force bool) {
	for _, alias := range c.answered() {
		if c.out[alias] != "" {
			continue
		}
		extra, possible := c.own(alias)
		extra = cmp.Or(extra, c.shard.overtaken(alias, c.answered()))
		switch {
		case extra != "":
			c.out[alias] = "it has transactions of its own: " + extra
		case possible != "" && !force:
			c.out[alias] = "it is not known whether these transactions are its own: " + possible
		case possible != "":
			c.notes = append(c.notes, "forced although it is not known whether "+alias+" has transactions of its own: "+possible)
			continue
		default:
			continue
		}
		c.notes = append(c.notes, alias+" was passed over: "+c.out[alias])
	}
}

// dropTooNew removes candidates from which another replica that answered could not replicate, or of which nobody can tell; with force the
// latter are only noted. Whoever did not answer is not asked: one broken replica holds up nobody.
func (c *contest) dropTooNew(force bool) {
	others := c.answered()
	for _, alias := range others {
		if c.out[alias] != "" {
			continue
		}
		ok, why := c.shard.follows(alias, others)
		switch {
		case ok == fact.False, ok == fact.Unknown && !force:
			c.out[alias] = why
			c.notes = append(c.notes, alias+" was passed over: "+why)
		case ok == fact.Unknown:
			c.notes = append(c.notes, "forced although "+why)
		}
	}
}

// own returns the transactions that were begun on a replica's server itself and are on no other that answered: those of which that is certain,
// and those of which it may be so. Those of a former reign are on whoever has the first transaction of the present one: a replica that has not got as
// far is no witness.
func (c *contest) own(alias string) (certain, possible string) {
	mine := c.all[alias]
	known, maybe := c.witnesses(alias)
	rest, err := without(mine, known...)
	if err != nil {
		return "", ""
	}
	if len(known) > 0 {
		least, err := without(rest, maybe...)
		if err != nil {
			return "", c.begun(alias, rest, true)
		}
		return c.begun(alias, least, false), c.begun(alias, rest, true)
	}
	for _, p := range maybe {
		if rest, err := without(mine, p); err == nil && possible == "" {
			possible = c.begun(alias, rest, true)
		}
	}
	return "", possible
}

// witnesses are the positions of the other servers that have the first transaction of the present reign, and of those that do not say.
func (c *contest) witnesses(alias string) (known, maybe []gtid.Position) {
	add := func(t Tablet, p gtid.Position) {
		switch c.shard.begun(t) {
		case fact.True:
			known = append(known, p)
		case fact.Unknown:
			maybe = append(maybe, p)
		}
	}
	for _, other := range c.answered() {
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

// begun are those of some transactions that were begun on a replica's server itself. If it does not say who it is, all may be.
func (c *contest) begun(alias string, rest gtid.Position, orMayBe bool) string {
	server := c.shard.Tablets[alias].Status.GetServer()
	if set, ok := rest.Set(); ok {
		if uuid := server.GetServerUuid(); uuid != "" {
			return ownOfSet(set, uuid)
		}
	}
	if domains, ok := rest.Domains(); ok && server.GetServerId() != 0 {
		return ownOfDomains(domains, server.GetServerId())
	}
	if orMayBe {
		return rest.String()
	}
	return ""
}

// minus is p without q: of a MariaDB position the domains in which p is further.
func minus(p, q gtid.Position) (gtid.Position, error) {
	if ps, ok := p.Set(); ok {
		qs, ok := q.Set()
		if !ok {
			return gtid.Position{}, gtid.ErrFamily
		}
		return gtid.OfSet(ps.Subtract(qs)), nil
	}
	diff, err := p.Subtract(q)
	if err != nil {
		return gtid.Position{}, err
	}
	var rest gtid.Domains
	for _, run := range diff.Runs() {
		rest = rest.Add(gtid.Triple{Domain: run.Domain, Server: run.Server, Seq: run.Last})
	}
	return gtid.OfDomains(rest), nil
}

func ownOfSet(set gtid.Set, uuid string) string {
	var own []string
	for _, line := range strings.Split(set.String(), ",") {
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

// choose takes the candidate that has everything the others have. If only one that may not reign has that, from is its alias, and
// the candidate has to fetch the rest from there first.
func (c *contest) choose(asked string, force bool) (next, from string, err error) {
	best := ""
	cell := c.shard.Tablets[c.shard.Record.GetPrimary()].Record.GetCell()
	for _, alias := range c.shard.aliases() {
		if c.all[alias].Known() && c.out[alias] == "" && (best == "" || c.wins(alias, best, asked, cell)) {
			best = alias
		}
	}
	if best == "" {
		var reasons []error
		for _, alias := range c.shard.aliases() {
			if why := c.out[alias]; why != "" {
				reasons = append(reasons, fmt.Errorf("%s: %s", alias, why))
			}
		}
		return "", "", noCandidate(c.shard, reasons)
	}
	if asked != "" && asked != best && force && c.all[asked].Known() && c.out[asked] == "" {
		if err := c.checkEvidence(asked, force); err != nil {
			return "", "", err
		}
		return asked, "", c.checkComplete(asked, force)
	}
	if asked != "" && asked != best {
		if why := c.out[asked]; why != "" {
			return "", "", errcode.New(errcode.RefusedByState, fmt.Sprintf("%s cannot become primary: %s", asked, why))
		}
		return "", "", errcode.New(errcode.RefusedByState, fmt.Sprintf("%s lacks transactions that %s has received; take %s", asked, best, best))
	}
	whole := best
	if from = c.ahead(best, force); from != "" {
		whole = from
		c.notes = append(c.notes, fmt.Sprintf("%s lacks transactions that %s has received, and gets them from there before it reigns", best, from))
	}
	if err := c.checkEvidence(whole, force); err != nil {
		return "", "", err
	}
	if owed := c.owed[best]; c.emptied(best) && owed.Known() && covers(c.all[whole], owed) != fact.True { // its agent would not open it
		if err := c.missing("where "+best+" can fetch the rest of what it has lost, up to "+owed.String(), force); err != nil {
			return "", "", err
		}
	}
	return best, from, c.checkComplete(whole, force)
}

// ahead names a replica that has more than the best candidate, may not reign, and can be replicated from; empty if there is none.
// Of several it is the one that has most.
func (c *contest) ahead(best string, force bool) string {
	most, from := c.all[best], ""
	for _, alias := range c.answered() {
		p := c.all[alias]
		certain, possible := c.own(alias)
		if alias == best || certain != "" || possible != "" && !force || gtid.Compare(p, most) != gtid.Ahead || c.shard.overtaken(alias, c.answered()) != "" {
			continue
		}
		if can, _ := c.shard.follows(alias, []string{best}); can == fact.True {
			most, from = p, alias
		}
	}
	return from
}

// errant says whether a replica has transactions of its own making that nobody else has.
func (c *contest) errant(alias string) bool {
	certain, _ := c.own(alias)
	return certain != ""
}

// wins says whether a is the better primary than b: further, or as far and asked for, or one that has not lost its data, or that gets on with applying, or preferred by
// its promotion rule, or in the lost primary's cell, or with less left to apply.
func (c *contest) wins(a, b, asked, cell string) bool {
	switch gtid.Compare(c.all[a], c.all[b]) {
	case gtid.Ahead:
		return true
	case gtid.Equal:
		if asked == a || asked == b {
			return asked == a
		}
		if x, y := c.emptied(a), c.emptied(b); x != y {
			return y
		}
		if x, y := c.shard.Tablets[a].heldUp(), c.shard.Tablets[b].heldUp(); x != y {
			return y
		}
		if x, y := c.shard.Tablets[a].reluctance(), c.shard.Tablets[b].reluctance(); x != y {
			return x < y
		}
		if inA, inB := c.shard.Tablets[a].Record.GetCell() == cell, c.shard.Tablets[b].Record.GetCell() == cell; inA != inB {
			return inA
		}
		return gtid.Compare(c.applied[a], c.applied[b]) == gtid.Ahead
	}
	return false
}

// foreign is what a replica has from others: its own transactions need not be on whoever reigns.
func (c *contest) foreign(alias string) gtid.Position {
	whole := c.all[alias]
	own, _ := c.own(alias)
	if own == "" {
		return whole
	}
	if whole.Family() == gtid.MariaDB {
		// A position has the last transaction of a domain alone, and that is its own. What it has received is another's.
		return c.received[alias]
	}
	extra, err := gtid.Parse(gtid.MySQL, own)
	if err != nil {
		return whole
	}
	rest, err := minus(whole, extra)
	if err != nil {
		return whole
	}
	return rest
}

// acknowledges says whether a client may have been told OK because of a replica.
func (c *contest) acknowledges(alias string) bool {
	s, primary := c.shard, c.shard.Record.GetPrimary()
	return durability.SemiSync(s.Keyspace, s.records(), primary) && slices.Contains(durability.Ackers(s.Keyspace, s.records(), primary), alias)
}

// checkComplete makes sure that the winner has what every other replica has received. One that has transactions of its own may have acknowledged others all the same.
func (c *contest) checkComplete(best string, force bool) error {
	for _, alias := range c.shard.aliases() {
		if _, ok := c.all[alias]; !ok || alias == best {
			continue
		}
		p := c.foreign(alias)
		if covers(c.all[best], p) == fact.True || c.errant(alias) && !c.acknowledges(alias) {
			continue
		}
		if err := c.missing(fmt.Sprintf("whether %s has all that %s has received: %s against %s", best, alias, c.all[best], p), force); err != nil {
			return err
		}
	}
	return nil
}

// covers says whether a has everything of b, by the order of positions: of MariaDB's a later one in the same domain counts.
func covers(a, b gtid.Position) fact.Truth {
	switch gtid.Compare(a, b) {
	case gtid.Equal, gtid.Ahead:
		return fact.True
	case gtid.Unknown:
		return fact.Unknown
	}
	return fact.False
}
