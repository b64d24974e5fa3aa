package trash

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// Handlers returns the handlers for the requests of DDL statements. A gateway can thereby empty
// only tables of managed databases, which its own account may truncate too.
func (s Service) Handlers() []bus.Handler {
	return []bus.Handler{bus.Handle(s.keep), bus.Handle(s.giveBack)}
}

// primariesOf returns the primaries that have the database of a part and run its statement.
func (s Service) primariesOf(ctx context.Context, p *busv1.DoomedTables) ([]shards.Primary, error) {
	primaries, err := shards.Primaries(ctx, s.Topo, p.GetDatabase(), nil)
	return slices.DeleteFunc(primaries, func(primary shards.Primary) bool {
		return !slices.Contains(p.GetShards(), primary.Shard)
	}), err
}

// probe returns an error unless the agents of all parts answer.
func (s Service) probe(ctx context.Context, req *busv1.KeepTables) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return fanout.All(fanout.Shards, req.GetParts(), func(_ int, p *busv1.DoomedTables) error {
		primaries, err := s.primariesOf(ctx, p)
		if err != nil {
			return err
		}
		return fanout.All(fanout.Shards, primaries, func(_ int, primary shards.Primary) error {
			_, err := s.Trash(primary.Tablet).ReadTrash(ctx, connect.NewRequest(&tabletv1.ReadTrashRequest{Id: req.Id}))
			if err != nil {
				return fmt.Errorf("the agent of shard %s does not answer: %w", primary.Shard, err)
			}
			return nil
		})
	})
}

func (s Service) keep(ctx context.Context, req *busv1.KeepTables) (*busv1.TablesKept, error) {
	// A statement does not depend on agents, so one that is down must not make it fail.
	if !req.GetMayHaveBegun() {
		if err := s.probe(ctx, req); err != nil {
			return &busv1.TablesKept{Refusal: new(err.Error())}, nil
		}
	}
	var databases []string
	for _, p := range req.GetParts() {
		databases = append(databases, p.GetDatabase())
	}
	now := time.Now()
	// period is that of the statement's own keyspace, so that all parts expire together.
	var period time.Duration
	for i, p := range req.GetParts() {
		d, err := s.Topo.Database(ctx, p.GetDatabase())
		if err != nil {
			return nil, err
		}
		if i == 0 {
			keyspace, _, err := s.Topo.Keyspace(ctx, d.Keyspace)
			if err != nil {
				return nil, err
			}
			period = trash.Period(keyspace)
		}
		doc, err := vschema.Parse(d.VSchema)
		if err != nil {
			return nil, errcode.Wrap(errcode.InvalidVSchema, err, d.Name)
		}
		record := &tabletv1.TrashRecord{
			Id: req.Id, Kind: p.Kind, Statement: p.Statement, User: req.User,
			Time: timestamppb.New(now), Expires: timestamppb.New(now.Add(period)),
			Database: trash.DatabaseRecord(d), Databases: databases, Vschema: new(excerpt(doc, p.GetTables()).Encode()),
		}
		for _, name := range p.GetTables() {
			record.Tables = append(record.Tables, &tabletv1.KeptTable{Name: &name})
		}
		primaries, err := s.primariesOf(ctx, p)
		if err != nil {
			return nil, err
		}
		for _, primary := range primaries {
			record.Shards = append(record.Shards, primary.Shard)
		}

		responses := make([]*tabletv1.KeepTablesResponse, len(primaries))
		if err := fanout.All(fanout.Shards, primaries, func(i int, primary shards.Primary) error {
			resp, err := s.Trash(primary.Tablet).KeepTables(ctx, connect.NewRequest(&tabletv1.KeepTablesRequest{
				Record: record, SkipForeignKeyChecks: req.SkipForeignKeyChecks, OnlyCopies: req.OnlyCopies,
			}))
			if err != nil {
				return fmt.Errorf("shard %s: %w", primary.Shard, err)
			}
			responses[i] = resp.Msg
			return nil
		}); err != nil {
			return nil, err
		}
		for at, resp := range responses {
			if resp.Refusal == nil {
				continue
			}
			_, err := s.giveBack(ctx, &busv1.ReturnTables{Id: req.Id, Parts: req.Parts})
			refusal := "shard " + primaries[at].Shard + " reports: " + resp.GetRefusal()
			return &busv1.TablesKept{Refusal: &refusal, NeedsRename: resp.NeedsRename}, err
		}
	}
	return new(busv1.TablesKept), nil
}

func (s Service) giveBack(ctx context.Context, req *busv1.ReturnTables) (*busv1.Done, error) {
	return new(busv1.Done), fanout.All(fanout.Shards, req.GetParts(), func(_ int, p *busv1.DoomedTables) error {
		primaries, err := s.primariesOf(ctx, p)
		if err != nil {
			return err
		}
		return fanout.All(fanout.Shards, primaries, func(_ int, primary shards.Primary) error {
			_, err := s.Trash(primary.Tablet).ReturnTables(ctx,
				connect.NewRequest(&tabletv1.ReturnTablesRequest{Id: req.Id, Database: p.Database}))
			return err
		})
	})
}
