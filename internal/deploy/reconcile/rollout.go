package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// typeDelay is how long gateways and agents get to notice a tablet's new type.
const typeDelay = 2 * time.Second

// advanceMembers continues the steps that members have begun. It takes none out of service.
func (s *shard) advanceMembers() {
	for _, m := range s.members {
		s.trackDeath(m)
		if m.DeadSince != nil && s.whyReplace(m) == "" {
			s.note(scheduled, m.name(), "it is dead, and is replaced at %s",
				formatDeadline(m.GetDeadSince(), s.spec.ReplaceAfter.Or(spec.DefaultReplaceAfter)))
		}
		typ := servingType(m.tablet.Record)
		switch {
		case s.cluster.Calls[m.name()].Running: // its type is about to change
			s.note(working, m.name(), "%s", s.cluster.Calls[m.name()].Description)
		case m.GetPhase() == joining || m.GetPhase() == restarting:
			s.advanceStart(m)
		case m.GetPhase() == draining || m.GetPhase() == leaving:
			s.advanceDrain(m)
		case s.needsCorrection(m):
			m.ReturnType = &typ
			corrected := proto.CloneOf(m.settings())
			corrected.ServerOptions = s.settingsFor(m).GetServerOptions()
			s.restartWith(m, restarting, corrected)
		case typ == m.GetType() || m.isPrimary:
		case s.isEnforced() && m.tablet.Healthy && s.seen.obstacle() == "":
			s.setType(m, m.GetType(), "return it to service")
		default:
			s.note(drift, m.name(), "its type was changed from %s to %s", typeName(m.GetType()), typeName(typ))
		}
	}
}

// needsCorrection reports whether a serving member gets its new options without a rollout. That
// needs a working primary, which a shard lacks if its servers cannot start with their options.
// Restarting a server that is down takes nothing away.
func (s *shard) needsCorrection(m *member) bool {
	isShardDown := m.tablet.Failing && !s.primary().Responding
	hasNewOptions := !slices.Equal(m.settings().GetServerOptions(), s.settingsFor(m).GetServerOptions())
	mayRestart := m.GetPhase() == serving && m.offer != nil && s.seen.Maintenance == ""
	return isShardDown && hasNewOptions && mayRestart
}

func (s *shard) setType(m *member, typ topov1.TabletType, description string) {
	s.call(m.name(), &controlv1.SetTabletTypeRequest{Alias: m.Instance.Name, Type: &typ}, "%s", description)
}

func (m *member) isInService() bool {
	typ := servingType(m.tablet.Record)
	return m.isPrimary || typ == replica || typ == rdonly
}

// restartWith assigns new settings, with which the provider restarts the member at once.
func (p *pass) restartWith(m *member, phase reconcilev1.Phase, want *specv1.Settings) {
	p.event(m.name(), "restart it with %s", strings.Join(spec.Differences(m.settings(), want), " and "))
	m.Instance.Settings = want
	p.enter(m, phase)
}

// repairDelay is how long a restarted tablet gets to become healthy by itself.
const repairDelay = 30 * time.Second

// advanceStart puts a new or restarted tablet into service once it is healthy.
func (s *shard) advanceStart(m *member) {
	typ := m.GetReturnType()
	want := s.settingsFor(m)
	if m.GetPhase() == joining {
		typ = m.GetType()
		want = s.initialSettings(m.offer)
	}
	if m.isFulfilled() {
		s.confirm(m)
	}
	hasPrimary := s.seen.Record.GetTerm() > 0
	isQuiet := s.seen.Recovery == "" && !s.isCalling(s.path)
	isUnused := !m.isInService() || !hasPrimary && isQuiet
	// The spec may have been corrected after the tablet failed to start.
	hasNewSettings := len(spec.Differences(m.settings(), want)) > 0 &&
		!isNewer(m.settings().GetServer(), want.GetServer()) &&
		restartObstacle(m, want) == ""
	// An earlier status would describe the server that has since been stopped.
	hasStarted := m.isFulfilled() && m.tablet.ReportedAt.After(m.GetConfirmedAt().AsTime())
	// The orchestrator leaves a drained tablet alone, but repairs a spare. A former primary needs
	// that if it was drained before its errant transactions had been removed.
	failsToReplicate := m.tablet.Responding && !m.tablet.Healthy
	needsRepair := hasStarted && failsToReplicate && s.elapsed(m.GetConfirmedAt(), repairDelay)
	isDrainedForRestart := m.tablet.Record.GetType() == drained && typ != drained
	// Its provider may never confirm a tablet that must go, and only a serving one can be removed
	// once it is in service.
	isAbandoned := m.GetPhase() == joining && s.whyReplace(m) != ""
	hasFinishedStart := m.isFulfilled() || isAbandoned
	switch {
	case hasNewSettings && isUnused:
		s.restartWith(m, m.GetPhase(), want)
	case hasPrimary && m.isInService() && hasFinishedStart:
		s.enter(m, serving)
	case s.whyReplace(m) != "":
		s.note(working, m.name(), "it is being replaced because %s", s.whyReplace(m))
	case !hasPrimary && m.tablet.Responding: // the shard's note describes the election
	case needsRepair && isDrainedForRestart:
		s.setType(m, spare, "let the orchestrator repair it")
	case !hasStarted || !m.tablet.Healthy:
		s.noteStart(m)
	case m.tablet.Record.GetType() == typ:
		s.enter(m, serving)
	default:
		s.setType(m, typ, "put it into service")
	}
}

// advanceDrain takes a tablet out of service, and then restarts or stops it. The API changes the
// type under the shard's lock and refuses a primary, and no reparent promotes a drained tablet.
// The tablet therefore cannot be the primary when its provider acts.
func (s *shard) advanceDrain(m *member) {
	isLeaving := m.GetPhase() == leaving
	if m.tablet.Record.GetType() == drained && !m.isPrimary {
		s.confirm(m)
	} else if m.tablet.Record != nil {
		m.ConfirmedAt = nil
	}
	want := s.settingsFor(m)
	// A failover can promote the replica that was to send the ACKs in m's place.
	isNeeded := cmp.Or(s.seen.obstacle(), s.unhealthyTablet(m)) != "" || s.isOnlyACKSource(m)
	switch {
	case m.isPrimary:
		s.enter(m, serving)
	case m.tablet.Record == nil:
		s.retire(m)
	case m.ConfirmedAt == nil && m.isInService() && isNeeded:
		s.enter(m, serving)
	case m.ConfirmedAt == nil:
		s.setType(m, drained, "take it out of service")
	case !s.elapsed(m.GetConfirmedAt(), typeDelay):
		s.note(working, m.name(), "take it out of service")
	case isLeaving:
		s.retire(m)
	case !s.isOutdated(m) || cmp.Or(s.seen.Maintenance, restartObstacle(m, want)) != "":
		s.enter(m, restarting) // with its old settings, so it only returns to service
	default:
		if isNewer(want.GetServer(), m.settings().GetServer()) && want.GetBackupUrl() != "" {
			addTask(s.keyspace.state, taskBackup)
		}
		s.restartWith(m, restarting, want)
	}
}

func (s *shard) isOutdated(m *member) bool {
	want := s.settingsFor(m)
	isDowngrade := isNewer(m.settings().GetServer(), want.GetServer())
	return m.GetPhase() != retired && !isDowngrade && len(spec.Differences(m.settings(), want)) > 0
}

func (s *shard) isRollingOut() bool {
	return slices.ContainsFunc(s.members, func(m *member) bool {
		return s.isOutdated(m) || m.GetPhase() == draining || m.GetPhase() == restarting
	})
}

// nextDisruption begins the shard's next reparent, removal or restart if that is safe. It reports
// whether the shard has unfinished work.
func (s *shard) nextDisruption() (hasWork bool) {
	if call := s.cluster.Calls[s.path]; call.Running {
		s.note(working, s.path, "%s", call.Description)
		s.claimRestart()
		return true
	}
	// A machine that is about to stop cannot wait for a maintenance window or a rollout to end.
	primary := s.member(s.seen.Record.GetPrimary())
	if primary != nil && primary.isDrained() && s.seen.Recovery == "" {
		if to := s.candidates(s.primary().Server); len(to) > 0 && s.primary().Responding {
			s.handOver(to[0], "because its host is drained")
			return true
		}
		s.note(waiting, s.path, "the host of its primary is drained, but no healthy replica can take over")
		hasWork = true
	}

	removal := s.nextRemoval()
	isUnneeded := removal != nil && !removal.isInService() && !s.mayBeLastCopy(removal)
	if isUnneeded && s.seen.obstacle() == "" {
		s.enter(removal, leaving)
		return true
	}
	isChanging := func(m *member) bool { return m.GetPhase() != serving || s.isCalling(m.name()) }
	if slices.ContainsFunc(s.members, isChanging) {
		if s.seen.obstacle() != "" && removal != nil {
			s.note(waiting, s.path, "cannot remove %s: %s", removal.name(), s.seen.obstacle())
		}
		if slices.ContainsFunc(s.members, (*member).GetTemporary) {
			s.claimRestart()
		}
		return true
	}

	// The primary is last. Unhealthy tablets are first, because their restart takes nothing away.
	outdated := filter(s.members, s.isOutdated)
	slices.SortStableFunc(outdated, func(a, b *member) int {
		return cmp.Or(trueFirst(!a.isPrimary, !b.isPrimary), trueFirst(!a.tablet.Healthy, !b.tablet.Healthy))
	})
	// In a server upgrade, a primary that is to be removed can hand over only as the last step.
	isUpgrading := len(outdated) > 0 && isNewer(s.settingsFor(outdated[0]).GetServer(), s.primary().Server)
	if removal != nil && !(removal.isPrimary && isUpgrading) {
		obstacle := s.remove(removal)
		if obstacle == "" {
			return true
		}
		s.note(waiting, s.path, "cannot remove %s: %s", removal.name(), obstacle)
		hasWork = true
	}
	if len(outdated) == 0 {
		return hasWork
	}
	if obstacle := s.restart(outdated); obstacle != "" {
		s.note(waiting, s.path, "cannot restart %s: %s", outdated[0].name(), obstacle)
	}
	return true
}

// mayBeLastCopy reports whether m's server runs while the shard's primary may be lost.
func (s *shard) mayBeLastCopy(m *member) bool {
	return s.seen.Record.GetTerm() > 0 && m.tablet.Responding && !s.primary().Responding
}

// claimRestart reports whether the shard may be one of those that restart tablets now.
func (s *shard) claimRestart() bool {
	hasRoom := len(s.restarts) < max(1, s.spec.ParallelRestarts) && !s.rolloutFailed
	if hasRoom && s.isRollingOut() {
		s.restarts[s.path] = true
	}
	return s.restarts[s.path]
}

// nextRemoval returns a member that the shard no longer needs, or nil.
func (s *shard) nextRemoval() *member {
	var surplus []*member
	for _, m := range s.members {
		if m.GetPhase() == leaving || m.GetPhase() == retired || s.isCalling(m.name()) {
			return nil
		}
		mustGo := s.whyReplace(m) != ""
		c := s.census(m.GetType())
		isStarting := slices.ContainsFunc(c.kept, func(other *member) bool { return other.GetPhase() == joining })
		hasSuccessor := c.have >= c.want && (!isStarting || s.seen.Record.GetTerm() == 0)
		needsSuccessor := !m.GetTemporary() && (m.GetType() == replica || m.GetType() == rdonly)
		switch {
		case mustGo && (hasSuccessor || !needsSuccessor):
		case m.isRemoved() && !m.isPrimary:
			// A dead semi-sync replica would block a failover for as long as there is no new host.
			addTask(s.keyspace.state, taskTablets)
		case m.GetTemporary() && !s.isRollingOut():
		case c.have > c.want && slices.Contains(c.kept, m) && !m.isPrimary:
		default:
			continue
		}
		surplus = append(surplus, m)
	}
	if len(surplus) == 0 {
		return nil
	}
	byCell := s.census(replica).byCell
	isInside := func(m *member) bool { return slices.Contains(s.spec.PrimaryCells, m.cell()) }
	slices.Reverse(surplus) // among equals, the newest goes
	return slices.MinFunc(surplus, func(a, b *member) int {
		return cmp.Or(
			trueFirst(!a.isPrimary, !b.isPrimary),
			trueFirst(!a.isInService(), !b.isInService()),
			trueFirst(!a.tablet.Healthy, !b.tablet.Healthy),
			byCell[b.cell()]-byCell[a.cell()],
			trueFirst(!isInside(a), !isInside(b)),
		)
	})
}

// disruptionObstacle returns why m cannot leave service now, or "".
func (s *shard) disruptionObstacle(m *member) string {
	// A backup cannot finish while tablets and control nodes have different storages.
	changesStorage := m.settings().GetBackupUrl() != s.settingsFor(m).GetBackupUrl()
	if id := s.keyspace.seen.RestartBlocker; id != "" && m.tablet.Healthy && !changesStorage {
		return "workflow " + id + " is running"
	}
	return cmp.Or(s.seen.obstacle(), s.unhealthyTablet(m))
}

// unhealthyTablet describes a tablet on which the shard would depend without m, and which is not
// known to be healthy. It returns "" if there is none. m may be nil.
func (s *shard) unhealthyTablet(m *member) string {
	primary := s.primary()
	// A former primary cannot replicate from its upgraded successor until it is upgraded too.
	isReplica := m != nil && !m.isPrimary
	isUseless := isReplica && (m.DeadSince != nil || isNewer(primary.Server, m.tablet.Server))
	switch {
	case !primary.Responding:
		return "the shard has no working primary"
	case isUseless:
		return ""
	}
	for _, alias := range sortedKeys(s.seen.Tablets) {
		t := s.seen.Tablets[alias]
		isExempt := isReplica && alias == m.name()
		if !isExempt && servingType(t.Record) == replica && !t.Healthy {
			return fmt.Sprintf("%s is not healthy: %s", alias, cmp.Or(t.Problem, "its state is unknown"))
		}
	}
	return ""
}

// hasStandIn reports whether another healthy tablet has m's type while primary is the primary.
// With remote, it must be outside the primary's cell.
func (s *shard) hasStandIn(m *member, primary *Tablet, remote bool) bool {
	for alias, t := range s.seen.Tablets {
		isOther := alias != m.name() && alias != primary.Record.GetAlias()
		replicates := t.Healthy && !isNewer(primary.Server, t.Server)
		isSuitable := servingType(t.Record) == servingType(m.tablet.Record) &&
			(!remote || t.Record.GetCell() != primary.Record.GetCell())
		if isOther && replicates && isSuitable {
			return true
		}
	}
	return false
}

// sendsACKs reports whether commits wait for replicas such as m, or would if it were no primary.
func (s *shard) sendsACKs(m *member) bool {
	records := map[string]*topov1.Tablet{}
	for alias, t := range s.seen.Tablets {
		records[alias] = t.Record
	}
	return servingType(m.tablet.Record) == replica &&
		durability.SemiSync(s.keyspace.seen.Record, records, s.seen.Record.GetPrimary())
}

// isOnlyACKSource reports whether commits would wait in vain if the replica m left service.
func (s *shard) isOnlyACKSource(m *member) bool {
	return s.sendsACKs(m) && !s.hasStandIn(m, s.primary(), false)
}

// keepsSemiSync reports whether semi-sync stays on when m leaves service, or arranges that. The
// default policy turns it off as soon as only one replica is in service.
func (s *shard) keepsSemiSync(m *member) bool {
	k := s.keyspace
	isDefault := k.seen.Record.GetDurability() == topov1.Durability_DURABILITY_UNSPECIFIED
	if !isDefault || !s.sendsACKs(m) || s.census(replica).declared <= spec.DefaultReplicas {
		return true
	}
	k.state.PinnedDurability = new(true)
	k.setDurability(topov1.Durability_DURABILITY_SEMI_SYNC,
		"set the durability to semi_sync, so that it stays on while a replica is out of service")
	return false
}

func (s *shard) remove(m *member) (obstacle string) {
	if obstacle := s.disruptionObstacle(m); obstacle != "" {
		return obstacle
	}
	if m.isPrimary {
		to := s.candidates(s.primary().Server)
		if len(to) == 0 {
			return "no healthy replica can take over"
		}
		if moving, successor := s.currentMove(); moving == m && slices.Contains(to, successor) {
			s.reparent(successor, shareReason)
		} else {
			s.handOver(to[0], "in order to remove it")
		}
		return ""
	}
	if s.isOnlyACKSource(m) {
		return "no other replica would acknowledge commits; keep a replica, or set the durability to none"
	}
	if s.keepsSemiSync(m) {
		s.enter(m, leaving)
	}
	return ""
}

// restart begins the restart of the first outdated member, or what must precede it.
func (s *shard) restart(outdated []*member) (obstacle string) {
	m := outdated[0]
	want := s.settingsFor(m)
	if obstacle := cmp.Or(restartObstacle(m, want), s.disruptionObstacle(m)); obstacle != "" {
		// The replicas are unhealthy for a moment after a reparent, and the shard keeps its turn.
		if s.seen.Maintenance == "" && len(outdated) < len(s.members) && restartObstacle(m, want) == "" {
			s.claimRestart()
		}
		return obstacle
	}
	// It cannot replicate until it is upgraded, so it does not wait for other shards.
	isStranded := isNewer(s.primary().Server, m.tablet.Server)
	if !s.claimRestart() && !isStranded {
		s.note(working, s.path, "%s queued for a restart with %s", prose.Count(len(outdated), "tablet"),
			strings.Join(spec.Differences(m.settings(), want), " and "))
		return ""
	}
	isEntering := func(other *member) bool { return other.Since != nil && !s.elapsed(other.Since, typeDelay) }
	if slices.ContainsFunc(s.members, isEntering) {
		s.note(working, s.path, "a tablet is entering service")
		return ""
	}

	primary := s.primary()
	var successor *member
	if m.isPrimary {
		for _, t := range s.unmanaged() {
			if isNewer(want.GetServer(), t.Server) {
				return t.Record.GetAlias() + " could not replicate from an upgraded primary; upgrade it by hand"
			}
		}
		// A retired tablet replicates until its provider stops it, and the API refuses to promote
		// a newer server meanwhile. Its record is also deleted if the provider no longer reports.
		for _, old := range s.former {
			if old.tablet.Record != nil && isNewer(want.GetServer(), old.tablet.Server) {
				return old.name() + " could not replicate from an upgraded primary, and is still being removed"
			}
		}
		candidates := s.candidates(want.GetServer())
		if len(candidates) == 0 {
			return s.addStandIn(m, "no replica can take over")
		}
		successor = candidates[0]
		primary = &successor.tablet
	}
	isCrossCell := s.keyspace.seen.Record.GetDurability() == topov1.Durability_DURABILITY_CROSS_CELL
	sendsRemoteACKs := isCrossCell && s.sendsACKs(m) && m.cell() != primary.Record.GetCell()
	if m.isInService() && !s.hasStandIn(m, primary, sendsRemoteACKs) {
		if s.sendsACKs(m) {
			return s.addStandIn(m, "no other replica would acknowledge commits")
		}
		// Only the reads that name its type depend on it, so a lack of room does not stop the
		// rollout. A temporary tablet that is the last of its type has outlived the declared ones.
		servesReads := !m.GetTemporary() && (m.GetType() == rdonly || s.census(replica).declared > 1)
		if servesReads && m.tablet.Healthy && s.addStandIn(m, "") == "" {
			return ""
		}
	}

	switch {
	case !s.keepsSemiSync(m):
	case successor != nil:
		s.handOver(successor, "in order to restart it")
	default:
		m.ReturnType = servingType(m.tablet.Record).Enum()
		s.enter(m, draining)
	}
	return ""
}

// maxStandIns limits a shard's temporary tablets of one type. It allows a successor for the
// primary, a source of its ACKs, and one more for the cell of a primary after a failover.
const maxStandIns = 3

// addStandIn adds a tablet that does m's work during the rollout, or returns the obstacle.
func (s *shard) addStandIn(m *member, need string) (obstacle string) {
	typ := servingType(m.tablet.Record)
	standIns := filter(s.members, func(other *member) bool { return other.GetTemporary() && other.GetType() == typ })
	if len(standIns) >= maxStandIns {
		return need + ", although temporary tablets were added"
	}
	// A tablet in a cell that the spec has dropped would be removed again at once.
	cells := s.cells()
	if !s.hasWrongCell(m) {
		cells = append([]string{m.cell()}, cells...)
	}
	standIn, obstacle := s.addTablet(typ, cells, ", to stand in during the rollout")
	if standIn == nil {
		return need + ", and a temporary one cannot be added: " + obstacle
	}
	standIn.Temporary = new(true)
	return ""
}
