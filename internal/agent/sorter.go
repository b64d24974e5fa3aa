package agent

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/sorter"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func (a *Agent) newSorter() *sorter.Sorter {
	return sorter.New(sorter.Config{
		Dial: a.dialUnsigned(a.creds.DBA), HasApplied: a.hasApplied, Admit: a.admitSort, Log: a.log,
		Kill: func(ctx context.Context, connection uint64) error {
			rp, err := a.currentRepl()
			if err != nil {
				return err
			}
			return a.db.Exec(ctx, rp.Flavor().KillQuery(connection))
		},
	})
}

// hasApplied implements sorter.Config.HasApplied.
func (a *Agent) hasApplied(ctx context.Context, position string) (bool, error) {
	rp, err := a.currentRepl()
	if err != nil {
		return false, err
	}
	if reached, _, err := rp.WaitPosition(ctx, position, time.Second); err != nil || reached {
		return reached, err
	}
	status, _ := a.hub.Last()
	r := status.GetReplication()
	if r.GetApplier() != "Yes" || r.GetReceiver() != "Yes" || r.GetDelay().AsDuration() > 0 {
		return false, errors.New("the server lacks rows, and its replication is delayed or not known to run")
	}
	return false, nil
}

// admitSort implements sorter.Config.Admit.
func (a *Agent) admitSort(ctx context.Context) (release func(), _ error) {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	rp, err := a.currentRepl()
	if err != nil {
		return nil, err
	}
	done, err := rp.AdmitUnloggedDDL(ctx)
	if err != nil {
		return nil, err
	}
	return func() {
		done()
		a.triggerReconcile()
	}, nil
}

// SortIndexes starts, polls or stops the build of a table's deferred indexes on this server.
func (s *service) SortIndexes(
	ctx context.Context, req *connect.Request[tabletv1.SortIndexesRequest],
) (*connect.Response[tabletv1.SortIndexesResponse], error) {
	isDone, err := s.agent.sorter.Poll(ctx, req.Msg)
	return reply(&tabletv1.SortIndexesResponse{Done: &isDone}, err)
}
