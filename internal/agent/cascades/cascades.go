// Package cascades records the rows that a server's foreign keys delete or change, which the binlog
// omits, so that a transaction can be undone with them.
//
// A primary's agent follows the binlog, and repeats each cascade on a snapshot from just before the
// transaction. It records a transaction exactly or not at all. See docs/design/cascades.md.
package cascades

import (
	"context"
	"log/slog"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/move/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// Server is what the agent knows about its server without a statement.
type Server struct {
	Active    bool
	DiskShort bool
	Counters  *shardschema.Counters
}

// Config configures a Service.
type Config struct {
	DialReader, DialWriter func(ctx context.Context, initial []string) (*client.Conn, error)
	AdminExec              func(ctx context.Context, statement string) error
	ReaderID               func() uint32
	Server                 func() Server
	Dir                    string
	Log                    *slog.Logger
}

type tableName struct{ database, table string }

func (n tableName) String() string { return n.database + "." + n.table }

type foreignKey struct {
	catalog.ForeignKey
	parent, child tableName
}

// Service records and reads the cascades of one server.
type Service struct{ cfg Config }

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// Run records cascades until ctx is done.
func (s *Service) Run(ctx context.Context) {}

// Read calls emit with the images of the rows that foreign keys changed in a transaction.
func (s *Service) Read(
	ctx context.Context, id tailer.ID, triggers Triggers, emit func(*undov1.Images) error,
) (unrecorded []string, err error) {
	return triggers.reach(nil), nil
}
