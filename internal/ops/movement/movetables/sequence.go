package movetables

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// sequenceTable is a table that takes its IDs from a sequence after the cutover.
type sequenceTable struct {
	name     string
	autoInc  *vschema.AutoInc
	database string
	primary  *shards.Primary
}

// sharesShard reports whether the sequence of t is on the primary that was found for other.
func (t sequenceTable) sharesShard(other sequenceTable) bool {
	keys, err := vindex.ParseShardName(other.primary.Shard)
	sequence := t.autoInc.Sequence
	return err == nil && other.autoInc.Sequence.Database == sequence.Database && keys.Contains(sequence.KeyspaceID())
}

// advanceSequences moves the sequences and AUTO_INCREMENT counters past the IDs that the sources
// have used. If execute is false, it only checks that this is possible. list is the result of
// sequenceTables.
func (j *job) advanceSequences(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, list []sequenceTable, execute bool,
) error {
	if execute {
		var names []string
		for _, t := range list {
			names = append(names, t.name)
		}
		if err := j.blocker().AdvanceAutoIncrements(ctx, w, m, names); err != nil {
			return err
		}
	}
	if len(list) == 0 {
		return nil
	}
	maxIDs := make([]uint64, len(list))
	if execute {
		if err := j.readMaxIDs(ctx, w, m, list, maxIDs); err != nil {
			return err
		}
	}
	for i, c := range list {
		table := value.Ident(c.database) + "." + value.Ident(c.autoInc.Sequence.Name)
		err := func() error {
			conn, err := shards.Dial(ctx, c.primary.Tablet, j.Login)
			if err != nil {
				return err
			}
			defer conn.Close()
			if execute {
				// GREATEST never moves the sequence back, so repeating the statement is harmless.
				_, err = conn.Exec(ctx, fmt.Sprintf("UPDATE %s SET next_id = GREATEST(next_id, %d) WHERE id = 0",
					table+move.NoView, maxIDs[i]+1))
				return err
			}
			_, rows, err := conn.QueryAll(ctx, "SELECT next_id FROM "+table+move.NoView+" WHERE id = 0")
			if err == nil && len(rows) != 1 {
				err = run.Refused("no row with id 0; run INSERT INTO %s (id, next_id, cache) VALUES (0, 1, 1000)",
					c.autoInc.Sequence)
			}
			return err
		}()
		if err != nil {
			return fmt.Errorf("the sequence %s of table %s: %w", c.autoInc.Sequence, c.name, err)
		}
		w.Progress()
	}
	return nil
}

// sequenceTables returns the tables that have a sequence in the target database.
func (j *job) sequenceTables(ctx context.Context, m *reshardv1.Movement) ([]sequenceTable, error) {
	compiled, err := j.deps.VSchema(ctx)
	if err != nil {
		return nil, err
	}
	database := compiled.Database(move.TargetDatabase(m))
	if database == nil {
		return nil, fmt.Errorf("database %s no longer exists", move.TargetDatabase(m))
	}
	var out []sequenceTable
	for _, t := range m.GetTables() {
		known := database.Table(t.GetName())
		if known == nil || known.AutoIncrement == nil {
			continue
		}
		c := sequenceTable{name: t.GetName(), autoInc: known.AutoIncrement}
		holder := c.autoInc.Sequence.Database
		// Most sequences share a shard, and each lookup takes four requests to etcd.
		if i := slices.IndexFunc(out, c.sharesShard); i >= 0 {
			c.primary, c.database = out[i].primary, out[i].database
			out = append(out, c)
			continue
		}
		records, err := j.Topo.Shards(ctx, holder.Keyspace)
		if err != nil {
			return nil, err
		}
		for _, s := range records {
			keys, err := vindex.ParseShardName(s.GetName())
			if err != nil || !s.GetServing() || !keys.Contains(c.autoInc.Sequence.KeyspaceID()) {
				continue
			}
			if c.primary, err = shards.FindPrimary(ctx, j.Topo, holder.Keyspace, s.GetName()); err != nil {
				return nil, err
			}
		}
		if c.primary == nil {
			return nil, fmt.Errorf("database %s, which holds the sequence of %s, has no serving shard",
				holder.Name, c.name)
		}
		if c.database, err = j.Database(ctx, holder.Name); err != nil {
			return nil, err
		}
		out = append(out, c)
	}
	return out, nil
}

// readMaxIDs finds the highest ID that each table has used on any source. It includes the
// AUTO_INCREMENT counter, so that the IDs of deleted rows are not reused.
func (j *job) readMaxIDs(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, list []sequenceTable, maxIDs []uint64,
) error {
	var mu sync.Mutex
	return j.Each(ctx, w, m.GetSources(), "read the highest IDs",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			database := m.GetSources()[at].GetDatabase()
			last, err := tabledef.LastAutoIncrements(ctx, conn, database, movement.TableNames(m))
			if err != nil {
				return err
			}
			definitions, err := movement.AutoIncrementTables(ctx, conn, database, m.GetTables())
			if err != nil {
				return err
			}
			for i, c := range list {
				_, rows, err := conn.QueryAll(ctx, "SELECT GREATEST(COALESCE(MAX("+value.Ident(c.autoInc.Column)+
					"), 0), 0) FROM "+value.Ident(database)+"."+value.Ident(c.name)+move.NoView)
				if err != nil {
					return err
				}
				n, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
				if err != nil {
					return fmt.Errorf("parse the highest %s of table %s: %w", c.autoInc.Column, c.name, err)
				}
				// The counter of the server is ahead of the rows if the newest ones were deleted.
				if column := definitions[c.name].Column(c.autoInc.Column); column != nil && column.AutoIncrement {
					n = max(n, last[c.name])
				}
				mu.Lock()
				maxIDs[i] = max(maxIDs[i], n)
				mu.Unlock()
			}
			return nil
		})
}
