package control

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// GetVSchema implements the API.
func (s keyspaceService) GetVSchema(
	ctx context.Context, req *connect.Request[controlv1.GetVSchemaRequest],
) (*connect.Response[controlv1.GetVSchemaResponse], error) {
	if _, err := s.database(ctx, req.Msg.GetDatabase()); err != nil {
		return nil, err
	}
	rec, rev, err := s.Topo.VSchema(ctx, req.Msg.GetDatabase())
	if err != nil {
		return nil, err
	}
	text := rec.GetJson()
	return connect.NewResponse(&controlv1.GetVSchemaResponse{
		Json: &text, Revision: &rev, UpdatedAt: rec.GetUpdatedAt(),
	}), nil
}

// ApplyVSchema implements the API. The document is kept in its canonical form.
func (s keyspaceService) ApplyVSchema(
	ctx context.Context, req *connect.Request[controlv1.ApplyVSchemaRequest],
) (*connect.Response[controlv1.ApplyVSchemaResponse], error) {
	m := req.Msg
	if _, err := s.database(ctx, m.GetDatabase()); err != nil {
		return nil, err
	}
	doc, err := vschema.Import(m.GetJson(), vindex.Options{})
	if err != nil {
		return nil, errcode.Wrap(errcode.InvalidVSchema, err, m.GetDatabase())
	}
	text := doc.Encode()
	before, err := s.Topo.VSchemaInputs(ctx)
	if err != nil {
		return nil, err
	}
	rules, _, err := s.Topo.RoutingRules(ctx)
	if err != nil {
		return nil, err
	}
	after := make(map[string]vschema.Input, len(before))
	maps.Copy(after, before)
	after[m.GetDatabase()] = before[m.GetDatabase()].WithJSON(text)
	warnings, err := schema.CheckVSchemaChange(before, after, rules.GetJson(), rules.GetJson(), m.GetDatabase())
	if err != nil {
		return nil, errcode.Wrap(errcode.InvalidVSchema, err, m.GetDatabase())
	}
	stored, rev, err := s.Topo.VSchema(ctx, m.GetDatabase())
	if err != nil {
		return nil, err
	}
	isEmptyAsRequired := m.GetRevision() == 0 && stored.GetJson() == ""
	if m.Revision != nil && m.GetRevision() != rev && !isEmptyAsRequired {
		// The revision may have moved because an earlier attempt has stored this document.
		if isRetry(ctx) && stored.GetJson() == text {
			// That attempt may have died before its fence. What it replaced is unknown by now.
			warnings := s.schemas().RequireVSchema(ctx, gatewayfence.Change{Database: m.GetDatabase(), AllTables: true})
			return connect.NewResponse(&controlv1.ApplyVSchemaResponse{
				Json: &text, Revision: &rev, Warnings: warnings,
			}), nil
		}
		return nil, errcode.New(errcode.TopoConflict, fmt.Sprintf("the vschema of %s (revision %d, not %d)",
			m.GetDatabase(), rev, m.GetRevision()))
	}
	if err := gatewayfence.CheckEntries(ctx, s.Topo, m.GetDatabase(), stored, doc); err != nil {
		return nil, err
	}
	// The other shards need the database's definitions first, also with --force.
	spreads, err := s.needsSpreading(ctx, m.GetDatabase(), doc)
	if err != nil {
		return nil, err
	}
	if spreads && m.GetDryRun() {
		warnings = append(warnings, "the database will first be created on the other shards; its rows are checked then")
	} else if spreads {
		if err := s.Migrations().Spread(ctx, m.GetDatabase(), "vschema apply"); err != nil {
			return nil, err
		}
		again := proto.CloneOf(m)
		again.Revision = nil // the workflow has written the vschema
		return s.ApplyVSchema(ctx, connect.NewRequest(again))
	}
	change := gatewayfence.CheckedVSchema{Database: m.GetDatabase(), OldJSON: stored.GetJson(), NewJSON: text}
	if !m.GetForce() && !spreads {
		var unchecked []string
		change.Check, unchecked, err = s.schemas().CheckPlacement(ctx, m.GetDatabase(), before, after, m.GetDryRun())
		if err != nil {
			return nil, err
		}
		warnings = append(warnings, unchecked...)
	}
	if !m.GetDryRun() {
		rec := &topov1.VSchema{Json: new(doc.Encode()), UpdatedAt: timestamppb.New(time.Now())}
		change.Put = func() (int64, error) { return s.Topo.PutVSchema(ctx, m.GetDatabase(), rec, rev) }
		if change.Check != nil {
			change.Before, _ = vschema.NewCluster(before, "", 0) // the problems have been reported above
			change.After, _ = vschema.NewCluster(after, "", 0)
		}
		put := func() (err error) {
			rev, err = s.schemas().Fence().Store(ctx, change)
			return err
		}
		pending, err := s.schemas().StoreVSchema(ctx, m.GetDatabase(), before, after, put)
		if err != nil {
			return nil, err
		}
		warnings = append(warnings, pending...)
	}
	// With --force, the operator vouches that the entries match the rows.
	if m.GetForce() && !m.GetDryRun() {
		for _, b := range topo.BarriersOf(stored) {
			if _, err := s.Topo.LowerIfOrphaned(ctx, m.GetDatabase(), b); err != nil {
				return nil, err
			}
		}
	}
	return connect.NewResponse(&controlv1.ApplyVSchemaResponse{
		Json: &text, Revision: &rev, Warnings: append(doc.Warnings, warnings...),
	}), nil
}

// needsSpreading reports whether a vschema needs a database on shards that do not have it.
func (s keyspaceService) needsSpreading(ctx context.Context, database string, doc *vschema.Document) (bool, error) {
	d, err := s.Topo.ResolveDatabase(ctx, database)
	if err != nil || !doc.Sharded {
		return false, err
	}
	shards, err := s.Topo.Shards(ctx, d.Keyspace)
	lacksIt := func(shard *topov1.Shard) bool { return shard.GetServing() && !d.BelongsOn(shard.GetName()) }
	return slices.ContainsFunc(shards, lacksIt), err
}

// GetRoutingRules implements the API.
func (s clusterService) GetRoutingRules(
	ctx context.Context, _ *connect.Request[controlv1.GetRoutingRulesRequest],
) (*connect.Response[controlv1.GetRoutingRulesResponse], error) {
	rec, rev, err := s.Topo.RoutingRules(ctx)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.GetRoutingRulesResponse{Json: new(rec.GetJson()), Revision: &rev}),
		nil
}

// ApplyRoutingRules implements the API.
func (s clusterService) ApplyRoutingRules(
	ctx context.Context, req *connect.Request[controlv1.ApplyRoutingRulesRequest],
) (*connect.Response[controlv1.ApplyRoutingRulesResponse], error) {
	m := req.Msg
	rules, err := vschema.ParseRules(m.GetJson())
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("routing rules: %w", err))
	}
	text := rules.Encode()
	old, rev, err := s.Topo.RoutingRules(ctx)
	if err != nil {
		return nil, err
	}
	if m.Revision != nil && m.GetRevision() != rev {
		// The revision may have moved because an earlier attempt has stored these rules.
		if isRetry(ctx) && old.GetJson() == text {
			return connect.NewResponse(&controlv1.ApplyRoutingRulesResponse{Json: &text, Revision: &rev}), nil
		}
		return nil, errcode.New(errcode.TopoConflict, fmt.Sprintf("the routing rules (revision %d, not %d)",
			rev, m.GetRevision()))
	}
	before, _ := vschema.ParseRules(old.GetJson()) // unparsable rules count as empty
	moving, err := s.Topo.Movements(ctx)
	if err != nil {
		return nil, err
	}
	if owner, table := movetables.Owner(moving, before, rules); owner != "" {
		return nil, errcode.Refused(
			"workflow %s is moving table %s and manages its routing rules; leave them unchanged until it "+
				"finishes (see `pelorus vschema routing-rules show`)", owner, table)
	}
	inputs, err := s.Topo.VSchemaInputs(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := schema.CheckVSchemaChange(inputs, inputs, old.GetJson(), text, ""); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if !m.GetDryRun() {
		if rev, err = s.Topo.PutRoutingRules(ctx, &topov1.RoutingRules{Json: &text}, rev); err != nil {
			return nil, err
		}
	}
	return connect.NewResponse(&controlv1.ApplyRoutingRulesResponse{Json: &text, Revision: &rev}), nil
}
