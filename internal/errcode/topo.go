package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about the topology, terms and the control plane.
const (
	TopoUnreachable  Code = 1701
	TopoConflict     Code = 1702 // record
	RecordExists     Code = 1704 // kind, name
	RecordMissing    Code = 1705 // kind, name
	RecordInUse      Code = 1706 // kind, name, dependents
	NoCandidate      Code = 1707 // shard, reason
	EvidenceMissing  Code = 1709 // condition
	ShardsOverlap    Code = 1710 // keyspace
	AgentUnreachable Code = 1711 // alias
	BadConfig        Code = 1713 // detail
	OperationTimeout Code = 1714 // operation
	RefusedByState   Code = 1716 // reason
	UnknownRequest   Code = 1720 // type
	BinaryTooOld     Code = 1721 // binary, cluster
	BinaryTooNew     Code = 1722 // binary, cluster
	NotFinalized     Code = 1723 // feature, needed, cluster
	FinalizeRefused  Code = 1724 // version, processes
	OtherFormat      Code = 1725 // object, age
)

func topoErrors() []Info {
	return []Info{
		{Code: TopoUnreachable, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text:  "the topology (etcd) cannot be reached",
			Cause: "etcd is down, has no quorum, or is unreachable over the network.",
			Hint:  "Restore etcd. Until then, the gateways continue to route statements using their cached topology."},
		{Code: TopoConflict, Errno: errno.RecordChanged, RPC: Aborted, Retry: true,
			Text: "%s was modified concurrently", Args: []string{"record"},
			Cause: "Two writers changed the same record; the second was refused.",
			Hint:  "Read the record again and retry the change."},
		{Code: RecordExists, Errno: errno.DatabaseExists, RPC: AlreadyExists,
			Text: "%s %s already exists", Args: []string{"kind", "name"},
			Cause: "A record of this name is in the topology.",
			Hint:  "Use another name, or delete the record."},
		{Code: RecordMissing, Errno: errno.NoSuchDatabase, RPC: NotFound,
			Text: "there is no %s %s", Args: []string{"kind", "name"},
			Cause: "The topology has no record of this name.",
			Hint:  "Check the name with the corresponding list command."},
		{Code: RecordInUse, Errno: errno.CannotRemoveDatabase, RPC: FailedPrecondition,
			Text: "%s %s is still in use: %s", Args: []string{"kind", "name", "dependents"},
			Cause: "Other records depend on this record.",
			Hint:  "Delete the dependent records first, or use --force if the command supports it."},
		{Code: NoCandidate, Errno: errno.ServerUnavailable, RPC: FailedPrecondition,
			Text: "shard %s has no candidate for primary: %s", Args: []string{"shard", "reason"},
			Cause: "A candidate must be reachable, have all required transactions, have no errant transactions and " +
				"be eligible for promotion. No replica qualifies.",
			Hint: "Run \"pelorus orchestrator analyse\" to see why each replica was rejected."},
		{Code: EvidenceMissing, Errno: errno.ServerUnavailable, RPC: FailedPrecondition,
			Text: "cannot proceed safely because it is not known %s", Args: []string{"condition"},
			Cause: "Pelorus could not verify a safety precondition of the operation.",
			Hint:  "Restore access to the unreachable servers or agents, then retry."},
		{Code: ShardsOverlap, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "the serving shards of keyspace '%s' overlap or leave a gap: %s",
			Args:  []string{"keyspace", "detail"},
			Cause: "Each keyspace id must belong to exactly one serving shard.",
			Hint:  "Correct the set of serving shards with \"pelorus shard set\"."},
		{Code: AgentUnreachable, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "the agent of tablet %s is unreachable at %s", Args: []string{"alias", "address"},
			Cause: "The agent is down or unreachable over the network. Its server may still be healthy.",
			Hint:  "Restart the agent. This does not affect its server."},
		{Code: BadConfig, Errno: errno.Unknown, RPC: InvalidArgument,
			Text: "configuration: %s", Args: []string{"detail"},
			Cause: "A flag, environment variable or configuration file entry has an invalid value.",
			Hint:  "Correct the value. \"pelorus ROLE --help\" lists the permitted values and units."},
		{Code: OperationTimeout, Errno: errno.LockWaitTimeout, RPC: DeadlineExceeded,
			Text: "%s took longer than %v", Args: []string{"operation", "duration"},
			Cause: "The command timed out.",
			Hint:  "Check \"pelorus status\" for the cause of the delay, then retry with a longer --timeout."},
		{Code: RefusedByState, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "refused: %s", Args: []string{"reason"},
			Cause: "The cluster is not in the state that the command needs.",
			Hint:  "Resolve the problem described in the message, then retry."},
		{Code: UnknownRequest, Errno: errno.Unknown, RPC: Unimplemented,
			Text: "the receiver's release does not know the request %s", Args: []string{"type"},
			Cause: "A gateway or control node got a request from a later release, and did nothing.",
			Hint:  "Upgrade the processes that `pelorus cluster upgrade status` lists as old, then retry."},
		{Code: BinaryTooOld, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "this binary is from release %v and cannot join a cluster of version %v; start the newer release",
			Args: []string{"binary", "cluster"},
			Cause: "`pelorus cluster upgrade finalize` has raised the cluster version, so the cluster may use " +
				"formats that this binary cannot read.",
			Hint: "Start the process with the release of the cluster version. A finalized upgrade cannot be undone."},
		{Code: BinaryTooNew, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "this binary is from release %v and cannot run in a cluster of version %v; upgrade one minor " +
				"release at a time, and run `pelorus cluster upgrade finalize` after each",
			Args:  []string{"binary", "cluster"},
			Cause: "A release knows only its own formats and those of the minor release before it.",
			Hint:  "Start the process with the release that follows the cluster version."},
		{Code: NotFinalized, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "%s needs cluster version %v, but the cluster version is %s; upgrade all processes, then run " +
				"`pelorus cluster upgrade finalize`",
			Args:  []string{"feature", "needed", "cluster"},
			Cause: "Until an upgrade is finalized, the cluster uses nothing that would prevent a rollback.",
			Hint:  "`pelorus cluster upgrade status` shows the remaining steps."},
		{Code: FinalizeRefused, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "cannot raise the cluster version to %v while these processes are old or unknown:%s",
			Args:  []string{"version", "processes"},
			Cause: "A process runs an older release, or a tablet's agent did not answer. Nothing was changed.",
			Hint:  "Take the step given for each process. A gateway that crashed stays listed for ten seconds."},
		{Code: OtherFormat, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "cannot read %s: %s build of Pelorus wrote it in a format that this build does not support; " +
				"use the build that wrote it",
			Args:  []string{"object", "age"},
			Cause: "Until release 1.0, a format can change without a conversion. The data is not damaged.",
			Hint: "Run or restore the cluster with the build that wrote it. To change builds, dump the databases " +
				"through a gateway, and load them into a new cluster."},
		{Code: AccountNotReady, Errno: errno.ServerUnavailable, RPC: Unavailable, Retry: true,
			Text: "the server of tablet %s does not accept the gateway's login as %s",
			Args: []string{"tablet", "account"},
			Cause: "The tablet's agent has not applied the user's current grants, or the agent and the gateway " +
				"have different app passwords.",
			Hint: "Run pelorus doctor. Check that the agent is running and that both can reach etcd."},
	}
}
