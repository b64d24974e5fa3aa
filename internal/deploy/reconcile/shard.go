package reconcile

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// electionTimeout is the longest that the API accepts, because the shard has no clients yet.
const electionTimeout = 10 * time.Minute

// shard is a pass's view of one shard.
type shard struct {
	*pass
	keyspace   *keyspace
	name, path string
	seen       *Shard
	// former holds the retired and unregistered members, and members all others.
	members, former []*member
}

// obstacle returns why the reconciler must start nothing on the shard, or "".
func (s *Shard) obstacle() string {
	switch {
	case s.Maintenance != "":
		return "maintenance window " + s.Maintenance + " is open"
	case s.Recovery != "":
		return "workflow " + s.Recovery + " is running"
	}
	return ""
}

func (s *shard) serves() bool { return s.seen.Record.GetServing() }

func (s *shard) isTarget() bool {
	r := s.keyspace.state.GetReshard()
	return slices.Contains(r.GetTargets(), s.name) && !r.GetAbandoned()
}

func (s *shard) willServe() bool {
	return s.isTarget() || s.serves() && !slices.Contains(s.keyspace.state.GetReshard().GetSources(), s.name)
}

// isEnforced reports whether the shard is to get the spec's tablets now.
func (s *shard) isEnforced() bool {
	isDeclared := s.keyspace.want != nil && (s.serves() || s.isTarget())
	return isDeclared && s.keyspace.has(taskTablets)
}

// primary returns the primary, which has no Record if there is none.
func (s *shard) primary() *Tablet {
	return cmp.Or(s.seen.Tablets[s.seen.Record.GetPrimary()], &Tablet{})
}

// member returns the current or former member with an alias, or nil.
func (s *shard) member(alias string) *member {
	for _, m := range slices.Concat(s.members, s.former) {
		if m.name() == alias {
			return m
		}
	}
	return nil
}

// unmanaged returns the tablets that no provider runs.
func (s *shard) unmanaged() []*Tablet {
	var out []*Tablet
	for _, alias := range sortedKeys(s.seen.Tablets) {
		if s.member(alias) == nil {
			out = append(out, s.seen.Tablets[alias])
		}
	}
	return out
}

func (s *shard) retireAll() {
	s.former = append(s.former, s.members...)
	s.members = nil
	for _, m := range s.former {
		if m.GetPhase() != retired {
			s.retire(m)
		}
	}
}

func typeName(t topov1.TabletType) string {
	return strings.ToLower(strings.TrimPrefix(t.String(), "TABLET_TYPE_"))
}

// trackDeath records since when a member is dead. Any doubt restarts the period.
func (s *shard) trackDeath(m *member) {
	isDead := m.tablet.Unreachable || m.tablet.Failing
	if m.GetPhase() != serving {
		// Its new settings are the likely cause, and a replacement would get the same. The
		// successor in a rebalance needs no replacement, because the old tablet can stay.
		isSuccessor := m.GetPhase() == joining && m.name() == s.Record.GetRebalance().GetSuccessor()
		hasLostHost := m.tablet.Unreachable && m.offer == nil
		isDead = hasLostHost || isSuccessor && m.tablet.Failing
	}
	switch {
	case !isDead || m.isPrimary || s.seen.Maintenance != "":
		m.DeadSince = nil
	case m.DeadSince == nil:
		m.DeadSince = timestamppb.New(s.now)
	}
}

// isDead reports whether m has been down for replace_after.
func (s *shard) isDead(m *member) bool {
	return s.elapsed(m.GetDeadSince(), s.spec.ReplaceAfter.Or(spec.DefaultReplaceAfter))
}

// hasWrongCell reports whether m must leave because the spec lacks its cell.
func (s *shard) hasWrongCell(m *member) bool {
	return s.isEnforced() && len(s.spec.Cells) > 0 && !slices.Contains(s.spec.Cells, m.cell())
}

// whyReplace returns why a member must be replaced, or "".
func (s *shard) whyReplace(m *member) string {
	switch {
	case m.isEvacuated():
		return "its host is leaving"
	case s.isDead(m):
		return "it is dead"
	case isNewer(m.settings().GetServer(), s.settingsFor(m).GetServer()):
		return "its server cannot be downgraded"
	case s.hasWrongCell(m):
		return "the spec lacks its cell"
	case m.GetReplaced():
		return "it has a successor"
	}
	return ""
}

// census counts a shard's tablets of one type. The primary counts as a replica.
type census struct {
	// kept are the members that stay, and unreplaced those that must go and have no successor yet.
	kept, unreplaced []*member
	// have includes the tablets without a provider, and byCell divides it.
	have, want, declared int
	byCell               map[string]int
}

func (s *shard) census(typ topov1.TabletType) census {
	c := census{byCell: map[string]int{}}
	for _, m := range s.members {
		switch {
		case m.GetType() != typ, m.GetTemporary(), m.GetReplaced(), m.GetPhase() == leaving, m.GetPhase() == retired:
		case s.whyReplace(m) != "":
			c.unreplaced = append(c.unreplaced, m)
		default:
			c.kept = append(c.kept, m)
			c.byCell[m.cell()]++
			c.have++
		}
	}
	for _, t := range s.unmanaged() {
		if servingType(t.Record) == typ {
			c.byCell[t.Record.GetCell()]++
			c.have++
		}
	}
	c.want = c.have + len(c.unreplaced)
	c.declared = c.want
	if k := s.keyspace.want; k != nil && typ == replica {
		c.declared = 1 + k.ReplicaCount()
	} else if k != nil && typ == rdonly {
		c.declared = k.Rdonly
	}
	if s.isEnforced() {
		c.want = c.declared
	}
	return c
}

// addTablets adds the missing tablets and the successors of those that must go. It reports whether
// all have a place.
func (s *shard) addTablets() (allPlaced bool) {
	for _, t := range s.unmanaged() {
		s.note(drift, t.Record.GetAlias(), "no provider runs it, so the reconciler cannot restart or remove it")
	}
	for _, typ := range []topov1.TabletType{replica, rdonly} {
		c := s.census(typ)
		if c.want != c.declared && s.serves() {
			s.note(drift, s.path, "it has %s, and the spec has %d",
				prose.Count(c.want, typeName(typ)+" tablet"), c.declared)
		}
		for c.have < c.want {
			if obstacle := s.addMissing(typ, c); obstacle != "" {
				s.note(waiting, s.path, "cannot add a tablet of type %s: %s", typeName(typ), obstacle)
				return false
			}
			c = s.census(typ)
		}
	}

	// After a cell has been added, a replica moves there from the fullest one.
	c := s.census(replica)
	isComplete := c.have == c.want && s.growthObstacle() == ""
	if !s.isEnforced() || len(s.spec.Cells) == 0 || !isComplete {
		return true
	}
	if s.lacksPrimaryCell(c) && len(c.kept) > 0 {
		return s.moveToPrimaryCell(c)
	}
	emptiest := s.emptiestFirst(c.byCell)[0]
	for _, m := range slices.Backward(c.kept) {
		if m.isPrimary || c.byCell[m.cell()]-c.byCell[emptiest] < 2 {
			continue
		}
		successor, obstacle := s.addTablet(replica, []string{emptiest}, ", to replace "+m.name()+" in another cell")
		if successor == nil {
			s.note(waiting, s.path, "cannot move a replica to %s: %s", emptiest, obstacle)
			return false
		}
		m.Replaced = new(true)
		break
	}
	return true
}

// growthObstacle returns why the shard can take no new tablet now, or "".
func (s *shard) growthObstacle() string {
	hasPrimary := s.seen.Record.GetTerm() > 0
	switch {
	case hasPrimary && !s.primary().Responding:
		return "the shard has no working primary"
	case !hasPrimary && s.isCalling(s.path):
		// The election may end before the tablet starts. It would then be in service without data,
		// and perhaps with another series than the primary's, which rules out a clone.
		return "the shard is being initialized"
	}
	return s.seen.obstacle()
}

func (s *shard) addMissing(typ topov1.TabletType, c census) (obstacle string) {
	if obstacle := s.growthObstacle(); obstacle != "" {
		return obstacle
	}
	if typ == rdonly {
		for cell, n := range s.census(replica).byCell {
			c.byCell[cell] += n
		}
	}
	cells := s.emptiestFirst(c.byCell)
	needsPrimaryCell := typ == replica && s.lacksPrimaryCell(c)
	if needsPrimaryCell {
		cells = s.primaryCellsFirst(cells)
	}
	if len(c.unreplaced) > 0 {
		// Any cell will do, because the old tablet's may be lost as a whole.
		old := c.unreplaced[0]
		successor, obstacle := s.addTablet(typ, cells, ", to replace "+old.name()+" because "+s.whyReplace(old))
		if successor != nil {
			old.Replaced = new(true)
		}
		return obstacle
	}
	if needsPrimaryCell {
		cells = s.spec.PrimaryCells
	} else if len(s.spec.Cells) > 0 {
		cells = filter(cells, func(cell string) bool { return c.byCell[cell] == c.byCell[cells[0]] })
	}
	_, obstacle = s.addTablet(typ, cells, "")
	return obstacle
}

// addTablet adds a member in the first of the cells that has room, or returns the obstacle.
func (s *shard) addTablet(typ topov1.TabletType, cells []string, purpose string) (*member, string) {
	staying := filter(s.members, func(m *member) bool { return s.whyReplace(m) == "" })
	at, obstacle := s.findSite(specv1.Role_ROLE_TABLET, cells, staying, s.initialSettings)
	if at == nil {
		return nil, obstacle
	}
	return s.addTabletAt(at, typ, purpose), ""
}

func (s *shard) addTabletAt(at *site, typ topov1.TabletType, purpose string) *member {
	// An empty replica must get no reads, be no candidate and count for no ACKs.
	initialType := typ
	if s.seen.Record.GetTerm() > 0 {
		initialType = spare
	}
	m := s.addMember(at.provider, &specv1.Instance{
		Name: new(s.newAlias(at.cell, s.members)), Role: specv1.Role_ROLE_TABLET.Enum(), Cell: &at.cell,
		Keyspace: &s.keyspace.name, Shard: &s.name, InitialType: &initialType, Settings: at.settings,
	})
	m.Type = &typ
	s.members = append(s.members, m)
	s.tabletsOn[m.GetProvider()]++
	s.event(s.path, "add %s %s on %s%s", typeName(typ), m.name(), m.GetProvider(), purpose)
	return m
}

// initialSettings returns the settings of a new tablet. A clone needs its donor's series, so during
// a server upgrade the tablet starts like the primary, and is upgraded afterward.
func (s *shard) initialSettings(offer *specv1.Report) *specv1.Settings {
	model := s.similarSettings(specv1.Role_ROLE_TABLET)
	if primary := s.member(s.seen.Record.GetPrimary()); primary != nil {
		model = primary.settings()
	}
	want := s.wantedSettings(specv1.Role_ROLE_TABLET, offer, model)
	if k := s.keyspace; k.seen.Restore != nil && k.want.Restore.ServerVersion != "" {
		want.Server.Series = &k.want.Restore.ServerVersion
	}
	if server := s.primary().Server; server != nil && server.GetSeries() != want.GetServer().GetSeries() {
		want.Server = server
		if model.GetRevision() != "" {
			want.Revision = model.Revision
			want.Release = nil
		}
	}
	return want
}

// settingsFor returns the settings that a member should end up with.
func (s *shard) settingsFor(m *member) *specv1.Settings {
	want := s.wantedSettings(specv1.Role_ROLE_TABLET, m.offer, m.settings())
	// A failover can promote an upgraded replica just as the upgrade is reverted.
	if server := s.primary().Server; isNewer(server, want.GetServer()) {
		want.Server = server
	}
	return want
}

// elect gives a new shard its first primary.
func (s *shard) elect() {
	if tablets := s.unmanaged(); len(tablets) > 0 {
		// It may be an adopted server with data, whose place an empty one must not take.
		s.note(waiting, s.path, "%s was started by hand, so choose the first primary with `pelorus shard init`",
			tablets[0].Record.GetAlias())
		return
	}
	// The shard has no data yet, so a tablet can go without any precaution.
	if m := s.nextRemoval(); m != nil && !s.isCalling(s.path) && s.seen.obstacle() == "" {
		s.retire(m)
		return
	}
	candidates := s.census(replica).kept
	s.sortCandidates(candidates)
	primary := candidates[0]
	// The next shard's choice takes this one into account.
	s.primariesOn[primary.GetProvider()]++
	s.keyspace.primariesIn[primary.cell()]++
	isStarting := slices.ContainsFunc(s.members, func(m *member) bool {
		return !m.tablet.Responding || !m.isFulfilled()
	})
	isStopping := slices.ContainsFunc(s.former, func(m *member) bool { return m.tablet.Record != nil })
	if isStarting || isStopping {
		s.note(working, s.path, "its first primary is elected when its tablets have started")
		return
	}
	s.call(s.path, &controlv1.InitShardRequest{
		Keyspace: &s.keyspace.name, Name: &s.name, Primary: primary.Instance.Name,
		Timeout: durationpb.New(electionTimeout),
	}, "elect %s as the first primary", primary.name())
}

// candidates returns the replicas that can take over, best first. They run the given server.
func (s *shard) candidates(server *specv1.Server) []*member {
	out := filter(s.members, func(m *member) bool {
		return m.GetPhase() == serving &&
			!m.isPrimary &&
			!m.isDrained() &&
			m.tablet.Healthy &&
			servingType(m.tablet.Record) == replica &&
			m.tablet.Record.GetPromotion() != topov1.Promotion_PROMOTION_MUST_NOT &&
			m.tablet.Server.GetSeries() == server.GetSeries() &&
			s.whyReplace(m) == ""
	})
	s.sortCandidates(out)
	return out
}

func (s *shard) sortCandidates(list []*member) {
	home := s.primary().Record.GetCell()
	slices.SortStableFunc(list, func(a, b *member) int {
		byCell := trueFirst(a.cell() == home, b.cell() == home)
		if s.spec.SpreadPrimaries {
			byCell = s.keyspace.primariesIn[a.cell()] - s.keyspace.primariesIn[b.cell()]
		}
		return cmp.Or(
			trueFirst(s.keyspace.isPrimaryCell(a.cell()), s.keyspace.isPrimaryCell(b.cell())),
			trueFirst(!a.GetTemporary(), !b.GetTemporary()),
			cmp.Compare(a.promotion(), b.promotion()),
			byCell,
			s.primariesOn[a.GetProvider()]-s.primariesOn[b.GetProvider()],
		)
	})
}

func (s *shard) handOver(to *member, reason string) {
	if s.spec.SpreadPrimaries {
		addTask(s.keyspace.state, taskPrimaries)
	}
	s.reparent(to, reason)
}

func (s *shard) reparent(to *member, reason string) {
	s.primariesOn[to.GetProvider()]++
	req := &controlv1.ReparentPlannedRequest{
		Keyspace: &s.keyspace.name, Name: &s.name, NewPrimary: to.Instance.Name,
		OldPrimary: new(s.seen.Record.GetPrimary()), // a failover may come first
	}
	s.call(s.path, req, "reparent from %s to %s, %s", s.seen.Record.GetPrimary(), to.name(), reason)
}
