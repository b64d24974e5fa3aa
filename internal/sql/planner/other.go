package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// load plans LOAD DATA into a table that is stored on one shard. For a sharded table, the session
// handles LOAD DATA LOCAL itself by reading the file and inserting the rows.
func (b *builder) load(x *parse.LoadDataStmt) (*plan.Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "LOAD DATA")
	}
	i, err := b.source(x.Table)
	if err != nil {
		return nil, err
	}
	if i.Table == nil {
		return b.anyShardPlan(plan.Write, "system table"), nil
	}
	ed := &editor{b: b}
	ed.qualifyTable(i)
	f := &plan.Fast{Keyspace: i.Table.Keyspace.Name, Kind: plan.Unsharded, Rewrite: ed.rewrite(b.statementSpan())}
	switch i.Kind {
	case semantics.Unsharded:
	case semantics.Pinned:
		f.Kind, f.ID = plan.Pinned, i.Table.Pinned
	default:
		return nil, errcode.New(errcode.Unsupported, "LOAD DATA of a file on the server",
			"use LOAD DATA LOCAL or INSERT")
	}
	return &plan.Plan{
		Class: plan.Write, Fast: f, Guards: b.guards, Strategy: "push", Reason: "all rows of the table are on one shard",
	}, nil
}

// show sends SHOW to one shard of the keyspace that the statement refers to.
func (b *builder) show(x *parse.ShowStmt) (*plan.Plan, error) {
	ks := x.DB.Name
	if ks == "" {
		ks = x.Table.Schema.Name
	}
	if ks == "" && x.Table.Name.Name != "" && b.env.Keyspace == "" {
		vt, err := b.table(x.Table)
		if err != nil {
			return nil, err
		}
		ks = vt.Keyspace.Name
	}
	return b.onKeyspace(ks, plan.Show, "every shard returns the same result")
}

// onKeyspace sends the statement to one shard of keyspace ks. An empty ks means the session's
// keyspace.
func (b *builder) onKeyspace(ks string, c plan.Class, reason string) (*plan.Plan, error) {
	if ks == "" || semantics.IsSystemSchema(ks) {
		return b.anyShardPlan(c, reason), nil
	}
	if b.keyspace(ks) == nil {
		return nil, errcode.New(errcode.NoSuchKeyspace, ks)
	}
	if ks != b.env.Keyspace {
		b.recordTable(ks, "*")
	}
	return &plan.Plan{Class: c, Fast: b.anyShard(ks), Strategy: "push", Reason: reason}, nil
}

// explain sends EXPLAIN or DESCRIBE to one of the relevant shards.
func (b *builder) explain(x *parse.ExplainStmt) (*plan.Plan, error) {
	if x.Stmt == nil {
		if x.Table.Name.Name != "" && b.env.Keyspace == "" && x.Table.Schema.Name == "" {
			vt, err := b.table(x.Table)
			if err != nil {
				return nil, err
			}
			return b.onKeyspace(vt.Keyspace.Name, plan.Show, "every shard returns the same result")
		}
		return b.onKeyspace(x.Table.Schema.Name, plan.Show, "every shard returns the same result")
	}
	if x.Format == "PELORUS" {
		return b.explainPlan(x)
	}
	inner, err := b.statement(x.Stmt)
	if err != nil || inner.Fast == nil {
		return b.explainAny(x)
	}
	f := *inner.Fast
	p := &plan.Plan{Class: plan.Show, Fast: &f, Guards: b.guards, Strategy: "push", Reason: "explained where it would run"}
	if x.Analyze {
		p.Class = inner.Class
	}
	return p, nil
}

// explainPlan handles EXPLAIN FORMAT=PELORUS by returning the gateway's plan without contacting a
// server.
func (b *builder) explainPlan(x *parse.ExplainStmt) (*plan.Plan, error) {
	sub := &builder{src: b.src, slots: b.slots, env: b.env, subSpan: x.BodySpan}
	inner, err := sub.statement(x.Stmt)
	if err != nil {
		return nil, err
	}
	b.seen = sub.seen
	inner.Tables = b.tableNames()
	inner.Guards = sub.guards
	if x.Analyze && inner.Class == plan.Read {
		return &plan.Plan{
			Class: plan.Read, Root: &plan.Profile{Plan: inner}, Locks: inner.Locks, NoCache: true, Strategy: inner.Strategy,
			Reason: inner.Reason,
		}, nil
	}
	lines := strings.Split(strings.TrimSuffix(inner.Explain(), "\n"), "\n")
	return &plan.Plan{
		Class: plan.Show, Root: &plan.Lines{Name: "plan", Text: lines}, NoCache: true, Strategy: "push",
		Reason: "handled by the gateway",
	}, nil
}

// explainAny runs EXPLAIN for a multi-shard statement on one shard.
func (b *builder) explainAny(x *parse.ExplainStmt) (*plan.Plan, error) {
	a, err := b.analyze(x.Stmt)
	if err != nil {
		return nil, err
	}
	if _, query := x.Stmt.(parse.Query); query && x.Analyze || a.SpansKeyspaces() {
		return b.explainPlan(x)
	}
	if x.Analyze {
		return nil, errcode.New(errcode.Unsupported, "EXPLAIN ANALYZE across shards",
			"choose one shard with USE `KEYSPACE:SHARD`")
	}
	ks := ""
	for n := range sortedKeys(b.seen) {
		ks, _, _ = strings.Cut(n, ".")
	}
	p, err := b.onKeyspace(ks, plan.Show, "explained on one of its shards")
	if err == nil && p.Fast != nil {
		p.Fast.Rewrite = a.qualify().rewrite(b.statementSpan())
	}
	return p, err
}

// other plans a statement of which only the first words and the tables are known.
func (b *builder) other(x *parse.OtherStmt) (*plan.Plan, error) {
	if k := b.keyspace(b.env.Keyspace); k != nil && k.Sharded && props.IsCompound(x) {
		return nil, errcode.New(errcode.Unsupported, "a compound statement",
			"choose one shard with USE `KEYSPACE:SHARD`")
	}
	if len(x.Tables) == 0 {
		return b.anyShardPlan(plan.Other, "no table is named"), nil
	}
	keyspaces := map[string]bool{}
	var first *semantics.Source
	for i := range x.Tables {
		in, err := b.source(x.Tables[i])
		if err != nil {
			return nil, err
		}
		if in.Table == nil {
			continue
		}
		if first == nil || in.Kind == semantics.Sharded {
			first = in
		}
		keyspaces[in.Table.Keyspace.Name] = true
	}
	if first == nil {
		return b.anyShardPlan(plan.Other, "system tables"), nil
	}
	if len(keyspaces) > 1 {
		var list []string
		for n := range sortedKeys(keyspaces) {
			list = append(list, n)
		}
		return nil, errcode.New(errcode.CrossKeyspace, strings.Join(list, ", "))
	}
	ks := first.Table.Keyspace.Name
	switch first.Kind {
	case semantics.Unsharded:
		return &plan.Plan{
			Class: plan.Other, Fast: &plan.Fast{Keyspace: ks, Kind: plan.Unsharded}, Strategy: "push", Reason: "unsharded keyspace",
		}, nil
	case semantics.Pinned:
		return &plan.Plan{
			Class: plan.Other, Fast: &plan.Fast{Keyspace: ks, Kind: plan.Pinned, ID: first.Table.Pinned}, Strategy: "push",
			Reason: "pinned table",
		}, nil
	}
	return nil, errcode.New(errcode.Unsupported, strings.Join(x.Words, " "),
		"choose one shard with USE `KEYSPACE:SHARD`")
}

// setStatement plans SET STATEMENT ... FOR by planning the inner statement.
func (b *builder) setStatement(x *parse.SetStmt) (*plan.Plan, error) {
	inner, err := b.statement(x.Body)
	if err == nil && inner.Fast == nil {
		err = errcode.New(errcode.Unsupported, "SET STATEMENT for a multi-shard statement",
			"set the variables with SET SESSION first")
	}
	return inner, err
}

// call sends CALL to the procedure's keyspace. In a sharded one, placeStoredCode selects the shard.
func (b *builder) call(x *parse.CallStmt) (*plan.Plan, error) {
	ks := cmp.Or(x.Name.Schema.Name, b.env.Keyspace)
	if k := b.keyspace(ks); k == nil || !k.Sharded {
		return b.onKeyspace(ks, plan.Other, "a procedure of an unsharded keyspace")
	}
	if b.env.Catalog.Keyspace(ks).Procedure(x.Name.Name.Name) == nil {
		return nil, errcode.New(errcode.NoSuchProcedure, ks, x.Name.Name.Name)
	}
	return b.onKeyspace(ks, plan.Other, "the procedure uses no sharded table")
}

// do plans DO like a query whose result is discarded.
func (b *builder) do(x *parse.DoStmt) (*plan.Plan, error) {
	if slices.ContainsFunc(x.Exprs, containsQuery) {
		return b.read(x)
	}
	return b.anyShardPlan(plan.Other, "no table is named"), nil
}
