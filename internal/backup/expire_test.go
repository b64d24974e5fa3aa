package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

func day(n int) time.Time { return time.Unix(0, 0).AddDate(0, 0, 100+n) }

// lifetime describes a keyspace with one shard, which stores a segment on each of its days.
type lifetime struct {
	name     string
	from, to int
	schedule *topov1.BackupSchedule
	// backup is the day of its only backup, to which it has been pruned, or 0. Without a backup, it
	// is restorable from its origin unless isCopy is set.
	backup int
	isCopy bool
}

func keepFor(days time.Duration) *topov1.BackupSchedule {
	return &topov1.BackupSchedule{KeepFor: durationpb.New(days * 24 * time.Hour)}
}

// writeHistory stores a snapshot for each day of a cluster. movements has the record from a day on.
func writeHistory(t *testing.T, a Archive, movements map[int]*reshardv1.Movement, keyspaces ...lifetime) {
	ctx := t.Context()
	records := map[int][]archive.Record{}
	add := func(n int, key string, m proto.Message) {
		data, err := proto.Marshal(m)
		must(t, err)
		records[n] = append(records[n], archive.Record{Key: key, Value: data, Revision: 1})
	}
	for _, k := range keyspaces {
		shard := &topov1.Shard{
			Keyspace: &k.name, Name: new("-"), Term: new(uint64(1)), CreatedAt: timestamppb.New(day(k.from)),
		}
		for n := k.from; n <= k.to; n++ {
			add(n, topo.KeyspaceKey(k.name), &topov1.Keyspace{Name: &k.name, BackupSchedule: k.schedule})
			add(n, topo.ShardKey(k.name, "-"), shard)
			ref := SegmentRef{
				Run: Run{Term: 1, ID: 1, Chain: 1}, Seq: uint64(n - k.from), Time: day(n).UnixMicro(),
				Origin: n == k.from && !k.isCopy,
			}
			must(t, a.Log(RefOf(shard)).Append(ctx, ref, &backupv1.Segment{Flavor: new("mariadb")}))
			if n > 0 && n == k.backup {
				m := backupOf(shard, ref).Manifest
				m.Keyspace = &k.name
				must(t, a.Publish(ctx, m))
				must(t, a.RaiseHorizon(ctx, m))
			}
		}
	}
	var movement *reshardv1.Movement
	for n := keyspaces[0].from; n <= keyspaces[0].to; n++ {
		if next, changes := movements[n]; changes {
			movement = next
		}
		if movement != nil {
			add(n, topo.MovementsRange+"w", movement)
		}
		slices.SortFunc(records[n], func(a, b archive.Record) int { return strings.Compare(a.Key, b.Key) })
		ref, snapshot, err := NewSnapshot(&archive.Archive{Cluster: a.Cluster, TakenAt: day(n), Records: records[n]})
		must(t, err)
		must(t, a.PutSnapshot(ctx, ref, snapshot))
	}
}

func newRepo(t *testing.T) *storage.Repository {
	repo, err := storage.Open(storage.Config{URL: "file://" + t.TempDir()})
	must(t, err)
	must(t, repo.Init(t.Context()))
	return repo
}

// expireAt runs Expire with the clock at a day. Only the keyspace "live" exists.
func expireAt(t *testing.T, a Archive, today int) {
	must(t, a.Expire(t.Context(), Expiry{
		Live: []string{"live"}, Deleted: func(string) {},
		HasPassed: func(period time.Duration, since time.Time) bool { return day(today).Sub(since) > period },
	}))
}

// restorable returns the ranges of each keyspace that has logs.
func restorable(t *testing.T, a Archive) map[string]string {
	c, err := a.fullCatalog(t.Context())
	must(t, err)
	out := map[string]string{}
	for name, inv := range c.inventories {
		out[name] = FormatRanges(c.Restorable(inv))
	}
	return out
}

func TestExpire(t *testing.T) {
	live := lifetime{name: "live", to: 12, backup: 10}
	gone := func(schedule *topov1.BackupSchedule) lifetime {
		return lifetime{name: "gone", to: 6, backup: 5, schedule: schedule}
	}
	both := keepFor(2)
	both.Keep = new(uint32(1))
	running, paused := moveRecord("live", "x", 1, running), moveRecord("live", "x", 1, stopped)
	for name, c := range map[string]struct {
		keyspaces []lifetime
		movements map[int]*reshardv1.Movement
		today     int
		// firstSnapshot is the day of the oldest one that stays.
		firstSnapshot int
		isDeleted     bool
	}{
		"pruned":         {[]lifetime{live}, nil, 12, 7, false},
		"never pruned":   {[]lifetime{{name: "live", to: 12}}, nil, 12, 0, false},
		"no backup yet":  {[]lifetime{{name: "live", to: 12, isCopy: true}}, nil, 12, 0, false},
		"clock is ahead": {[]lifetime{live}, nil, 9000, 7, false},
		"paused move":    {[]lifetime{live}, map[int]*reshardv1.Movement{2: running, 4: paused, 11: nil}, 12, 3, false},

		"period has passed":     {[]lifetime{live, gone(keepFor(2))}, nil, 12, 7, true},
		"period has not passed": {[]lifetime{live, gone(keepFor(7))}, nil, 12, 2, false},
		"keeps a number too":    {[]lifetime{live, gone(both)}, nil, 12, 2, false},
		"no retention":          {[]lifetime{live, gone(nil)}, nil, 9000, 2, false},
		"discarded copy":        {[]lifetime{live, {name: "gone", to: 6, isCopy: true}}, nil, 12, 7, true},
		"another needs its decisions": {
			[]lifetime{{name: "live", to: 12, backup: 6}, gone(keepFor(2))}, nil, 9000, 2, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			a := Archive{Repo: newRepo(t), Cluster: "c"}
			writeHistory(t, a, c.movements, c.keyspaces...)
			want := restorable(t, a)
			if c.isDeleted {
				delete(want, "gone")
			}
			for range 2 {
				expireAt(t, a, c.today)
				if got := restorable(t, a); fmt.Sprint(got) != fmt.Sprint(want) {
					t.Errorf("restorable: %v, want %v", got, want)
				}
				snapshots, err := a.Snapshots(t.Context())
				must(t, err)
				if len(snapshots) != 13-c.firstSnapshot || snapshots[0].Time != day(c.firstSnapshot).UnixMicro() {
					t.Errorf("%d snapshots remain, want those from day %d", len(snapshots), c.firstSnapshot)
				}
			}
			if backups, _, err := a.Backups(t.Context(), "gone"); err != nil || c.isDeleted && len(backups) > 0 {
				t.Errorf("%d backups remain: %v", len(backups), err)
			}
		})
	}
}

func TestExpireEarlierClusters(t *testing.T) {
	old := lifetime{name: "live", to: 3, backup: 2, schedule: keepFor(5)}
	restored := lifetime{name: "live", from: 4, to: 6, backup: 5, isCopy: true}
	with := func(k lifetime, change func(*lifetime)) []lifetime {
		change(&k)
		return []lifetime{k}
	}
	for name, c := range map[string]struct {
		old, restored []lifetime
		today         int
		isOrigin      bool
		isDeleted     bool
	}{
		"replaced":              {[]lifetime{old}, []lifetime{restored}, 9, true, true},
		"period has not passed": {[]lifetime{old}, []lifetime{restored}, 7, true, false},
		"unrelated":             {[]lifetime{old}, []lifetime{restored}, 9000, false, false},
		"drill":                 {with(old, func(k *lifetime) { k.to = 5 }), []lifetime{restored}, 9000, true, false},
		"no own backup":         {[]lifetime{old}, with(restored, func(k *lifetime) { k.backup = 0 }), 99, true, false},
		"no retention": {
			with(old, func(k *lifetime) { k.schedule = nil }), []lifetime{restored}, 99, true, false,
		},
		"keyspace left out": {
			append(with(old, func(k *lifetime) { k.name = "other" }), old), []lifetime{restored}, 99, true, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			repo := newRepo(t)
			first, own := Archive{Repo: repo, Cluster: "first"}, Archive{Repo: repo, Cluster: "own"}
			writeHistory(t, first, nil, c.old...)
			writeHistory(t, own, nil, c.restored...)
			if c.isOrigin {
				between := Archive{Repo: repo, Cluster: "between"}
				must(t, between.PutOrigin(t.Context(), first, day(4)))
				must(t, own.PutOrigin(t.Context(), between, day(4)))
			}
			before, err := repo.List(t.Context(), "first", true)
			must(t, err)
			expireAt(t, own, c.today)
			after, err := repo.List(t.Context(), "first", true)
			must(t, err)
			if c.isDeleted {
				before = nil
			}
			if !slices.Equal(before, after) {
				t.Errorf("the earlier cluster has the objects %q, want %q", after, before)
			}
		})
	}
}
