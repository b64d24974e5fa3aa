package topo

import (
	"context"
	"slices"
	"strings"
)

// DDLKind is the kind of the workflow that runs one DDL statement. It is the only kind that
// gateways run. See docs/design/journaled-ddl.md.
const DDLKind = "ddl"

// ddlInfix follows the keyspace in the ID of such a workflow. Operators name reshards themselves,
// and are unlikely to choose two hyphens.
const ddlInfix = ".ddl--"

// DDLWorkflowID returns the ID of a DDL workflow. name must be unique, and consist of letters,
// digits and hyphens.
func DDLWorkflowID(keyspace, name string) string { return keyspace + ddlInfix + name }

// IsDDLWorkflow reports whether an ID has the form that DDLWorkflowID returns.
func IsDDLWorkflow(id string) bool {
	return strings.Contains(id, ddlInfix) && ValidateWorkflowID(id) == nil
}

// FinishedDDL returns the finished DDL workflows of a keyspace whose names start with prefix.
func (t *Topo) FinishedDDL(ctx context.Context, keyspace, prefix string) ([]WorkflowEntry, error) {
	return t.ddlWorkflows(ctx, finishedPrefix+DDLWorkflowID(keyspace, prefix))
}

// OpenDDL is like FinishedDDL for the unfinished ones.
func (t *Topo) OpenDDL(ctx context.Context, keyspace, prefix string) ([]WorkflowEntry, error) {
	return t.ddlWorkflows(ctx, openPrefix+DDLWorkflowID(keyspace, prefix))
}

func (t *Topo) ddlWorkflows(ctx context.Context, prefix string) ([]WorkflowEntry, error) {
	entries, err := t.workflows(ctx, prefix)
	return slices.DeleteFunc(entries, func(e WorkflowEntry) bool { return e.Record.GetKind() != DDLKind }), err
}

// IsJournalKey reports whether a key holds a workflow, a reservation or claims.
func IsJournalKey(key string) bool {
	return strings.HasPrefix(key, workflowsPrefix)
}
