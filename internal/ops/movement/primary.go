package movement

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// IsExternal reports whether a source or target is the source of an import.
func IsExternal(e *reshardv1.MovementEnd) bool { return topo.IsSourceKeyspace(e.GetKeyspace()) }

// currentPosition returns the position of a source. It fails for a demoted primary, which may lack
// the latest writes. An import may read a replica until its switch, which checks that itself.
func currentPosition(ctx context.Context, conn *client.Conn, source *reshardv1.MovementEnd) (gtid.Position, error) {
	if !IsExternal(source) {
		if _, err := shards.ExecutedPosition(ctx, conn, true); err != nil {
			return gtid.Position{}, err
		}
	}
	return tailer.Position(ctx, conn)
}
