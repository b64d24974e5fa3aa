package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// catalogTimeout limits how long a statement waits for the first load of a keyspace.
	catalogTimeout = 30 * time.Second
	catalogRetry   = 250 * time.Millisecond
)

// planWithCatalog is planner.Build with an up-to-date catalog. It waits for keyspaces that are not
// loaded yet, and has the servers checked for schema changes if the outcome could depend on one.
func (s *Session) planWithCatalog(t *text, needs []plan.Need, env plan.Env) (*plan.Plan, error) {
	p, err := planner.Build(t.sql, t.slots, t.tree, env)
	// A statement for a named shard goes there whatever the schema is.
	if s.shared.Schemas == nil || env.ForcedShard != "" {
		return p, err
	}
	var keyspaces []string
	mismatch := err != nil
	if err != nil {
		keyspaces = keyspacesOfFailure(err, needs, env)
	} else {
		keyspaces, mismatch = keyspacesOfPlan(p, env)
	}
	for _, name := range keyspaces {
		if env.Catalog.Keyspace(name) != nil {
			continue
		}
		// Routing in a sharded keyspace depends on column types. Other plans work without them.
		required := p != nil && env.VSchema.Keyspace(name).Sharded
		if err := s.loadKeyspace(name, required); err != nil {
			return nil, err
		}
	}
	// A single server resolves names against its own schema. A multi-shard plan relies on the
	// catalog, which lacks any DDL that bypassed the gateways since the last poll.
	switch {
	case mismatch, p.Fast == nil && hasUnknownColumn(t.tree, p, env):
		s.shared.Schemas.Check(s.back.WaitContext(), schematrack.Mismatch, keyspaces)
	case p.Fast == nil && p.Class != plan.DDL:
		s.shared.Schemas.Check(s.back.WaitContext(), schematrack.Precaution, keyspaces)
	}
	if current := s.shared.Targets.Current().Catalog; current != env.Catalog {
		env.Catalog = current
		return planner.Build(t.sql, t.slots, t.tree, env)
	}
	return p, err
}

// keyspacesOfFailure returns the keyspaces whose schemas may have caused a planning error.
func keyspacesOfFailure(err error, needs []plan.Need, env plan.Env) (keyspaces []string) {
	// The statement need not name this table: it can belong to a view or be a reference table's
	// source.
	lacksTable := errcode.Arg(err, errcode.MissingTable, "keyspace")
	for _, k := range env.VSchema.Keyspaces() {
		isDefault := env.Keyspace == "" || env.Keyspace == k.Name // without a default, any can be
		named := slices.ContainsFunc(needs, func(n plan.Need) bool {
			return n.Keyspace == k.Name || n.Alias.Keyspace == k.Name
		})
		if isDefault || named || k.Name == lacksTable {
			keyspaces = append(keyspaces, k.Name)
		}
	}
	return keyspaces
}

// keyspacesOfPlan returns the keyspaces whose schemas a plan depends on. mismatch is true if it
// uses a sharded table that the catalog lacks.
func keyspacesOfPlan(p *plan.Plan, env plan.Env) (keyspaces []string, mismatch bool) {
	// The catalog has the bodies of routines, from which their effects on the connection follow.
	mayCallRoutine := p.Uses&props.CallsStored != 0 || p.Class == plan.Other
	if mayCallRoutine && env.VSchema.Keyspace(env.Keyspace) != nil {
		keyspaces = append(keyspaces, env.Keyspace)
	}
	for _, qualified := range p.Tables {
		name, table, _ := strings.Cut(qualified, ".")
		k := env.VSchema.Keyspace(name)
		if k == nil { // a system schema
			continue
		}
		// DDL may be about to create the table, and an unsharded keyspace has temporary tables.
		mustExist := k.Sharded && p.Class != plan.DDL
		if mustExist && env.Catalog.Table(name, table) == nil {
			mismatch = true
		}
		if !slices.Contains(keyspaces, name) {
			keyspaces = append(keyspaces, name)
		}
	}
	return keyspaces, mismatch
}

// hasUnknownColumn reports whether a statement uses a name that is neither an alias nor a column of
// the plan's tables. The planner leaves that error to a server, which may see only gathered
// columns.
func hasUnknownColumn(stmt parse.Statement, p *plan.Plan, env plan.Env) bool {
	isAlias := map[string]bool{} // has all names, in lower case
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if name := strings.ToLower(x.Name.Name); !isAlias[name] {
				isAlias[name] = false
			}
		case *parse.SelectStmt:
			for _, item := range x.Items {
				isAlias[strings.ToLower(item.Alias.Name)] = true
			}
		}
		return true
	})
	for name, alias := range isAlias {
		hasColumn := func(qualified string) bool {
			keyspace, table, _ := strings.Cut(qualified, ".")
			return env.Catalog.Table(keyspace, table).Column(name) != nil
		}
		// Qualifiers and scopes are ignored. A wrong answer only changes the urgency of a check.
		if !alias && !slices.ContainsFunc(p.Tables, hasColumn) {
			return true
		}
	}
	return false
}

// loadKeyspace waits for the first load of a keyspace. If its servers are down and the schema is
// required, it retries for as long as a statement would wait for a primary.
func (s *Session) loadKeyspace(name string, required bool) error {
	ctx := s.back.WaitContext()
	// The limit applies between attempts, so that it does not cut off a slow first load.
	retries, cancel := context.WithTimeout(ctx, s.shared.Backend.WaitPrimary)
	defer cancel()
	for {
		err := s.shared.Schemas.Load(ctx, name, catalogTimeout)
		// Unless the statement was killed, reason is nil and it goes on.
		if reason := s.back.Interrupted(); reason != nil || err == nil || !required {
			return reason
		}
		if retry.Sleep(retries, catalogRetry) != nil {
			// The cause is kept as text, because a server's error is not a response to the
			// statement.
			return errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), name)
		}
	}
}

// schemaChange describes what a statement may change in the catalog, or returns nil.
func (s *Session) schemaChange(stmt parse.Statement, p *plan.Plan) *bus.SchemaChange {
	// This saves walking the tree of the common statements.
	if p.Class == plan.Read || p.Class == plan.Write || s.shared.Schemas == nil {
		return nil
	}
	var ddl *parse.DDLStmt
	parse.Walk(stmt, func(n parse.Node) bool { // it may be inside SET STATEMENT
		if d, ok := n.(*parse.DDLStmt); ok {
			ddl = d
		}
		return ddl == nil
	})
	if ddl == nil {
		return nil
	}
	inCatalog := !ddl.Temporary && ddl.Object != "EVENT"
	// ANALYZE changes the row estimates.
	changesDefinition := slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "ANALYZE"}, ddl.Verb)
	if !inCatalog || !changesDefinition {
		return nil
	}
	scope := s.back.Route.Scope
	c := &bus.SchemaChange{Keyspace: scope.Keyspace, Shard: scope.Shard, Verb: ddl.Verb, Object: ddl.Object}
	// Without a qualifier or a default keyspace, only the plan knows where the table is.
	if len(p.Tables) > 0 {
		c.Keyspace, _, _ = strings.Cut(p.Tables[0], ".")
	}
	for _, t := range append(slices.Clone(ddl.Tables), ddl.Name) {
		if t.Name.Name == "" {
			continue
		}
		c.Names = append(c.Names, strings.Clone(t.Name.Name))
		// The name of a database is not a table in some keyspace.
		if ddl.Object != "DATABASE" {
			c.Keyspace = cmp.Or(t.Schema.Name, scope.Keyspace, c.Keyspace)
		}
	}
	return c
}

// publishDDL updates the catalogs of all gateways if the running statement is DDL. It must be
// called before the client receives the end of the response. Further calls do nothing.
func (s *Session) publishDDL(succeeded bool) {
	s.resetCounters(succeeded)
	if c := s.stmt.ddl; c != nil {
		s.stmt.ddl = nil
		// A failure is announced too, because the statement may have succeeded on some shards.
		c.Succeeded = succeeded
		s.shared.Schemas.Changed(s.ctx, *c)
	}
}

// showDrift lists the objects that differ between shards.
func showDrift(_ *parse.ShowStmt, f *showContext) *textResult {
	var rows [][]string
	for _, k := range f.Snapshot.Catalog.Keyspaces() {
		if f.Visible != nil && !f.Visible(k.Name) {
			continue
		}
		for _, d := range k.Drifts() {
			// The differences reveal definitions, so the user needs some privilege on the object.
			if f.Grants.On(k.Name, d.Name)&grant.KeyspaceLevel != 0 {
				rows = append(rows, []string{k.Name, d.Kind, d.Name, d.Detail})
			}
		}
	}
	return newTextResult([]string{"Keyspace", "Type", "Name", "Difference"}, rows...)
}
