package clusterversion

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

var (
	older   = upgrade.Version{Major: 2, Minor: 3}
	newer   = upgrade.Version{Major: 2, Minor: 4}
	feature = upgrade.Feature{Name: "flying", Since: newer}
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func oldCluster(t *testing.T) *topo.Topo {
	top := topo.New(mem.New())
	must(t, Create(t.Context(), top, older))
	return top
}

func stored(t *testing.T, top *topo.Topo) string {
	v, err := Read(t.Context(), top)
	must(t, err)
	return upgrade.Describe(v)
}

func newTracker(store topo.Store, binary upgrade.Version, saved string) *Tracker {
	return NewTracker(topo.New(store), binary, []byte(saved), slog.New(slog.DiscardHandler))
}

func registered() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

func allNew(context.Context) ([]upgrade.Process, error) {
	return []upgrade.Process{{Kind: upgrade.Control, Release: "2.4.0"}}, nil
}

// hookedStore calls before ahead of each read and write, and fails the request if it does.
type hookedStore struct {
	topo.Store
	before func(context.Context) error
}

func (s hookedStore) Get(ctx context.Context, key string) (topo.KV, error) {
	if err := s.before(ctx); err != nil {
		return topo.KV{}, err
	}
	return s.Store.Get(ctx, key)
}

func (s hookedStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if err := s.before(ctx); err != nil {
		return 0, err
	}
	return s.Store.Txn(ctx, cmps, ops)
}

func TestCreate(t *testing.T) {
	top := oldCluster(t)
	must(t, Create(t.Context(), top, newer))
	if got := stored(t, top); got != "2.3" {
		t.Errorf("a new control node changed the version to %s", got)
	}
	top = topo.New(mem.New())
	must(t, top.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("k")}))
	must(t, Create(t.Context(), top, newer))
	if got := stored(t, top); got != "unknown" {
		t.Errorf("a cluster that lost its record got version %s", got)
	}
}

func TestFinalize(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		top := oldCluster(t)
		current := newTracker(top, newer, "")
		must(t, current.Join(ctx, registered))
		go func() { _ = current.Run(ctx) }()
		unregistered := make(chan error, 1)
		go func() { unregistered <- newTracker(top, older, "").Run(ctx) }()

		_, err := Finalize(ctx, top, allNew, true)
		must(t, err)
		synctest.Wait()
		if current.Active(feature) || len(unregistered) > 0 {
			t.Fatal("a dry run changed the version")
		}
		for range 2 {
			_, err = Finalize(ctx, top, allNew, false)
			must(t, err)
		}
		synctest.Wait()
		must(t, current.Require(feature))
		if err := <-unregistered; !errcode.Has(err, errcode.BinaryTooOld) {
			t.Errorf("an old process that the survey missed: %v", err)
		}
		err = newTracker(top, older, "").Join(ctx, func() <-chan struct{} {
			t.Error("an old binary registered")
			return registered()
		})
		if !errcode.Has(err, errcode.BinaryTooOld) {
			t.Errorf("an old binary that starts: %v", err)
		}
		unreadable := errors.New("unknown field")
		if err := newTracker(top, older, "").Explain(ctx, unreadable); !errcode.Has(err, errcode.BinaryTooOld) {
			t.Errorf("an old binary with a new file: %v", err)
		}
		if err := newTracker(top, newer, "").Explain(ctx, unreadable); !errors.Is(err, unreadable) {
			t.Errorf("a new binary with a bad file: %v", err)
		}

		_, err = top.Txn(ctx, nil, []topo.Op{{Key: topo.ClusterVersionKey, Value: []byte("damaged")}})
		must(t, err)
		synctest.Wait()
		must(t, current.Require(feature))
		restarted := newTracker(top, newer, "")
		must(t, restarted.Join(ctx, registered))
		if restarted.Active(feature) {
			t.Error("an unreadable record activates a feature")
		}
	})
}

// TestJoinRacesWithFinalize runs every interleaving of the requests of Join and Finalize.
func TestJoinRacesWithFinalize(t *testing.T) {
	const steps = 10 // five of each side
	outcomes := map[[2]bool]bool{}
	for schedule := range 1 << steps {
		testenv.Bubble(t, func(t *testing.T) {
			top := oldCluster(t)
			turns := [2]chan struct{}{make(chan struct{}), make(chan struct{})}
			side := func(i int) hookedStore {
				return hookedStore{top, func(context.Context) error {
					<-turns[i]
					return nil
				}}
			}
			processes, _ := allNew(t.Context())
			joined := make(chan error, 1)
			finalized := make(chan error, 1)
			go func() {
				joined <- newTracker(side(0), older, "").Join(t.Context(), func() <-chan struct{} {
					<-turns[0]
					processes = append(processes, upgrade.Process{Kind: upgrade.Gateway, Release: "2.3.0"})
					return registered()
				})
			}()
			go func() {
				_, err := Finalize(t.Context(), topo.New(side(1)), func(context.Context) ([]upgrade.Process, error) {
					<-turns[1]
					return slices.Clone(processes), nil
				}, false)
				finalized <- err
			}()
			for step := 0; len(joined)+len(finalized) < 2; step++ {
				synctest.Wait()
				next := schedule >> step & 1
				if step >= steps {
					next = step & 1
				}
				select {
				case turns[next] <- struct{}{}:
				default: // that side has finished
				}
			}
			outcome := [2]bool{<-joined == nil, <-finalized == nil}
			outcomes[outcome] = true
			if outcome[0] && stored(t, top) != "2.3" {
				t.Errorf("schedule %b: an old process has joined a finalized cluster", schedule)
			}
		})
	}
	if !outcomes[[2]bool{true, false}] || !outcomes[[2]bool{false, true}] {
		t.Errorf("each side must win sometimes, but the outcomes are %v", outcomes)
	}
}

func TestFinalizeWithExpiredIntent(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		top := oldCluster(t)
		_, err := Finalize(t.Context(), top, func(ctx context.Context) ([]upgrade.Process, error) {
			_ = retry.Sleep(ctx, 2*finalizingTTL)
			return allNew(ctx)
		}, false)
		if !errors.Is(err, topo.ErrConflict) || stored(t, top) != "2.3" {
			t.Errorf("got %v and version %s", err, stored(t, top))
		}
	})
}

func TestJoinWithoutEtcd(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		down := hookedStore{mem.New(), func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		never := func() <-chan struct{} { return nil }
		refusal := newTracker(down, older, newer.Record()).Join(t.Context(), never)
		if !errcode.Has(refusal, errcode.BinaryTooOld) {
			t.Errorf("an old binary with a saved version: %v", refusal)
		}
		for saved, active := range map[string]bool{newer.Record(): true, older.Record(): false, "": false} {
			tracker := newTracker(down, newer, saved)
			if err := tracker.Join(t.Context(), never); err != nil || tracker.Active(feature) != active {
				t.Errorf("a new binary with saved version %q: %v, %v", saved, err, tracker.Active(feature))
			}
		}
		// etcd overrules the saved version, which may be that of another cluster.
		must(t, newTracker(oldCluster(t), older, newer.Record()).Join(t.Context(), registered))
	})
}

// The version is the binary's own in each case, so only the format tells the builds apart.
func TestOtherFormatIsRefused(t *testing.T) {
	for _, record := range []string{
		"2.4", fmt.Sprint("2.4 format ", upgrade.Format-1), fmt.Sprint("2.4 format ", upgrade.Format+1),
	} {
		testenv.Bubble(t, func(t *testing.T) {
			ctx, top := t.Context(), topo.New(mem.New())
			_, err := top.Txn(ctx, nil, []topo.Op{{Key: topo.ClusterVersionKey, Value: []byte(record)}})
			must(t, err)
			must(t, Create(ctx, top, newer))
			down := hookedStore{top, func(context.Context) error { return errors.New("unreachable") }}
			register := func() <-chan struct{} {
				t.Errorf("%q: the process has registered", record)
				return registered()
			}
			for when, err := range map[string]error{
				"at the start":     newTracker(top, newer, "").Join(ctx, register),
				"during an outage": newTracker(down, newer, record).Join(ctx, register),
				"after an outage":  newTracker(top, newer, newer.Record()).Run(ctx),
			} {
				if !errcode.Has(err, errcode.OtherFormat) {
					t.Errorf("%q %s: %v", record, when, err)
				}
			}
		})
	}
}
