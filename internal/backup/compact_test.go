package backup

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/storage/storagetest"
)

// crashingStore fails the writes after a number of them.
type crashingStore struct {
	storagetest.Memory
	writesLeft atomic.Int64
}

func (s *crashingStore) Put(ctx context.Context, key string, data []byte, replace bool) error {
	if s.writesLeft.Add(-1) < 0 {
		return errors.New("crashed")
	}
	return s.Memory.Put(ctx, key, data, replace)
}

// testLog is a log in which segment n has the transaction 0-1-(n+2).
type testLog struct {
	Log
	t       *testing.T
	archive Archive
	store   *crashingStore
}

var (
	firstRun  = Run{Term: 1, ID: 10, Chain: 10}
	secondRun = Run{Term: 2, ID: 20, Chain: 10, Parent: 10}
)

func newTestLog(t *testing.T) testLog {
	store := new(crashingStore)
	store.writesLeft.Store(math.MaxInt64)
	repo, err := storage.New(store, storage.Config{})
	must(t, err)
	a := Archive{Repo: repo, Cluster: "c"}
	return testLog{a.Log(RefOf(shardAt("-"))), t, a, store}
}

// add stores segments. With padding, their events are in streams.
func (l testLog) add(refs Chain, padding int) {
	for _, ref := range refs {
		ref.Origin = ref.Seq == 0
		to := fmt.Sprint("0-1-", ref.Seq+2)
		s := &backupv1.Segment{
			Flavor: new("mariadb"), From: new(fmt.Sprint("0-1-", ref.Seq+1)), To: &to,
			Transactions: []*backupv1.Transaction{{Gtid: &to}}, Events: []byte(ref.Name()),
		}
		if padding > 0 {
			w := l.NewEventWriter(l.t.Context(), ref)
			_, err := w.Write(append(s.Events, make([]byte, padding)...))
			must(l.t, err)
			s.Events = nil
			s.Stream, err = w.Close()
			must(l.t, err)
		}
		must(l.t, l.Append(l.t.Context(), ref, s))
	}
}

func (l testLog) chains() []Chain {
	chains, err := l.Chains(l.t.Context())
	must(l.t, err)
	return chains
}

// replay returns the number of segments and a checksum of the events of each chain.
func (l testLog) replay(chains ...Chain) (out string) {
	l.t.Helper()
	log := l.archive.Log(l.Shard) // with an empty cache
	for _, c := range chains {
		sum := crc32.NewIEEE()
		must(l.t, log.Each(l.t.Context(), c.head(), func(ref SegmentRef, s *backupv1.Segment) error {
			return log.CopyEvents(l.t.Context(), sum, ref, s)
		}))
		out += fmt.Sprintln(c.head().Count(), sum.Sum32())
	}
	return out
}

func (l testLog) want(what, want string, chains ...Chain) {
	l.t.Helper()
	if got := l.replay(chains...); got != want {
		l.t.Fatalf("%s: the log replays as %q, want %q", what, got, want)
	}
}

// compact compacts until nothing is left to do.
func (l testLog) compact() error {
	for {
		if packs, err := l.Compact(l.t.Context(), time.Now()); packs == 0 {
			return err
		}
	}
}

func (l testLog) objects(dir string) int {
	names, err := l.repo.List(l.t.Context(), dir, true)
	must(l.t, err)
	return len(names)
}

func TestCompactionSurvivesCrashes(t *testing.T) {
	l := newTestLog(t)
	l.add(run(firstRun, 0, 9), 100)
	l.add(run(firstRun, 10, 300), 0)
	l.add(run(secondRun, 299, 305), 0) // it supersedes two late uploads
	stale := l.chains()
	want := l.replay(stale...)
	for writes := int64(0); ; writes++ {
		l.store.writesLeft.Store(writes)
		err := l.compact()
		l.want(fmt.Sprint("after ", writes, " writes"), want, l.chains()...)
		if err == nil {
			break
		}
	}
	l.want("from an earlier listing", want, stale...)
	if got := l.objects(l.dir); got != 2+7 {
		t.Errorf("the log lists %d objects, want two packs and the segments of the running archiver", got)
	}
	for _, seq := range []uint64{0, 255, 256, 298, 299} {
		position, _ := ParsePosition("mariadb", fmt.Sprint("0-1-", seq+2))
		if f, err := l.Locate(t.Context(), l.chains()[0], position); err != nil || f.Ref.Seq != seq || f.Index != 1 {
			t.Errorf("%s is located at %v: %v", position, f.Location(), err)
		}
	}
}

// writerFunc is an io.Writer.
type writerFunc func([]byte)

func (f writerFunc) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

func TestStreamIsPackedWhileItIsRead(t *testing.T) {
	testenv.Require(t, testenv.Full)
	l := newTestLog(t)
	l.add(run(firstRun, 0, 0), 6*storage.ChunkBytes) // more than a reader fetches ahead
	l.add(run(secondRun, 1, 1), 0)
	first := l.chains()[0][:1]
	want := l.replay(first)
	s, err := l.Read(t.Context(), first[0])
	must(t, err)
	sum := crc32.NewIEEE()
	must(t, l.CopyEvents(t.Context(), writerFunc(func(p []byte) {
		sum.Write(p)
		must(t, l.compact())
	}), first[0], s))
	if got := fmt.Sprintln(1, sum.Sum32()); got != want || l.objects(l.dir) != 2 {
		t.Errorf("read %q, want %q; %d objects are listed", got, want, l.objects(l.dir))
	}
}

func TestForkAndPruneInsideAPack(t *testing.T) {
	packed, plain := newTestLog(t), newTestLog(t)
	for _, l := range []testLog{packed, plain} {
		l.add(slices.Concat(run(firstRun, 0, 300), run(secondRun, 301, 302)), 0)
	}
	must(t, packed.compact())
	for _, l := range []testLog{packed, plain} {
		l.add(run(Run{Term: 3, ID: 30, Chain: 10, Parent: 10, Fork: true}, 280, 282), 0)
	}
	packed.want("after the fork", plain.replay(plain.chains()...), packed.chains()...)

	stored := packed.objects(packed.packsDir)
	for _, before := range []uint64{7, 256, 270} {
		for _, l := range []testLog{packed, plain} {
			must(t, l.archive.Trim(t.Context(), Trim{Shard: l.Shard, Chain: 10, Before: before}))
		}
		packed.want(fmt.Sprint("pruned before ", before), plain.replay(plain.chains()...), packed.chains()...)
		if starts := Starts(packed.Shard, packed.chains(), nil); len(starts) > 0 {
			t.Errorf("pruned before %d, the log still starts on an empty server", before)
		}
	}
	if left := packed.objects(packed.packsDir); left >= stored {
		t.Errorf("%d of %d objects are left", left, stored)
	}
	part, err := packed.Through(t.Context(), packed.chains()[0].From(275), 290)
	must(t, err)
	packed.want("from a base to a cut", plain.replay(plain.chains()[0].From(275)[:16]), part)
}

func TestDamageStaysOutsideThePacks(t *testing.T) {
	l := newTestLog(t)
	l.add(slices.Concat(run(firstRun, 0, 60), run(firstRun, 62, 90), run(secondRun, 91, 91)), 0)
	damaged := l.chains()[0][20]
	must(t, l.store.Put(t.Context(), l.dir+"/"+damaged.Name(), []byte("x"), true))
	if l.compact() == nil {
		t.Error("the damage is not reported")
	}
	c := l.chains()[0]
	if len(c) != 5 || c[1] != damaged || c.head().Count() != 61 {
		t.Errorf("want packs around the damaged and the missing segment, got %v", c)
	}
}

// TestListingOfAYear follows only the names of a busy shard's log, with a failover every 50 days.
func TestListingOfAYear(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const perDay = 43_200
	var entries Chain
	longest := 0
	for day := range uint64(365) {
		id := int64(day/50 + 1)
		entries = append(entries, run(Run{ID: id, Chain: 1, Parent: id - 1}, day*perDay, (day+1)*perDay-1)...)
		for groups := planPacks(entries, math.MaxInt64); len(groups) > 0; groups = planPacks(entries, math.MaxInt64) {
			var next Chain
			for _, g := range groups {
				i, _ := entries.index(g[0].Seq)
				next = append(append(next, entries[:i]...), packOf(g))
				entries = entries[i+len(g):]
			}
			entries = append(next, entries...)
		}
		longest = max(longest, len(entries))
	}
	t.Logf("at most %d entries for %d segments", longest, entries.Count())
	if longest > 400 || entries.head().Count() != 365*perDay {
		t.Fail()
	}
}

func TestOnlyAReportExtendsALog(t *testing.T) {
	a := scenario{}.archive(t)
	idle := &backupv1.IdleShards{Shards: map[string]*backupv1.Idle{}}
	point := func(shard string, behind uint64) int64 {
		log := a.Log(RefOf(shardAt(shard)))
		head, _, err := log.Head(t.Context())
		must(t, err)
		head.Seq -= behind
		idle.Shards["k/"+shard] = log.IdleAfter(head, 500*second)
		must(t, a.PutIdle(t.Context(), idle))
		plan, err := a.Plan(t.Context(), &backupv1.RestoreSpec{})
		must(t, err)
		return plan.GetPoint().GetSeconds()
	}
	// 80- is silent at first, and then has an outdated report.
	got := []int64{point("-80", 0), point("80-", 1), point("80-", 0)}
	if want := []int64{scenarioEnd, scenarioEnd, 500}; !slices.Equal(got, want) {
		t.Errorf("the restore points are %d, want %d", got, want)
	}
}

func TestSummaryFollowsChanges(t *testing.T) {
	a := newTestLog(t).archive
	for n := range 20 {
		must(t, a.Publish(t.Context(), &backupv1.Manifest{Id: new(fmt.Sprint("k.", 10+n)), Keyspace: new("k")}))
	}
	must(t, a.Summarize(t.Context(), "k"))
	must(t, a.DeleteBackup(t.Context(), "k", "k.10"))
	must(t, a.PutVerification(t.Context(), "k", "k.11", &backupv1.Verification{Damaged: new(true)}))
	list, _, err := a.Backups(t.Context(), "k")
	must(t, err)
	if len(list) != 19 || list[0].Usable() || !list[1].Usable() {
		t.Errorf("got %v", list)
	}
}
