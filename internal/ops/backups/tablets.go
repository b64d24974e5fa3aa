package backups

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxSourceLag is the replication lag up to which a replica is copied.
const maxSourceLag = 5 * time.Minute

// candidate is a tablet with its latest status, which is nil if its agent does not report.
type candidate struct {
	*topov1.Tablet
	status  *tabletv1.FullStatus
	primary bool
}

// candidates returns the tablets of a shard, or of the whole keyspace if shard is "".
func (m *Manager) candidates(keyspace, shard string) (out []candidate) {
	view := m.Fleet.Keyspaces()[keyspace]
	if view == nil {
		return nil
	}
	for _, t := range view.Tablets {
		if shard != "" && t.GetShard() != shard {
			continue
		}
		isPrimary := view.Shards[t.GetShard()].GetPrimary() == t.GetAlias()
		out = append(out, candidate{Tablet: t, status: m.Fleet.Status(t), primary: isPrimary})
	}
	slices.SortFunc(out, func(a, b candidate) int { return cmp.Compare(a.GetAlias(), b.GetAlias()) })
	return out
}

// servingShards returns the serving shards that have had a primary, in key range order.
func servingShards(view *topo.KeyspaceView) (out []*topov1.Shard) {
	if view == nil {
		return nil
	}
	for _, s := range view.Shards {
		if (s.Serving == nil || s.GetServing()) && s.GetTerm() > 0 {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b *topov1.Shard) int { return topo.CompareShards(a.GetName(), b.GetName()) })
	return out
}

// checkStorage fails unless the agent reports that it can use the backup storage.
func (c candidate) checkStorage() error {
	switch st := c.status; {
	case st == nil:
		return fmt.Errorf("the agent of %s does not report", c.GetAlias())
	case st.GetArchive().GetUrl() == "":
		return fmt.Errorf("%s was adopted, or its agent has no --backup-url", c.GetAlias())
	}
	return nil
}

// checkSource fails unless a copy of the tablet is known to be a good backup of its shard.
func (c candidate) checkSource() error {
	if err := c.checkStorage(); err != nil {
		return err
	}
	r, lag := c.status.GetReplication(), c.status.GetLag().GetHeartbeatLag()
	switch {
	case !c.status.GetServer().GetResponding():
		return fmt.Errorf("the server of %s does not respond", c.GetAlias())
	case c.primary:
		return nil
	case c.GetType() == topov1.TabletType_TABLET_TYPE_RESTORE || c.GetUnfit() || r.GetDataLost():
		return fmt.Errorf("the data of %s is being replaced or may differ from the primary's", c.GetAlias())
	case r.GetReceiver() != "Yes" || r.GetApplier() != "Yes":
		return fmt.Errorf("%s is not replicating", c.GetAlias())
	case lag.AsDuration() > maxSourceLag:
		return fmt.Errorf("%s lags by %s", c.GetAlias(), lag.AsDuration().Round(time.Second))
	}
	return nil
}

// choose returns the best of the candidates that pass check. It prefers the wanted tablets, then
// those with the lowest load, and then tablets that serve the least important traffic.
func choose(all []candidate, wanted []string, load map[string]int, check func(candidate) error) (candidate, error) {
	if named := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool {
		return !slices.Contains(wanted, c.GetAlias())
	}); len(named) > 0 {
		all = named
	}
	var reasons []error
	usable := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool {
		err := check(c)
		reasons = append(reasons, err)
		return err != nil
	})
	if len(usable) == 0 {
		why := cmp.Or(errors.Join(reasons...), errors.New("the shard has none"))
		return candidate{}, fmt.Errorf("no tablet is usable: %w", why)
	}
	cost := func(c candidate) int {
		switch {
		case c.primary:
			return 2
		case c.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA:
			return 1
		}
		return 0
	}
	return slices.MinFunc(usable, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(load[a.GetAlias()], load[b.GetAlias()]), cmp.Compare(cost(a), cost(b)))
	}), nil
}

// checkTablets fails if an alias does not name a tablet of the keyspace. An empty keyspace means
// any.
func (m *Manager) checkTablets(keyspace string, aliases []string) error {
	for _, alias := range aliases {
		found := false
		for name, view := range m.Fleet.Keyspaces() {
			inScope := keyspace == "" || name == keyspace
			found = found || inScope && view.Tablets[alias] != nil
		}
		if !found {
			return refusef("there is no tablet %s that this operation could use", alias)
		}
	}
	return nil
}
