package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Sharding keys, vindexes and sequences.
const (
	NoShardForValue     Code = 1601 // table, column, value
	CrossShardDuplicate Code = 1602 // value, key
	SequenceMissing     Code = 1603 // sequence
	VindexValue         Code = 1607 // value, vindex
	SequenceExhausted   Code = 1609 // sequence
	LookupTable         Code = 1612 // table
	SequenceCount       Code = 1615
	KeyConversion       Code = 1630 // value, column, type, next step
)

func vindexErrors() []Info {
	return []Info{
		{Code: NoShardForValue, Errno: errno.NoPartitionForValue, RPC: OutOfRange,
			Text: "table %s has no shard for value %s of column %s", Args: []string{"table", "value", "column"},
			Cause: "The vindex cannot map the value to a keyspace ID. The value is missing from the vindex's map or " +
				"lookup table, or has the wrong type.",
			Hint: "Add the value to the map or the lookup table, or correct the value."},
		{Code: CrossShardDuplicate, Errno: errno.DuplicateEntry, RPC: AlreadyExists,
			Text: "Duplicate entry '%s' for key '%s'", Args: []string{"value", "key"},
			Cause: "Existing rows, which may be on different shards, violate the key that DDL would create.",
			Hint:  "Change or delete one of the rows."},
		{Code: SequenceMissing, Errno: errno.AutoIncReadFailed, RPC: FailedPrecondition,
			Text: "sequence %s is not usable: %s", Args: []string{"sequence", "reason"},
			Cause: "The sequence table does not exist, is sharded, or has no row with id 0.",
			Hint: "Create it as an unsharded table with columns id, next_id and cache, and insert the row " +
				"(0, 1, 1000)."},
		{Code: VindexValue, Errno: errno.IncorrectValue, State: "22007", RPC: InvalidArgument,
			Text: "incorrect value %s for vindex '%s'", Args: []string{"value", "vindex"},
			Cause: "The value has the wrong type or length for the vindex.",
			Hint:  "Correct the value, or use a vindex that fits the column's type."},
		{Code: SequenceExhausted, Errno: errno.AutoIncReadFailed, RPC: OutOfRange,
			Text: "sequence %s has run out of values", Args: []string{"sequence"},
			Cause: "next_id has reached the end of the signed 64-bit range.",
			Hint:  "Check the row in the sequence table. Most likely, next_id was set incorrectly."},
		{Code: LookupTable, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "the table of lookup vindex '%s' is not usable: %s", Args: []string{"vindex", "reason"},
			Cause: "The lookup table does not exist or lacks a column that the vschema names.",
			Hint:  "Create it, or correct the vindex's parameters."},
		{Code: SequenceCount, Errno: errno.WrongArguments, RPC: InvalidArgument,
			Text: "NEXT %d VALUES: the number must be from 1 to %d", Args: []string{"number", "limit"},
			Cause: "The number of values requested from a sequence must be positive and within the limit.",
			Hint:  "Request fewer values."},
		{Code: KeyConversion, Errno: errno.NotSupportedYet, RPC: Unimplemented,
			Text: "cannot determine how the value %s is stored in vindex column '%s' of type %s; %s",
			Args: []string{"value", "column", "type", "next step"},
			Cause: "A row's shard depends on the value that the server stores. The gateway does not implement " +
				"this conversion, or the result differs between servers.",
			Hint: "Write the value as SELECT returns it."},
	}
}
