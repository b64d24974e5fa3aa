package exec

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// broadcast runs DDL on all shards in parallel. DDL commits immediately and cannot be rolled back
// if other shards fail. The error therefore lists the shards that succeeded and those that failed.
func (e *Executor) broadcast(ctx context.Context, op *plan.Broadcast) (wire.OK, error) {
	shards, err := e.session.Shards(op.Database)
	if err != nil {
		return wire.OK{}, err
	}
	query := Query{SQL: op.Text.Append(nil, e.input.Src, e.input.Slots), Write: true}
	oks := make([]wire.OK, len(shards))
	// A failure does not cancel the other shards, because their outcome would then be unknown.
	errs := fanout.Errors(MaxParallel, shards, func(i int, shard vschema.ShardInfo) (err error) {
		oks[i], err = WriteShard(ctx, e.session, ShardRef{op.Database, shard.Name}, query)
		return err
	})
	if cmp.Or(errs...) != nil {
		return wire.OK{}, broadcastError(op, shards, errs)
	}

	for _, next := range op.Then {
		// Even if it fails on all its shards, the statement has taken effect in this database.
		if _, err := e.broadcast(ctx, next); err != nil {
			failed := rowdata.Sprintf("%s (%s)", next.Database, errorMessage(err))
			return wire.OK{}, errcode.New(errcode.PartialDDL, op.Database, failed, next.RetryHint)
		}
	}
	// The shards give the same warnings, so one response stands for all. Only the rows that ALTER
	// TABLE has copied add up.
	response := oks[0]
	if op.Disjoint {
		sum := sumOK(oks)
		response.Affected = sum.Affected
		response.Info = sum.Info
	}
	return response, nil
}

// broadcastError returns the error for DDL that has failed on some shards. errs has one element per
// shard.
func broadcastError(op *plan.Broadcast, shards []vschema.ShardInfo, errs []error) error {
	var done []string
	var failed rowdata.Text
	separator := ""
	for i, err := range errs {
		if err == nil {
			done = append(done, shards[i].Name)
		} else {
			failed = rowdata.Sprintf("%s%s%s (%s)", failed, separator, shards[i].Name, errorMessage(err))
			separator = "; "
		}
	}
	// Nothing has changed, so the client gets the server's own error, such as 1050.
	if len(done) == 0 {
		return errs[0]
	}
	// Do not wrap the cause: failover buffering must not retry this statement.
	return errcode.New(errcode.PartialDDL, strings.Join(done, ", "), failed, op.RetryHint)
}

// errorMessage returns the message of a server error, or the text of any other error.
func errorMessage(err error) rowdata.Text {
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		return server.Text()
	}
	return rowdata.Message(err)
}
