package mirror

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// otherSide returns the configuration of a watcher that shows the other side.
func otherSide(rec *rehearsalv1.Rehearsal) discovery.Config {
	if rec.GetKind() == rehearsal.KindImport {
		return discovery.Config{SwappedImport: rec.GetName()}
	}
	return discovery.Config{Hypothesis: func(view *topo.KeyspaceView) *topo.KeyspaceView { return after(rec, view) }}
}

// after returns a keyspace as it would be after the change that rec rehearses. It does not
// modify view.
func after(rec *rehearsalv1.Rehearsal, view *topo.KeyspaceView) *topo.KeyspaceView {
	if view.Name != rec.GetKeyspace() {
		return view
	}
	edited := *view

	edited.Shards = maps.Clone(view.Shards)
	for name, shard := range view.Shards {
		alias, hasStandIn := rec.GetTablets()[name]
		isReplaced := slices.Contains(rec.GetReplacedShards(), name)
		if !hasStandIn && !isReplaced {
			continue
		}
		shard = proto.CloneOf(shard)
		shard.Serving = &hasStandIn
		shard.Reads = nil
		if hasStandIn {
			shard.Primary = &alias
		}
		edited.Shards[name] = shard
	}

	edited.Databases = maps.Clone(view.Databases)
	for name, text := range rec.GetPlacement().GetVschemas() {
		if stored := view.Databases[name]; stored != nil {
			db := *stored
			db.VSchema = text
			edited.Databases[name] = &db
		}
	}
	return &edited
}
