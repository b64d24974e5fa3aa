package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestIdleAndPackedShards loses a cluster in which one shard takes writes while the other uploads
// nothing. The restore replays packed segments, and reaches the busy shard's last writes.
func TestIdleAndPackedShards(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		store := servers.TempDir(t)
		f := on(t, cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
			"--keyspace=shop", "--replicas=0", "--backup-url=file://" + store,
		}}))
		db := f.DB("shop")
		f.exec(db, "CREATE TABLE item (id INT PRIMARY KEY AUTO_INCREMENT, note TEXT) SHARD BY (id)",
			"CREATE TABLE busy (id INT PRIMARY KEY AUTO_INCREMENT)")
		f.fails("backup create shop --bandwidth 100", "too low")
		f.run("backup create shop --wait --bandwidth 40MiB --parallel-shards 1")
		f.exec(db, "INSERT INTO item (note) VALUES ('')"+strings.Repeat(", (REPEAT('x', 5000))", 299),
			"DELETE FROM item WHERE id <= 150")
		if len(f.find("shop", "DELETE FROM item")) == 0 {
			t.Error("a DELETE of 150 rows on two shards is not found")
		}
		f.run("local restart tablet-zone1-201 --dir " + f.Dir) // its run ends, and can be packed

		repo, err := storage.Open(storage.Config{URL: "file://" + store})
		must(t, err)
		a, err := backup.OpenArchive(t.Context(), repo, "", nil)
		must(t, err)
		written := 0
		awaitIdle := func() {
			began := time.Now()
			f.WaitFor("ten restorable seconds without an upload from 80-", func() error {
				f.exec(db, "INSERT INTO busy VALUES ()")
				written++
				idle, err := a.Idle(t.Context())
				must(t, err)
				until := time.UnixMicro(idle.GetShards()["shop/80-"].GetUntil())
				head, _, err := a.Log(shardNamed(t, a, "80-")).Head(t.Context())
				if until.Before(began) || until.Sub(time.UnixMicro(head.Time)) < 10*time.Second {
					return fmt.Errorf("its last segment is %s, and the reports are %v", head.Name(), idle)
				}
				return err
			})
		}
		awaitIdle()
		if out, _ := f.Try("doctor", "--json"); strings.Contains(out, "archive_lag") {
			t.Errorf("an idle shard counts as lagging: %s", out)
		}
		f.exec(db, "UPDATE item SET note = 'woken'")
		awaitIdle()

		log := a.Log(shardNamed(t, a, "80-"))
		for _, wantsPacks := range []bool{true, false} { // the second call deletes the segments
			if packs, err := log.Compact(t.Context(), time.Now()); err != nil || (wantsPacks && packs == 0) {
				t.Fatalf("%d packs: %v", packs, err)
			}
		}
		archived := f.awaitRestorable("shop")
		f.destroy()
		r, point := restoreCluster(t, flavor, "file://"+store)
		if point.Before(archived) {
			t.Errorf("the restore point %s precedes the listed range, which reached %s", point, archived)
		}
		r.expect("shop", "SELECT COUNT(*) FROM busy", fmt.Sprint(written))
		r.expect("shop", "SELECT COUNT(*) FROM item WHERE note = 'woken'", "150")
	})
}

// TestIdleClusterCanBeBackedUp checks that a backup and a restore get the held heartbeats.
func TestIdleClusterCanBeBackedUp(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := startShop(t, servers.MariaDB, servers.TempDir(t), 1, "")
	s.awaitFile(s.store, "/idle")
	s.backUp("shop")
	s.restore("shop", "copy")
	s.expect("copy", "SELECT note FROM item", "first")
}

// TestAgentPacksItsLog waits until segments are old enough for the agent, and restores from them.
func TestAgentPacksItsLog(t *testing.T) {
	testenv.Require(t, testenv.Long)
	s := startShop(t, servers.MariaDB, servers.TempDir(t), 0, "")
	early := s.awaitRestorable("shop")
	s.run("local restart tablet-zone1-101 --dir " + s.Dir) // its run ends, and needs no full pack
	first := segments(t, s.store, "shop")[0].path(t)
	db := s.DB("shop")
	ctx, cancel := context.WithTimeout(t.Context(), 3*backup.PackAge)
	defer cancel()
	must(t, retry.Poll(ctx, 5*time.Second, func() (bool, error) {
		s.exec(db, "UPDATE item SET note = CONCAT(note, '.')")
		_, err := os.Stat(first)
		return errors.Is(err, os.ErrNotExist), nil
	}))
	s.restore("shop", "copy", "--to-time", rfc3339(early))
	s.expect("copy", "SELECT note FROM item", "first")
}

func shardNamed(t *testing.T, a backup.Archive, name string) *backupv1.ShardRef {
	shards, err := a.Shards(t.Context(), "shop")
	must(t, err)
	return shards[slices.IndexFunc(shards, func(s *backupv1.ShardRef) bool { return s.GetName() == name })]
}
