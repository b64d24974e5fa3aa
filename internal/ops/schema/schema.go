// Package schema reads and changes the schema of a keyspace through the agents of its primaries. It
// also checks a change of schema or vschema against the constraints that must hold across shards.
package schema

import (
	"context"
	"log/slog"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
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

func (c Client) driver() ddldriver.Driver {
	return ddldriver.Driver{Topo: c.Topo, Fence: c.Fence(), Log: c.Log}
}
