package mirror

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/rehearsal"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// otherSide returns a keyspace as it would be after the change that rec rehearses. It does not
// modify view.
func otherSide(rec *rehearsalv1.Rehearsal, view *topo.KeyspaceView) *topo.KeyspaceView {
	if view.Name != rec.GetKeyspace() || view.Record == nil {
		return view
	}
	edited := *view

	// Without its import, a database is served by its own shards.
	if rec.GetKind() == rehearsal.KindImport {
		edited.Record = proto.CloneOf(view.Record)
		edited.Record.Imports = slices.DeleteFunc(edited.Record.Imports, func(x *topov1.Import) bool {
			return x.GetWorkflow() == rec.GetName()
		})
	}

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
