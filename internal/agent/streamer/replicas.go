package streamer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// replicaSearchTimeout limits the reading of a shard's tablet records and of their status.
	replicaSearchTimeout = 5 * time.Second
	// maxReasonBytes limits what is reported about each replica that is not used.
	maxReasonBytes = 200
)

// configureReplicas lets the copier read from replicas, if the movement asks for that.
func (s *stream) configureReplicas(cfg *copier.Config) {
	if len(move.ReplicaTypes(s.movement)) == 0 {
		s.status.setReadsFrom(s.cfg.Alias, "")
		return
	}
	cfg.Replicas = s.findReplicas
	cfg.OnRead = func(replica string, unusable []error) {
		var reasons []string
		for _, err := range unusable {
			reasons = append(reasons, prose.ClipMiddle(prose.OneLine(err.Error()), maxReasonBytes))
		}
		alias := cmp.Or(replica, s.cfg.Alias)
		why := strings.Join(reasons, "; ")
		if changed := s.status.setReadsFrom(alias, why); changed {
			s.cfg.Log.Info("stream_reads_from", slog.String("workflow", s.movement.GetWorkflow()),
				slog.String("reads_from", alias), slog.String("no_replica_reason", why))
		}
	}
}

// findReplicas implements copier.Config.Replicas.
func (s *stream) findReplicas(ctx context.Context) (replicas []copier.Replica, unusable []error) {
	ctx, cancel := context.WithTimeout(ctx, replicaSearchTimeout)
	defer cancel()
	tablets, err := s.cfg.Topo.Tablets(ctx, s.cfg.Keyspace, s.cfg.Shard)
	if err != nil {
		return nil, []error{fmt.Errorf("list the shard's tablets: %w", err)}
	}
	candidates := rankReplicas(tablets, s.cfg.Alias, move.ReplicaTypes(s.movement))
	if len(candidates) == 0 {
		types := strings.Join(s.movement.GetCopyFrom(), " or ")
		return nil, []error{fmt.Errorf("the shard has no other tablet of type %s", types)}
	}
	// The agents are asked together, so that an unreachable one does not use up the others' time.
	problems := make([]error, len(candidates))
	var wg sync.WaitGroup
	for i, t := range candidates {
		wg.Go(func() {
			status, err := s.statusOf(ctx, t)
			problems[i] = cmp.Or(err, checkFit(status), checkReplicating(status))
		})
	}
	wg.Wait()
	for i, t := range candidates {
		if problems[i] != nil {
			unusable = append(unusable, fmt.Errorf("%s: %w", t.GetAlias(), problems[i]))
			continue
		}
		replicas = append(replicas, s.replica(t))
	}
	return replicas, unusable
}

func (s *stream) replica(t *topov1.Tablet) copier.Replica {
	return copier.Replica{
		Name: t.GetAlias(),
		Dial: func(ctx context.Context) (*client.Conn, error) {
			return client.DialReserved(ctx, client.Config{
				Addr: topo.ServerAddr(t), User: s.cfg.Login.User, Password: s.cfg.Login.Secret(),
				InitSQL: move.SessionSQL(),
			})
		},
		// The flag in the tablet record will not do, because it is set some time after the fact.
		CheckFit: func(ctx context.Context) error {
			status, err := s.statusOf(ctx, t)
			return cmp.Or(err, checkFit(status))
		},
	}
}

func (s *stream) statusOf(ctx context.Context, t *topov1.Tablet) (*tabletv1.FullStatus, error) {
	resp, err := s.cfg.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, fmt.Errorf("its agent does not report: %w", err)
	}
	return resp.Msg.GetStatus(), nil
}

// rankReplicas returns the tablets of the given types other than self, best first. Within a type,
// those in the cell of self come first, because the rows pass through this agent.
func rankReplicas(tablets []*topov1.Tablet, self string, types []topov1.TabletType) []*topov1.Tablet {
	var cell string
	var out []*topov1.Tablet
	for _, t := range tablets {
		if t.GetAlias() == self {
			cell = t.GetCell()
		} else if slices.Contains(types, t.GetType()) {
			out = append(out, t)
		}
	}
	distance := func(t *topov1.Tablet) int {
		if t.GetCell() == cell {
			return 0
		}
		return 1
	}
	slices.SortFunc(out, func(a, b *topov1.Tablet) int {
		return cmp.Or(cmp.Compare(slices.Index(types, a.GetType()), slices.Index(types, b.GetType())),
			cmp.Compare(distance(a), distance(b)), strings.Compare(a.GetAlias(), b.GetAlias()))
	})
	return out
}

// checkFit returns an error unless a status shows a replica or rdonly tablet whose data is not
// known to differ.
func checkFit(s *tabletv1.FullStatus) error {
	fitness := s.GetFitness()
	servesReads := s.GetOwnType() == topov1.TabletType_TABLET_TYPE_REPLICA ||
		s.GetOwnType() == topov1.TabletType_TABLET_TYPE_RDONLY
	switch {
	case !s.GetServer().GetResponding():
		return errors.New("its server does not respond")
	// It may have been promoted, be drained for maintenance, or be receiving a clone.
	case !servesReads:
		return errors.New("it no longer acts as a replica")
	case fitness == nil || fitness.Settings == nil || fitness.Divergence == nil:
		return errors.New("its agent does not report whether it is fit")
	case fitness.GetSettings() != "" || fitness.GetDivergence() != "":
		return fmt.Errorf("it is unfit: %s", cmp.Or(fitness.GetSettings(), fitness.GetDivergence()))
	}
	return nil
}

// checkReplicating returns an error if a status shows a replica that is not worth waiting for. The
// copier does not depend on it, because it waits for the stream's position before each read.
func checkReplicating(s *tabletv1.FullStatus) error {
	r := s.GetReplication()
	switch {
	case r.GetReceiver() != "Yes" || r.GetApplier() != "Yes":
		return errors.New("it is not replicating")
	case r.GetDelay().AsDuration() > 0:
		return errors.New("it is a delayed replica")
	case throttle.ReplicaLag(s) > throttle.MaxReplicaLag:
		return fmt.Errorf("it lags by more than %v", throttle.MaxReplicaLag)
	}
	return nil
}
