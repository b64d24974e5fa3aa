package backups

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// load copies the tables of a request from a database of the scratch server.
func (s *Service) load(
	ctx context.Context, j *job, server *scratchServer, database string, req *tabletv1.ExtractLoad,
) error {
	primary := func(ctx context.Context, keyspace, shard string) (client.Config, error) {
		path := keyspace + "/" + shard
		cfg, err := s.cfg.Primary(ctx, path)
		cfg.Password = (*j.extraction.passwords.Load())[path]
		return cfg, err
	}
	l, err := loader.New(loader.Config{
		Keyspace: req.GetKeyspace(), Shards: req.GetShards(), Primary: primary,
		Hold: func(context.Context) bool { return j.extraction.hold.Load() },
		Rows: &j.rows, Bytes: &j.bytes, Copies: &j.copies,
	})
	if err != nil {
		return err
	}
	defer l.Close()
	conn, err := server.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	err = server.db.EachRow(ctx, "SELECT TABLE_NAME, DATA_LENGTH FROM information_schema.TABLES "+
		"WHERE TABLE_SCHEMA = "+value.String(database), func(row []string) {
		isCopied := func(t *tabletv1.LoadedTable) bool { return t.GetName() == row[0] }
		if slices.ContainsFunc(req.GetTables(), isCopied) {
			size, _ := strconv.ParseUint(row[1], 10, 64) // only for the progress
			j.total.Add(size)
		}
	})
	if err != nil {
		return err
	}
	for _, spec := range req.GetTables() {
		table, err := tabledef.LoadOne(ctx, conn, database, spec.GetName())
		if err == nil {
			err = l.Copy(ctx, conn, table, table.WithName(req.GetDatabase(), spec.GetInto()), spec)
		}
		if err != nil {
			return fmt.Errorf("copy table %s: %w", spec.GetName(), err)
		}
		j.tables.Add(1)
	}
	return nil
}
