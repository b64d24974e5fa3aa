package insight

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// MaxHotSpots limits the keys, and the databases, that one gateway reports.
	MaxHotSpots = 1000

	defaultHotWindow = 5 * time.Minute
	defaultHotSpots  = 20
	maxListedSpots   = 200
)

// HotSpots implements QueryService.GetHotSpots. The values of the keys are row data, and are
// included only if withValues is true.
func (c *Cluster) HotSpots(
	ctx context.Context, req *controlv1.GetHotSpotsRequest, withValues bool,
) (*controlv1.GetHotSpotsResponse, error) {
	window := cmp.Or(req.GetWindow().AsDuration(), defaultHotWindow)
	if window < 0 || window > MaxWindow {
		return nil, errcode.New(errcode.BadQueryRequest,
			fmt.Sprintf("gateways keep the hottest keys for 1h; choose a shorter period than %s", window))
	}
	s, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	since := time.Now().Add(-window).Truncate(time.Minute)
	responses := ask(ctx, s, gatewayv1connect.InsightServiceClient.GetKeyCounts,
		&gatewayv1.GetKeyCountsRequest{Since: new(since.Unix()), Database: req.Database})
	keys, databases := mergeKeys(responses), mergeDatabases(responses)
	if !withValues {
		for _, key := range keys {
			key.Value = nil
		}
	}
	limit := int(min(cmp.Or(req.GetLimit(), defaultHotSpots), maxListedSpots))
	return &controlv1.GetHotSpotsResponse{
		Since: timestamppb.New(since), Gateways: s.coverage(),
		Keys: keys[:min(len(keys), limit)], Databases: databases[:min(len(databases), limit)],
	}, nil
}

// mergeKeys identifies a key by its keyspace ID, because clients can write one value in several
// ways, such as 7 and '7'.
func mergeKeys(responses []*gatewayv1.GetKeyCountsResponse) []*controlv1.HotKey {
	type identity struct{ database, table, keyspaceID string }
	merged := map[identity]*controlv1.HotKey{}
	var list []*controlv1.HotKey
	var uses uint64
	for _, res := range responses {
		uses += res.GetUses()
		for _, count := range res.GetKeys() {
			key := count.GetKey()
			id := identity{key.GetDatabase(), key.GetTable(), string(count.GetKeyspaceId())}
			if sum := merged[id]; sum != nil {
				sum.Uses = new(sum.GetUses() + key.GetUses())
			} else if key != nil {
				merged[id] = key
				list = append(list, key)
			}
		}
	}
	for _, key := range list {
		key.Share = new(float64(key.GetUses()) / float64(max(uses, 1)))
	}
	slices.SortStableFunc(list, func(a, b *controlv1.HotKey) int { return cmp.Compare(b.GetUses(), a.GetUses()) })
	return list
}

func mergeDatabases(responses []*gatewayv1.GetKeyCountsResponse) []*controlv1.HotDatabase {
	merged := map[string]*controlv1.HotDatabase{}
	var totalNanos int64
	for _, res := range responses {
		totalNanos += res.GetTotalNanos()
		for _, db := range res.GetDatabases() {
			sum := merged[db.GetDatabase()]
			merged[db.GetDatabase()] = &controlv1.HotDatabase{
				Database:  db.Database,
				Calls:     new(sum.GetCalls() + db.GetCalls()),
				TotalTime: durationpb.New(sum.GetTotalTime().AsDuration() + db.GetTotalTime().AsDuration()),
			}
		}
	}
	for _, db := range merged {
		db.Share = new(float64(db.GetTotalTime().AsDuration()) / float64(max(totalNanos, 1)))
	}
	return slices.SortedFunc(maps.Values(merged), func(a, b *controlv1.HotDatabase) int {
		return cmp.Or(cmp.Compare(b.GetShare(), a.GetShare()), cmp.Compare(a.GetDatabase(), b.GetDatabase()))
	})
}
