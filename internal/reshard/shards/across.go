package shards

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"golang.org/x/sync/errgroup"
)

// A transaction across shards that is being committed has a record on each of its servers but one, until it is committed there. A server that is closed before that keeps the record, which
// then says what is still to be written there, and nobody would write it where the rows are by now. So no commit across shards begins shortly before the servers are closed.

const (
	// settleTime is how long those get that are under way when nothing is held up: one whose gateway has died is finished by the agents within seconds.
	settleTime = 5 * time.Second
	// pauseTime is the same while others are kept from beginning, and gateTime for how long they are at most: more than it takes to close the servers.
	pauseTime, gateTime = time.Second, 4 * time.Second
	// asked is how many shards are asked at the same time.
	asked = 16
	// lockTime is how long whoever commits may keep a gate from being shut: it keeps all others waiting.
	lockTime = time.Second
)

// pause keeps transactions across shards from beginning to commit, and waits for those that have begun.
func (j *job) pause(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	// One by one: transactions on several of these servers would wait here for one gate and keep another from being shut.
	for i := range m.GetSources() {
		if err := j.Each(ctx, w, m.GetSources()[i:i+1], "begins no commit across shards", j.shut); err != nil {
			return err
		}
	}
	return j.decided(ctx, w, m, pauseTime)
}

// shut keeps new records from a server. One that is closed already gets none.
func (j *job) shut(ctx context.Context, _ int, p *servers.Primary, conn *client.Conn) error {
	_, st, err := servers.State(ctx, conn)
	if err != nil || st.ReadOnly != nil && *st.ReadOnly {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, fmt.Sprintf("SELECT UTC_TIMESTAMP() + INTERVAL %d SECOND", int((gateTime+time.Duration(len(j.Locks()))*moves.ShardTime).Seconds())))
	if err != nil {
		return err
	}
	return j.administer(ctx, p, gate.ResumeInserts(flavor.Sidecar, redo.Table), gate.PauseInserts(flavor.Sidecar, redo.Table, rows[0][0].String()))
}

// administer runs statements that the account for streams may not.
func (j *job) administer(ctx context.Context, p *servers.Primary, statements ...string) error {
	ctx, cancel := context.WithTimeout(ctx, lockTime)
	defer cancel()
	for _, sql := range statements {
		if _, err := j.AskAdministrator(ctx, p, sql); err != nil {
			return err
		}
	}
	return nil
}

// admit undoes pause on one side.
func (j *job) admit(ctx context.Context, w *run.Work, side []*reshardv1.MovementEnd) error {
	return j.Each(ctx, w, side, "commits across shards", func(ctx context.Context, _ int, p *servers.Primary, _ *client.Conn) error {
		return j.administer(ctx, p, gate.ResumeInserts(flavor.Sidecar, redo.Table))
	})
}

// decided waits until no source has a record of a commit that has begun by now. 0 is no time at all.
func (j *job) decided(ctx context.Context, w *run.Work, m *reshardv1.Movement, limit time.Duration) error {
	return j.Each(ctx, w, m.GetSources(), "has no commit across shards under way", func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return moves.Decided(ctx, conn, limit)
	})
}

// lookElsewhere fails while a shard that serves has the record of a transaction whose decision is on one of those that are to be removed.
func (j *job) lookElsewhere(ctx context.Context, w *run.Work) error {
	if force, err := j.Force(w); force || err != nil || w.Dry() {
		return err
	}
	removed := make([]string, 0, len(j.spec.GetSourceShards()))
	for _, s := range j.spec.GetSourceShards() {
		removed = append(removed, j.spec.GetKeyspace()+"/"+s)
	}
	keyspaces, err := j.Topo.Keyspaces(ctx)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(asked)
	for _, k := range keyspaces {
		list, err := j.Topo.Shards(ctx, k)
		if err != nil {
			return errors.Join(err, g.Wait())
		}
		for _, s := range list {
			path := k + "/" + s.GetName()
			if slices.Contains(removed, path) || !s.GetServing() {
				continue
			}
			g.Go(func() error {
				p, err := servers.Find(ctx, j.Topo, k, s.GetName())
				if err != nil {
					return err
				}
				conn, err := servers.Dial(ctx, p.Tablet, j.Login)
				if err != nil {
					return fmt.Errorf("ask %s whether a transaction across shards waits for a decision there: %w", path, err)
				}
				defer conn.Close()
				_, rows, err := conn.QueryAll(ctx, redo.CountOf(removed))
				if err == nil && rows[0][0].String() != "0" {
					err = fmt.Errorf("%s transactions across shards on %s wait for a decision that is there: `pelorus transaction list %s`", rows[0][0], path, path)
				}
				return err
			})
		}
	}
	return g.Wait()
}
