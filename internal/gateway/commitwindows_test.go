package gateway

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
)

// TestCommitsWithThirdShard checks atomic commits that depend on a further shard. The ID 1 belongs
// on the first server, 3 on the second, and 4 on the third.
func TestCommitsWithThirdShard(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-40", "40-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 3, keyspaces: keyspaces}, func(*Config) {})
		expectAll(t, b.dial(t, "app"), "CREATE TABLE p (id int PRIMARY KEY, v int) SHARD BY (id)",
			"CREATE TABLE c (id int PRIMARY KEY, p int, FOREIGN KEY (p) REFERENCES p (id)) SHARD BY (id)",
			"INSERT INTO p VALUES (1, 0), (3, 0), (4, 0)")
		t.Run("lost parent", b.parentIsLostBeforeSave)
		t.Run("unpaused coordinator", b.pauseNoticesUnpausedCoordinator)
	})
}

// parentIsLostBeforeSave kills the connection that has a parent's lock, just before the child has a
// redo record for which a deletion would wait.
func (b *fixture) parentIsLostBeforeSave(t *testing.T) {
	server := connect(t, b.servers[0].Addr, "")
	var kills atomic.Bool
	hooks := txn.Hooks{At: func(step string) {
		if step != "begin" || !kills.Load() {
			return
		}
		_, ids, err := server.QueryAll(t.Context(), "SELECT trx_mysql_thread_id FROM information_schema.innodb_trx")
		if err != nil || len(ids) == 0 {
			t.Errorf("find the parent's lock: %v, %v", ids, err)
		}
		for _, id := range ids {
			_, _ = server.Exec(t.Context(), "KILL "+id[0].String()) // another may have ended since
		}
	}}
	c := b.peerWith(t, func(c *Config) { c.CommitHooks = &hooks }).dial(t, "app")
	const update, insert = "UPDATE p SET v = v + 1 WHERE id = 3", "INSERT INTO c VALUES (4, 1)"
	expectAll(t, c, "BEGIN", update, insert, "COMMIT", "DELETE FROM c")
	kills.Store(true)
	expectAll(t, c, "BEGIN", update, insert, "1213 COMMIT", "SELECT COUNT(*) FROM c => 0")
}

// pauseNoticesUnpausedCoordinator commits during a pause that lacks the transaction's coordinator.
func (b *fixture) pauseNoticesUnpausedCoordinator(t *testing.T) {
	c := b.dial(t, "app")
	committer := txn.NewCommitter(b.gw.log, txn.Hooks{})
	defer committer.Close()
	primaries := txn.Primaries{"app/-40": nil}
	for _, sh := range b.gw.targets.Current().Keyspaces["app"].Shards[1:] {
		primaries["app/"+sh.Name] = sh.Primary.Pool
	}
	for _, commits := range []bool{true, false} {
		expectAll(t, c, "BEGIN", "UPDATE p SET v = v + 1 WHERE id = 1", "UPDATE p SET v = v + 1 WHERE id > 1")
		_, resume, err := committer.Quiesce(t.Context(), []string{"app"}, primaries)
		if err != nil {
			t.Fatal(err)
		}
		if commits {
			expectAll(t, c, "COMMIT")
		}
		if err := resume(); errors.Is(err, txn.ErrGateLost) != commits {
			t.Errorf("a commit during the pause: %t; its end has reported %v", commits, err)
		}
		expectAll(t, c, "ROLLBACK")
	}
}
