package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about DDL that changes all shards or none.
const (
	DDLNeedsEtcd      Code = 1855 // database
	DDLUnfinished     Code = 1856 // workflow, reason
	DDLOutcomeUnknown Code = 1857 // workflow, reason
	DDLUnprovable     Code = 1858 // table, reason
	HeldByWorkflow    Code = 1859 // object, workflow
	DDLAbandoned      Code = 1860 // workflow, reason
	TopoShareUsed     Code = 1861 // user, reason
)

func ddlErrors() []Info {
	return []Info{
		{Code: DDLNeedsEtcd, Errno: errno.Unknown, RPC: Unavailable, Retry: true,
			Text: "cannot record the statement in etcd, so database %s is unchanged", Args: []string{"database"},
			Cause: "DDL that changes several shards or a vschema is journaled in etcd, and DDL on the source of " +
				"an import reads it. etcd did not respond, or refused the write. With --restrict-gateways, it " +
				"refuses DDL of gateways that changes a vschema.",
			Hint: "Repeat the statement when etcd is available, or use \"pelorus schema apply\". A statement that " +
				"changes no vschema needs no etcd after SET ddl_strategy = 'direct', but can then fail on only " +
				"some shards."},
		{Code: DDLUnfinished, Errno: errno.Unknown, RPC: Unavailable,
			Text: "the statement is committed, but workflow %s has yet to finish it: %s",
			Args: []string{"workflow", "reason"},
			Cause: "This is a warning. One shard has run the statement, and another, or etcd, then became " +
				"unavailable.",
			Hint: "Do not repeat the statement. A control node finishes it; see \"pelorus workflow show\"."},
		{Code: DDLOutcomeUnknown, Errno: errno.CommitFailed, RPC: Unknown,
			Text:  "the outcome of the statement is not known yet; workflow %s will finish or undo it: %s",
			Args:  []string{"workflow", "reason"},
			Cause: "The connection to the first shard, or to etcd, was lost while the statement ran.",
			Hint:  "Check \"pelorus workflow show\" or the table before you repeat the statement."},
		{Code: DDLUnprovable, Errno: errno.AlterNotSupported, RPC: FailedPrecondition,
			Text: "cannot make sure that the statement succeeds on every shard of table %s: %s",
			Args: []string{"table", "reason"},
			Cause: "Whether it succeeds depends on each shard's rows or definition, and it can neither be tried on " +
				"a temporary copy nor run online. Nothing was changed.",
			Hint: "Remove the obstacle. Or SET ddl_strategy = 'direct', with which the statement can fail on only " +
				"some shards."},
		{Code: HeldByWorkflow, Errno: errno.LockWaitTimeout, RPC: Unavailable, Retry: true,
			Text: "%s is being changed by workflow %s", Args: []string{"object", "workflow"},
			Cause: "The statement has waited too long for a DDL statement or a cutover. That workflow may need a " +
				"control node, and a primary on every shard.",
			Hint: "Retry, and see \"pelorus workflow show\" and docs/runbooks/held-statements.md."},
		{Code: DDLAbandoned, Errno: errno.Unknown, RPC: Aborted, Retry: true,
			Text: "workflow %s has changed nothing: %s", Args: []string{"workflow", "reason"},
			Cause: "The statement was interrupted or canceled before any shard had run it.",
			Hint:  "Repeat the statement."},
		{Code: TopoShareUsed, Errno: errno.UserLimitReached, RPC: ResourceExhausted,
			Text: "cannot run the statement, because user '%s' has used up its share of etcd: %s",
			Args: []string{"user", "reason"},
			Cause: "DDL is recorded in etcd, which all users share and failovers need. A gateway limits how much " +
				"one user writes there, and how much the databases that one user has created keep there.",
			Hint: "Repeat the statement later, or drop databases or sharded tables. An operator can raise " +
				"--topology-share of the gateways."},
	}
}
