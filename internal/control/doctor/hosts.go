package doctor

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// CheckHosts reports silent hosts, an etcd that cannot lose a member, and passwords that a removed
// host may still know.
func (f *Findings) CheckHosts(list *hostv1.ListHostsResponse, providers []*controlv1.ProviderStatus) {
	voters := 0
	for _, h := range list.GetHosts() {
		if h.GetSeat() == hostv1.Seat_SEAT_VOTER {
			voters++
		}
		responds := slices.ContainsFunc(providers, func(p *controlv1.ProviderStatus) bool {
			return p.GetReport().GetProvider() == h.GetName() && p.GetResponding()
		})
		if !responds {
			f.Add(Warning, "host_silent", h.GetName(),
				"the host's daemon does not report, so it neither restarts processes nor renews certificates",
				"check systemctl status pelorus-host there; if the host is lost, run pelorus host remove "+h.GetName())
		}
	}
	if voters < 3 {
		f.Add(Warning, "etcd_not_redundant", "cluster",
			"etcd has "+prose.Count(voters, "member")+", so the loss of one host can stop all failovers",
			"let three hosts join with the role control; see pelorus host list")
	}
	if list.GetRotation() != "" {
		f.Add(Warning, "passwords_rotating", "cluster", list.GetRotation(),
			"the old ones work until then; start what is down, or run pelorus host rotate passwords --force")
	}
}
