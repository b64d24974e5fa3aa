// Package shards finds the primaries of shards, opens sessions on their servers, and runs work on
// many of them. All operations of a control node share it.
package shards

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Primary is the primary of a shard, as read from the topology.
type Primary struct {
	// Keyspace and Shard are the names of the shard.
	Keyspace, Shard string
	Tablet          *topov1.Tablet
	// Record is the shard record, and Revision its revision. The functions that read the topology
	// set both.
	Record   *topov1.Shard
	Revision int64
}

// NewPrimary returns the primary of a shard whose record was read at a revision, which is 0 if it
// is unknown.
func NewPrimary(shard *topov1.Shard, tablet *topov1.Tablet, revision int64) *Primary {
	return &Primary{
		Keyspace: shard.GetKeyspace(), Shard: shard.GetName(), Tablet: tablet, Record: shard, Revision: revision,
	}
}

// Path returns KEYSPACE/SHARD.
func (p Primary) Path() string { return p.Keyspace + "/" + p.Shard }

// FindPrimary reads the primary of a shard from the topology. It returns errcode.NoPrimary if there
// is none.
func FindPrimary(ctx context.Context, t *topo.Topo, keyspace, shard string) (*Primary, error) {
	rec, rev, err := t.Shard(ctx, keyspace, shard)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "shard", keyspace+"/"+shard)
	}
	if err != nil {
		return nil, err
	}
	if rec.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, keyspace+"/"+shard)
	}
	tablet, _, err := t.Tablet(ctx, keyspace, shard, rec.GetPrimary())
	if err != nil {
		return nil, fmt.Errorf("read the primary tablet of %s/%s: %w", keyspace, shard, err)
	}
	return NewPrimary(rec, tablet, rev), nil
}

// PrimaryFinder is like FindPrimary. It is safe for concurrent use.
type PrimaryFinder func(ctx context.Context, keyspace, shard string) (*Primary, error)

// maxListAge is how long a PrimaryFinder answers from one list of a keyspace.
const maxListAge = time.Second

// NewPrimaryFinder returns a PrimaryFinder for work on that many shards. For many, it lists their
// keyspace once instead of sending two requests for each. Its results can then be a second old.
func NewPrimaryFinder(t *topo.Topo, shards int) PrimaryFinder {
	if shards <= topo.MaxSingleReads {
		return func(ctx context.Context, keyspace, shard string) (*Primary, error) {
			return FindPrimary(ctx, t, keyspace, shard)
		}
	}
	type list struct {
		shards map[string]*topo.ShardView
		err    error
		at     time.Time
	}
	var mu sync.Mutex
	lists := map[string]list{}
	return func(ctx context.Context, keyspace, shard string) (*Primary, error) {
		if topo.IsSourceKeyspace(keyspace) { // no list has it
			return FindPrimary(ctx, t, keyspace, shard)
		}
		mu.Lock()
		defer mu.Unlock()
		l := lists[keyspace]
		if time.Since(l.at) > maxListAge {
			l.shards, l.err = t.ReadShards(ctx, keyspace)
			l.at = time.Now()
			lists[keyspace] = l
		}
		if l.err != nil {
			return nil, l.err
		}
		return primaryOf(l.shards[shard], keyspace, shard)
	}
}

// primaryOf returns what FindPrimary would for the records of a shard. view is nil if it has none.
func primaryOf(view *topo.ShardView, keyspace, shard string) (*Primary, error) {
	path := keyspace + "/" + shard
	if view == nil || view.Shard == nil {
		return nil, errcode.Wrap(errcode.RecordMissing, topo.ErrNotFound, "shard", path)
	}
	if view.Shard.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, path)
	}
	tablet := view.Tablets[view.Shard.GetPrimary()]
	if tablet == nil {
		return nil, fmt.Errorf("read the primary tablet of %s: %w", path, topo.ErrNotFound)
	}
	return NewPrimary(view.Shard, tablet, view.ShardRevision), nil
}

// Primaries returns the primaries of the shards in only, or else of all serving shards of a
// database. It fails if one of these shards does not exist or has no primary, or if there is none.
func Primaries(ctx context.Context, t *topo.Topo, database string, only []string) ([]Primary, error) {
	d, err := t.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	keyspace := d.Keyspace
	views, err := t.ReadShards(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	var out []Primary
	for _, name := range slices.SortedFunc(maps.Keys(views), topo.CompareShards) {
		rec := views[name].Shard
		if rec == nil {
			continue // only its tablets have registered
		}
		// A shard that does not serve is empty, or a stream applies DDL to it in order with the row
		// changes. It is therefore selected only by name.
		selected := rec.GetServing() && d.BelongsOn(name)
		if len(only) > 0 {
			selected = slices.Contains(only, rec.GetName())
		}
		if !selected {
			continue
		}
		p, err := primaryOf(views[name], keyspace, name)
		if err != nil {
			return nil, err
		}
		out = append(out, *p)
	}
	for _, name := range only {
		if !slices.ContainsFunc(out, func(p Primary) bool { return p.Shard == name }) {
			return nil, errcode.New(errcode.RecordMissing, "shard", keyspace+"/"+name)
		}
	}
	if len(out) == 0 {
		return nil, errcode.Refused("keyspace %s has no serving shards", keyspace)
	}
	return out, nil
}
