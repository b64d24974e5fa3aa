// Package access authenticates and authorizes the HTTP requests of control nodes, agents and
// gateways, and writes them to the audit log. A path without a rule is not served.
package access

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// Rule says who may request a path.
type Rule struct {
	// Public paths need no identity. Other paths need one of Roles.
	Public bool
	Roles  []certs.Role
	// Quiet marks frequent requests that cannot read tables. They are audited only if denied.
	Quiet bool
	// ShowsRows marks quiet requests whose handler adds row values for a caller who may read rows.
	// The requests of such a caller are audited once in rowReadInterval.
	ShowsRows bool
	// Endless marks calls that run until the caller ends them.
	Endless bool
	// Console marks what a browser requests. Even if TLS is required, a caller on the same machine
	// may use plain HTTP with a token that has Token.LoopbackHTTP.
	Console bool
	// OwnSecret marks paths whose handler demands a secret of the cluster's processes. These have
	// no API token, so unless TLS is required, a caller needs no certificate either.
	OwnSecret bool
}

// Rules maps exact paths to rules.
type Rules map[string]Rule

func (r Rules) add(prefix string, rule Rule, names string) {
	for name := range strings.FieldsSeq(names) {
		r[prefix+name] = rule
	}
}

// Allowed returns the paths that a role may request, sorted. The empty role is that of a caller
// that was admitted without authentication, which may request all.
func (r Rules) Allowed(role certs.Role) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(path string) bool {
		return role != "" && !r[path].Public && !slices.Contains(r[path].Roles, role)
	})
}

func allow(roles ...certs.Role) Rule { return Rule{Roles: roles} }

func quiet(roles ...certs.Role) Rule { return Rule{Roles: roles, Quiet: true} }

func showsRows(roles ...certs.Role) Rule { return Rule{Roles: roles, Quiet: true, ShowsRows: true} }

func common() Rules {
	return Rules{
		"/healthz": {Public: true}, "/metrics": {Public: true}, "/security": quiet(certs.Control, certs.Admin),
		"/diagnostics": allow(certs.Control, certs.Admin),
	}
}

// ControlRules returns the rules of a control node. A viewer sees state but no row data. An
// operator keeps the cluster available. Only an admin can read rows, run SQL, change users, or drop
// data. The role feed can read change feeds and nothing else; see CheckKeyspace.
func ControlRules() Rules {
	r := common()
	r["/audit"] = quiet(certs.Admin)
	r["/support-bundle"] = allow(certs.Admin) // logs contain the audit entries
	r["/host-logs"] = quiet(certs.Host)
	r["/"] = Rule{Public: true}
	r.add("", Rule{Public: true}, "/login /login/start /login/token") // see Login
	r.add("/console/", Rule{Public: true}, "app.js app.css icon.svg licenses.txt")
	for _, s := range []struct{ service, viewer, operator, admin string }{{
		service: "Cluster",
		viewer:  "GetStatus RunDoctor GetVersion GetRoutingRules",
		admin:   "ApplyRoutingRules",
	}, {
		service:  "Keyspace",
		viewer:   "ListKeyspaces GetKeyspace GetVSchema GetSchema ListIndexes",
		operator: "Verify RebuildIndexes",
		admin:    "CreateKeyspace UpdateKeyspace DeleteKeyspace ApplyVSchema ApplySchema",
	}, {
		service: "Database",
		viewer:  "ListDatabases GetDatabase",
		admin:   "CreateDatabase AdoptDatabase DropDatabase MoveDatabase",
	}, {
		service:  "Shard",
		viewer:   "ListShards GetShard",
		operator: "CreateShard InitShard ReparentEmergency RetryTransaction",
		admin:    "UpdateShard DeleteShard ListTransactions DiscardTransaction",
	}, {
		service:  "Fleet",
		viewer:   "ListTablets GetTablet GetTabletStatus ListErrant",
		operator: "SetTabletType UpdateTablet StartTablet StopTablet DeleteTablet CloneTablet",
		admin:    "ReadErrant",
	}, {
		service:  "User",
		operator: "ListConnections KillConnections",
		admin:    "ListUsers SetUser DeleteUser RenameUser ChangeGrants",
	}, {
		service:  "Workflow",
		viewer:   "ListWorkflows GetWorkflow",
		operator: "PauseWorkflow ResumeWorkflow",
		admin:    "CancelWorkflow",
	}, {
		service:  "Orchestrator",
		viewer:   "ListRecoveries GetRecovery ListFindings GetPolicy",
		operator: "AcknowledgeRecovery SetMode StartMaintenance EndMaintenance",
	}, {
		service:  "Reshard",
		viewer:   "GetReshard ListStreams",
		operator: "CreateReshard PauseReshard ResumeReshard VerifyReshard SwitchTraffic ReverseTraffic",
		admin:    "CreateMoveTables CreateMaterialize CompleteReshard CancelReshard FindOrphans",
	}, {
		service: "Import",
		viewer:  "ListImports",
		admin:   "CreateImport SetImportSource",
	}, {
		service:  "Migration",
		viewer:   "ListMigrations GetMigration",
		operator: "PauseMigration ResumeMigration",
		admin:    "CreateMigration CutOverMigration RevertMigration CompleteMigration CancelMigration",
	}, {
		service:  "Backup",
		viewer:   "ListBackups",
		operator: "CreateBackup VerifyBackup",
		admin:    "PruneBackups RestoreBackup SetBackupSchedule FindTransactions",
	}, {
		service:  "Advisor",
		operator: "SuggestVSchema",
		admin:    "ApplySuggestion DiffSchema",
	}, {
		service: "Console",
		viewer:  "GetSession GetClusterMap GetSizes GetLagHistory",
		admin:   "PlanCancel",
	}, {
		service:  "Query",
		viewer:   "ListDigests GetOverload GetTraffic ListSlowQueries ExplainQuery ListQueryRules",
		operator: "SetQueryRule DeleteQueryRule",
		admin:    "ListAuditedTables SetAuditedTable",
	}, {
		service:  "Spec",
		viewer:   "GetSpec",
		operator: "ApproveCutover",
		admin:    "ApplySpec SetProviderMode",
	}, {
		service: "Trash",
		viewer:  "ListDropped",
		admin:   "RestoreDropped PurgeDropped",
	}, {
		service: "Binlog",
		viewer:  "GetBinlog",
		admin:   "EnableBinlog DisableBinlog",
	}, {
		service: "Upgrade",
		viewer:  "GetUpgradeStatus",
		admin:   "FinalizeUpgrade",
	}, {
		service: "Topology",
		admin:   "ExportTopology ImportTopology ResumeTopology",
	}} {
		prefix := "/pelorus.control.v1." + s.service + "Service/"
		r.add(prefix, quiet(certs.UserRoles()...), s.viewer)
		r.add(prefix, allow(certs.Operator, certs.Admin), s.operator)
		r.add(prefix, allow(certs.Admin), s.admin)
	}
	r["/pelorus.control.v1.QueryService/GetHotSpots"] = showsRows(certs.UserRoles()...)
	r["/pelorus.control.v1.ReshardService/WatchChanges"] = Rule{
		Roles: []certs.Role{certs.Feed, certs.Admin}, Endless: true,
	}
	// The handler limits an agent to handing over its own primary.
	r["/pelorus.control.v1.ShardService/ReparentPlanned"] = allow(certs.Operator, certs.Admin, certs.Tablet)
	r["/pelorus.control.v1.SpecService/SyncProvider"] = quiet(certs.Admin, certs.Host)
	const hosts = "/pelorus.host.v1.HostService/"
	r.add(hosts, Rule{Public: true}, "GetTrust JoinHost") // JoinHost checks and audits its own token
	r.add(hosts, quiet(certs.Host), "SyncHost")
	r.add(hosts, quiet(certs.UserRoles()...), "ListHosts")
	r.add(hosts, allow(certs.Admin), `CreateJoinToken RevokeJoinTokens RemoveHost RotateSecrets
		ReadAccessFile WriteAccessFile`)
	const activity = "/pelorus.activity.v1.ActivityService/"
	r.add(activity, showsRows(certs.UserRoles()...), "GetActivity")
	r.add(activity, allow(certs.Operator, certs.Admin), "EndSession")
	r.add(activity, allow(certs.Admin), "ExplainOnServers") // a plan tells whether a row exists
	r.add(activity, quiet(certs.Admin, certs.Control), "ListAudit")
	const undo = "/pelorus.undo.v1.UndoService/"
	r.add(undo, allow(certs.Admin), "ListUndoable Undo")
	const rehearsals = "/pelorus.rehearsal.v1.RehearsalService/"
	r.add(rehearsals, quiet(certs.UserRoles()...), "ListRehearsals")
	r.add(rehearsals, showsRows(certs.UserRoles()...), "GetRehearsal")
	r.add(rehearsals, allow(certs.Operator, certs.Admin), "StartRehearsal StopRehearsal")
	r.add(rehearsals, allow(certs.Admin), "RehearseStatements")
	// The gateway audits each consumer.
	r.add("/pelorus.binlog.v1.LogService/", Rule{Roles: []certs.Role{certs.Gateway}, Quiet: true, OwnSecret: true},
		"Describe Read")
	r.add("/pelorus.binlog.v1.LogService/",
		Rule{Roles: []certs.Role{certs.Gateway, certs.Control}, Quiet: true, OwnSecret: true}, "Locate")
	r.add("/pelorus.binlog.v1.WriterService/", Rule{Roles: []certs.Role{certs.Control}, Quiet: true, OwnSecret: true},
		"ListWriters")
	for path, rule := range r {
		isControl := strings.HasPrefix(path, "/pelorus.control.") && !strings.Contains(path, ".TopologyService/")
		hasOwnPage := strings.HasPrefix(path, activity) || strings.HasPrefix(path, undo) ||
			strings.HasPrefix(path, rehearsals)
		rule.Console = path == "/audit" || isControl || hasOwnPage
		r[path] = rule
	}
	return r
}

// AgentRules returns the rules of an agent. Other agents may read its status, request lease grants,
// clone its data and have it build deferred indexes. A gateway may call nothing.
func AgentRules() Rules {
	const service = "/pelorus.tablet.v1.TabletService/"
	r := common()
	r.add(service, quiet(certs.Control, certs.Admin, certs.Tablet), "GetFullStatus WatchStatus")
	r.add(service, quiet(certs.Tablet), "ConfirmLeadership")
	r.add(service, allow(certs.Tablet), "SendData GetStreamPassword")
	r.add(service, quiet(certs.Control, certs.Tablet), "SortIndexes") // it is also the poll of a sort
	r.add(service, quiet(certs.Control, certs.Admin), "WaitPosition GetSchema ListErrant")
	r.add(service, allow(certs.Control, certs.Admin), `StartServer StopServer Promote Demote UndoDemote SetSource
		StopReceiver StartReceiver FenceServer SetSemiSync ExecuteSql ListTransactions RetryTransaction
		DiscardTransaction SaveErrant ReadErrant Clone InstallClone AbandonClone SetDivergence ReassignDefiners`)
	r.add(service, quiet(certs.Control, certs.Admin), "ReadObjects")
	r.add(service, allow(certs.Control), "ApplyObjects") // it can name root as a definer
	const backups = "/pelorus.tablet.v1.BackupService/"
	r.add(backups, quiet(certs.Control, certs.Admin), "RunJob PollIdle") // RunJob is also the poll of a job
	r.add(backups, allow(certs.Control, certs.Admin), "CancelJob StageRestore InstallRestore FinishRestore")
	const trash = "/pelorus.tablet.v1.AgentTrashService/"
	r.add(trash, quiet(certs.Control), "ReadTrash")
	r.add(trash, allow(certs.Control), "KeepTables ReturnTables RestoreTables SaveCopy DiscardTrash")
	const activity = "/pelorus.activity.v1.AgentActivityService/"
	r.add(activity, quiet(certs.Control), "ReadServer ReadAgentAudit")
	r.add(activity, allow(certs.Control), "EndThread")
	r.add("/pelorus.undo.v1.AgentUndoService/", allow(certs.Control), "FindParts ReadPart TraceTables")
	r["/pelorus.tablet.v1.DefinitionService/ReadDefinitions"] = allow(certs.Control, certs.Admin)
	r["/pelorus.change.v1.ChangeService/ReadChanges"] = allow(certs.Control, certs.Admin)
	return r
}

// GatewayRules returns the rules of a gateway's HTTP port.
func GatewayRules() Rules {
	r := common()
	r.add("/pelorus.gateway.v1.InsightService/", quiet(certs.Control, certs.Gateway),
		"GetDigests GetTraffic GetDatabaseLoads GetSlowQueries GetRuleCounts Explain")
	r.add("/pelorus.gateway.v1.InsightService/", quiet(certs.Control), "GetBacklog GetKeyCounts GetQueues")
	const activity = "/pelorus.activity.v1.GatewayActivityService/"
	r.add(activity, quiet(certs.Control), "ReadClients ReadGatewayAudit")
	r.add(activity, allow(certs.Control), "EndClient ExplainRoutes")
	r.add("/pelorus.rehearsal.v1.GatewayRehearsalService/", quiet(certs.Control), "SyncRehearsal MirrorStatements")
	const undo = "/pelorus.undo.v1.GatewayUndoService/"
	r.add(undo, allow(certs.Control), "OpenSession")
	r.add(undo, quiet(certs.Control), "RunStatement RunBatch CloseSession") // they need an audited session
	r["/debug/pprof/"] = allow(certs.Admin)
	r.add("/debug/pprof/", allow(certs.Admin), "profile trace heap allocs goroutine block mutex threadcreate")
	return r
}

// TopoRules returns the rules of the embedded etcd's client port. Package topo/acl further limits
// the keys and leases of agents and gateways.
func TopoRules() Rules {
	r := common()
	delete(r, "/healthz")
	r["/health"] = Rule{Public: true}
	r.add("/etcdserverpb.", quiet(certs.Control, certs.Admin, certs.Tablet, certs.Gateway), `KV/Range KV/Txn Watch/Watch
		Lease/LeaseGrant Lease/LeaseKeepAlive Lease/LeaseRevoke Lease/LeaseTimeToLive Maintenance/Status`)
	r.add("/etcdserverpb.Cluster/", quiet(certs.Control, certs.Admin), "MemberList")
	r.add("/etcdserverpb.Cluster/", allow(certs.Control, certs.Admin), "MemberAdd MemberPromote MemberRemove")
	r.add("/etcdserverpb.", allow(certs.Admin), `KV/Put KV/DeleteRange KV/Compact Lease/LeaseLeases Cluster/MemberUpdate
		Maintenance/Alarm Maintenance/Defragment Maintenance/Hash Maintenance/HashKV
		Maintenance/Snapshot Maintenance/MoveLeader Maintenance/Downgrade`)
	return r
}
