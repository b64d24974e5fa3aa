package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Workflows and their journal.
const (
	WorkflowInvalid      Code = 2001 // detail
	WorkflowRefused      Code = 2002 // id, state, reason
	WorkflowNoReturn     Code = 2003 // id, reason, next step
	WorkflowConflict     Code = 2004 // object, holders
	WorkflowUnknownSteps Code = 2005 // id, kind
	NotOnline            Code = 2020 // reason
	RowDoesNotFit        Code = 2021 // key, table, cause
	NoControlNode        Code = 2022
	WouldBlock           Code = 2023 // table, cause
	NotBatchable         Code = 2040 // reason
	BatchUnfinished      Code = 2041 // id, state, rows, detail
	BatchWarnings        Code = 2042 // count
)

func workflowErrors() []Info {
	return []Info{
		{Code: WorkflowInvalid, Errno: errno.Unknown, RPC: InvalidArgument,
			Text: "invalid workflow: %s", Args: []string{"detail"},
			Cause: "A name, step list or stored value of the workflow is empty, duplicated or too large.",
			Hint:  "Correct the value named in the message. The limits are listed in docs/reference/limits.md."},
		{Code: WorkflowRefused, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "workflow %s is %s: %s", Args: []string{"id", "state", "reason"},
			Cause: "The request is not valid in the workflow's current state.",
			Hint: "Check \"pelorus workflow show\". Wait for the current operation to finish, or resume or cancel " +
				"the workflow."},
		{Code: WorkflowNoReturn, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text:  "workflow %s can no longer be canceled: %s; next step: %s",
			Args:  []string{"id", "reason", "next step"},
			Cause: "The workflow has passed, or may have passed, its point of no return and cannot be rolled back.",
			Hint:  "Take the next step given in the message."},
		{Code: WorkflowConflict, Errno: errno.LockWaitTimeout, RPC: FailedPrecondition,
			Text: "cannot claim %s: %s", Args: []string{"object", "holders"},
			Cause: "Other operations use the same shards, database or table in a way that excludes this one. " +
				"See docs/reference/concurrent-operations.md.",
			Hint: "Wait for each listed operation, or end it with the command in the message."},
		{Code: WorkflowUnknownSteps, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "this control node does not know the steps of workflow %s of kind %s", Args: []string{"id", "kind"},
			Cause: "The workflow was started by a control node that runs a different release.",
			Hint: "Use a control node of that release to finish the workflow. Any control node can pause " +
				"or cancel it."},
		{Code: NotOnline, Errno: errno.AlterNotSupported, RPC: FailedPrecondition,
			Text: "the schema change cannot run online: %s", Args: []string{"reason"},
			Cause: "A shadow table cannot replace this table, or cannot carry out this statement.",
			Hint: "Remove the obstacle, or use the strategy 'atomic --allow-blocking', under which writes " +
				"may wait for the statement. See docs/guides/schema-changes.md."},
		{Code: RowDoesNotFit, Errno: errno.DataTruncated, RPC: FailedPrecondition,
			Text: "row (%s) of table %s does not fit the other definition: %s", Args: []string{"key", "table", "cause"},
			Cause: "An online schema change or its revert would have to alter a value or drop a row.",
			Hint:  "Correct or delete the row, and repeat the command. The table is unchanged."},
		{Code: NoControlNode, Errno: errno.Unknown, RPC: Unavailable, Retry: true,
			Text:  "no control node has accepted the request; nothing was changed",
			Cause: "Control nodes run online schema changes, and none is running or can reach etcd.",
			Hint:  "Start a control node, and repeat the statement."},
		{Code: WouldBlock, Errno: errno.AlterNotSupported, RPC: FailedPrecondition,
			Text: "altering the large table %s would block its writes (to accept that, SET ddl_strategy = " +
				"'atomic --allow-blocking', or pass --allow-blocking to schema apply): %s",
			Args:  []string{"table", "cause"},
			Cause: "The servers would have to read or rebuild the table, and a migration cannot do that online.",
			Hint: "Remove the cause, or allow the statement to block writes. LOCK = SHARED in the statement " +
				"allows that too. The table is unchanged. See docs/guides/schema-changes.md."},
		{Code: NotBatchable, Errno: errno.NotSupportedYet, RPC: FailedPrecondition,
			Text: "the statement cannot run in batches: %s", Args: []string{"reason"},
			Cause: "BATCH accepts only a statement whose result does not depend on how its rows are divided.",
			Hint:  "Change the statement, or run it without BATCH as one transaction. See docs/guides/batches.md."},
		{Code: BatchUnfinished, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "the batched statement %s %s, and the %d rows that it has affected stay changed: %s",
			Args: []string{"id", "state", "rows", "detail"},
			Cause: "A batch has failed, an operator has canceled the workflow, or the client has stopped " +
				"waiting. After a failure, the error has the number of the batch's error.",
			Hint: "Run `pelorus workflow show ID`. Sending the statement again starts at the first row."},
		{Code: BatchWarnings, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "the batches had %d warnings", Args: []string{"count"},
			Cause: "This is a warning. The servers have altered values or skipped rows, as IGNORE and a lenient " +
				"sql_mode allow. The single warnings are not kept.",
			Hint: "Check the rows. In strict mode and without IGNORE, such a row stops the statement instead."},
	}
}
