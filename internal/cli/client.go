package cli

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/hostv1/hostv1connect"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1/rehearsalv1connect"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
)

// controlClient bundles the service clients of the control API.
type controlClient struct {
	Cluster    controlv1connect.ClusterServiceClient
	Keyspaces  controlv1connect.KeyspaceServiceClient
	Databases  controlv1connect.DatabaseServiceClient
	Shards     controlv1connect.ShardServiceClient
	Fleet      controlv1connect.FleetServiceClient
	Users      controlv1connect.UserServiceClient
	Workflows  controlv1connect.WorkflowServiceClient
	Queries    controlv1connect.QueryServiceClient
	Activity   activityv1connect.ActivityServiceClient
	Rehearsals rehearsalv1connect.RehearsalServiceClient
	Undo       undov1connect.UndoServiceClient
	Advisor    controlv1connect.AdvisorServiceClient
	Topology   controlv1connect.TopologyServiceClient
	Upgrade    controlv1connect.UpgradeServiceClient
	Hosts      hostv1connect.HostServiceClient
	Trash      controlv1connect.TrashServiceClient
	Binlogs    controlv1connect.BinlogServiceClient
	Spec       controlv1connect.SpecServiceClient
	Backups    controlv1connect.BackupServiceClient
	// Orchestrator covers findings, recoveries and recovery policy.
	Orchestrator controlv1connect.OrchestratorServiceClient
	// Reshards covers the workflows that move rows between shards.
	Reshards controlv1connect.ReshardServiceClient
	Imports  controlv1connect.ImportServiceClient
	// Migrations covers online schema changes.
	Migrations controlv1connect.MigrationServiceClient
}

// controlURL returns the base URL of the control API. controlHTTP decides whether TLS is used.
func (a *app) controlURL() string {
	base := a.ControlAddr
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	return strings.TrimSuffix(base, "/")
}

// control returns a client for the control API.
func (a *app) control() *controlClient {
	base := a.controlURL()
	h := controlHTTP{a}
	return &controlClient{
		Cluster:      controlv1connect.NewClusterServiceClient(h, base, apierr.Typed()),
		Keyspaces:    controlv1connect.NewKeyspaceServiceClient(h, base, apierr.Typed()),
		Databases:    controlv1connect.NewDatabaseServiceClient(h, base, apierr.Typed()),
		Shards:       controlv1connect.NewShardServiceClient(h, base, apierr.Typed()),
		Fleet:        controlv1connect.NewFleetServiceClient(h, base, apierr.Typed()),
		Users:        controlv1connect.NewUserServiceClient(h, base, apierr.Typed()),
		Workflows:    controlv1connect.NewWorkflowServiceClient(h, base, apierr.Typed()),
		Orchestrator: controlv1connect.NewOrchestratorServiceClient(h, base, apierr.Typed()),
		Queries:      controlv1connect.NewQueryServiceClient(h, base, apierr.Typed()),
		Activity:     activityv1connect.NewActivityServiceClient(h, base, apierr.Typed()),
		Rehearsals:   rehearsalv1connect.NewRehearsalServiceClient(h, base, apierr.Typed()),
		Undo:         undov1connect.NewUndoServiceClient(h, base, apierr.Typed()),
		Advisor:      controlv1connect.NewAdvisorServiceClient(h, base, apierr.Typed()),
		Topology:     controlv1connect.NewTopologyServiceClient(h, base, apierr.Typed()),
		Upgrade:      controlv1connect.NewUpgradeServiceClient(h, base, apierr.Typed()),
		Hosts:        hostv1connect.NewHostServiceClient(h, base, apierr.Typed()),
		Trash:        controlv1connect.NewTrashServiceClient(h, base, apierr.Typed()),
		Binlogs:      controlv1connect.NewBinlogServiceClient(h, base, apierr.Typed()),
		Spec:         controlv1connect.NewSpecServiceClient(h, base, apierr.Typed()),
		Backups:      controlv1connect.NewBackupServiceClient(h, base, apierr.Typed()),
		Migrations:   controlv1connect.NewMigrationServiceClient(h, base, apierr.Typed()),
		Imports:      controlv1connect.NewImportServiceClient(h, base, apierr.Typed()),
		Reshards:     controlv1connect.NewReshardServiceClient(h, base, apierr.Typed()),
	}
}
