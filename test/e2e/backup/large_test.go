package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// repeatUntilStopped calls f with rising numbers until the returned function is called.
func repeatUntilStopped(t *testing.T, f func(n int)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for n := 0; retry.Sleep(ctx, 50*time.Millisecond) == nil; n++ {
			f(n)
		}
	})
	t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

// checkCopy restores the keyspace and compares its table with the original.
func (s shop) checkCopy() {
	const query = "SELECT CONCAT(COUNT(*), ' ', SUM(CRC32(CONCAT(id, note)))) FROM item"
	var want string
	must(s.t, s.DB("shop").QueryRowContext(s.t.Context(), query).Scan(&want))
	s.awaitRestorable("shop")
	s.restore("shop", "copy")
	s.expect("copy", query, want)
}

// TestShardOverHalfOfItsDisk backs up a lone primary under writes and DDL, and restores it on a
// disk of the same size.
func TestShardOverHalfOfItsDisk(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if os.Geteuid() != 0 {
		t.Skip("mounting a file system needs root")
	}
	const diskBytes = 1400 << 20
	s := startShop(t, servers.MySQL, servers.TempDir(t), 0, "")
	mount := func(dir string) {
		must(t, os.MkdirAll(dir, 0o700))
		must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=700,size=", diskBytes)))
		t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	}
	s.Down()
	dir := filepath.Join(s.Dir, "tablets", primary)
	must(t, os.Rename(dir, dir+".old"))
	mount(dir)
	must(t, exec.Command("cp", "-a", dir+".old/.", dir).Run())
	must(t, os.RemoveAll(dir+".old"))
	mount(filepath.Join(s.Dir, "tablets", "zone1-201"))
	t.Cleanup(s.Down)
	s.Up()

	db := s.DB("shop")
	s.exec(db, "CREATE TABLE ballast (id int PRIMARY KEY) AUTOEXTEND_SIZE = 640M")
	stop := repeatUntilStopped(t, func(n int) {
		statements := []string{fmt.Sprintf("INSERT INTO item VALUES (%d, UUID())", n+2)}
		if n%20 == 0 {
			statements = append(statements, fmt.Sprintf("CREATE TABLE extra%d (id int PRIMARY KEY)", n),
				"ALTER TABLE item FORCE")
		}
		for _, statement := range statements {
			if _, err := db.ExecContext(t.Context(), statement); err != nil {
				t.Errorf("%s: %v", statement, err)
			}
		}
	})
	base := s.backUp("shop").GetManifest().GetBases()[0]
	stop()
	if !base.GetRecorded() || base.GetStream().GetBytes() <= diskBytes/2 {
		t.Errorf("the backup is not a recording of over half of the disk: %v", base)
	}
	s.checkCopy()
}

// TestResumedUpload counts the bytes that reach the storage while the agent, the control node and
// the storage fail in turn, and a client changes rows all over the table.
func TestResumedUpload(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, filepath.Join(servers.TempDir(t), "store"), 1, "")
		const doublings = 15
		db := s.DB("shop")
		for i := range doublings {
			s.exec(db, fmt.Sprintf("INSERT INTO item SELECT id + %d, "+
				"TO_BASE64(CONCAT(RANDOM_BYTES(1024), RANDOM_BYTES(512))) FROM item", 1<<i))
		}
		// Pages that reach their file only between two attempts would count as changes.
		for _, p := range s.Processes() {
			if p.Name == "mysqld-"+replica {
				s.WaitFor("the replica", func() error {
					if n, err := s.QueryServer(p, "SELECT COUNT(*) FROM shop.item"); n != fmt.Sprint(1<<doublings) {
						return fmt.Errorf("it has %s rows: %v", n, err)
					}
					return nil
				})
			}
		}
		s.run("tablet stop " + replica)
		s.run("tablet start " + replica)
		rng := testenv.Rand(t)
		stop := repeatUntilStopped(t, func(n int) {
			if n%20 == 0 { // the comparison with the original shows whether it was committed
				_, _ = db.ExecContext(t.Context(), "UPDATE item SET note = REVERSE(note) WHERE id = ?",
					rng.IntN(1<<doublings))
			}
		})
		s.sub("default", func(s shop) { s.interruptUpload("") })
		if flavor == servers.MySQL {
			s.sub("without a local copy", func(s shop) { s.interruptUpload("--no-local-copy") })
		}
		stop()
		s.checkCopy()
	})
}

func (s shop) interruptUpload(flags string) {
	id := s.started("backup create shop --bandwidth 8MiB " + flags)
	// seen has the size of each object that has arrived. None is deleted before the backup's end.
	var seen sync.Map
	measure := func() (arrived, present uint64) {
		for _, path := range files(s.t, s.store, id) {
			if info, err := os.Stat(path); err == nil {
				seen.Store(path, uint64(info.Size()))
				present += uint64(info.Size())
			}
		}
		for _, size := range seen.Range {
			arrived += size.(uint64)
		}
		return arrived, present
	}
	defer repeatUntilStopped(s.t, func(int) { measure() })()
	await := func(bytes uint64) {
		s.WaitFor("the upload", func() error {
			if arrived, _ := measure(); arrived < bytes {
				return fmt.Errorf("%d of %d bytes have arrived", arrived, bytes)
			}
			return nil
		})
	}
	await(15 << 20)
	must(s.t, os.Rename(s.store, s.store+".away"))
	s.awaitOutput("workflow show --json "+id, "waiting for the storage")
	must(s.t, os.Rename(s.store+".away", s.store))
	await(30 << 20)
	s.Kill("tablet-" + replica)
	s.Kill("control-1")
	s.Up()
	s.run("workflow show --wait " + id)

	all := s.list("shop").GetBackups()
	base := all[len(all)-1].GetManifest().GetBases()[0]
	stream := base.GetStream()
	arrived, present := measure()
	s.t.Logf("%d bytes have arrived and %d remain, for %v", arrived, present, stream)
	// The rows have 48 MiB of random bytes. Without resuming, 45 MiB more would arrive.
	if arrived > 60<<20 || len(stream.GetReused()) != 2 || base.GetTablet() != replica {
		s.t.Errorf("%d bytes were uploaded for %v", arrived, base)
	}
	const manifestBytes = 4096
	if present > stream.GetStoredBytes()+manifestBytes {
		s.t.Errorf("the storage has %d bytes, but the backup needs %d", present, stream.GetStoredBytes())
	}
	s.run("backup verify --wait " + id)
}
