package control

import (
	"context"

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
	_, err = s.Agents.Agent(primary.Tablet).DiscardTransaction(ctx,
		connect.NewRequest(&tabletv1.DiscardTransactionRequest{TxnId: m.TxnId}))
	if err != nil && !resolvedEarlier(ctx, err) {
		return nil, agentError(primary.Tablet, err)
	}
	return connect.NewResponse(&controlv1.DiscardTransactionResponse{}), nil
}

// resolvedEarlier reports whether an agent lacks a transaction that an earlier attempt of the call
// may have ended.
func resolvedEarlier(ctx context.Context, err error) bool {
	return isRetry(ctx) && connect.CodeOf(err) == connect.CodeNotFound
}
