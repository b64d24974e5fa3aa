package onlineddl

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// revertRestoresKey reverts a rename together with the removal of a unique key. The duplicate is on
// two shards, so no server notices it.
func revertRestoresKey(f *fixture) {
	f.exec("UPDATE t SET n = id", "ALTER TABLE t ADD UNIQUE k (n)")
	id := f.want("switched", apply("online", "ALTER TABLE t DROP KEY k, RENAME COLUMN n TO m", "--wait")...).ID
	f.exec(fmt.Sprintf("UPDATE t SET m = %d WHERE id = %d", lowKey, highKey))
	f.wantError("Duplicate entry", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
	f.exec("UPDATE t SET m = id")
	f.want("reverted", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
}

// TestChecksOutlastFailures adds unique keys and vindexes while rows that violate them are written.
func TestChecksOutlastFailures(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		f := start(t, flavor, "--replicas=0")
		f.run("a revert restores a unique key", revertRestoresKey)
		f.run("vschema apply", vschemaWaitsForWriter)
		f.run("direct schema apply", func(f *fixture) {
			out := f.Pelorus(apply("direct", "ALTER TABLE t ADD extra int FIRST")...)
			if strings.Contains(out, "warning") {
				f.t.Errorf("schema apply has printed %s", out)
			}
			f.exec("INSERT INTO t VALUES (1, 0, 0, '')")
			if n, err := f.onShard(shards[1], "SELECT COUNT(*) FROM t WHERE id = 0"); err != nil || n != "1" {
				f.t.Errorf("the shard of the new row has %s such rows (%v)", n, err)
			}
		})
		c := newCrashingControl(f)
		f.run("a primary dies after the decision", func(f *fixture) { primaryDiesBeforeSwap(f, c) })
	})
}

// vschemaWaitsForWriter gives a table its first entry while a row on the wrong shard is not yet
// committed.
func vschemaWaitsForWriter(f *fixture) {
	f.exec("CREATE TABLE late (id int PRIMARY KEY)")
	writer := f.session("BEGIN", fmt.Sprintf("INSERT INTO late VALUES (%d), (%d)", lowKey, highKey))
	file := f.t.TempDir() + "/vschema.json"
	const entry = `{"column_vindexes": [{"column": "id", "name": "hash"}]}`
	document := `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, ` +
		`"tables": {"t": ` + entry + `, "late": ` + entry + `}}`
	if err := os.WriteFile(file, []byte(document), 0o600); err != nil {
		f.t.Fatal(err)
	}
	done := make(chan string, 1)
	go func() {
		out, err := f.Try("vschema", "apply", "shop", "--file", file)
		done <- fmt.Sprint(out, err)
	}()
	f.WaitFor("the writes to stop", func() error {
		_, err := f.session("SET lock_wait_timeout = 1").ExecContext(f.t.Context(), "DELETE FROM late WHERE FALSE")
		if errno(err) != 1205 {
			return fmt.Errorf("a write has returned %v", err)
		}
		return nil
	})
	if _, err := writer.ExecContext(f.t.Context(), "COMMIT"); err != nil {
		f.t.Fatal(err)
	}
	if out := <-done; !strings.Contains(out, "assigns them to other shards") {
		f.t.Errorf("vschema apply has printed %s", out)
	}
	f.exec("DELETE FROM late")
	f.Pelorus("vschema", "apply", "shop", "--file", file)
	f.exec("INSERT INTO late VALUES (1), (4)")
}

// primaryDiesBeforeSwap writes to the shard that has the new key a value that the other shard has.
func primaryDiesBeforeSwap(f *fixture, c *crashingControl) {
	f.exec("UPDATE t SET n = id")
	trigger := inside("decided")
	trigger.Victim = f.pid("80-", true)
	c.fire(f, trigger, "online", "ALTER TABLE t ADD UNIQUE (n)")
	id := f.newest()
	duplicate := fmt.Sprintf("UPDATE t SET n = %d WHERE id = %d", highKey, lowKey)
	f.await(id, "the cutover", func(m migration) bool {
		if _, err := f.db.Exec(duplicate); err == nil {
			f.t.Fatal("a duplicate was accepted")
		}
		return m.State == "switched"
	})
	f.exec("UPDATE t SET note = ''")
}
