package control

import (
	"log/slog"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// ShardAnalyses provides this node's latest analysis of each shard. orch.Orchestrator implements
// it.
type ShardAnalyses interface {
	Shard(keyspace, shard string) (orch.View, bool)
}

// OrchestratorService implements the API for findings, recoveries and recovery policy. It reads
// findings from the orchestrator and recoveries from the journal. Package policy validates policy
// changes.
type OrchestratorService struct {
	// Node is this control node's name.
	Node    string
	Topo    *topo.Topo
	Journal *run.Journal
	// Analyses is nil if this node runs no orchestrator.
	Analyses ShardAnalyses
	// WriteObstacle says what keeps a recovery's shard from acknowledging a write. It may be nil.
	WriteObstacle func(*orchv1.RecoverySpec) string
	// Keyspaces returns this node's cached topology records, normally from discovery.Fleet.
	Keyspaces func() map[string]*topo.KeyspaceView
	Now       func() time.Time
	Log       *slog.Logger
}
