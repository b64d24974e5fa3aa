package onlineddl

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file decides whether a swap needs a staging table for the keyspace's merged binlog. The
// agents fill that table; see package shadow.

// factStagedGeneration is the generation whose staging table the consumers must drop, because the
// migration ends before its swap.
const factStagedGeneration = "staged generation"

// planStaging returns SchemaChange.staging for the next swap, or nil if that needs none.
func (j *job) planStaging(ctx context.Context, c shadow.Change) (*migrationv1.Staging, error) {
	if c.GetGeneration() <= 1 {
		return nil, nil
	}
	keyspace, _, err := j.Topo.Keyspace(ctx, c.GetKeyspace())
	if err != nil || keyspace.GetBinlog() == nil {
		return nil, err
	}
	// The shards have equal definitions, so any one can answer.
	_, conn, err := j.deps.connect(ctx, c.GetKeyspace(), c.GetShards()[0])
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if needed, err := shadow.NeedsStaging(ctx, conn, c); err != nil || !needed {
		return nil, permanent(err)
	}
	server, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return nil, err
	}
	d, err := j.deps.resolve(ctx, c.ClientDatabase())
	if err != nil {
		return nil, permanent(err)
	}
	doc, err := vschema.Parse(d.VSchema)
	if err != nil {
		return nil, err
	}
	entry := doc.Tables[c.GetTable()]
	staging := &migrationv1.Staging{Generation: c.Generation, Shards: c.GetShards()}
	if entry.Type == vschema.TypeReference {
		staging.Shards = staging.Shards[:1]
	}
	for _, key := range entry.ForeignKeys {
		definition := key.Definition()
		staging.RemoteForeignKeys = append(staging.RemoteForeignKeys, definition.SQL(server))
	}
	return staging, nil
}

// updateStaging returns an error that ends the attempt if it has had to change the record. The log
// may have been enabled since the operator's request, or a parent may have been renamed.
func (j *job) updateStaging(ctx context.Context, w *run.Work, c shadow.Change) error {
	staging, err := j.planStaging(ctx, c)
	if err != nil || staging == nil || proto.Equal(staging, c.GetStaging()) {
		return err
	}
	if err := j.update(ctx, w, func(record *migrationv1.SchemaChange) error {
		record.Staging = staging
		record.Request = new(record.GetRequest() + 1)
		return nil
	}); err != nil {
		return err
	}
	return errors.New("the streams must first write the table's rows into the merged binlog")
}

// rememberStaging sets factStagedGeneration. It must precede the deletion of the record.
func (j *job) rememberStaging(ctx context.Context, w *run.Work) error {
	c, err := j.change(ctx)
	if errors.Is(err, topo.ErrNotFound) { // an earlier attempt has saved the fact, if there is one
		return nil
	}
	if err != nil || !c.Stages() {
		return err
	}
	if err := w.Set(factStagedGeneration, workflow.Number(int64(c.GetGeneration()))); err != nil {
		return err
	}
	return w.Save(ctx)
}

// abandonStaging logs on one shard that the consumers must drop their staging table, if they may
// have one.
func abandonStaging(ctx context.Context, w *run.Work, server *shadow.Cutover, d *topo.ResolvedDatabase) error {
	generation, isStaged := w.Facts().Number(factStagedGeneration)
	if !isStaged {
		return nil
	}
	c := shadow.Change{SchemaChange: proto.CloneOf(server.SchemaChange)}
	c.Generation = new(uint32(generation))
	c.Shards = shardNames(d)
	c.DatabaseName = &d.Name
	return c.AbandonStaging(ctx, server.Conn)
}
