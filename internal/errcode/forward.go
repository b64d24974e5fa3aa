package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about statements that gateways forward to the source of an import.
const (
	NotOnSource       Code = 2500 // what, workflow
	SourceDenied      Code = 2501 // what, workflow
	SourceNeedsAdmin  Code = 2502 // what, workflow
	WritesBothSides   Code = 2503 // workflow, shard
	SourceLoginFailed Code = 2504 // server, workflow
)

func forwardErrors() []Info {
	return []Info{
		{Code: NotOnSource, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "%s is not possible while the source of import %s serves the database",
			Args:  []string{"statement", "workflow"},
			Cause: "Until traffic is switched, gateways forward to a server that Pelorus does not manage.",
			Hint:  "Repeat the statement after the import has been completed or canceled."},
		{Code: SourceDenied, Errno: errno.TableAccessDenied, RPC: PermissionDenied,
			Text:  "access denied: gateways do not forward %s to the source of import %s",
			Args:  []string{"object", "workflow"},
			Cause: "Gateways forward only statements on the imported databases to the source.",
			Hint:  "Connect to the source directly, or select a database that is not being imported."},
		{Code: SourceNeedsAdmin, Errno: errno.PrivilegeNeeded, RPC: PermissionDenied,
			Text: "access denied: %s needs ALL PRIVILEGES ON *.* while the source of import %s serves the database",
			Args: []string{"statement", "workflow"},
			Cause: "The statement could create stored code on the source," +
				" whose definer would be a temporary account.",
			Hint: "Run it after traffic has been switched, or on the source itself, or as an administrator."},
		{Code: WritesBothSides, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "a transaction cannot write both to the source of import %s and to shard %s",
			Args:  []string{"workflow", "shard"},
			Cause: "The source has no tables for the records of an atomic commit.",
			Hint:  "Use separate transactions until traffic has been switched."},
		{Code: SourceLoginFailed, Errno: errno.Unknown, RPC: Unavailable,
			Text:  "cannot log in to %s, the source of import %s",
			Args:  []string{"server", "workflow"},
			Cause: "The source has refused the import's account, or its access to the database.",
			Hint:  "Restore the account, or supply its new password with `pelorus import set-source`."},
	}
}
