package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about gateways whose vschema is out of date.
const (
	VSchemaOutdated Code = 1830 // database
	VSchemaChanged  Code = 1831 // database
	FenceIncomplete Code = 1832 // database, reason
)

func fenceErrors() []Info {
	return []Info{
		{Code: VSchemaOutdated, Errno: errno.Unknown, RPC: Unavailable,
			Text: "this gateway has not received the current vschema of database %s; check its connection to etcd",
			Args: []string{"database"},
			Cause: "The placement of a table has changed while the gateway was cut off from etcd. With its old " +
				"vschema, it would read and write the wrong shards.",
			Hint: "Use another gateway, or retry when this one reaches etcd again."},
		{Code: VSchemaChanged, Errno: errno.TableDefinitionChanged, RPC: Aborted,
			Text:  "the vschema of database %s changed while the statement ran; run the statement again",
			Args:  []string{"database"},
			Cause: "A table got another placement, and the gateway could not repeat the statement by itself.",
			Hint:  "Retry the statement."},
		{Code: FenceIncomplete, Errno: errno.Unknown, RPC: Unavailable,
			Text: "cannot confirm that all gateways know the change of database %s: %s",
			Args: []string{"database", "reason"},
			Cause: "The change is stored, but a shard is down, a gateway does not answer, or an older statement or " +
				"transaction still uses the table.",
			Hint: "A workflow tries again by itself. After `pelorus vschema apply` or ALTER VSCHEMA, remove the " +
				"cause and apply the vschema again."},
	}
}
