package control

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
)

// ListTransactions implements the API.
func (s shardService) ListTransactions(
	ctx context.Context, req *connect.Request[controlv1.ListTransactionsRequest],
) (*connect.Response[controlv1.ListTransactionsResponse], error) {
	m := req.Msg
	primary, err := shards.FindPrimary(ctx, s.Topo, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	resp, err := s.Agents.Agent(primary.Tablet).ListTransactions(ctx,
		connect.NewRequest(&tabletv1.ListTransactionsRequest{TxnId: m.TxnId}))
	if err != nil {
		return nil, agentError(primary.Tablet, err)
	}
	return connect.NewResponse(&controlv1.ListTransactionsResponse{Transactions: resp.Msg.GetTransactions()}), nil
}

// RetryTransaction implements the API.
func (s shardService) RetryTransaction(
	ctx context.Context, req *connect.Request[controlv1.RetryTransactionRequest],
) (*connect.Response[controlv1.RetryTransactionResponse], error) {
	m := req.Msg
	primary, err := shards.FindPrimary(ctx, s.Topo, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	if m.GetAcceptDifference() {
		if err := s.recordLostPart(ctx, primary, m.GetTxnId(), "a replay with --accept-difference"); err != nil {
			return nil, err
		}
	}
	_, err = s.Agents.Agent(primary.Tablet).RetryTransaction(ctx,
		connect.NewRequest(&tabletv1.RetryTransactionRequest{TxnId: m.TxnId, AcceptDifference: m.AcceptDifference}))
	if err != nil && !resolvedEarlier(ctx, err) {
		return nil, agentError(primary.Tablet, err)
	}
	return connect.NewResponse(&controlv1.RetryTransactionResponse{}), nil
}

// DiscardTransaction implements the API.
func (s shardService) DiscardTransaction(
	ctx context.Context, req *connect.Request[controlv1.DiscardTransactionRequest],
) (*connect.Response[controlv1.DiscardTransactionResponse], error) {
	m := req.Msg
	primary, err := shards.FindPrimary(ctx, s.Topo, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	if err := s.recordLostPart(ctx, primary, m.GetTxnId(), "a discarded transaction"); err != nil {
		return nil, err
	}
	_, err = s.Agents.Agent(primary.Tablet).DiscardTransaction(ctx,
		connect.NewRequest(&tabletv1.DiscardTransactionRequest{TxnId: m.TxnId}))
	if err != nil && !resolvedEarlier(ctx, err) {
		return nil, agentError(primary.Tablet, err)
	}
	return connect.NewResponse(&controlv1.DiscardTransactionResponse{}), nil
}

// recordLostPart tells the keyspace's batched statements that a transaction may stay incomplete. If
// it is a batch, its coordinator has a position beyond rows that this shard has not changed.
func (s shardService) recordLostPart(ctx context.Context, primary *shards.Primary, txnID, event string) error {
	t := primary.Tablet
	_, err := s.Agents.Agent(t).ListTransactions(ctx,
		connect.NewRequest(&tabletv1.ListTransactionsRequest{TxnId: &txnID}))
	// A mistyped ID must not end those statements. Any other error may be that of a damaged record.
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	if err := s.Topo.RecordLostPart(ctx, t.GetKeyspace(), event+" on shard "+t.GetShard()); err != nil {
		return fmt.Errorf("record the loss of transaction %s (repeat the command): %w", txnID, err)
	}
	return nil
}

// resolvedEarlier reports whether an agent lacks a transaction that an earlier attempt of the call
// may have ended.
func resolvedEarlier(ctx context.Context, err error) bool {
	return isRetry(ctx) && connect.CodeOf(err) == connect.CodeNotFound
}
