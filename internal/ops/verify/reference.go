package verify

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// commitSkew is the time that a write gets to commit on all copies of a reference table.
const commitSkew = 100 * time.Millisecond

// compareCopy compares the primary's copy of a reference table with the table's source, or else
// with the copy on the database's first shard.
func (v *shardCheck) compareCopy(ctx context.Context, known *vschema.Table, t *move.Table, after move.Key) error {
	source := cmp.Or(known.Source, known)
	if source.Primary() != nil || source.Pinned != nil {
		source = known
	}
	db := source.Database
	if !v.shard.GetServing() || len(db.Shards) == 0 {
		return nil
	}
	if source == known && db.Shards[0].Name == v.shard.GetName() {
		return nil // the other copies are compared with this one
	}
	record, err := v.Topo.Database(ctx, db.Name)
	if err != nil {
		return err
	}
	p, err := shards.FindPrimary(ctx, v.Topo, db.Keyspace, db.Shards[0].Name)
	if err != nil {
		return err
	}
	conn, err := shards.Dial(ctx, p.Tablet, v.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	originals, err := tabledef.Load(ctx, conn, record.DBName, []string{source.Name})
	if err == nil {
		pair := diff.Pair{
			Source: []diff.Session{conn}, Target: []diff.Session{v.primary},
			TargetTable:  func(original *move.Table) *move.Table { return original.WithName(t.Database, t.Name) },
			WaitCaughtUp: func(ctx context.Context) error { return retry.Sleep(ctx, commitSkew) },
		}
		err = pair.Compare(ctx, originals[0], after, func(progress diff.Progress) error {
			var wrong []finding
			for _, d := range progress.Differences {
				row := v.checkpoint.describe(d) + ", compared with " + p.Path()
				wrong = append(wrong, finding{v.path() + " " + t.ID(), row, v.shard.GetPrimary()})
			}
			return v.record(ctx, t, progress, wrong)
		})
	}
	if errors.Is(err, tabledef.ErrNoTable) || errors.Is(err, diff.ErrTarget) && !v.primary.Broken() {
		v.checkpoint.skip(v.path()+" "+t.ID(), err)
		return nil
	}
	return err
}

func (c *checkpoint) describe(d diff.Difference) string {
	if d.Row == nil {
		return "the table is " + string(d.Kind)
	}
	return "(" + c.work.Seal(d.Row.Printable()) + ") is " + string(d.Kind)
}

// checkEmpty reports the rows of an unsharded table that belongs on another shard, as one finding.
func (v *shardCheck) checkEmpty(ctx context.Context, t *move.Table) error {
	_, rows, err := v.primary.QueryAll(ctx,
		"SELECT 1 FROM "+value.Ident(t.Database)+"."+value.Ident(t.Name)+move.NoView+" LIMIT 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	return v.record(ctx, t, diff.Progress{Rows: 1},
		[]finding{{v.path() + " " + t.ID(), "the table has rows but is unsharded or pinned to another shard",
			v.shard.GetPrimary()}})
}
