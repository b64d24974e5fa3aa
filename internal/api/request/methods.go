package request

// Class says how a method of the control API behaves when a call is repeated.
type Class int

// The classes. Each method that changes something is atomic, or orders its changes so that a
// repeated call finds and finishes what is left.
const (
	// Unclassified methods are never repeated.
	Unclassified Class = iota
	// Reads changes nothing.
	Reads
	// Converges brings an object to the requested state. Where a first attempt reports that the
	// state is already so, such as with "already exists", an attempt with RetryHeader succeeds.
	Converges
	// Deletes removes the object that it names last. "Not found" therefore means that nothing is
	// left, and is a success for an attempt with RetryHeader.
	Deletes
	// ChangesWorkflow starts or changes a workflow, in one write that also records the request ID.
	// A repeated call returns that workflow.
	ChangesWorkflow
	// AwaitsWorkflow is like ChangesWorkflow, but each attempt waits for the workflow's outcome.
	AwaitsWorkflow
	// RunsOnce has no natural key and no workflow. Its handler recognizes the request ID.
	RunsOnce
)

// ClassOf returns the class of a method, given by its name without the service.
func ClassOf(method string) Class {
	switch method {
	case "GetDatabase", "ListDatabases", "GetSpec", "ListAuditedTables",
		"DiffSchema", "ExplainQuery", "ExportTopology", "FindOrphans", "FindTransactions", "GetClusterMap",
		"GetKeyspace", "GetLagHistory", "GetMigration", "GetPolicy", "GetRecovery", "GetReshard", "GetRoutingRules",
		"GetSchema", "GetSession", "GetShard", "GetSizes", "GetStatus", "GetTablet", "GetTabletStatus", "GetTraffic",
		"GetUpgradeStatus", "GetVSchema", "GetVersion", "GetWorkflow", "ListBackups", "ListConnections",
		"ListDigests", "ListErrant", "ListFindings", "ListIndexes", "ListKeyspaces", "ListMigrations", "ListQueryRules",
		"ListRecoveries", "ListShards", "ListSlowQueries", "ListStreams", "ListTablets", "ListTransactions",
		"ListUsers", "ListWorkflows", "PlanCancel", "ReadErrant", "RunDoctor", "SuggestVSchema", "WatchChanges":
		return Reads
	case "AcknowledgeRecovery", "ApplyRoutingRules", "ApplyVSchema", "ChangeGrants", "CreateKeyspace", "CreateShard",
		"DeleteUser", "DiscardTransaction", "FinalizeUpgrade", "ImportTopology", "PauseMigration", "RenameUser",
		"ResumeTopology", "RetryTransaction", "SetBackupSchedule", "SetMode", "SetQueryRule", "SetTabletType",
		"SetUser", "StartTablet", "StopTablet", "UpdateKeyspace", "UpdateShard", "UpdateTablet", "AdoptDatabase",
		"CreateDatabase", "ApplySpec", "ApproveCutover", "SetProviderMode", "SyncProvider", "SetAuditedTable":
		return Converges
	case "DeleteKeyspace", "DeleteQueryRule", "DeleteShard", "DeleteTablet", "EndMaintenance", "KillConnections",
		"DropDatabase":
		return Deletes
	case "CancelMigration", "CancelReshard", "CancelWorkflow", "CloneTablet", "CompleteMigration",
		"CompleteReshard", "CreateBackup", "CreateMaterialize", "CreateMigration", "CreateMoveTables",
		"CreateReshard", "CutOverMigration", "PauseReshard", "PauseWorkflow", "PruneBackups", "RebuildIndexes",
		"RestoreBackup", "ResumeMigration", "ResumeReshard", "ResumeWorkflow", "ReverseTraffic",
		"RevertMigration", "SwitchTraffic", "MoveDatabase",
		"ApplySuggestion", "Verify", "VerifyBackup", "VerifyReshard":
		return ChangesWorkflow
	case "InitShard", "ReparentEmergency", "ReparentPlanned":
		return AwaitsWorkflow
	case "ApplySchema", "StartMaintenance":
		return RunsOnce
	case "GetHotSpots", "GetOverload":
		return Reads
	// ActivityService.
	case "ExplainOnServers", "GetActivity", "ListAudit":
		return Reads
	case "EndSession":
		return Deletes
	// RehearsalService. RehearseStatements runs only reads.
	case "GetRehearsal", "ListRehearsals", "RehearseStatements":
		return Reads
	case "StartRehearsal", "StopRehearsal":
		return Converges
	// BinlogService.
	case "GetBinlog":
		return Reads
	case "DisableBinlog", "EnableBinlog":
		return Converges
	// ImportService.
	case "ListImports":
		return Reads
	case "CreateImport":
		return ChangesWorkflow
	case "SetImportSource":
		return Converges
	// UndoService.
	case "ListUndoable":
		return Reads
	case "Undo":
		return Converges
	// TrashService.
	case "ListDropped":
		return Reads
	case "RestoreDropped":
		return Converges
	case "PurgeDropped":
		return Deletes
	// HostService. A repeated CreateJoinToken leaves a token that no client knows.
	case "GetTrust", "ListHosts", "ReadAccessFile":
		return Reads
	case "CreateJoinToken", "JoinHost", "RotateSecrets", "SyncHost", "WriteAccessFile":
		return Converges
	case "RemoveHost":
		return Deletes
	}
	return Unclassified
}
