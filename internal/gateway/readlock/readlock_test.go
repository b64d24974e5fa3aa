package readlock

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fakeCluster is a Session whose log grows as a test says.
type fakeCluster struct {
	Registry
	// committed is the number of transactions, and snapshot the number that the snapshot has.
	committed, snapshot uint64
	// stragglers is the number of paused snapshots that a commit still precedes or follows.
	stragglers   int
	lag          time.Duration
	snapshotTerm uint64
	pending      bool
	silent       bool
	pauses       int
}

func (c *fakeCluster) Announce(ctx context.Context, m *busv1.ReadLock) error {
	if m.GetPause().AsDuration() > 0 && m.Transactions == nil {
		c.pauses++
	}
	if _, err := c.Apply(ctx, m); err != nil || !c.silent {
		return err
	}
	return errors.New("a gateway is silent")
}

func (c *fakeCluster) Locate(ctx context.Context, _ bool) (*binlogv1.LocateResponse, error) {
	if err := retry.Sleep(ctx, c.lag+10*time.Millisecond); err != nil {
		return nil, err
	}
	return &binlogv1.LocateResponse{
		Position: &binlogv1.Position{Transactions: new(c.committed)}, Terms: map[string]uint64{"-": 0},
		HasPendingStatement: &c.pending,
	}, nil
}

func (c *fakeCluster) Snapshot() (map[string]uint64, error) {
	c.snapshot = c.committed
	if c.pauses > 0 && c.stragglers > 0 {
		c.stragglers--
		c.committed++
		c.snapshot += uint64(c.stragglers % 2)
	}
	return map[string]uint64{"-": c.snapshotTerm}, nil
}

func (c *fakeCluster) Rollback() {}

func TestAcquire(t *testing.T) {
	for name, tc := range map[string]struct {
		cluster *fakeCluster
		refusal string
		// maxPauses is zero if writes must never wait.
		maxPauses int
	}{
		"quiet":                    {cluster: &fakeCluster{}, maxPauses: 1},
		"commits in the pause":     {cluster: &fakeCluster{stragglers: 5}, maxPauses: 1},
		"commits in a first pause": {cluster: &fakeCluster{stragglers: 250}, maxPauses: 2},
		"endless commits":          {cluster: &fakeCluster{stragglers: 1e6}, refusal: "kept committing", maxPauses: 3},
		"lag":                      {cluster: &fakeCluster{lag: 2 * maxLag}, refusal: "not caught up"},
		"former primary":           {cluster: &fakeCluster{snapshotTerm: 1}, refusal: "primaries have", maxPauses: 100},
		"DDL on some shards":       {cluster: &fakeCluster{pending: true}, refusal: "DDL"},
		"silent gateway":           {cluster: &fakeCluster{silent: true}, refusal: "silent"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c := tc.cluster
				ctx, cancel := context.WithTimeout(t.Context(), MaxAcquireTime)
				defer cancel()
				lock, err := Acquire(ctx, c, "shop", "ann")
				if c.pauses > tc.maxPauses {
					t.Errorf("writes were paused %d times, want at most %d", c.pauses, tc.maxPauses)
				}
				switch {
				case err == nil && tc.refusal == "":
					if got := lock.Position.GetTransactions(); got != c.snapshot {
						t.Errorf("the position is %d, but the snapshot has %d transactions", got, c.snapshot)
					}
					lock.Release(ctx)
				case err == nil || tc.refusal == "" || !strings.Contains(err.Error(), tc.refusal):
					t.Fatalf("got the error %v, want %q", err, tc.refusal)
				}
				if c.MayHaveLocks() {
					t.Error("the lock remains")
				}
			})
		})
	}
}

// TestWaits runs on the bubble's clock, so the durations are exact.
func TestWaits(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		c := &fakeCluster{}
		wantWait := func(keyspace string, want time.Duration) {
			t.Helper()
			began := time.Now()
			waited, err := c.AwaitWrites(ctx, func(name string) bool { return name == keyspace })
			if got := time.Since(began); err != nil || got != want || waited != (want > 0) {
				t.Errorf("a write to %s has waited for %v, want %v: %v", keyspace, got, want, err)
			}
		}
		lock, err := Acquire(ctx, c, "shop", "ann")
		if err != nil {
			t.Fatal(err)
		}
		wantWait("billing", 0)
		wantWait("shop", MaxPause)

		// Renewals keep the lock, but not the pause.
		_ = retry.Sleep(ctx, 3*lockTTL) // ctx does not end
		wantWait("shop", 0)
		if len(c.GrantedTo("ann")) != 1 || len(c.GrantedTo("bob")) != 0 {
			t.Errorf("ann has the locks %v, and bob %v", c.GrantedTo("ann"), c.GrantedTo("bob"))
		}
		if _, hadResumed := lock.Release(ctx); !hadResumed {
			t.Error("Release does not report that writes had resumed")
		}

		// A holder that repeats its pause and then dies stops neither writes nor DDL for long.
		hour := durationpb.New(time.Hour)
		pause := func() { _, _ = c.Apply(ctx, &busv1.ReadLock{Keyspace: new("shop"), Ttl: hour, Pause: hour}) }
		pause()
		const repeats = 5
		for i := range repeats {
			time.AfterFunc(time.Duration(i+1)*time.Second, pause)
		}
		began := time.Now()
		wantWait("shop", maxWriteWait)
		if _, err := c.AwaitUnlocked(ctx, func(Announced) bool { return true }); err != nil {
			t.Fatal(err)
		}
		if got, want := time.Since(began), repeats*time.Second+lockTTL; got != want || c.MayHaveLocks() {
			t.Errorf("the lock has lasted for %v, want %v", got, want)
		}
	})
}
