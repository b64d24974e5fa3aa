package backup

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const primary, replica = "zone1-101", "zone1-102"

// shop is an unsharded keyspace with one table, and its storage directory.
type shop struct {
	fixture
	store string
}

func startShop(t *testing.T, flavor, store string, replicas int, serverOptions string) shop {
	s := shop{store: store, fixture: on(t, cluster.Start(t, cluster.Options{
		Flavor: flavor, Args: []string{"--backup-url", "file://" + store},
		Config: fmt.Sprintf("server_options: [%s]\nkeyspaces: [{name: shop, shards: ['-'], replicas: %d}]",
			serverOptions, replicas),
	}))}
	s.exec(s.DB("shop"), "CREATE TABLE item (id int PRIMARY KEY, note longtext)",
		"INSERT INTO item VALUES (1, 'first')")
	return s
}

func (s shop) sub(name string, f func(s shop)) {
	s.t.Run(name, func(t *testing.T) { f(shop{on(t, s.Cluster), s.store}) })
}

func (s shop) insert(id int, note string) {
	s.t.Helper()
	s.exec(s.DB("shop"), fmt.Sprintf("INSERT INTO item VALUES (%d, %s)", id, note))
}

func (s shop) archived(text string) bool {
	return slices.ContainsFunc(segments(s.t, s.store, "shop"), func(seg segment) bool {
		return bytes.Contains(seg.events(s.t), []byte(text))
	})
}

// awaitFile waits until a tablet's directory has a file whose path contains a text.
func (s shop) awaitFile(dir, text string) {
	s.t.Helper()
	s.WaitFor("a file "+text, func() error {
		if len(files(s.t, dir, text)) == 0 {
			return errors.New("there is none")
		}
		return nil
	})
}

// TestDamage checks that damaged storage gives clear errors and never a wrong restore.
func TestDamage(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, servers.TempDir(t), 0, "")
		older := s.backUp("shop").GetManifest().GetId()
		// One transaction is longer than a segment, and the sequence is behind its table.
		s.exec(s.DB("shop"), "INSERT INTO item VALUES (2, REPEAT('a', 9000000)), (3, REPEAT('b', 9000000))",
			"CREATE TABLE item_seq (id int PRIMARY KEY, next_id bigint, cache bigint)",
			"INSERT INTO item_seq VALUES (0, 1, 10)", "ALTER VSCHEMA ADD SEQUENCE item_seq",
			"ALTER VSCHEMA ADD TABLE item", "ALTER VSCHEMA ON item ADD AUTO_INCREMENT id USING item_seq",
			"CREATE VIEW notes AS SELECT note FROM item",
			"CREATE TRIGGER shout BEFORE UPDATE ON item FOR EACH ROW SET NEW.note = UPPER(NEW.note)",
			"CREATE EVENT cleanup ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM item")
		newer := s.backUp("shop").GetManifest().GetId()
		s.insert(4, "'last'")

		s.fails("sql --database shop -e ALTER/**/TABLE/**/item/**/ADD/**/u/**/CHAR(36)/**/DEFAULT(UUID())",
			map[string]string{servers.MariaDB: "PLR1022", servers.MySQL: "unsafe"}[flavor])
		s.sub("corrupt backup", func(s shop) {
			chunk := files(s.t, s.store, newer+"/")[0]
			data, err := os.ReadFile(chunk)
			must(s.t, err)
			data[len(data)/2]++
			must(s.t, os.WriteFile(chunk, data, 0o600))
			s.fails("backup restore shop --into copy --replicas 0 --wait", "PLR2303", "checksum", "rolled back")
			s.fails("keyspace show copy", "copy")
			s.fails("backup verify shop --wait", "PLR2303")
			s.awaitOutput("doctor", newer)
			s.restore("shop", "copy") // from the older backup
			s.expect("copy", "SELECT SUM(LENGTH(note)) FROM item", "18000009")
			s.exec(s.DB("copy"), "INSERT INTO item (note) VALUES ('new')")
			s.expect("copy", "SELECT id FROM item WHERE note = 'new'", "5")
			s.exec(s.DB("copy"), "UPDATE item SET note = 'changed' WHERE id = 5")
			s.expect("copy", "SELECT note FROM notes WHERE note LIKE 'changed'", "CHANGED")
			s.expect("shop", "SELECT next_id FROM item_seq", "1")
			s.awaitOutput("sql --database copy -e SHOW/**/EVENTS", "DISABLED")
			if out := s.run("backup verify --wait " + older); !strings.Contains(out, "2 tables with 5 rows") {
				s.t.Errorf("verify: %s", out)
			}
		})
		all := segments(t, s.store, "shop")
		last := all[slices.IndexFunc(all,
			func(seg segment) bool { return bytes.Contains(seg.events(t), []byte("last")) })]
		s.sub("replay that applies too little", func(s shop) {
			original, err := os.ReadFile(last.path(s.t))
			must(s.t, err)
			defer func() { must(s.t, os.WriteFile(last.path(s.t), original, 0o600)) }()
			later := s.awaitRestorable("shop")
			last.Events, last.Stream = nil, nil
			for _, txn := range last.Transactions {
				txn.Size = new(uint64)
			}
			last.rewrite(s.t)
			s.fails("backup restore shop --into short --replicas 0 --wait --to-time "+rfc3339(later), "PLR2303",
				"position")
		})
		s.sub("missing segment", func(s shop) {
			later := s.awaitRestorable("shop")
			must(s.t, os.Remove(last.path(s.t)))
			if r := s.list("shop").GetRestorable(); r[len(r)-1].GetTo().AsTime().UnixMicro() >= last.ref.Time {
				s.t.Errorf("times after the missing segment are listed: %v", r)
			}
			s.fails("backup restore shop --into gap --to-time "+rfc3339(later), "PLR2305", "is missing")
		})
		s.sub("prune", func(s shop) {
			before := s.list("shop").GetRestorable()[0].GetFrom().AsTime()
			newest := s.backUp("shop").GetManifest()
			s.run("backup prune shop --keep 1 --dry-run")
			if n := len(s.list("shop").GetBackups()); n < 3 {
				s.t.Fatalf("a dry run left %d backups", n)
			}
			s.run("backup prune shop --keep 1 --wait")
			k := s.list("shop")
			if len(k.GetBackups()) != 1 || len(k.GetRestorable()) != 1 || len(files(s.t, s.store, older)) > 0 ||
				k.GetRestorable()[0].GetFrom().AsTime().Before(newest.GetStartedAt().AsTime()) {
				s.t.Errorf("after the prune: %v", k)
			}
			s.fails("backup restore shop --into pruned --to-time "+rfc3339(before), "out of range")
			s.fails("backup delete --wait "+newest.GetId(), "only usable backup")
			s.run("backup verify shop --wait")
		})
		s.sub("schedule", func(s shop) {
			first := s.list("shop").GetBackups()[0].GetManifest().GetId()
			s.fails("backup schedule shop --cron often", "invalid schedule")
			s.run("backup schedule shop --every 1s --keep 1 --verify")
			s.WaitFor("a verified backup to replace the old one", func() error {
				if b := s.list("shop").GetBackups()[0]; b.GetManifest().GetId() == first || b.Verification == nil {
					return fmt.Errorf("oldest backup: %v", b)
				}
				return nil
			})
			s.run("backup schedule shop --off")
		})
		s.sub("wrong key", func(s shop) {
			key := filepath.Join(s.t.TempDir(), "key")
			must(s.t, storage.GenerateKey(key))
			dir := filepath.Join(s.t.TempDir(), "new")
			s.fails("up --detach --dir "+dir+" --restore-from file://"+s.store+" --backup-key-file "+key, "PLR2304")
			if _, err := os.Stat(dir); err == nil {
				s.t.Error("the refused restore left its directory")
			}
		})
	})
}

// TestInterruptions kills processes during a backup and a restore.
func TestInterruptions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, servers.TempDir(t), 1, "")
		s.sub("killed during a backup", func(s shop) {
			id := s.started("backup create shop")
			s.Kill("tablet-" + replica)
			s.Kill("control-1")
			s.Up()
			s.run("workflow show --wait " + id)
			s.run("backup verify --wait " + id)
		})
		s.sub("canceled backup", func(s shop) {
			s.signal("tablet-"+primary, syscall.SIGSTOP) // the backup cannot finish without the archive
			id := s.started("backup create shop")
			s.awaitFile(s.store, id)
			s.signal("tablet-"+primary, syscall.SIGCONT)
			s.run("workflow pause " + id)
			s.run("workflow cancel --wait " + id)
			if left := files(s.t, s.store, id); len(left) > 0 || len(s.list("shop").GetBackups()) != 1 {
				s.t.Errorf("the canceled backup left %v", left)
			}
		})
		s.sub("replica from a backup", func(s shop) {
			s.run("local add-tablet --dir " + s.Dir + " shop/- --from-backup")
			s.run("reparent planned shop/- --new-primary zone1-103")
			s.insert(21, "'on the new primary'")
			s.expect("shop", "SELECT COUNT(*) FROM item", "2")
			s.run("verify shop --wait")
		})
		s.sub("killed during a restore", func(s shop) {
			const alias = "zone1-201"
			id := s.started("backup restore shop --into copy --replicas 1")
			s.Kill("tablet-" + alias)
			s.Kill("control-1")
			s.Up()
			s.run("workflow show --wait " + id)
			s.expect("copy", "SELECT COUNT(*) FROM item", "2")
			s.run("reparent planned copy/-")
			s.exec(s.DB("copy"), "DELETE FROM item WHERE id = 1")
			s.run("verify copy --wait")
			if left := files(s.t, s.Dir+"/tablets/"+alias, "/scratch/"); len(left) > 0 {
				s.t.Errorf("the interrupted restore left %v", left)
			}
		})
	})
}

// TestOutages takes the storage and the semi-sync replica away.
func TestOutages(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, filepath.Join(servers.TempDir(t), "store"), 1,
			"'binlog_expire_logs_seconds = 1', 'max_binlog_size = 4096'")
		binlogs := func(alias string) int { return len(files(t, s.Dir+"/tablets/"+alias, "data/binlog.0")) }
		s.backUp("shop")
		s.sub("storage outage", func(s shop) {
			must(s.t, os.Rename(s.store, s.store+".away"))
			for id := 10; id < 20; id++ {
				s.insert(id, "REPEAT('x', 5000)") // each ends a binlog file
			}
			s.fails("backup create shop --wait", "PLR2302")
			s.awaitOutput("doctor", "binlog archive is")
			// The replica may have yet to apply the last rows. A purged file would never return.
			s.WaitFor("both servers to have all binlogs that are not archived", func() error {
				if binlogs(primary) < 10 || binlogs(replica) < 10 {
					return fmt.Errorf("they have %d and %d", binlogs(primary), binlogs(replica))
				}
				return nil
			})
			must(s.t, os.Rename(s.store+".away", s.store))
			s.awaitRestorable("shop")
			if k := s.list("shop"); len(k.GetRestorable()) != 1 || len(k.GetBackups()) != 1 {
				s.t.Errorf("after the outage: %v", k)
			}
			s.WaitFor("the archived binlogs to be purged", func() error {
				if n := binlogs(primary); n > 5 {
					return fmt.Errorf("%d are left", n)
				}
				return nil
			})
		})
		s.sub("unacknowledged commit", func(s shop) {
			s.run("keyspace set shop --durability semi_sync")
			s.WaitFor("semi-sync", func() error {
				log, err := os.ReadFile(s.Dir + "/logs/tablet-" + primary + ".log")
				if !bytes.Contains(log, []byte("wanted=true")) {
					return errors.Join(err, errors.New("the primary has not enabled it"))
				}
				return nil
			})
			s.insert(30, "'acknowledged by the replica'")
			s.Pause("tablet-" + replica)
			s.Pause("mysqld-" + replica)
			done := make(chan error, 1)
			go func() {
				_, err := s.DB("shop").ExecContext(s.t.Context(), "INSERT INTO item VALUES (20, 'unacknowledged')")
				done <- err
			}()
			func() {
				defer s.signal("tablet-"+replica, syscall.SIGCONT)
				defer s.signal("mysqld-"+replica, syscall.SIGCONT)
				s.fails("backup create shop --wait --tablets "+primary, "no replica has acknowledged")
				if s.archived("unacknowledged") {
					s.t.Error("a commit was archived before its ACK")
				}
			}()
			s.t.Log("the blocked INSERT:", <-done)
			s.WaitFor("writes to resume", func() error {
				_, err := s.DB("shop").ExecContext(s.t.Context(), "REPLACE INTO item VALUES (20, 'acknowledged')")
				return err
			})
		})
	})
}

// TestLossyFailover checks that archiving continues after a failover that loses archived commits,
// and that these stay restorable.
func TestLossyFailover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, servers.TempDir(t), 1, "")
		s.run("keyspace set shop --durability none")
		s.run("orchestrator mode observe")
		s.backUp("shop")
		s.run("tablet stop zone1-102")
		s.insert(2, "'lost'")
		s.awaitRestorable("shop") // commit times are estimated, so leave a margin
		beforeFailover := s.awaitRestorable("shop")
		s.Kill("tablet-zone1-101")
		s.Kill("mysqld-zone1-101")
		s.run("tablet start zone1-102")
		s.run("reparent emergency shop/- --force")
		s.insert(3, "'after'")
		s.restore("shop", "copy")
		s.expect("copy", "SELECT GROUP_CONCAT(id ORDER BY id) FROM item", "1,3")
		// The copy is discarded, and its name is used again.
		s.fails("local remove-keyspace shop --force --dir "+s.Dir, "is in the cluster file")
		s.run("local remove-keyspace copy --force --dir " + s.Dir)
		s.restore("shop", "copy", "--to-time", rfc3339(beforeFailover))
		s.expect("copy", "SELECT GROUP_CONCAT(id ORDER BY id) FROM item", "1,2")
	})
}

// TestFullStorage fills the storage's file system during a backup.
func TestFullStorage(t *testing.T) {
	testenv.Require(t, testenv.Full)
	dir := servers.TempDir(t)
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=400k", "tmpfs", dir).CombinedOutput(); err != nil {
		t.Skipf("mounting a file system needs root: %v: %s", err, out)
	}
	t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	s := startShop(t, servers.MariaDB, dir, 0, "")
	s.fails("backup create shop --wait", "no space left")
	if list := s.list("shop").GetBackups(); len(list) > 0 || len(files(t, dir, "/backups/")) > 0 {
		t.Errorf("the failed backup is listed or has left objects: %v", list)
	}
	must(t, exec.Command("mount", "-o", "remount,size=100m", dir).Run())
	s.backUp("shop")
	s.run("backup verify shop --wait")
}
