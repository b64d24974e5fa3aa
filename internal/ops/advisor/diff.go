package advisor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// equalShards is a group of shards with the same schema.
type equalShards struct {
	names   []string
	primary shards.Primary // of the first shard
	schema  schemadiff.Schema
	mode    parse.Mode
	// borrowed has the events in schema that only the home shard is meant to have.
	borrowed []schemadiff.Object
}

// DiffSchema returns the statements that make all shards equal to the chosen one, which by default
// belongs to the largest group of equal shards, and those that turn it into the desired schema.
func (a Advisor) DiffSchema(
	ctx context.Context, m *controlv1.DiffSchemaRequest,
) (*controlv1.DiffSchemaResponse, error) {
	d, err := a.Topo.Database(ctx, m.GetDatabase())
	if err != nil {
		return nil, err
	}
	groups, err := a.groupShards(ctx, d)
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(groups, func(g *equalShards) bool {
		return m.GetShard() == "" || slices.Contains(g.names, m.GetShard())
	})
	if at < 0 {
		return nil, errcode.New(errcode.RecordMissing, "serving shard", m.GetDatabase()+"/"+m.GetShard())
	}
	chosen := groups[at]
	out := &controlv1.DiffSchemaResponse{Shards: chosen.names}
	for _, g := range slices.Delete(groups, at, at+1) {
		changes, err := schemadiff.Diff(g.schema, chosen.schema, g.mode)
		if err != nil {
			out.Warnings = append(out.Warnings, fmt.Sprintf("no statements can repair shard %s: %v", g.names[0], err))
		}
		out.Drift = append(out.Drift, &controlv1.SchemaDrift{Shards: g.names, Statements: schemaChanges(changes)})
	}
	if m.Desired == nil {
		return out, nil
	}
	res, err := a.readDefinitions(ctx, d, chosen.primary, m.Desired)
	if err != nil {
		return nil, err
	}
	current := schema.Defined(res.GetCurrent())
	current.Objects = append(current.Objects, chosen.borrowed...)
	placed, err := a.Placed(ctx, d.Name, chosen.primary.Shard)
	if err != nil {
		return nil, err
	}
	changes, err := schemadiff.DiffPlaced(placed, d.Name, current, schema.Defined(res.GetFile()), m.GetDesired(),
		chosen.mode)
	if err == nil && len(res.GetFile().GetObjects()) == 0 {
		err = errors.New("the file defines nothing, so every object would be dropped")
	}
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("compare with the schema file: %w", err))
	}
	out.Statements = schemaChanges(changes)
	return out, nil
}

// groupShards reads the schemas of the serving shards. It returns the largest group first.
func (a Advisor) groupShards(ctx context.Context, d *topo.Database) (groups []*equalShards, _ error) {
	primaries, err := shards.Primaries(ctx, a.Topo, d.Name, nil)
	if err != nil {
		return nil, err
	}
	perShard := make([]*equalShards, len(primaries))
	if err := fanout.UntilError(ctx, fanout.Shards, primaries,
		func(ctx context.Context, i int, p shards.Primary) error {
			res, err := a.readDefinitions(ctx, d, p, nil)
			if err != nil {
				return err
			}
			fl, _, err := flavor.Detect(res.GetServerVersion())
			if err == nil {
				perShard[i] = &equalShards{
					names: []string{p.Shard}, primary: p, schema: schema.Defined(res.GetCurrent()),
					mode: parse.Mode{MariaDB: fl.IsMariaDB(), Version: fl.Version().Number()},
				}
			}
			return err
		}); err != nil {
		return nil, err
	}
	if err := a.borrowEvents(ctx, d.Name, perShard); err != nil {
		return nil, err
	}
	for _, shard := range perShard {
		if at := slices.IndexFunc(groups, func(g *equalShards) bool {
			changes, err := schemadiff.Diff(shard.schema, g.schema, g.mode)
			return err == nil && len(changes) == 0
		}); at >= 0 {
			groups[at].names = append(groups[at].names, shard.names...)
		} else {
			groups = append(groups, shard)
		}
	}
	slices.SortStableFunc(groups, func(a, b *equalShards) int { return len(b.names) - len(a.names) })
	return groups, nil
}

// borrowEvents adds the events, which only the home shard has, to the schemas of the other
// shards, so that their absence is no difference. Each element of shards is a single shard.
func (a Advisor) borrowEvents(ctx context.Context, keyspace string, shards []*equalShards) error {
	vschemas, err := a.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	homeName := ddldriver.HomeOfEvents(vschemas.Database(keyspace))
	home := slices.IndexFunc(shards, func(s *equalShards) bool { return s.primary.Shard == homeName })
	if home < 0 {
		return nil
	}
	for _, event := range shards[home].schema.Objects {
		if event.Kind != schemadiff.Event {
			continue
		}
		isSame := func(o schemadiff.Object) bool { return o.Kind == event.Kind && o.Name == event.Name }
		for _, shard := range shards {
			if !slices.ContainsFunc(shard.schema.Objects, isSame) {
				shard.borrowed = append(shard.borrowed, event)
				shard.schema.Objects = append(shard.schema.Objects, event)
			}
		}
	}
	return nil
}

func (a Advisor) readDefinitions(
	ctx context.Context, d *topo.Database, p shards.Primary, file *string,
) (*tabletv1.ReadDefinitionsResponse, error) {
	request := &tabletv1.ReadDefinitionsRequest{File: file, Database: &d.DBName, ClientDatabase: &d.Name}
	res, err := a.Definitions(p.Tablet).ReadDefinitions(ctx, connect.NewRequest(request))
	switch code := connect.CodeOf(err); {
	case err == nil:
		return res.Msg, nil
	case code == connect.CodeInvalidArgument:
		return nil, err
	}
	return nil, fmt.Errorf("read the schema of %s/%s from %s: %w", d.Name, p.Shard, p.Tablet.GetAlias(), err)
}

func schemaChanges(changes []schemadiff.Change) (out []*controlv1.SchemaChange) {
	for _, c := range changes {
		out = append(out, &controlv1.SchemaChange{
			Sql: new(strings.ToValidUTF8(c.SQL, "?")), Kind: &c.Kind, Name: &c.Name, Destructive: c.Destructive,
		})
	}
	return out
}
