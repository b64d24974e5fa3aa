package agent

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// newResolver creates the resolver that completes cross-shard transactions on this server.
func (a *Agent) newResolver() *txresolver.Resolver {
	local := a.db.As(a.creds.App.User, a.creds.App.Secret())
	return txresolver.New(txresolver.Config{
		Network: local.Network, Addr: local.Addr, App: a.creds.App, Admin: a.creds.DBA, Peer: a.creds.ClusterPeer,
		Sealer: a.creds.Sealer(),
		Shards: txresolver.Primaries{Topo: a.topo}, Dir: a.cfg.Dir, ClockSteps: a.hostMonitor.ClockSteps(),
		Log: a.log, Timings: txresolver.DefaultTimings(), Registerer: a.registry, TLS: a.node.ServerPolicy,
	})
}

// ListTransactions lists the unresolved cross-shard transactions on this server.
func (s *service) ListTransactions(
	ctx context.Context, req *connect.Request[tabletv1.ListTransactionsRequest],
) (*connect.Response[tabletv1.ListTransactionsResponse], error) {
	list, err := s.agent.redo.ListProto(ctx, req.Msg.GetTxnId())
	if err != nil {
		return nil, transactionError(err)
	}
	return connect.NewResponse(&tabletv1.ListTransactionsResponse{Transactions: list}), nil
}

// RetryTransaction retries the recovery of a transaction immediately.
func (s *service) RetryTransaction(
	ctx context.Context, req *connect.Request[tabletv1.RetryTransactionRequest],
) (*connect.Response[tabletv1.RetryTransactionResponse], error) {
	if err := s.agent.redo.Retry(ctx, req.Msg.GetTxnId(), req.Msg.GetAcceptDifference()); err != nil {
		return nil, transactionError(err)
	}
	return connect.NewResponse(&tabletv1.RetryTransactionResponse{}), nil
}

// DiscardTransaction discards this server's part of a cross-shard transaction.
func (s *service) DiscardTransaction(
	ctx context.Context, req *connect.Request[tabletv1.DiscardTransactionRequest],
) (*connect.Response[tabletv1.DiscardTransactionResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	if err := s.agent.redo.Discard(ctx, req.Msg.GetTxnId()); err != nil {
		return nil, transactionError(fmt.Errorf("discard the transaction: %w", err))
	}
	return connect.NewResponse(&tabletv1.DiscardTransactionResponse{}), nil
}

func transactionError(err error) error {
	switch {
	case errors.Is(err, txresolver.ErrNotPrimary), errors.Is(err, txresolver.ErrInUse):
		return connect.NewError(connect.CodeFailedPrecondition, err)
	case errors.Is(err, txresolver.ErrNoTransaction):
		return connect.NewError(connect.CodeNotFound, err)
	}
	return toRPCError(err)
}
