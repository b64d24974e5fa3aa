package backup

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// TestForgedCatalog writes objects for which the agent of k/-80 has the keys.
func TestForgedCatalog(t *testing.T) {
	ctx, a := t.Context(), newTestLog(t).archive
	own := &backupv1.ShardRef{Keyspace: new("k"), Name: new("-80"), Id: new(int64(1))}
	foreign := &backupv1.Base{Shard: &backupv1.ShardRef{Keyspace: new("other"), Name: new("-"), Id: new(int64(1))}}
	expectDamage := func(what string, err error) {
		t.Helper()
		if !errcode.Has(err, errcode.BackupDamaged) {
			t.Errorf("%s: %v", what, err)
		}
	}

	must(t, a.Publish(ctx, &backupv1.Manifest{Id: new("k.1"), Keyspace: new("k"), Bases: []*backupv1.Base{foreign}}))
	_, err := a.Manifest(ctx, "k", "k.1")
	expectDamage("a manifest with a shard of another keyspace", err)

	must(t, a.Repo.Replace(ctx, a.BaseDir("k.1", own)+"/"+baseName, foreign))
	_, err = a.Base(ctx, "k.1", own)
	expectDamage("a base that describes another shard", err)

	// All objects of this backup would be in the directory of k/-80, and so have its key.
	nested := &backupv1.Manifest{Id: new("k.1/" + shardDir(own)), Keyspace: new("k")}
	must(t, a.Publish(ctx, nested))
	_, err = a.Manifest(ctx, "k", nested.GetId())
	expectDamage("a backup inside the directory of a shard", err)

	for n := range unsummarized {
		must(t, a.Publish(ctx, &backupv1.Manifest{Id: new(fmt.Sprint("k.2", n)), Keyspace: new("k")}))
	}
	summary := &backupv1.Summary{Manifests: map[string]*backupv1.Manifest{"k.20": nested}}
	must(t, a.Repo.Replace(ctx, a.backupsSummaryKey("k"), summary))
	list, _, err := a.Backups(ctx, "k")
	must(t, err)
	if id := list[1].GetId(); id != "k.20" {
		t.Errorf("the summary has replaced backup k.20 with %s", id)
	}
}
