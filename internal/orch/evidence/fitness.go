package evidence

import (
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
)

// Fitness mirrors FitnessStatus with one fact per field.
type Fitness struct {
	Settings, Divergence fact.Fact[string]
	AcksWithheld         fact.Fact[bool]
}

func readFitness(r *reader, m *tabletv1.FitnessStatus) Fitness {
	return Fitness{
		Settings: field(r, "fitness.settings", m.Settings), Divergence: field(r, "fitness.divergence", m.Divergence),
		AcksWithheld: field(r, "fitness.acks_withheld", m.AcksWithheld),
	}
}

// DivergenceReason explains why a server's data may differ from the rest of its shard, given the
// fields of its FitnessStatus. It returns "" if no reason is known.
func DivergenceReason(settings, divergence string) string {
	if settings != "" {
		return "it runs with " + settings
	}
	return divergence
}

// fitness adds the problems that matter at the next change of primary.
func (s *Summary) fitness(o Observation, primary string) {
	f := o.Status.GetFitness()
	if why := DivergenceReason(f.GetSettings(), f.GetDivergence()); why != "" {
		s.add(Degraded, "unfit for promotion, because its data may differ: %s", why)
	}
	// A delay is harmless on a tablet that is not meant to be promoted.
	if d := o.Status.GetReplication().GetDelay().AsDuration(); d > 0 && o.Record.GetAlias() != primary &&
		o.Record.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA {
		s.add(Degraded, "unfit for promotion, because it has a configured delay of %s", d)
	}
	if why := o.Status.GetAddressError(); why != "" {
		s.add(Degraded, "%s", why)
	}
	if why := o.Status.GetAccountsError(); why != "" {
		s.add(Degraded, "gateways may be unable to log in: %s", why)
	}
	if why := o.Status.GetEventsError(); why != "" {
		s.add(Degraded, "scheduled events: %s", why)
	}
}
