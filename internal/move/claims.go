package move

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// Claims returns the claims that the workflow of a movement needs for the tables that m has now.
func Claims(m *reshardv1.Movement) []*claim.Claim {
	if !hasEnds(m) {
		return nil
	}
	from, to := pathOf(m.GetSources()), pathOf(m.GetTargets())
	for _, t := range m.GetTables() {
		from.Tables = append(from.Tables, t.GetName())
		to.Tables = append(to.Tables, targetName(t))
	}
	switch KindOf(m) {
	case KindReshard:
		return claim.Reshard(from.Keyspace, slices.Concat(from.Shards, to.Shards))
	case KindDatabase:
		from.Shards = append(from.Shards, to.Shards...)
		return claim.MoveDatabase(from, false)
	case KindPlacement:
		from.Shards = append(from.Shards, to.Shards...)
		return []*claim.Claim{claim.Places.On(from)}
	case KindMaterialize:
		return []*claim.Claim{claim.Feeds.On(from), claim.Fills.On(to)}
	case KindImport:
		inside := to
		if IsReverse(m) {
			inside = from
		}
		databases := []string{inside.Database}
		for _, d := range m.GetDatabases() {
			databases = append(databases, d.GetName())
		}
		return claim.Import(inside.Keyspace, inside.Shards, databases)
	}
	return claim.MoveTables(from, to)
}

func pathOf(ends []*reshardv1.MovementEnd) claim.Path {
	p := claim.Path{Keyspace: ends[0].GetKeyspace(), Database: DatabaseOf(ends[0])}
	for _, e := range ends {
		p.Shards = append(p.Shards, e.GetShard())
	}
	return p
}

// targetName returns the name under which clients find the rows of a table on the targets.
func targetName(t *reshardv1.MovedTable) string {
	return cmp.Or(strings.TrimPrefix(t.GetInto(), reserved.StagingTablePrefix), t.GetName())
}

// ShareRows reports whether one of two movements writes rows that the other needs. It serves
// records that have outlived their workflows, and so hold no claims.
func ShareRows(a, b *reshardv1.Movement) bool {
	onRows := slices.DeleteFunc(Claims(a),
		func(c *claim.Claim) bool { return claim.Mode(c.GetMode()) == claim.PinsShards })
	other := &workflowv1.Holder{Id: new("other"), Claims: Claims(b)}
	return claim.Check(onRows, []*workflowv1.Holder{other}, "", time.Time{}).Answer() == claim.Refuse
}
