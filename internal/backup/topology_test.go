package backup

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

func TestOtherFormatIsNotDamage(t *testing.T) {
	version := func(format int) string { return fmt.Sprintf(`"version": %d`, format) }
	for replacement, want := range map[string]errcode.Code{
		version(upgrade.Format - 1): errcode.OtherFormat,
		version(upgrade.Format + 1): errcode.OtherFormat,
		"garbage":                   errcode.BackupDamaged,
	} {
		store := new(crashingStore)
		store.writesLeft.Store(100)
		repo, err := storage.New(store, storage.Config{})
		must(t, err)
		a := Archive{Repo: repo, Cluster: "c"}
		ref, snapshot, err := NewSnapshot(&archive.Archive{Cluster: "c", TakenAt: time.Unix(1, 0)})
		must(t, err)
		snapshot.Archive = bytes.Replace(snapshot.GetArchive(), []byte(version(upgrade.Format)), []byte(replacement), 1)
		must(t, a.PutSnapshot(t.Context(), ref, snapshot))
		_, err = a.readPeriods(t.Context())
		if e, ok := errcode.Of(err); !ok || e.Code() != want {
			t.Errorf("%s: got %v, want %v", replacement, err, want)
		}
	}
}
