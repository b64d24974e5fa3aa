package backup

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// unsummarized is the number of newest backups, and of newest layouts, that are always read from
// their own objects. Damage to those is thus noticed at once.
const unsummarized = 8

func (a Archive) backupsSummaryKey(keyspace string) string {
	return a.Cluster + "/summaries/backups/" + keyspace
}

func (a Archive) layoutsSummaryKey() string { return a.Cluster + "/summaries/layouts" }

// getOptional reads an object that a reader can do without. It fails only during an outage.
func (a Archive) getOptional(ctx context.Context, key string, m proto.Message) error {
	err := a.Repo.Get(ctx, key, m)
	if err != nil && !storage.IsUnavailable(err) {
		proto.Reset(m)
		return nil
	}
	return err
}

// readSummary returns the summary for a list of n objects. It may be empty.
func (a Archive) readSummary(ctx context.Context, key string, n int) (*backupv1.Summary, error) {
	summary := new(backupv1.Summary)
	if n <= unsummarized {
		return summary, nil
	}
	return summary, a.getOptional(ctx, key, summary)
}

// forgetBackup removes a backup from the summary, before its objects change. If two calls overlap,
// one can bring back the other's entry, which then lasts until the next Summarize.
func (a Archive) forgetBackup(ctx context.Context, keyspace, id string) error {
	summary := new(backupv1.Summary)
	key := a.backupsSummaryKey(keyspace)
	if err := a.getOptional(ctx, key, summary); err != nil || summary.GetManifests()[id] == nil {
		return err
	}
	delete(summary.Manifests, id)
	delete(summary.Verifications, id)
	return a.Repo.Replace(ctx, key, summary)
}

// Summarize rebuilds the summaries of a keyspace's older backups and of the older topologies. It
// reads all manifests, so that listings and restore plans need not.
func (a Archive) Summarize(ctx context.Context, keyspace string) error {
	ids, err := a.Repo.List(ctx, a.backupsDir(keyspace), false)
	if err != nil {
		return err
	}
	if len(ids) > unsummarized {
		backups, err := a.readBackups(ctx, keyspace, ids[:len(ids)-unsummarized], nil)
		if err != nil {
			return err
		}
		summary := &backupv1.Summary{
			Manifests: map[string]*backupv1.Manifest{}, Verifications: map[string]*backupv1.Verification{},
		}
		for _, b := range backups {
			if b.Manifest != nil {
				summary.Manifests[b.GetId()] = b.Manifest
			}
			if b.Verification != nil {
				summary.Verifications[b.GetId()] = b.Verification
			}
		}
		if err := a.Repo.Replace(ctx, a.backupsSummaryKey(keyspace), summary); err != nil {
			return err
		}
	}

	periods, err := a.readPeriods(ctx)
	if err != nil || len(periods) <= unsummarized {
		return err
	}
	summary := &backupv1.Summary{Layouts: map[string]*backupv1.Layout{}}
	for _, p := range periods[:len(periods)-unsummarized] {
		if p.layout != nil {
			summary.Layouts[p.snapshots[0].Name()] = p.layout
		}
	}
	return a.Repo.Replace(ctx, a.layoutsSummaryKey(), summary)
}

func (a Archive) readLayout(ctx context.Context, snapshot string) (*backupv1.Layout, error) {
	t, previousUntil, err := a.readSnapshot(ctx, snapshot)
	if err != nil {
		return nil, err
	}
	layout := &backupv1.Layout{
		PreviousUntil: &previousUntil, LastPlacement: &t.LastPlacement, Switching: new(t.isSwitching()),
	}
	for _, keyspace := range slices.Sorted(maps.Keys(t.Serving)) {
		for _, s := range t.Serving[keyspace] {
			layout.Serving = append(layout.Serving, RefOf(s))
		}
	}
	return layout, nil
}
