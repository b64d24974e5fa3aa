package databases

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"sort"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxProbes limits the shards that are tested for one home.
const maxProbes = 4

// DefaultKeyspace returns the keyspace of a database for which none is named: the one that an
// operator has chosen last, or else the oldest. A new keyspace thus never changes it.
func DefaultKeyspace(ctx context.Context, t *topo.Topo) (*topov1.Keyspace, error) {
	names, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	var records []*topov1.Keyspace
	for _, name := range names {
		rec, _, err := t.Keyspace(ctx, name)
		if errors.Is(err, topo.ErrNotFound) {
			continue // it has just been deleted
		}
		if err != nil {
			return nil, err
		}
		records = append(records, rec)
	}
	if len(records) == 0 {
		return nil, errcode.Refused("the cluster has no keyspace; create one with \"pelorus keyspace create\"")
	}
	return DefaultOf(records), nil
}

// DefaultOf is DefaultKeyspace among some records. It returns nil if there are none.
func DefaultOf(records []*topov1.Keyspace) *topov1.Keyspace {
	if len(records) == 0 {
		return nil
	}
	return slices.MinFunc(records, func(a, b *topov1.Keyspace) int {
		return cmp.Or(cmp.Compare(b.GetDefaultPriority(), a.GetDefaultPriority()),
			a.GetCreatedAt().AsTime().Compare(b.GetCreatedAt().AsTime()), cmp.Compare(a.GetName(), b.GetName()))
	})
}

// chooseHomes returns the keyspace, which is the default one if the argument is empty, and its
// serving shards with the best home for a new database first. Shards in silent come last.
func (c Client) chooseHomes(ctx context.Context, keyspace string, silent []string) (_ string, homes []string, _ error) {
	var shards []*topov1.Shard
	var leases []topo.KV
	err := step(ctx, c.Topo, func(ctx context.Context) (err error) {
		if keyspace == "" {
			rec, err := DefaultKeyspace(ctx, c.Topo)
			if err != nil {
				return err
			}
			keyspace = rec.GetName()
		}
		if err := topo.ValidateKeyspaceName(keyspace); err != nil {
			return errcode.Wrap(errcode.RecordMissing, err, "keyspace", keyspace)
		}
		if shards, err = c.Topo.Shards(ctx, keyspace); err != nil {
			return err
		}
		leases, _, err = c.Topo.List(ctx, topo.LeasesRange+keyspace+"/")
		return err
	})
	if err != nil {
		return "", nil, err
	}
	for _, shard := range shards {
		if shard.GetServing() {
			homes = append(homes, shard.GetName())
		}
	}
	if len(homes) == 0 {
		return "", nil, errcode.New(errcode.RecordMissing, "serving shard in keyspace", keyspace)
	}
	if len(homes) == 1 {
		return keyspace, homes, nil
	}
	cluster, err := c.vschemas(ctx)
	if err != nil {
		return "", nil, err
	}
	counts := countHomes(cluster, keyspace, homes)
	// Only a running agent renews the lease of a primary.
	isLeased := map[string]bool{}
	for _, kv := range leases {
		isLeased[kv.Key] = true
	}
	doubt := func(shard string) int {
		switch {
		case slices.Contains(silent, shard):
			return 2
		case !isLeased[topo.LeasesRange+keyspace+"/"+shard]:
			return 1
		}
		return 0
	}
	// Concurrent requests see the same counts, and should not all choose the same shard.
	rand.Shuffle(len(homes), func(i, j int) { homes[i], homes[j] = homes[j], homes[i] })
	slices.SortStableFunc(homes, func(a, b string) int {
		return cmp.Or(cmp.Compare(doubt(a), doubt(b)), cmp.Compare(counts[a], counts[b]))
	})
	// An agent keeps the lease while its server is down. That shard soon has the fewest homes.
	for i := 0; c.IsUp != nil && i < min(len(homes), maxProbes); i++ {
		if doubt(homes[i]) == doubt(homes[0]) && c.IsUp(ctx, keyspace, homes[i]) {
			homes[0], homes[i] = homes[i], homes[0]
			break
		}
	}
	return keyspace, homes, nil
}

// countHomes returns the number of homes in each of a keyspace's serving shards, which must be
// sorted by key range.
func countHomes(cluster *vschema.Cluster, keyspace string, shards []string) map[string]int {
	ranges := make([]vindex.KeyRange, len(shards))
	for i, name := range shards {
		ranges[i], _ = vindex.ParseShardName(name) // the topology has validated it
	}
	counts := map[string]int{}
	for _, db := range cluster.Databases() {
		if db.Keyspace != keyspace {
			continue
		}
		startsAfter := func(i int) bool { return slices.Compare(ranges[i].Start, db.Home) > 0 }
		if i := sort.Search(len(ranges), startsAfter); i > 0 {
			counts[shards[i-1]]++
		}
	}
	return counts
}

// RandomHome returns a keyspace ID that is uniformly distributed in the range of a shard. A reshard
// thus divides the shard's databases as it divides its rows.
func RandomHome(shard string) ([]byte, error) {
	keys, err := vindex.ParseShardName(shard)
	if err != nil {
		return nil, err
	}
	number := func(id []byte) uint64 {
		var padded [8]byte
		copy(padded[:], id)
		return binary.BigEndian.Uint64(padded[:])
	}
	first, last := number(keys.Start), uint64(math.MaxUint64)
	if len(keys.End) > 0 {
		last = number(keys.End) - 1
	}
	offset := rand.Uint64()
	if span := last - first; span < math.MaxUint64 {
		offset = rand.Uint64N(span + 1)
	}
	home := binary.BigEndian.AppendUint64(nil, first+offset)
	// The bounds of a range can have more than eight bytes.
	if !keys.Contains(home) {
		return append(slices.Clone(keys.Start), 0), nil
	}
	return home, nil
}
