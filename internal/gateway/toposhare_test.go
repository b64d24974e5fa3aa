package gateway

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// TestTopologyShare checks that a user's DDL is charged to that user, and to no other.
func TestTopologyShare(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		const share = 256 << 10
		b := newFixtureWith(t, flavor, func(c *Config) { c.TopologyShare = share })
		root := connect(t, b.addr, "shop")
		mustExec(t, root, "CREATE TABLE wide (id INT PRIMARY KEY) SHARD BY (id)")
		b.newUser(t, "eve", "ALL ON shop.*")
		eve := b.login(t, "eve", "shop")
		mustExec(t, eve, "ALTER TABLE wide COMMENT 'w'")

		// The deposit is less than the share, so only the journal's writes can use that up.
		var comment strings.Builder
		for comment.Len() < share*4/5 {
			comment.WriteString(rand.Text())
		}
		mustExec(t, eve, "ALTER TABLE wide /* "+comment.String()+" */ COMMENT 'x'")
		expectRejected(t, eve, "ALTER TABLE wide COMMENT 'y'", errno.UserLimitReached, "may write 256 KiB")
		expectAll(t, eve, "INSERT INTO wide VALUES (1), (4)", "SELECT COUNT(*) FROM wide => 2")
		mustExec(t, root, "ALTER TABLE wide COMMENT 'z'")

		b.addDatabase(t, "tenant", "shop", 0x10, `{"sharded": false`+strings.Repeat(" ", share)+"}")
		tenant := connect(t, b.addr, "tenant")
		mustExec(t, tenant, "CREATE TABLE a (id INT)")
		if err := b.topo.UpdateDatabase(t.Context(), "tenant", func(d *topov1.Database) error {
			d.ChargedTo = new("mallory")
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		b.awaitSnapshot(t, func() bool { return b.gw.targets.Current().Databases["tenant"].Record.ChargedTo != nil })
		b.newUser(t, "mallory", "ALL ON `tenant%`.*")
		mallory := b.login(t, "mallory", "tenant")
		expectRejected(t, mallory, "CREATE DATABASE tenant2", errno.UserLimitReached, "may keep 256 KiB")
		expectRejected(t, mallory, "CREATE TABLE b (id INT)", errno.UserLimitReached, "may keep 256 KiB")
		mustExec(t, mallory, "DROP TABLE a")
	})
}
