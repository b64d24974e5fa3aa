package batches

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// primaries has the sessions of one attempt on the serving shards of the keyspace.
type primaries struct {
	conns        []*client.Conn
	row          redo.BatchPosition
	positionKey  []byte
	highestEpoch uint64
	// names has the shards in the order of conns, and affected their counts at the fence.
	names    []string
	affected []uint64
	// worked is how long batches have run since the last pause.
	worked time.Duration
}

// fence ends all attempts with a lower epoch, and then sets j.position, j.least and j.layout. The
// caller must close the result, even after an error.
//
// It covers the whole keyspace, because a cascade or a change of placement can make any shard the
// coordinator of a batch.
func (j *job) fence(ctx context.Context, epoch uint64) (*primaries, error) {
	p := &primaries{row: redo.BatchPosition{Workflow: j.work.ID(), Epoch: epoch}}
	p.positionKey = j.decoded.GetPositionKey()
	serving, err := j.Topo.Shards(ctx, j.spec.GetKeyspace())
	if err != nil {
		return p, err
	}
	serving = slices.DeleteFunc(serving, func(s *topov1.Shard) bool { return !s.GetServing() })
	// A shard that is missing here could have the newest position.
	if err := checkCoverage(serving); err != nil && epoch != redo.ClosedEpoch {
		return p, err
	}
	find := shards.NewPrimaryFinder(j.Topo, len(serving))
	p.conns = make([]*client.Conn, len(serving))
	p.names, p.affected = make([]string, len(serving)), make([]uint64, len(serving))
	var mu sync.Mutex
	var newest []byte
	var least *batchv1.Position
	err = fanout.Earliest(fanout.Shards, serving, func(i int, s *topov1.Shard) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		primary, err := find(ctx, j.spec.GetKeyspace(), s.GetName())
		if err != nil {
			return err
		}
		if p.conns[i], err = shards.Dial(ctx, primary.Tablet, j.Login); err != nil {
			return err
		}
		found, progress, err := p.writeAndRead(ctx, p.conns[i], p.row.Fence())
		if err != nil {
			return fmt.Errorf("read the position on %s: %w", primary.Path(), err)
		}
		// Only the last fence can lack the key. It must succeed, and no batch follows it.
		if j.decoded != nil && !batchdml.IsAuthentic(progress, p.positionKey) {
			if epoch != redo.ClosedEpoch {
				return unresumable(primary.Path() + " reports a position that Pelorus has not stored; check its host")
			}
			progress = nil
		}
		own := batchdml.Decode(progress)
		p.names[i], p.affected[i] = s.GetName(), own.GetAffectedRows()
		mu.Lock()
		defer mu.Unlock()
		p.highestEpoch = max(p.highestEpoch, found)
		if least == nil || own.GetBatches() < least.GetBatches() {
			least = own
		}
		if bytes.Compare(progress, newest) > 0 {
			newest = progress
		}
		return nil
	})
	if err == nil {
		j.least, j.layout = least, layoutOf(serving)
		j.position = batchdml.Decode(newest)
	}
	return p, err
}

// layoutOf includes the times, because a reversed or second reshard brings the same names back.
func layoutOf(serving []*topov1.Shard) (layout []string) {
	for _, s := range serving {
		layout = append(layout, fmt.Sprintf("%s %d %d", s.GetName(), s.GetCreatedAt().AsTime().UnixMicro(),
			s.GetServedUntil().AsTime().UnixMicro()))
	}
	return layout
}

// checkCoverage returns an error unless the shards have all keyspace IDs.
func checkCoverage(serving []*topov1.Shard) error {
	slices.SortFunc(serving, func(a, b *topov1.Shard) int { return topo.CompareShards(a.GetName(), b.GetName()) })
	var end []byte
	for _, s := range serving {
		keys, err := vindex.ParseShardName(s.GetName())
		if err != nil || !keys.Contains(end) {
			break
		}
		end = keys.End
		if len(end) == 0 {
			return nil
		}
	}
	return errors.New("a part of the keyspace has no serving shard")
}

func (p *primaries) writeAndRead(
	ctx context.Context, conn *client.Conn, write string,
) (epoch uint64, progress []byte, _ error) {
	if _, err := conn.Exec(ctx, write); err != nil {
		return 0, nil, err
	}
	_, rows, err := conn.QueryAll(ctx, p.row.Select())
	if err != nil || len(rows) == 0 {
		return 0, nil, cmp.Or(err, errors.New("its row has been deleted"))
	}
	epoch, err = strconv.ParseUint(rows[0][0].String(), 10, 64)
	return epoch, []byte(rows[0][1].String()), err
}

// awaitReplays waits until each shard has its part of the last batch, which a failed COMMIT may
// have left to a replay. A position that came before that part in a binlog could outlast it.
func (p *primaries) awaitReplays(ctx context.Context, table string) error {
	return fanout.Earliest(fanout.Shards, p.conns, func(_ int, conn *client.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		// The shorter limit yields the error that names the transaction.
		return applier.WaitForCrossShardCommits(ctx, conn, footprint.Named(table), callTimeout/2)
	})
}

// store records a position on all shards, outside any batch. A shard that loses its part of a batch
// in a failover then loses this record too.
func (p *primaries) store(ctx context.Context, position *batchv1.Position) error {
	p.row.Progress = batchdml.Encode(position, p.positionKey)
	return fanout.Earliest(fanout.Shards, p.conns, func(_ int, conn *client.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		epoch, _, err := p.writeAndRead(ctx, conn, p.row.Store())
		if err == nil && epoch != p.row.Epoch {
			err = errors.New("this attempt no longer owns the position")
		}
		return err
	})
}

// hasLost reports whether a shard lacks the position that it is known to have stored.
func (p *primaries) hasLost(facts workflow.Facts) bool {
	stored, _ := facts.Number(factStored)
	on, _ := facts.Texts(factStoredOn)
	for i, name := range p.names {
		if p.affected[i] < uint64(stored) && slices.Contains(on, name) {
			return true
		}
	}
	return false
}

// purge deletes the rows of old statements. If that fails, the next statement does it.
func (p *primaries) purge(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	fanout.Do(fanout.Shards, p.conns, func(_ int, conn *client.Conn) {
		// This level leaves the rows of running statements unlocked.
		_ = conn.ExecAll(ctx, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", redo.DeleteOldBatches())
	})
}

// yield follows a batch. After each second of work it pauses briefly, and if a primary has other
// clients then, it leaves them as much time as the batches have taken. throttle.Throttler would
// need their rate during the batches, but a server cannot tell their statements from the gateway's.
func (p *primaries) yield(ctx context.Context, took time.Duration) error {
	const period, sample, maxPause = time.Second, 100 * time.Millisecond, 10 * time.Second
	// Agents and gateways send fewer statements than this to an idle server during a sample.
	const idleStatements = 20
	p.worked += took
	if p.worked < period {
		return nil
	}
	rest := min(p.worked, maxPause) - sample
	p.worked = 0
	before, err := p.countStatements(ctx)
	if err := cmp.Or(err, retry.Sleep(ctx, sample)); err != nil {
		return err
	}
	after, err := p.countStatements(ctx)
	if err != nil {
		return err
	}
	for i := range after {
		if after[i] > before[i]+idleStatements {
			return retry.Sleep(ctx, rest)
		}
	}
	return nil
}

func (p *primaries) countStatements(ctx context.Context) ([]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	counts := make([]uint64, len(p.conns))
	return counts, fanout.Earliest(fanout.Shards, p.conns, func(i int, conn *client.Conn) error {
		_, rows, err := conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Questions'")
		if err == nil && len(rows) == 1 {
			counts[i], err = strconv.ParseUint(rows[0][1].String(), 10, 64)
		}
		return err
	})
}

func (p *primaries) close() {
	for _, conn := range p.conns {
		if conn != nil {
			_ = conn.Close() // it has no open transaction
		}
	}
}
