package movetables

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// sequenceTable is a table that takes its IDs from a sequence after the cutover.
type sequenceTable struct {
	name     string
	autoInc  *vschema.AutoInc
	database string
	primary  *movement.Primary
}

// sharesShard reports whether the sequence of t is on the primary that was found for other.
func (t sequenceTable) sharesShard(other sequenceTable) bool {
	shard := other.primary.Shard
	keys, err := vindex.ParseShardName(shard.GetName())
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
		if err := j.advanceAutoIncrements(ctx, w, m, list); err != nil {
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
			conn, err := movement.Dial(ctx, c.primary.Tablet, j.Login)
			if err != nil {
				return err
			}
			defer conn.Close()
			if execute {
				// GREATEST never moves the sequence back, so repeating the statement is harmless.
				_, err = conn.Exec(ctx, fmt.Sprintf("UPDATE %s SET next_id = GREATEST(next_id, %d) WHERE id = 0",
					table, maxIDs[i]+1))
				return err
			}
			_, rows, err := conn.QueryAll(ctx, "SELECT next_id FROM "+table+" WHERE id = 0")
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
		shards, err := j.Topo.Shards(ctx, holder.Keyspace)
		if err != nil {
			return nil, err
		}
		for _, s := range shards {
			keys, err := vindex.ParseShardName(s.GetName())
			if err != nil || !s.GetServing() || !keys.Contains(c.autoInc.Sequence.KeyspaceID()) {
				continue
			}
			if c.primary, err = movement.FindPrimary(ctx, j.Topo, holder.Keyspace, s.GetName()); err != nil {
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
		func(ctx context.Context, at int, _ *movement.Primary, conn *client.Conn) error {
			database := m.GetSources()[at].GetDatabase()
			last, err := lastAutoIncrements(ctx, conn, database, movement.TableNames(m))
			if err != nil {
				return err
			}
			definitions, err := movement.AutoIncrementTables(ctx, conn, database, m.GetTables())
			if err != nil {
				return err
			}
			for i, c := range list {
				_, rows, err := conn.QueryAll(ctx, "SELECT GREATEST(COALESCE(MAX("+value.Ident(c.autoInc.Column)+
					"), 0), 0) FROM "+value.Ident(database)+"."+value.Ident(c.name))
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

// lastAutoIncrements returns the last AUTO_INCREMENT value assigned in each of the given tables
// that has one.
func lastAutoIncrements(
	ctx context.Context, conn *client.Conn, database string, names []string,
) (map[string]uint64, error) {
	if len(names) == 0 {
		return map[string]uint64{}, nil
	}
	list := make([]string, len(names))
	for i, n := range names {
		list[i] = value.String(n)
	}
	// By default MySQL 8 caches these statistics for a day.
	if _, err := conn.Exec(ctx,
		"SET SESSION group_concat_max_len = 1024 /*!80003 , information_schema_stats_expiry = 0 */"); err != nil {
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT table_name, auto_increment - 1 FROM information_schema.tables WHERE table_schema = "+
			value.String(database)+" AND table_name IN ("+strings.Join(list, ", ")+") AND auto_increment > 0")
	out := make(map[string]uint64, len(rows))
	for _, r := range rows {
		if out[r[0].String()], err = strconv.ParseUint(r[1].String(), 10, 64); err != nil {
			return nil, fmt.Errorf("parse AUTO_INCREMENT of table %s: %w", r[0], err)
		}
	}
	return out, err
}

// advanceAutoIncrements raises the AUTO_INCREMENT counters on the targets past those on the
// sources. It alters only the tables that are behind. Most are not, because they have received
// every row.
func (j *job) advanceAutoIncrements(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, list []sequenceTable,
) error {
	var mu sync.Mutex
	last := map[string]uint64{}
	err := j.Each(ctx, w, m.GetSources(), "read AUTO_INCREMENT counters",
		func(ctx context.Context, at int, _ *movement.Primary, conn *client.Conn) error {
			all, err := lastAutoIncrements(ctx, conn, m.GetSources()[at].GetDatabase(), movement.TableNames(m))
			mu.Lock()
			defer mu.Unlock()
			for name, n := range all {
				last[name] = max(last[name], n)
			}
			return err
		})
	if err != nil {
		return err
	}
	for _, c := range list { // these use a sequence
		delete(last, c.name)
	}
	return j.Each(ctx, w, m.GetTargets(), "advance AUTO_INCREMENT counters",
		func(ctx context.Context, at int, p *movement.Primary, conn *client.Conn) error {
			database := m.GetTargets()[at].GetDatabase()
			// A gateway's counter has not seen the rows that the streams have written.
			if err := autoinc.Restart(ctx, conn, database, last); err != nil {
				return fmt.Errorf("restart the gateways' counters: %w", err)
			}
			current, err := lastAutoIncrements(ctx, conn, database, movement.TableNames(m))
			if err != nil {
				return err
			}
			behind := slices.DeleteFunc(movement.TableNames(m), func(name string) bool {
				n, hasAutoInc := current[name]
				return !hasAutoInc || n >= last[name]
			})
			if len(behind) == 0 {
				return nil
			}
			return j.eachTable(ctx, p, behind, maxConcurrentTables,
				func(ctx context.Context, conn *client.Conn, name string) error {
					defer w.Progress()
					// A session that waits for the metadata lock blocks all other users of the
					// table, so keep the wait short.
					for _, sql := range []string{
						"SET SESSION lock_wait_timeout = 1", fmt.Sprintf("ALTER TABLE %s.%s AUTO_INCREMENT = %d",
							value.Ident(database), value.Ident(name), last[name]+1),
					} {
						if _, err := conn.Exec(ctx, sql); err != nil {
							return fmt.Errorf("advance AUTO_INCREMENT of table %s: %w", name, err)
						}
					}
					return nil
				})
		})
}
