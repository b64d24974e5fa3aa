package backups

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/storage/storagetest"
)

func TestManifestCannotChooseTheVerifier(t *testing.T) {
	repo, err := storage.New(new(storagetest.Memory), storage.Config{})
	if err != nil {
		t.Fatal(err)
	}
	ctx, a := t.Context(), backup.Archive{Repo: repo, Cluster: "c"}
	shard := &backupv1.ShardRef{Keyspace: new("k"), Name: new("80-"), Id: new(int64(1))}
	forged := &backupv1.Manifest{
		Id: new("k.1"), Keyspace: new("k"), Bases: []*backupv1.Base{{Shard: shard, Flavor: new("only mine")}},
	}
	if _, err := attestedBases(ctx, a, forged); codeOf(err) != errcode.BackupDamaged {
		t.Errorf("a copy that its shard has not made: %v", err)
	}
	if err := a.PutBase(ctx, "k.1", &backupv1.Base{Shard: shard, Flavor: new("mysql")}); err != nil {
		t.Fatal(err)
	}
	if bases, err := attestedBases(ctx, a, forged); err != nil || bases[0].GetFlavor() != "mysql" {
		t.Errorf("got %v, %v", bases, err)
	}
}
