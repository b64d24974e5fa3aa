package errcode

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// area is a range of one hundred codes that are documented together.
type area struct {
	first   Code
	title   string
	entries []Info
}

// areas returns all entries grouped by area, in code order. Each area is defined in its own file.
func areas() []area {
	all := []area{
		{1000, "Statements that cannot run as written", statementErrors()},
		{1100, "Names and vschemas", nameErrors()},
		{1200, "Transactions and outcomes", txnErrors()},
		{1300, "Shards, servers and backend connections", append(servingErrors(), overloadErrors()...)},
		{1400, "Clients, accounts and the protocol", append(clientErrors(), accountErrors()...)},
		{1500, "Limits", append(limitErrors(), queryErrors()...)},
		{1600, "Sharding keys, vindexes and sequences",
			slices.Concat(vindexErrors(), writeErrors(), insertErrors(), constraintErrors(), globalIndexErrors())},
		{1700, "Topology, terms and control", topoErrors()},
		{1800, "Servers, databases and placement", slices.Concat(
			serverErrors(),
			placementErrors(),
			fenceErrors(),
			databaseErrors(),
			unshardedErrors(),
			ddlErrors(),
			shardByErrors(),
			moveErrors(),
		)},
		{1900, "Internal errors", internalErrors()},
		{2000, "Workflows", workflowErrors()},
		{2100, "The orchestrator", recoveryErrors()},
		{2300, "Backups", backupErrors()},
		{2400, "Undoing mistakes", slices.Concat(trashErrors(), partialRestoreErrors(), undoErrors())},
		{2500, "Imports", forwardErrors()},
		{2600, "The merged binlog", dumpErrors()},
	}
	for _, a := range all {
		for i := range a.entries {
			in := &a.entries[i]
			in.State = cmp.Or(in.State, errno.State(in.Errno))
		}
	}
	return all
}

// registry contains all entries, sorted by code. It is never modified after initialization.
var registry = func() []Info {
	var all []Info
	for _, a := range areas() {
		all = append(all, a.entries...)
	}
	slices.SortFunc(all, func(a, b Info) int { return int(a.Code) - int(b.Code) })
	return all
}()

// Lookup returns the entry for a code. The caller must not modify it.
func Lookup(code Code) (*Info, bool) {
	i, ok := slices.BinarySearchFunc(registry, code, func(in Info, c Code) int { return int(in.Code) - int(c) })
	if !ok {
		return nil, false
	}
	return &registry[i], true
}

// All returns a copy of all entries, sorted by code.
func All() []Info { return slices.Clone(registry) }
