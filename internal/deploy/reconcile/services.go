package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// defaultServices is the number of providers that get a gateway, and a control node, by default.
const defaultServices = 3

// reconcileServices handles the gateways, control nodes and etcd members. They restart after the
// tablets and in this order, so that a faulty release shows before it replaces the reconciler.
func (p *pass) reconcileServices() {
	for _, service := range []struct {
		role  specv1.Role
		count int
	}{
		{specv1.Role_ROLE_GATEWAY, p.spec.Gateways},
		{specv1.Role_ROLE_CONTROL, p.spec.Controls},
		{specv1.Role_ROLE_TOPO, 0},
	} {
		var members []*member
		for _, m := range p.members {
			switch {
			case m.GetInstance().GetRole() != service.role || m.GetPhase() == retired:
			case m.isRemoved():
				p.retire(m)
			default:
				members = append(members, m)
			}
		}
		for _, m := range members {
			p.updateService(m, members)
		}
		if service.role != specv1.Role_ROLE_TOPO {
			p.resizeService(service.role, service.count, members)
		}
	}
}

func (m *member) isReady() bool { return m.GetPhase() == serving && m.report.GetReady() }

func (p *pass) updateService(m *member, peers []*member) {
	want := p.wantedSettings(m.GetInstance().GetRole(), m.offer, m.settings())
	changes := strings.Join(spec.Differences(m.settings(), want), " and ")
	obstacle := restartObstacle(m, want)
	if m.GetPhase() != serving {
		switch {
		case changes != "" && obstacle == "":
			p.restartWith(m, m.GetPhase(), want)
		case m.isFulfilled() && m.report.GetReady():
			p.enter(m, serving)
		default:
			p.noteStart(m)
		}
		return
	}
	if changes == "" {
		// Nothing else shows a stopped gateway, because its registration in etcd simply ends.
		if isKnown := m.report != nil && m.report.Ready != nil; isKnown && !m.report.GetReady() {
			p.note(drift, m.name(), "it does not serve on %s: %s", m.GetProvider(),
				cmp.Or(m.report.GetError(), "it is stopped, or fails its health check"))
		}
		return
	}

	for _, peer := range peers {
		// Restarting one that is down takes nothing away, and may be what repairs it.
		if m.isReady() && !peer.isReady() && peer.GetPhase() == serving {
			obstacle = cmp.Or(obstacle, peer.name()+" is not ready")
		}
	}
	for _, name := range sortedKeys(p.cluster.Keyspaces) {
		shards := p.cluster.Keyspaces[name].Shards
		for _, shard := range sortedKeys(shards) {
			obstacle = cmp.Or(obstacle, shards[shard].obstacle())
		}
	}
	switch {
	case len(p.restarts) > 0:
		p.note(working, m.name(), "queued for a restart with %s", changes)
	case obstacle != "":
		p.note(waiting, m.name(), "cannot restart with %s: %s", changes, obstacle)
	default:
		p.restarts[m.name()] = true
		p.restartWith(m, restarting, want)
	}
}

func (p *pass) resizeService(role specv1.Role, declared int, members []*member) {
	offers := filter(p.providers, func(r *specv1.Report) bool { return slices.Contains(r.GetRoles(), role) })
	if len(offers) == 0 {
		return // Kubernetes or an operator runs them
	}
	noun := strings.ToLower(strings.TrimPrefix(role.String(), "ROLE_"))
	kept := filter(members, func(m *member) bool { return !m.isEvacuated() })
	want := cmp.Or(declared, max(len(kept), min(len(offers), defaultServices)))
	for len(kept) < want {
		counts := map[string]int{}
		for _, m := range kept {
			counts[m.cell()]++
		}
		at, obstacle := p.findSite(role, p.emptiestFirst(counts), kept, func(r *specv1.Report) *specv1.Settings {
			return p.wantedSettings(role, r, p.similarSettings(role))
		})
		if at == nil {
			if declared > 0 || len(kept) == 0 {
				p.note(waiting, "cluster", "cannot add %s %d of %d: %s", noun, len(kept)+1, want, obstacle)
			}
			break
		}
		name := noun + "-1"
		for n := 2; slices.ContainsFunc(p.members, func(m *member) bool { return m.name() == name }); n++ {
			name = fmt.Sprintf("%s-%d", noun, n)
		}
		instance := &specv1.Instance{Name: &name, Role: &role, Cell: &at.cell, Settings: at.settings}
		kept = append(kept, p.addMember(at.provider, instance))
		p.event(name, "start it on %s", at.provider.GetProvider())
	}

	// The oldest stay, because clients know their addresses.
	kept = kept[:min(len(kept), want)]
	othersAreReady := len(kept) > 0 && len(filter(kept, (*member).isReady)) == len(kept)
	for _, m := range members {
		switch {
		case slices.Contains(kept, m):
		case othersAreReady:
			p.retire(m)
		default:
			p.note(waiting, m.name(), "it is removed when the remaining ones are ready")
		}
	}
}
