package session

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file tells stored.Runner.Confine what a step uses.

// CheckRegistered implements stored.Session.
func (h codeHost) CheckRegistered(database string, procedure *catalog.Routine) error {
	// No privilege is needed to skip the rate limit, because this rarely reads etcd.
	return h.s.meta.WithTopo(0, func(ctx context.Context) error {
		if h.s.back.Route.Snapshot().SourceDatabase(database) != nil {
			return h.s.shared.Code.CheckOnSource(ctx, database, procedure, h.s.shared.MariaDB)
		}
		return h.s.shared.Code.Check(ctx, database, procedure, "", h.s.shared.MariaDB)
	})
}

// CheckTriggerRegistered implements stored.Session.
func (h codeHost) CheckTriggerRegistered(database, table string, trigger *catalog.Trigger) error {
	return h.s.meta.WithTopo(0, func(ctx context.Context) error {
		return h.s.shared.Code.CheckTrigger(ctx, database, table, trigger, h.s.shared.MariaDB)
	})
}

// HasNamedTemporary implements stored.Session.
func (h codeHost) HasNamedTemporary(database, table string) bool {
	return h.s.temporary.names.index(database, table) >= 0
}

// confinePlan must be called for each plan of a step.
func (h codeHost) confinePlan(p *plan.Plan) error {
	snap := h.s.meta.WithLoadedCatalog(h.s.back.Route.Snapshot())
	return h.s.code.Confine(func(database string) string { return usesBeyond(p, snap, database) })
}

// usesBeyond describes an object of p that is not wholly on a database's shards, or returns "".
func usesBeyond(p *plan.Plan, snap *discovery.Snapshot, database string) string {
	vschemas := snap.VSchema
	own := vschemas.Database(database)
	// A missing database makes the statement fail anyway.
	isHosted := func(name string) bool {
		other := vschemas.Database(name)
		isOnOwnShards := other != nil && own != nil && own.Hosts(other)
		return name == database || other == nil || isOnOwnShards
	}
	if p.Fast != nil && p.Fast.Kind == plan.OneShard {
		return "shard " + p.Fast.Shard
	}
	for _, n := range p.Needs {
		// An operator has chosen the target of a routing rule, so the name in the code counts.
		named := n.Object
		if n.Alias.Table != "" {
			named = n.Alias
		}
		if isHosted(named.Database) || route.SystemSchema(named.Database) {
			continue
		}
		// DDL would reach all shards of the table's database, and so could a view or a routine.
		other := vschemas.Database(named.Database)
		def := snap.Catalog.Table(named.Database, named.Table)
		isView := def != nil && def.View != nil
		usesOnlyRows := named.Table != "" && p.Class != plan.DDL && !isView
		if !usesOnlyRows || own == nil || !own.HostsRowsOf(other.Resolve(named.Table)) {
			return "database " + named.Database
		}
	}
	// A query of information_schema goes to the shards of the database that it asks about.
	at := slices.IndexFunc(p.Databases, func(name string) bool { return !isHosted(name) })
	if at >= 0 && p.ReadsMetadata {
		return "database " + p.Databases[at]
	}
	return ""
}

// confineLocal is confinePlan for a statement that the session runs without a plan.
func (h codeHost) confineLocal(stmt parse.Statement) error {
	switch x := stmt.(type) {
	case *parse.PrepareStmt:
		return h.confineReplacement(x.Name.Name)
	case *parse.DeallocateStmt:
		return h.confineReplacement(x.Name.Name)
	// These change only the session. The queries that they need have plans of their own.
	case *parse.SetStmt, *parse.TxnStmt, *parse.ExecuteStmt, *parse.DoStmt:
		if !grant.IsStatement(stmt) {
			return nil
		}
	}
	return h.s.code.Confine(func(string) string { return "a statement that concerns the cluster" })
}

// confineReplacement protects a statement that a caller has prepared, and will execute once the
// code has ended.
func (h codeHost) confineReplacement(name string) error {
	if old, err := h.s.prepared.Named(name); err != nil || old.Author == h.s.code.Innermost() {
		return nil //nolint:nilerr // the name is free
	}
	return h.s.code.Confine(func(string) string { return "the prepared statement " + name })
}

// confineRewrite covers the process list, which has the statements of all tenants. The rewrite
// stage replaces it with its rows, so no plan names it.
func (h codeHost) confineRewrite(uses *rewrite.Result) error {
	if !uses.ListsClients {
		return nil
	}
	return h.s.code.Confine(func(string) string { return "the process list" })
}
