package reconcile

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// member joins a stored member with what is observed of it.
type member struct {
	*reconcilev1.Member
	// offer is the provider's report, and report its entry for the member. Each is nil if unknown.
	offer  *specv1.Report
	report *specv1.InstanceReport
	mode   specv1.ProviderMode
	// tablet has no Record unless the member is a registered tablet.
	tablet    Tablet
	isPrimary bool
}

func (m *member) name() string               { return m.GetInstance().GetName() }
func (m *member) cell() string               { return m.GetInstance().GetCell() }
func (m *member) settings() *specv1.Settings { return m.GetInstance().GetSettings() }
func (m *member) isTablet() bool             { return m.GetInstance().GetRole() == specv1.Role_ROLE_TABLET }
func (m *member) isRemoved() bool            { return m.mode == specv1.ProviderMode_PROVIDER_MODE_REMOVED }

// isFulfilled reports whether the provider has carried out the member's assignment. After a change
// and its reversal, an older report would match although the provider is making the first change.
func (m *member) isFulfilled() bool {
	return m.hasNewerReport() && spec.Fulfills(m.report.GetInstance(), m.GetInstance())
}

// isStopped reports whether a retired member is known not to run.
func (m *member) isStopped() bool {
	isAbsent := m.hasNewerReport() && m.report == nil
	return m.GetPhase() == retired && (isAbsent || m.isFulfilled())
}

func (m *member) hasNewerReport() bool {
	return m.offer.GetReceivedAt().AsTime().After(m.GetSince().AsTime())
}

func (m *member) isEvacuated() bool {
	return m.mode == specv1.ProviderMode_PROVIDER_MODE_EVACUATED || m.isRemoved()
}

// isDrained reports whether the member should not be a primary.
func (m *member) isDrained() bool { return !isActive(m.mode) || m.report.GetDraining() }

// promotion returns the tablet's promotion rule. A lower value is a better candidate.
func (m *member) promotion() topov1.Promotion {
	return cmp.Or(m.tablet.Record.GetPromotion(), topov1.Promotion_PROMOTION_NEUTRAL)
}

func isActive(mode specv1.ProviderMode) bool {
	return mode == specv1.ProviderMode_PROVIDER_MODE_UNSPECIFIED || mode == specv1.ProviderMode_PROVIDER_MODE_ACTIVE
}

// servingType returns a tablet's type without the states that it only passes through.
func servingType(t *topov1.Tablet) topov1.TabletType {
	switch t.GetType() {
	case topov1.TabletType_TABLET_TYPE_PRIMARY:
		return replica
	case topov1.TabletType_TABLET_TYPE_RESTORE:
		return servingType(&topov1.Tablet{Type: t.GetRestore().GetPreviousType().Enum()})
	}
	return t.GetType()
}

// loadMembers joins the record with the reports, and adopts the instances that it lacks.
func (p *pass) loadMembers() {
	isMember := map[string]bool{}
	for _, m := range p.Record.GetMembers() {
		isMember[m.GetInstance().GetName()] = true
	}
	reported := map[[2]string]*specv1.InstanceReport{}
	for _, name := range sortedKeys(p.cluster.Reports) {
		r := p.cluster.Reports[name]
		if !IsCurrent(r, p.now) || p.Record.GetProviderModes()[name] == specv1.ProviderMode_PROVIDER_MODE_REMOVED {
			continue
		}
		p.providers = append(p.providers, r)
		for _, entry := range r.GetInstances() {
			instance := entry.GetInstance()
			reported[[2]string{name, instance.GetName()}] = entry
			p.reserveAlias(instance.GetName())
			switch {
			case isMember[instance.GetName()]:
			case instance.GetState() == running:
				isMember[instance.GetName()] = true
				p.Record.Members = append(p.Record.Members, &reconcilev1.Member{
					Instance: proto.CloneOf(instance), Provider: &name, Phase: serving.Enum(),
				})
			case instance.GetState() == stopped:
				p.note(drift, instance.GetName(), "%s keeps the files of this stopped instance, which the "+
					"reconciler does not know; delete them there if they are not needed", name)
			}
		}
	}
	for _, k := range p.cluster.Keyspaces {
		for _, s := range k.Shards {
			for alias := range s.Tablets {
				p.reserveAlias(alias)
			}
		}
	}

	for _, stored := range p.Record.GetMembers() {
		m := &member{Member: stored, mode: p.Record.GetProviderModes()[stored.GetProvider()]}
		p.members = append(p.members, m)
		if r := p.cluster.Reports[m.GetProvider()]; IsCurrent(r, p.now) && !m.isRemoved() {
			m.offer = r
			m.report = reported[[2]string{m.GetProvider(), m.name()}]
		}
		other := m.report.GetInstance()
		isOtherShard := other.GetKeyspace() != m.GetInstance().GetKeyspace() ||
			other.GetShard() != m.GetInstance().GetShard()
		if m.GetUnregistered() && other.GetState() == running && isOtherShard {
			m.report = nil // an operator has removed the tablet, and given its alias to another
		}
		if keepsSettings(stored, m.report) {
			m.Instance.Settings = proto.CloneOf(m.report.GetInstance().GetSettings())
		}
		scope := m.name()
		if m.isTablet() {
			scope = m.GetInstance().GetKeyspace() + "/" + m.GetInstance().GetShard()
			p.loadTablet(m)
		}
		if m.GetPhase() == draining || m.GetPhase() == restarting {
			p.restarts[scope] = true
			p.rolloutFailed = p.rolloutFailed || p.startFailure(m) != ""
		}
	}
}

func (p *pass) loadTablet(m *member) {
	if k := p.cluster.Keyspaces[m.GetInstance().GetKeyspace()]; k != nil {
		if s := k.Shards[m.GetInstance().GetShard()]; s != nil {
			m.tablet = *cmp.Or(s.Tablets[m.name()], &Tablet{})
			m.isPrimary = s.Record.GetPrimary() == m.name()
		}
	}
	if m.GetPhase() == retired {
		return
	}
	p.tabletsOn[m.GetProvider()]++
	if m.isPrimary {
		p.primariesOn[m.GetProvider()]++
	}
	isRegistered := m.tablet.Record != nil
	if !isRegistered && (m.GetPhase() == draining || m.GetPhase() == restarting) {
		p.enter(m, serving) // an operator has deleted its record, which must not block the rollout
	}
	m.Unregistered = new(!isRegistered && m.GetPhase() == serving)
	if isRegistered && m.Type == nil { // it was adopted
		m.Type = servingType(m.tablet.Record).Enum()
	}
}

// keepsSettings reports whether a member's assignment follows its report. An instance in service
// must not be restarted merely because its settings were changed by hand.
func keepsSettings(m *reconcilev1.Member, report *specv1.InstanceReport) bool {
	isChanging := m.GetPhase() == joining || m.GetPhase() == restarting
	return !isChanging && report.GetInstance().GetState() == running && report.GetInstance().GetSettings() != nil
}

// Assignments returns the instances for the provider of a report. epoch is that of the topology.
func Assignments(rec *reconcilev1.Record, epoch int64, report *specv1.Report) []*specv1.Instance {
	if rec.GetEpoch() != epoch {
		return nil
	}
	reported := map[string]*specv1.InstanceReport{}
	for _, entry := range report.GetInstances() {
		reported[entry.GetInstance().GetName()] = entry
	}
	var out []*specv1.Instance
	for _, m := range rec.GetMembers() {
		if m.GetProvider() != report.GetProvider() || m.GetUnregistered() {
			continue
		}
		instance := proto.CloneOf(m.GetInstance())
		if entry := reported[instance.GetName()]; keepsSettings(m, entry) {
			instance.Settings = entry.GetInstance().GetSettings()
		}
		out = append(out, instance)
	}
	return out
}

// uidsPerBlock makes zone1-203 the third tablet of the second shard.
const uidsPerBlock = 100

func (p *pass) reserveAlias(alias string) {
	_, uid, err := topo.ParseAlias(alias)
	if err != nil || uid < uidsPerBlock { // such as the name gateway-2
		return
	}
	if p.Record.LastUids == nil {
		p.Record.LastUids = map[uint32]uint32{}
	}
	p.Record.LastUids[uid/uidsPerBlock] = max(p.Record.LastUids[uid/uidsPerBlock], uid)
}

// newAlias returns an alias that was never used, in the block of one of the siblings if possible.
func (p *pass) newAlias(cell string, siblings []*member) string {
	block := uint32(1)
	for p.Record.GetLastUids()[block] != 0 {
		block++
	}
	next := block*uidsPerBlock + 1
	for _, m := range siblings {
		_, uid, _ := topo.ParseAlias(m.name()) // an invalid alias has no block
		if last := p.Record.GetLastUids()[uid/uidsPerBlock]; last != 0 && (last+1)%uidsPerBlock != 0 {
			next = last + 1
		}
	}
	alias := topo.Alias(cell, next)
	p.reserveAlias(alias)
	return alias
}

func (p *pass) addMember(provider *specv1.Report, instance *specv1.Instance) *member {
	instance.State = running.Enum()
	m := &member{Member: &reconcilev1.Member{Instance: instance, Provider: provider.Provider}, offer: provider}
	p.enter(m, joining)
	p.members = append(p.members, m)
	return m
}

func (p *pass) enter(m *member, phase reconcilev1.Phase) {
	m.Phase = &phase
	m.Since = timestamppb.New(p.now)
	m.ConfirmedAt = nil
}

// confirm records when the request of a member's phase was first seen in effect.
func (p *pass) confirm(m *member) {
	if m.ConfirmedAt == nil {
		m.ConfirmedAt = timestamppb.New(p.now)
	}
}

func (p *pass) retire(m *member) {
	p.enter(m, retired)
	m.Unregistered = nil
	m.Instance.State = stopped.Enum()
	p.event(m.name(), "stop it on %s", m.GetProvider())
}

// startFailure returns why a member has failed to start with its settings, or "".
func (p *pass) startFailure(m *member) string {
	isUp := m.tablet.Responding || !m.isTablet() && m.report.GetReady()
	// Until the provider has acted, the agent describes the previous settings.
	isCurrent := m.ConfirmedAt != nil && m.tablet.ReportedAt.After(m.GetConfirmedAt().AsTime())
	switch {
	case m.report.GetError() != "" && m.hasNewerReport():
		return m.GetProvider() + " reports: " + m.report.GetError()
	case m.tablet.Failing && isCurrent:
		return m.tablet.Problem
	case !isUp && p.elapsed(m.GetSince(), startLimit):
		return fmt.Sprintf("it has not started within %v; see its log on %s", startLimit, m.GetProvider())
	}
	return ""
}

// noteStart describes a member that is joining or restarting.
func (p *pass) noteStart(m *member) {
	switch failure := p.startFailure(m); {
	case m.offer == nil:
		p.note(waiting, m.name(), "its provider %s does not report", m.GetProvider())
	case failure != "" && m.GetPhase() == restarting:
		p.note(failed, m.name(), "the rollout is stopped until it runs again, or the spec is corrected: %s", failure)
	case failure != "":
		p.note(failed, m.name(), "%s", failure)
	case m.isFulfilled() && m.tablet.Responding && m.tablet.Problem != "":
		p.note(working, m.name(), "catching up: %s", m.tablet.Problem)
	case m.isFulfilled() && m.tablet.Problem != "":
		p.note(working, m.name(), "starting on %s: %s", m.GetProvider(), m.tablet.Problem)
	default:
		p.note(working, m.name(), "starting on %s", m.GetProvider())
	}
}

// cleanUp deletes the records and files of retired members, and stores the list of members.
func (p *pass) cleanUp() {
	p.Record.Members = nil
	for _, m := range p.members {
		// Two sources agree that an operator has removed it, and forgetting it changes nothing.
		isRemovedByHand := m.GetUnregistered() && m.offer != nil && m.report == nil
		if isRemovedByHand || m.GetPhase() == retired && p.dispose(m) {
			continue
		}
		p.Record.Members = append(p.Record.Members, m.Member)
	}
}

// dispose takes the next step for a retired member, and reports whether nothing is left of it.
func (p *pass) dispose(m *member) (isGone bool) {
	retention := p.spec.RetireAfter.Or(spec.DefaultRetireAfter)
	// Its agent would register again if its record were deleted while it runs.
	isStopping := m.offer != nil && !m.isStopped()
	switch {
	case m.isPrimary:
		p.note(failed, m.name(), "it was retired, but its shard names it as the primary; its files are kept")
	case isStopping && m.report.GetError() != "":
		p.note(failed, m.name(), "%s cannot remove it: %s", m.GetProvider(), m.report.GetError())
	case isStopping:
		p.note(working, m.name(), "being removed from %s", m.GetProvider())
	case m.tablet.Record != nil:
		p.call(m.name(), &controlv1.DeleteTabletRequest{Alias: m.Instance.Name}, "delete its tablet record")
	case m.isRemoved():
		return true
	case m.offer == nil:
		p.note(scheduled, m.name(), "it is removed when %s reports again", m.GetProvider())
	case m.GetInstance().GetState() == deleted:
		if !m.isFulfilled() {
			p.note(working, m.name(), "being removed from %s", m.GetProvider())
		}
		return m.isFulfilled()
	case m.isTablet() && !p.expired(m.GetSince(), retention):
		p.note(scheduled, m.name(), "its files are deleted at %s", formatDeadline(m.GetSince(), retention))
	default:
		m.Instance.State = deleted.Enum()
		p.event(m.name(), "delete its files on %s", m.GetProvider())
	}
	return false
}
