package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	defaultLimit, maxLimit = 20, 1000
	defaultPeriod          = time.Hour
	// Nearly all parts are written within nearby of their transaction's time. A replay, a lagging
	// replica that has since been promoted, and on MariaDB a long statement are logged later.
	nearby = 5 * time.Second
	// maxClockSkew bounds how much earlier a part can seem to be logged.
	maxClockSkew = time.Minute
)

// listTransactions returns the transactions and the notes for ListUndoable.
func (c *cluster) listTransactions(
	ctx context.Context, filter *undov1.ListUndoableRequest,
) (*undov1.ListUndoableResponse, error) {
	filter = proto.CloneOf(filter)
	if filter.Until == nil {
		filter.Until = timestamppb.New(time.Now().Add(nearby))
	}
	if filter.Since == nil {
		filter.Since = timestamppb.New(filter.GetUntil().AsTime().Add(-defaultPeriod))
	}
	shards, err := c.shardsOf(ctx, filter.GetDatabase(), filter.GetSince().AsTime())
	if err != nil {
		return nil, err
	}
	limit := min(cmp.Or(int(filter.GetLimit()), defaultLimit), maxLimit)

	// A transaction of n rows has a part with at least its share of them. Many parts of that size
	// may belong to smaller transactions, so the shards are then asked for more.
	perShard := proto.CloneOf(filter)
	perShard.MinRows = new((filter.GetMinRows() + uint64(len(shards)) - 1) / uint64(len(shards)))
	perShard.Limit = new(uint32(limit))
	isBySize := !filter.GetNewestFirst()
	if perShard.GetMinRows() < filter.GetMinRows() || isBySize && len(shards) > 1 {
		perShard.Limit = new(uint32(maxLimit))
	}
	found := make([]*undov1.FindPartsResponse, len(shards))
	errs := fanout.Errors(fanout.Shards, shards, func(i int, _ string) (err error) {
		found[i], err = c.findParts(ctx, shards[i], &undov1.FindPartsRequest{
			Since: filter.Since, Until: timestamppb.New(filter.GetUntil().AsTime().Add(nearby)), Filter: perShard,
		})
		return err
	})

	res := new(undov1.ListUndoableResponse)
	byKey := map[string]undo.Parts{}
	var candidates []undo.Parts
	var completeSince time.Time // older transactions may be missing
	for i, shard := range shards {
		if errs[i] != nil {
			res.Notes = append(res.Notes, fmt.Sprintf("shard %s was not searched: %v", shard, errs[i]))
			continue
		}
		if found[i].Oldest != nil {
			res.Notes = append(res.Notes, fmt.Sprintf("the binlog of shard %s begins at %s", shard,
				found[i].GetOldest().AsTime().Format(time.RFC3339)))
		}
		for n, part := range found[i].GetParts() {
			if byKey[part.GetKey()] == nil {
				byKey[part.GetKey()] = undo.Parts{}
				candidates = append(candidates, byKey[part.GetKey()])
			}
			byKey[part.GetKey()][shard] = part
			isCut := found[i].GetTruncated() && n == len(found[i].GetParts())-1
			if committed := part.GetCommitted().AsTime(); isCut && committed.After(completeSince) {
				completeSince = committed
			}
		}
	}
	if !slices.Contains(errs, nil) {
		return nil, fmt.Errorf("search the binlog of %s: %w", shards[0], errs[0])
	}
	c.sortTransactions(candidates, isBySize)
	hasMore := !completeSince.IsZero()
	if most := int(perShard.GetLimit()); len(candidates) > most {
		candidates = candidates[:most]
		hasMore = true
	}
	if err := c.complete(ctx, candidates); err != nil {
		res.Notes = append(res.Notes, "some counts are too low: "+err.Error())
	}
	c.sortTransactions(candidates, isBySize)
	var last time.Time
	for _, parts := range candidates {
		tooOld := !isBySize && parts.Committed().Before(completeSince.Add(-nearby))
		if tooOld || len(res.Transactions) == limit {
			hasMore = true
			break
		}
		last = parts.Committed()
		if t := c.describe(filter.GetDatabase(), parts); undo.Matches(filter, t.GetUser(), t.GetTables()) {
			res.Transactions = append(res.Transactions, t)
		}
	}
	// The console shows the notes too, so they name no flags.
	if hasMore && isBySize {
		res.Notes = append(res.Notes, "smaller transactions are left out; narrow the search to see them")
	} else if hasMore {
		res.Notes = append(res.Notes, fmt.Sprintf("transactions before %s are left out; narrow the search to see them",
			cmp.Or(last, completeSince).Format(time.RFC3339)))
	}
	return res, nil
}

// sortTransactions puts the newest first, or with bySize the largest.
func (c *cluster) sortTransactions(transactions []undo.Parts, bySize bool) {
	type ranked struct {
		undo.Parts
		rows uint64
	}
	list := make([]ranked, len(transactions))
	for i, parts := range transactions {
		list[i].Parts = parts
		if bySize {
			list[i].rows = undo.TotalRows(parts.Describe(c.roleOf).GetTables())
		}
	}
	slices.SortStableFunc(list, func(a, b ranked) int {
		return cmp.Or(cmp.Compare(b.rows, a.rows), b.Committed().Compare(a.Committed()))
	})
	for i := range list {
		transactions[i] = list[i].Parts
	}
}

func (c *cluster) findParts(
	ctx context.Context, shard string, req *undov1.FindPartsRequest,
) (*undov1.FindPartsResponse, error) {
	agent, databases, err := c.agentOf(ctx, shard)
	if err != nil {
		return nil, err
	}
	req.Databases = databases
	res, err := agent.FindParts(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}

// search asks each shard for the parts of some transactions that committed from first to last, and
// adds them to byKey. If far is true, it reads to the end of the binlog.
func (c *cluster) search(
	ctx context.Context, keysByShard map[string][]string, first, last time.Time, far bool, byKey map[string]undo.Parts,
) error {
	shards := slices.Sorted(maps.Keys(keysByShard))
	for _, shard := range shards {
		if err := c.load(ctx, shard); err != nil {
			return fmt.Errorf("shard %s: %w", shard, err)
		}
	}
	found := make([]*undov1.FindPartsResponse, len(shards))
	errs := fanout.Errors(fanout.Shards, shards, func(i int, _ string) (err error) {
		req := &undov1.FindPartsRequest{Keys: keysByShard[shards[i]], Since: timestamppb.New(first.Add(-maxClockSkew))}
		if !far {
			req.Since = timestamppb.New(first.Add(-time.Second))
			req.Until = timestamppb.New(last.Add(nearby))
		}
		found[i], err = c.findParts(ctx, shards[i], req)
		return err
	})
	for i, shard := range shards {
		if errs[i] != nil {
			errs[i] = fmt.Errorf("shard %s: %w", shard, errs[i])
		}
		for _, part := range found[i].GetParts() {
			if parts := byKey[part.GetKey()]; parts != nil {
				parts[shard] = part
			}
		}
	}
	return errors.Join(errs...)
}

// complete adds the missing parts to transactions that have at least one.
func (c *cluster) complete(ctx context.Context, transactions []undo.Parts) error {
	byKey := map[string]undo.Parts{}
	for _, parts := range transactions {
		byKey[parts[parts.Shards()[0]].GetKey()] = parts
	}
	// A participant leads to its coordinator, and that to the other participants. Each of the two
	// steps may need the wider search.
	var err error
	for _, far := range []bool{false, false, true, true, true} {
		keysByShard := map[string][]string{}
		var times []time.Time
		for key, parts := range byKey {
			for _, shard := range parts.Missing() {
				keysByShard[shard] = append(keysByShard[shard], key)
				times = append(times, parts.Committed())
			}
		}
		if len(keysByShard) == 0 {
			return nil
		}
		first := slices.MinFunc(times, time.Time.Compare)
		last := slices.MaxFunc(times, time.Time.Compare)
		if searchErr := c.search(ctx, keysByShard, first, last, far, byKey); searchErr != nil {
			return searchErr
		}
		err = fmt.Errorf("a part is not in the binlog of %s", prose.List(slices.Sorted(maps.Keys(keysByShard)), 3))
	}
	if !slices.ContainsFunc(transactions, func(parts undo.Parts) bool { return len(parts.Missing()) > 0 }) {
		return nil
	}
	return err
}

// locate returns all parts of a transaction.
func (c *cluster) locate(ctx context.Context, id undo.ID) (undo.Parts, error) {
	shards, err := c.shardsOf(ctx, id.Database, id.Time)
	if err != nil {
		return nil, err
	}
	keysByShard := map[string][]string{}
	for _, shard := range shards {
		keysByShard[shard] = []string{id.Key}
	}
	// Any part names the others, so a shard that is down matters only if it has one.
	parts := undo.Parts{}
	for _, far := range []bool{false, true} {
		if len(parts) == 0 {
			err = c.search(ctx, keysByShard, id.Time, id.Time, far, map[string]undo.Parts{id.Key: parts})
		}
	}
	if len(parts) == 0 && err != nil {
		return nil, fmt.Errorf("search for transaction %s: %w", id, err)
	}
	if len(parts) == 0 {
		return nil, errcode.New(errcode.NoSuchUndoable, id.String(), "no primary has it in its binlog")
	}
	if err := c.complete(ctx, []undo.Parts{parts}); err != nil {
		return nil, errcode.New(errcode.CannotUndo, id.String(), "it needs all of its shards: "+err.Error())
	}
	return parts, nil
}

// newImageBudget returns the bytes that the parts of a transaction may use together.
func newImageBudget() *atomic.Int64 {
	budget := new(atomic.Int64)
	budget.Store(maxImageBytes)
	return budget
}

// readPart returns the messages of ReadPart as one.
func (c *cluster) readPart(
	ctx context.Context, shard string, part *undov1.Part, budget *atomic.Int64,
) (*undov1.ReadPartResponse, error) {
	agent, databases, err := c.agentOf(ctx, shard)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &undov1.ReadPartRequest{
		Databases: databases, Gtid: part.Gtid, Position: part.Position, DefinedOn: c.definedOn(shard, part),
		StreamPasswords: map[string]string{},
	}
	for _, successor := range req.DefinedOn {
		req.StreamPasswords[successor] = c.Movement.Login.OnShard(successor).Secret()
	}
	stream, err := agent.ReadPart(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	all := new(undov1.ReadPartResponse)
	var used int64
	for stream.Receive() {
		msg := stream.Msg()
		if msg.GetRestart() {
			all.Images = nil
			budget.Add(used)
			used = 0
		}
		all.Images = append(all.Images, msg.GetImages()...)
		all.Unrecorded = append(all.Unrecorded, msg.GetUnrecorded()...)
		size := int64(proto.Size(msg))
		for _, images := range msg.GetImages() {
			size += changeBytes * int64(len(images.GetRows()))
		}
		used += size
		if budget.Add(-size) < 0 {
			return nil, refusef("its rows need more than %d MiB of memory; restore the table with "+
				"`pelorus backup restore --table` instead", maxImageBytes>>20)
		}
	}
	return all, stream.Err()
}
