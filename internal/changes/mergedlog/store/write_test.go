package store

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

var errInjected = errors.New("injected")

// wantNoGarbage requires that the storage has only the objects of the retained files.
func (fx *fixture) wantNoGarbage(l *Log) {
	fx.t.Helper()
	fx.must(l.Sweep(fx.t.Context()))
	s := l.published.Load()
	want := 1 // the holder
	for n := s.files[0].GetFirstSegment(); n <= s.head; n++ {
		segment, err := l.fetchSegment(fx.t.Context(), n)
		fx.must(err)
		want++
		for _, piece := range segment.GetPieces() {
			if piece.Chunk != nil {
				want++
			}
		}
	}
	if got := fx.objects(""); len(got) != want {
		fx.t.Fatalf("the storage has %d objects, want %d: %q", len(got), want, got)
	}
}

// TestCrashAtEveryStep stops a writer before and after each of its requests, while it creates,
// fills, rotates and deletes files. Its successor must have all that was confirmed, and each
// transaction once.
func TestCrashAtEveryStep(t *testing.T) {
	const transactions = 8
	work := func(ctx context.Context, fx *fixture, l *Log) (confirmed int, err error) {
		err = l.Open(ctx)
		for err == nil && l.Checkpoint().GetStarted() < transactions {
			sizes := []int{10}
			if l.Checkpoint().GetStarted() == 4 {
				sizes = []int{chunkBytes / 2, chunkBytes / 2}
			}
			var n int
			if n, err = fx.commit(ctx, l, "t", sizes...); err == nil {
				confirmed = n
				err = l.Sweep(ctx)
			}
		}
		return confirmed, err
	}
	for step := 0; ; step++ {
		fx := newFixture(t, mysqlVersion)
		fx.change(func(s *Settings) { s.MaxBytes = minFiles * minObjectCost })
		ctx, crash := context.WithCancel(t.Context())
		var requests atomic.Int64
		confirmed, err := work(ctx, fx, fx.newLog(hooked{fx.memory, func(_ string, apply func() error) error {
			n := int(requests.Add(1)) - 1
			if n < step/2 {
				return apply()
			}
			if n == step/2 && step%2 == 1 {
				_ = apply() // the writer never learns the result
			}
			crash()
			return errInjected
		}}))
		crash()
		if err == nil {
			if summary, _ := fx.open().Summary(); summary.Files[0].GetNumber() == 1 {
				t.Fatal("no file has expired")
			}
			t.Logf("crashed at %d points", step)
			return
		}

		l := fx.open()
		if stored := int(l.Checkpoint().GetStarted()); stored < confirmed || stored > confirmed+1 {
			t.Fatalf("step %d: %d transactions were confirmed, and %d are stored", step, confirmed, stored)
		}
		if l.Checkpoint() != nil {
			fx.wantNumbered(l)
			fx.wantNoGarbage(l)
		}
		_, err = work(t.Context(), fx, l)
		fx.must(err)
		fx.wantNumbered(l)
		fx.wantNoGarbage(l)
	}
}

func TestLostResponses(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		fx := newFixture(t, mysqlVersion)
		var seen sync.Map
		l := fx.newLog(hooked{fx.memory, func(key string, apply func() error) error {
			err := apply()
			if _, isRepeated := seen.LoadOrStore(key, true); !isRepeated && !strings.HasSuffix(key, "holder") {
				return errInjected
			}
			return err
		}})
		fx.must(l.Open(t.Context()))
		fx.mustCommit(l, 1)
		fx.mustCommit(l, chunkBytes)
		fx.wantNumbered(l)
	})
}

// TestLateRequest has a request take effect after its writer has given up on it and continued.
func TestLateRequest(t *testing.T) {
	for _, isBeforeOpen := range []bool{true, false} {
		fx := newFixture(t, mysqlVersion)
		ctx, giveUp := context.WithCancel(t.Context())
		var late func() error
		l := fx.newLog(hooked{fx.memory, func(key string, apply func() error) error {
			isSecond := strings.HasSuffix(key, "/002")
			if isSecond && late == nil {
				late = apply
				giveUp()
				return errInjected
			}
			if isSecond && isBeforeOpen { // between the search for the last segment and the next one
				fx.must(late())
			}
			return apply()
		}})
		fx.must(l.Open(ctx))
		fx.mustCommit(l, 1)
		if _, err := fx.commit(ctx, l, "late", chunkBytes); err == nil {
			t.Fatal("the flush has not failed")
		}
		if _, err := fx.commit(t.Context(), l, "t", 1); !errors.Is(err, errNotOpen) {
			t.Fatalf("a write after an error gives %v", err)
		}
		fx.must(l.Open(t.Context()))
		fx.wantNoGarbage(l)
		if err := late(); !errors.Is(err, storage.ErrExists) {
			t.Fatalf("the late request gives %v", err)
		}
		fx.mustCommit(l, 1)
		if got := fx.wantNumbered(l).contents; (got[1] == "late:2") != isBeforeOpen {
			t.Errorf("the log has %q", got)
		}
	}
}

// TestRacingWriters lets writers take the log from each other all the time.
func TestRacingWriters(t *testing.T) {
	const writers, transactions = 3, 150
	fx := newFixture(t, mariaDBVersion)
	fx.mustCommit(fx.open(), 1)
	var confirmed sync.Map // the table by the number of the transaction
	var takeovers atomic.Int64
	var running sync.WaitGroup
	for i := range writers {
		table, rng := fmt.Sprint("writer", i), testenv.Rand(t, i)
		dawdle := func() { _ = retry.Sleep(t.Context(), time.Duration(rng.IntN(200))*time.Microsecond) }
		slow := hooked{fx.memory, func(_ string, apply func() error) error {
			dawdle()
			defer dawdle()
			return apply()
		}}
		running.Go(func() {
			for n := 0; n < transactions; {
				l := fx.newLog(slow)
				err := l.Open(t.Context())
				for err == nil && n < transactions {
					if n, err = fx.commit(t.Context(), l, table, 1); err != nil {
						n = 0
					} else if other, isTaken := confirmed.LoadOrStore(n, table); isTaken {
						t.Errorf("transaction %d was confirmed to %s and %s", n, other, table)
					}
				}
				if err != nil && !errors.Is(err, ErrSuperseded) && !errors.Is(err, errTaken) {
					t.Error(err)
					return
				}
				takeovers.Add(1)
				_ = retry.Sleep(t.Context(), time.Duration(rng.IntN(20))*time.Millisecond)
			}
		})
	}
	running.Wait()
	contents := fx.wantNumbered(fx.open()).contents
	for n, table := range confirmed.Range {
		if got := contents[n.(int)-1]; got != fmt.Sprint(table, ":", n) {
			t.Errorf("%s was told that it has stored transaction %d, which is %s", table, n, got)
		}
	}
	t.Logf("%d takeovers", takeovers.Load())
}

// TestPausedWriter resumes a writer whose next segment has been stored by another, and deleted.
func TestPausedWriter(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	fx.change(func(s *Settings) { s.MaxBytes = minFiles * minObjectCost })
	paused := fx.open()
	fx.mustCommit(paused, 1)
	before, _ := paused.Summary()
	l := fx.open()
	for range 20 {
		fx.mustCommit(l, 1)
	}
	fx.wantNoGarbage(l)
	if _, err := l.fetchSegment(t.Context(), paused.w.head+1); !errors.Is(err, storage.ErrNotFound) {
		t.Fatalf("the next segment of the paused writer gives %v", err)
	}

	if _, err := fx.commit(t.Context(), paused, "stale", 1); !errors.Is(err, ErrSuperseded) {
		t.Errorf("its flush gives %v", err)
	}
	if now, _ := paused.Summary(); now.End != before.End {
		t.Errorf("it has published up to %v", now.End)
	}
	if _, err := read(t.Context(), paused, after(10)); !errors.Is(err, ErrSuperseded) {
		t.Errorf("a position of its successor gives %v", err)
	}
	if err := paused.Open(t.Context()); !errors.Is(err, ErrSuperseded) {
		t.Errorf("opening it again gives %v", err)
	}
	fx.mustCommit(l, 1)
	l = fx.open()
	fx.wantNumbered(l)
	fx.wantNoGarbage(l)
}

func TestRetention(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		fx := newFixture(t, mysqlVersion)
		fx.change(func(s *Settings) { s.Retention = 100 * time.Second })
		l := fx.open()
		pass := func(seconds int) {
			for range seconds {
				fx.must(retry.Sleep(t.Context(), time.Second))
				fx.must(l.Maintain(t.Context()))
			}
		}
		fx.mustCommit(l, chunkBytes)
		fx.mustCommit(l, 1)
		resume, ended := make(chan struct{}), make(chan error)
		go func() {
			ended <- l.Read(t.Context(), after(0), func(*binlogv1.ReadResponse) error {
				<-resume
				return nil
			}, func(Progress) {})
		}()
		synctest.Wait()

		pass(100)
		fx.wantNoGarbage(l)
		if got := fx.wantNumbered(l).contents; len(got) != 2 {
			t.Errorf("within the retention, the log has %q", got)
		}
		pass(12)
		fx.wantNoGarbage(l)
		close(resume)
		if err := <-ended; !errors.Is(err, ErrPosition) {
			t.Errorf("a stalled reader ends with %v", err)
		}
		// Expired files stay so, for this writer and the next.
		fx.change(func(s *Settings) { s.Retention = time.Hour })
		pass(10_000)
		l = fx.open()
		for _, req := range []*binlogv1.ReadRequest{after(0), after(1), at(1, firstOffset)} {
			if _, err := read(t.Context(), l, req); !errors.Is(err, ErrPosition) {
				t.Errorf("%v gives %v", req, err)
			}
		}
		if r, err := read(t.Context(), l, after(2)); err != nil || r.start.file != 2 || len(fx.objects("")) > 4 {
			t.Errorf("an idle log ends at %v, %v, and has the objects %q", r.start, err, fx.objects(""))
		}
	})
}

func TestSizeLimit(t *testing.T) {
	const limit = 1 << 20
	fx := newFixture(t, mariaDBVersion)
	fx.change(func(s *Settings) { s.MaxBytes = limit })
	l := fx.open()
	for range groupSegments + 400 {
		fx.mustCommit(l, 1)
	}
	fx.wantNoGarbage(l)
	if size := len(fx.objects("/segments")) * minObjectCost; size > limit*11/10 || size < limit*8/10 {
		t.Errorf("tiny segments take %d bytes", size)
	}

	// A consumer that keeps up must get even a transaction that exceeds the limit.
	fx.mustCommit(l, 2*limit)
	fx.must(l.Maintain(t.Context()))
	if got := fx.wantNumbered(l).contents; len(got) == 0 {
		t.Error("a large transaction has expired at once")
	}
	for range 30 {
		fx.mustCommit(l, 1)
	}
	if summary, _ := l.Summary(); summary.Bytes > limit {
		t.Errorf("the log still has %d bytes", summary.Bytes)
	}
}

func TestDelete(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	l := fx.open()
	fx.mustCommit(l, chunkBytes)
	fx.must(Delete(t.Context(), l.cfg.Repo, testUUID))
	if left := fx.objects(""); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
	if _, err := fx.commit(t.Context(), l, "t", 1); !errors.Is(err, ErrSuperseded) {
		t.Errorf("the writer goes on with %v", err)
	}
	if err := fx.newLog(fx.memory).Open(t.Context()); !errcode.Has(err, errcode.RefusedByState) {
		t.Errorf("another writer starts with %v", err)
	}
}

// overwriting is a store without conditional writes.
type overwriting struct{ storage.Store }

func (o overwriting) Put(ctx context.Context, key string, data []byte, _ bool) error {
	return o.Store.Put(ctx, key, data, true)
}

func TestSharedDirectory(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	directory, err := storage.OpenStore("file://" + t.TempDir() + "/new")
	fx.must(err)
	if err := Probe(t.Context(), fx.repo(overwriting{directory})); !errcode.Has(err, errcode.RefusedByState) {
		t.Errorf("a storage that overwrites gives %v", err)
	}
	repo := fx.repo(directory)
	fx.must(Probe(t.Context(), repo))
	fx.must(Create(t.Context(), repo, testUUID))
	l := fx.newLog(directory)
	fx.must(l.Open(t.Context()))
	fx.mustCommit(l, chunkBytes)
	fx.must(l.Open(t.Context()))
	fx.wantNumbered(l)
	if clusters, err := backup.Clusters(t.Context(), repo); len(clusters) > 0 || err != nil {
		t.Errorf("backups see the clusters %v, %v", clusters, err)
	}
	fx.must(Delete(t.Context(), repo, testUUID))
	if left, err := repo.List(t.Context(), "", true); len(left) != 1 || err != nil {
		t.Errorf("%q are left: %v", left, err)
	}
}
