package backup

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/storage/storagetest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

// generatedStep is the time between generated segments. A busy shard writes 60 times as many, which
// adds one level of packs; see backup.TestListingOfAYear.
const generatedStep = 2 * time.Minute

var generatedStart = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// generator writes the archive of one shard to memory, through the code of agents and control
// nodes. Each day has a backup and a new layout, and each month a failover and a DDL statement.
type generator struct {
	backup.Archive
	t     *testing.T
	store *storagetest.Memory
	shard *topov1.Shard
	next  backup.SegmentRef
}

func (g *generator) addDay(day int) {
	t, ctx := g.t, g.t.Context()
	log := g.Log(backup.RefOf(g.shard))
	began := generatedStart.AddDate(0, 0, day)
	if day%30 == 0 {
		r := g.next.Run
		g.next.Run = backup.Run{Term: r.Term + 1, ID: r.ID + 1, Chain: 1, Parent: r.ID}
	}
	base := &backupv1.Base{
		Shard: log.Shard, FirstSeq: new(g.next.Seq), End: backup.Found{Ref: g.next}.Location(),
		ReadyAt: timestamppb.New(began),
	}
	for at := began; at.Sub(began) < 24*time.Hour; at = at.Add(generatedStep) {
		g.next.Time = at.UnixMicro()
		g.next.Notable = day%30 == 3 && at.Equal(began.Add(time.Hour))
		to := fmt.Sprint("0-1-", g.next.Seq+2)
		s := &backupv1.Segment{
			Flavor: new("mariadb"), From: new(fmt.Sprint("0-1-", g.next.Seq+1)), To: &to,
			Transactions: []*backupv1.Transaction{{Gtid: &to, Time: &g.next.Time, NotBefore: &g.next.Time}},
		}
		if g.next.Notable {
			s.Marks = []*backupv1.Mark{{Kind: backupv1.MarkKind_MARK_KIND_DDL.Enum(), Text: new("DROP TABLE t")}}
		}
		must(t, log.Append(ctx, g.next, s))
		g.next.Seq++
	}
	for packs := 1; packs > 0; {
		var err error
		packs, err = log.Compact(ctx, time.Now())
		must(t, err)
	}

	record := func(key string, m proto.Message) archive.Record {
		data, err := proto.Marshal(m)
		must(t, err)
		return archive.Record{Key: key, Value: data, Revision: 1}
	}
	records := []archive.Record{
		record(topo.DatabaseKey("k", "k"), &topov1.Database{Name: new("k"), Keyspace: new("k"), Home: []byte{0}}),
		record(topo.KeyspaceKey("k"), &topov1.Keyspace{Name: new("k")}), record(topo.ShardKey("k", "-"), g.shard),
	}
	ref, snapshot, err := backup.NewSnapshot(&archive.Archive{Cluster: g.Cluster, TakenAt: began, Records: records})
	must(t, err)
	ref.Layout = fmt.Sprint(day)
	must(t, g.PutSnapshot(ctx, ref, snapshot))
	must(t, g.Publish(ctx, &backupv1.Manifest{
		Id: new(fmt.Sprintf("k.backup-%03d", day)), Keyspace: new("k"), StartedAt: base.ReadyAt,
		FinishedAt: base.ReadyAt, Bases: []*backupv1.Base{base},
	}))
}

// upload copies the archive to a store, and returns it there.
func (g *generator) upload(to storage.Store) backup.Archive {
	t, ctx := g.t, g.t.Context()
	must(t, g.Summarize(ctx, "k"))
	keys, err := g.store.List(ctx, "", true)
	must(t, err)
	t.Logf("%d segments are stored in %d objects", g.next.Seq, len(keys))
	var uploads errgroup.Group
	uploads.SetLimit(storage.Parallelism)
	for _, key := range keys {
		data, err := g.store.Get(ctx, key)
		must(t, err)
		uploads.Go(func() error { return to.Put(ctx, key, data, true) })
	}
	must(t, uploads.Wait())
	repo, err := storage.New(to, storage.Config{})
	must(t, err)
	return backup.Archive{Repo: repo, Cluster: g.Cluster}
}

// TestArchiveOfAYear counts the requests to a real S3 server after two weeks and after a year.
func TestArchiveOfAYear(t *testing.T) {
	testenv.Require(t, testenv.Full)
	url, ctx := startS3(t), t.Context()
	g := &generator{t: t, store: new(storagetest.Memory), shard: &topov1.Shard{
		Keyspace: new("k"), Name: new("-"), Term: new(uint64(1)), CreatedAt: timestamppb.New(generatedStart),
	}}
	repo, err := storage.New(g.store, storage.Config{})
	must(t, err)
	must(t, repo.Init(ctx))
	g.Archive = backup.Archive{Repo: repo, Cluster: "c"}

	// wantPlan checks that a restore starts from that day's backup, and ends with the right commit.
	wantPlan := func(a backup.Archive, spec *backupv1.RestoreSpec, age time.Duration) {
		plan, err := a.Plan(ctx, spec)
		must(t, err)
		got := plan.GetCuts()[0].GetBackup() + " " + plan.GetCuts()[0].GetPosition()
		if want := fmt.Sprintf("k.backup-%03d 0-1-%d", age/(24*time.Hour), age/generatedStep+2); got != want {
			t.Errorf("the plan for %v has %s, want %s", spec, got, want)
		}
	}
	after := func(age time.Duration) *backupv1.RestoreSpec {
		return &backupv1.RestoreSpec{ToTime: timestamppb.New(generatedStart.Add(age))}
	}
	var a backup.Archive
	young := map[string]int64{}
	for day := range 365 {
		g.addDay(day)
		if day != 13 && day != 364 {
			continue
		}
		bucket, err := storage.OpenStore(strings.Replace(url, "/prod", fmt.Sprint("/day", day), 1))
		must(t, err)
		counted := &storagetest.Counted{Store: bucket}
		a = g.upload(counted)
		for name, operation := range map[string]func(){
			"list": func() {
				res, err := backups.List(ctx, a, "k")
				must(t, err)
				if k := res.GetKeyspaces()[0]; len(k.GetBackups()) != day+1 || len(k.GetRestorable()) != 1 {
					t.Errorf("%d backups, restorable %v", len(k.GetBackups()), k.GetRestorable())
				}
			},
			"doctor's inventory": func() {
				inv, err := a.LogCatalog().Inventory(ctx, "k")
				if err != nil || inv.Current(backup.RefOf(g.shard)) == nil {
					t.Errorf("the shard is not restorable: %v", err)
				}
			},
			"plan the latest": func() { wantPlan(a, nil, time.Duration(g.next.Seq-1)*generatedStep) },
			"plan day 5":      func() { wantPlan(a, after(130*time.Hour), 130*time.Hour) },
		} {
			began := time.Now()
			operation()
			requests := counted.Requests.Swap(0)
			t.Logf("day %d, %s: %d requests in %v", day+1, name, requests, time.Since(began))
			young[name] = cmp.Or(young[name], requests)
			// An old time lies deeper in the packs, by one request for each level.
			if requests > young[name]+4 {
				t.Errorf("%s takes %d requests after a year, and %d after two weeks", name, requests, young[name])
			}
		}
	}

	found, err := backups.Find(ctx, a, &controlv1.FindTransactionsRequest{Keyspace: new("k")})
	if err != nil || len(found.GetTransactions()) != 13 {
		t.Fatalf("found %v, want a statement in each month: %v", found, err)
	}
	wantPlan(a, &backupv1.RestoreSpec{Before: found.GetTransactions()[0].Gtid}, 73*time.Hour-generatedStep)

	inv, err := a.LogCatalog().Inventory(ctx, "k")
	must(t, err)
	trims, err := a.Trims(ctx, inv, inv.Backups[45:], func(*backupv1.ShardRef) bool { return true })
	must(t, err)
	must(t, a.Trim(ctx, trims[0]))
	const kept = 45*24*time.Hour + time.Minute
	wantPlan(a, after(kept), kept)
	if _, err := a.Plan(ctx, after(kept-time.Hour)); err == nil {
		t.Error("a pruned time is restorable")
	}
}
