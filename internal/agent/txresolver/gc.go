package txresolver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// gcBatchSize limits the decisions examined in one pass.
const gcBatchSize = 100

type oldDecision struct {
	txnID        string
	participants []string
}

// gcLoop deletes old decisions while the server is the writable primary, until ctx is done. It runs
// separately so that polling for redo records never waits for other shards.
func (r *Resolver) gcLoop(ctx context.Context) {
	for retry.Tick(ctx, r.cfg.Timings.Collect) == nil {
		if !r.isOpen() {
			continue
		}
		if err := r.collectDecisions(ctx); err != nil && ctx.Err() == nil {
			r.cfg.Log.Info("decisions_kept", "error", err)
		}
	}
}

// collectDecisions deletes old decisions that no participant still needs. Decisions that involve an
// unreachable shard are kept. It then deletes the parts that have no record.
func (r *Resolver) collectDecisions(ctx context.Context) error {
	c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, r.cfg.App, time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	local := func(sql string) ([][]string, error) {
		ctx, cancel := context.WithTimeout(ctx, localTimeout)
		defer cancel()
		return query(ctx, c, sql)
	}
	if err := collectReceipts(local); err != nil {
		r.cfg.Log.Info("receipts_kept", "error", err)
	}
	rows, err := r.oldDecisions(local)
	if err != nil {
		return fmt.Errorf("list old decisions: %w", err)
	}
	old := make([]oldDecision, len(rows))
	txnsByShard := map[string][]string{}
	for i, row := range rows {
		old[i] = oldDecision{row[0], strings.Split(row[2], ",")}
		for _, p := range old[i].participants[1:] {
			txnsByShard[p] = append(txnsByShard[p], row[0])
		}
	}
	clean, gone := map[string]map[string]bool{}, map[string]bool{}
	for shard, ids := range txnsByShard {
		resolved, err := r.resolvedOn(ctx, shard, ids)
		switch {
		case errors.Is(err, ErrNoShard):
			gone[shard] = true
		case err != nil:
			r.cfg.Log.Info("decisions_kept", "shard", shard, "error", err)
		default:
			clean[shard] = resolved
		}
	}
	deleted := 0
	for _, d := range old {
		if !canDeleteDecision(d.txnID, d.participants, clean, gone) {
			continue
		}
		if _, err := local(redo.DeleteDecision(d.txnID)); err != nil {
			return fmt.Errorf("delete the decision of %s: %w", d.txnID, err)
		}
		deleted++
	}
	if deleted > 0 {
		r.cfg.Log.Info("decisions_purged", "count", deleted)
	}
	return r.collectParts(ctx, local)
}

// oldDecisions returns the rows of redo.SelectOldDecisions.
//
// A commit is safe to delete at any age, once its participants have confirmed. An abort is not: it
// keeps a stalled gateway from committing on the coordinator what the participants have undone. Its
// age, like that of a peer marker, must therefore not include a jump of the clock.
func (r *Resolver) oldDecisions(local func(sql string) ([][]string, error)) ([][]string, error) {
	t := r.cfg.Timings
	longestLifetime := redo.PeerLifetime + redo.PeerPeriod + t.KeepAbort
	jumped := r.cfg.ClockSteps.Within(longestLifetime)
	seconds := func(d time.Duration) int { return int(d / time.Second) }
	rows, err := local(redo.SelectOldDecisions(seconds(t.KeepCommit), seconds(t.KeepAbort+jumped), gcBatchSize))
	if r.cfg.ClockSteps.Within(longestLifetime) > jumped {
		return nil, errors.New("the clock has jumped during the query")
	}
	return rows, err
}

// resolvedOn returns the transactions among ids that have no redo record on a shard's primary. The
// result is durable across a failover.
func (r *Resolver) resolvedOn(ctx context.Context, shard string, ids []string) (map[string]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timings.RemoteTimeout)
	defer cancel()
	c, err := r.dialShard(ctx, shard)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	resolved := make(map[string]bool, len(ids))
	for _, id := range ids {
		rows, err := query(ctx, c, redo.PeerCountRecord(id))
		if err != nil {
			return nil, fmt.Errorf("check for the redo record of %s on %s: %w", id, shard, err)
		}
		if len(rows) == 1 && rows[0][0] == strconv.Itoa(0) {
			resolved[id] = true
		}
	}
	if err := barrier(ctx, c); err != nil {
		return nil, fmt.Errorf("query shard %s: %w", shard, err)
	}
	return resolved, nil
}

// collectReceipts deletes the receipts that no reader needs.
func collectReceipts(local func(sql string) ([][]string, error)) error {
	const perPass, perStatement = 200_000, 1000
	old, err := local(redo.SelectOldReceipts(perPass))
	for batch := range slices.Chunk(old, perStatement) {
		if _, err := local(redo.DeleteReceipts(batch)); err != nil {
			return err
		}
	}
	return err
}
