package insight

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Strikes returns the strikes that the gateways have stored. It skips any that it cannot decode.
func Strikes(ctx context.Context, t *topo.Topo) (strikes []blame.Strike, _ error) {
	records, _, err := t.List(ctx, topo.StrikesRange)
	if err != nil {
		return nil, fmt.Errorf("list the statements that ran at crashes: %w", err)
	}
	for _, kv := range records {
		s := blame.Strike{ID: strings.TrimPrefix(kv.Key, topo.StrikesRange)}
		if json.Unmarshal(kv.Value, &s) == nil {
			strikes = append(strikes, s)
		}
	}
	return strikes, nil
}

// ChangeStrikes stores strikes for blame.Retention, and deletes those with the given IDs. It can be
// repeated after an error.
func ChangeStrikes(ctx context.Context, t *topo.Topo, added []blame.Strike, deleted []string) (err error) {
	var lease topo.LeaseID
	if len(added) > 0 {
		if lease, err = t.Grant(ctx, blame.Retention); err != nil {
			return fmt.Errorf("create a lease for the statements that ran at a crash: %w", err)
		}
	}
	var ops []topo.Op
	for _, s := range added {
		value, err := json.Marshal(s)
		if err != nil {
			return err
		}
		ops = append(ops, topo.Op{Key: topo.StrikesRange + s.ID, Value: value, Lease: lease})
	}
	for _, id := range deleted {
		ops = append(ops, topo.Op{Key: topo.StrikesRange + id, Delete: true})
	}
	const batchSize = 512 // a strike has less than 3 KB, even if JSON escapes all its text
	for batch := range slices.Chunk(ops, batchSize) {
		if _, err := t.Txn(ctx, nil, batch); err != nil {
			return fmt.Errorf("store the statements that ran at a crash: %w", err)
		}
	}
	return nil
}

// CrashRule returns the query rule as which operators see a block.
func CrashRule(b blame.Block) *topov1.QueryRule {
	scope := "the digest"
	if b.Values != 0 {
		scope = "only one set of values is blocked, which"
	}
	valid := func(s string) *string { return new(strings.ToValidUTF8(s, "?")) }
	return &topov1.QueryRule{
		Name: new(b.Name()), Digest: new(FormatDigest(b.Digest)), User: valid(b.User), Keyspace: valid(b.Database),
		Block: new(true), ExpiresAt: timestamppb.New(b.Expires()),
		Comment:   new(fmt.Sprintf("%s was running at %d server crashes", scope, b.Crashes())),
		UpdatedBy: new("gateways"), UpdatedAt: timestamppb.New(b.Latest().Lost),
		Crash: &topov1.CrashEvidence{
			Text: new(b.Latest().Text), Crashes: new(uint32(b.Crashes())), Servers: b.Servers(),
			OneStatement: new(b.Values != 0),
		},
	}
}

// CrashRules returns the rules of the blocks that are in force.
func CrashRules(ctx context.Context, t *topo.Topo) (rules []*topov1.QueryRule, _ error) {
	strikes, err := Strikes(ctx, t)
	for _, b := range blame.Blocks(strikes, time.Now()) {
		rules = append(rules, CrashRule(b))
	}
	return rules, err
}

// DeleteRule deletes an operator's query rule, or else lifts the block with that name. It returns
// topo.ErrNotFound if there is neither.
func DeleteRule(ctx context.Context, t *topo.Topo, name string) error {
	notFound := t.DeleteQueryRule(ctx, name)
	if !errors.Is(notFound, topo.ErrNotFound) {
		return notFound
	}
	strikes, err := Strikes(ctx, t)
	if err != nil {
		return err
	}
	ids := blame.Lift(strikes, name, time.Now())
	if ids == nil {
		return notFound
	}
	return ChangeStrikes(ctx, t, nil, ids)
}
