package control

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// ListTransactions implements the API.
func (s shardService) ListTransactions(
	ctx context.Context, req *connect.Request[controlv1.ListTransactionsRequest],
) (*connect.Response[controlv1.ListTransactionsResponse], error) {
	m := req.Msg
	primary, err := s.primaryOf(ctx, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	resp, err := s.Agents.Agent(primary).ListTransactions(ctx,
		connect.NewRequest(&tabletv1.ListTransactionsRequest{TxnId: m.TxnId}))
	if err != nil {
		return nil, agentError(primary, err)
	}
	return connect.NewResponse(&controlv1.ListTransactionsResponse{Transactions: resp.Msg.GetTransactions()}), nil
}

// RetryTransaction implements the API.
func (s shardService) RetryTransaction(
	ctx context.Context, req *connect.Request[controlv1.RetryTransactionRequest],
) (*connect.Response[controlv1.RetryTransactionResponse], error) {
	m := req.Msg
	primary, err := s.primaryOf(ctx, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	_, err = s.Agents.Agent(primary).RetryTransaction(ctx,
		connect.NewRequest(&tabletv1.RetryTransactionRequest{TxnId: m.TxnId, AcceptDifference: m.AcceptDifference}))
	if err != nil && !resolvedEarlier(ctx, err) {
		return nil, agentError(primary, err)
	}
	return connect.NewResponse(&controlv1.RetryTransactionResponse{}), nil
}

// DiscardTransaction implements the API.
func (s shardService) DiscardTransaction(
	ctx context.Context, req *connect.Request[controlv1.DiscardTransactionRequest],
) (*connect.Response[controlv1.DiscardTransactionResponse], error) {
	m := req.Msg
	primary, err := s.primaryOf(ctx, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	_, err = s.Agents.Agent(primary).DiscardTransaction(ctx,
		connect.NewRequest(&tabletv1.DiscardTransactionRequest{TxnId: m.TxnId}))
	if err != nil && !resolvedEarlier(ctx, err) {
		return nil, agentError(primary, err)
	}
	return connect.NewResponse(&controlv1.DiscardTransactionResponse{}), nil
}

// resolvedEarlier reports whether an agent lacks a transaction that an earlier attempt of the call
// may have ended.
func resolvedEarlier(ctx context.Context, err error) bool {
	return isRetry(ctx) && connect.CodeOf(err) == connect.CodeNotFound
}

// primaryOf reads the tablet record of a shard's primary.
func (s *Server) primaryOf(ctx context.Context, keyspace, shard string) (*topov1.Tablet, error) {
	rec, err := s.shardRecord(ctx, keyspace, shard)
	if err != nil {
		return nil, err
	}
	if rec.GetPrimary() == "" {
		return nil, errcode.Refused("cannot access the transactions of %s/%s: the shard has no primary",
			keyspace, shard)
	}
	tablet, _, err := s.tablet(ctx, rec.GetPrimary())
	return tablet, err
}
