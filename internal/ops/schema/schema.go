// Package schema reads and changes the schema of a keyspace through the agents of its primaries. It
// also checks a change of schema or vschema against the constraints that must hold across shards.
package schema

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// ReadTimeout limits a check that reads the schema of a keyspace.
	ReadTimeout = 15 * time.Second
	// readTimePerTable is added to ReadTimeout for each table in the vschema.
	readTimePerTable = 5 * time.Millisecond
	// MaxParallelShards limits how many shards are read or changed at once.
	MaxParallelShards = 32
	// statusTimeout limits a request for a primary's status.
	statusTimeout = 5 * time.Second
)

// Client reaches the primaries of keyspaces. It is safe for concurrent use.
type Client struct {
	Topo   *topo.Topo
	Agents interface {
		Agent(tablet *topov1.Tablet) tabletv1connect.TabletServiceClient
	}
	// Streams is the account with which DDL resets AUTO_INCREMENT counters.
	Streams credentials.Login
	// DBA is the account with which a fence lists and ends connections.
	DBA credentials.Login
	// App is the gateways' account. Journaled DDL needs it, and derives those of users from it.
	App credentials.Login
	// Only Apply needs these two. CreateMigration returns the ID of the workflow.
	DDL             *ddljournal.Runner
	CreateMigration func(context.Context, *controlv1.CreateMigrationRequest) (string, error)

	Log *slog.Logger
}

// Fence returns the fence that stops gateways with an old vschema.
func (c Client) Fence() gatewayfence.Fence {
	return gatewayfence.Fence{Topo: c.Topo, Dial: gatewayfence.DialAs(c.DBA)}
}

// Primary pairs a shard's name with its primary tablet.
type Primary struct {
	Shard  string
	Tablet *topov1.Tablet
}

// Primaries returns the primaries of the shards in only, or else of all serving shards of a
// database. It fails if one of these shards does not exist or has no primary, or if there is none.
func (c Client) Primaries(ctx context.Context, database string, only []string) ([]Primary, error) {
	d, err := c.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	keyspace := d.Keyspace
	views, err := c.Topo.ReadShards(ctx, keyspace)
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
		if rec.GetPrimary() == "" {
			return nil, errcode.New(errcode.NoPrimary, keyspace+"/"+rec.GetName())
		}
		t := views[name].Tablets[rec.GetPrimary()]
		if t == nil {
			return nil, fmt.Errorf("primary of %s/%s: read tablet %s: %w",
				keyspace, name, rec.GetPrimary(), topo.ErrNotFound)
		}
		out = append(out, Primary{Shard: rec.GetName(), Tablet: t})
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
