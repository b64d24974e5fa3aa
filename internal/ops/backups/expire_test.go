package backups

import (
	"log/slog"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// leadingFleet says that the control node's clock is ahead of the tablets'.
type leadingFleet struct {
	Fleet
	lead time.Duration
}

func (f leadingFleet) ClockLead() time.Duration { return f.lead }

// TestExpiryNeedsCertainty uses the two days old log of a keyspace that was never restorable.
func TestExpiryNeedsCertainty(t *testing.T) {
	for name, c := range map[string]struct {
		live                               string
		lead                               time.Duration
		hasJustStarted, isRestoring, stays bool
	}{
		"deleted":        {live: "other"},
		"exists":         {live: "copy", stays: true},
		"empty topology": {stays: true},
		"clock is ahead": {live: "other", lead: 25 * time.Hour, stays: true},
		"after a start":  {live: "other", hasJustStarted: true, stays: true},
		"open restore":   {live: "other", isRestoring: true, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, log := t.Context(), slog.New(slog.DiscardHandler)
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			store := mem.New()
			defer store.Close()
			m, err := New(Deps{
				Storage: storage.Config{URL: "file://" + t.TempDir()}, Cluster: func() string { return "c" },
				Topo: topo.New(store), Fleet: leadingFleet{lead: c.lead}, Log: log,
			})
			must(err)
			m.Workflows, err = run.New(run.Config{Topo: m.Topo, Owner: "n", Kinds: m.Kinds(), Log: log})
			must(err)
			must(m.repo.Init(ctx))
			a, err := m.archive()
			must(err)
			at := time.Now().Add(-48 * time.Hour).UnixMicro()
			shard := &backupv1.ShardRef{Keyspace: new("copy"), Name: new("-"), Id: &at}
			segment := backup.SegmentRef{Run: backup.Run{Term: 1, ID: 1, Chain: 1}, Time: at}
			must(a.Log(shard).Append(ctx, segment, new(backupv1.Segment)))

			if c.live != "" {
				must(m.Topo.CreateKeyspace(ctx, &topov1.Keyspace{Name: &c.live}))
			}
			if c.isRestoring {
				_, err := m.Workflows.Begin(ctx,
					run.Request{ID: "copy.restore", Kind: KindRestore, Spec: new(backupv1.RestoreSpec)})
				must(err)
			}
			var steps hostpause.Steps
			if c.hasJustStarted {
				steps.Doubt()
			}
			must(m.expire(ctx, &steps))
			shards, err := a.Shards(ctx, "copy")
			must(err)
			if stays := len(shards) > 0; stays != c.stays {
				t.Errorf("the log stays: %t", stays)
			}
		})
	}
}
