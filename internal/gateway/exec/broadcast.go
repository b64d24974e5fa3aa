package exec

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// broadcast runs DDL on all shards in parallel. DDL commits immediately and cannot be rolled back
// if other shards fail. The error therefore lists the shards that succeeded and those that failed.
func (r *Executor) broadcast(ctx context.Context, b *plan.Broadcast) (wire.OK, error) {
	shards, err := r.s.Shards(b.Keyspace)
	if err != nil {
		return wire.OK{}, err
	}
	sql := b.Text.Append(nil, r.in.Src, r.in.Slots)
	oks, errs := make([]wire.OK, len(shards)), make([]error, len(shards))
	var g errgroup.Group
	g.SetLimit(MaxParallel)
	for i := range shards {
		g.Go(func() error {
			oks[i], errs[i] = r.writeOne(ctx, ShardRef{b.Keyspace, shards[i].Name}, sql)
			return errs[i]
		})
	}
	if g.Wait() == nil {
		for _, next := range b.Then {
			if _, err := r.broadcast(ctx, next); err != nil {
				return wire.OK{}, errcode.New(errcode.PartialDDL, b.Keyspace, next.Keyspace+" ("+errorMessage(err)+")",
					next.RetryHint)
			}
		}
		if b.Disjoint {
			sum := sumOK(oks)
			oks[0].Affected, oks[0].Info = sum.Affected, sum.Info
		}
		return oks[0], nil
	}
	var done, failed []string
	var first error
	for i, err := range errs {
		if err == nil {
			done = append(done, shards[i].Name)
			continue
		}
		if first == nil {
			first = err
		}
		failed = append(failed, shards[i].Name+" ("+errorMessage(err)+")")
	}
	if len(done) == 0 {
		return wire.OK{}, first
	}
	// Do not wrap the cause: failover buffering must not retry this statement.
	return wire.OK{}, errcode.New(errcode.PartialDDL, strings.Join(done, ", "), strings.Join(failed, "; "), b.RetryHint)
}

// errorMessage returns the message of a server error, or the text of any other error.
func errorMessage(err error) string {
	var my *wire.MySQLError
	if errors.As(err, &my) {
		return my.Message
	}
	return err.Error()
}

// writeOne runs a write on one shard.
func (r *Executor) writeOne(ctx context.Context, shard ShardRef, sql []byte) (wire.OK, error) {
	rows, err := r.s.Query(ctx, shard, Query{SQL: sql, Write: true})
	if err != nil {
		return wire.OK{}, err
	}
	return FinishWrite(rows, nil)
}
