package unblock_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestDeadlockedCloneIsCanceled makes replicated DDL wait for a clone, which waits for a prepared
// transaction, which must commit after the DDL.
func TestDeadlockedCloneIsCanceled(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := startPair(t, servers.MySQL, false)
	const install = "INSTALL PLUGIN clone SONAME 'mysql_clone.so'"
	donor := fmt.Sprintf("127.0.0.1:%d", p.replica.Port)
	must(t, p.db.Exec(t.Context(), "SET GLOBAL super_read_only = OFF", install))
	must(t, p.source.Exec(t.Context(), install, "SET GLOBAL clone_valid_donor_list = "+value.String(donor)))
	remote := fmt.Sprintf("CLONE INSTANCE FROM root@'127.0.0.1':%d IDENTIFIED BY ''", p.replica.Port)
	p.backingUp.Store(true) // spares the session that delays the DDL

	duringPageCopy := func(t *testing.T, recipient *dba.DB, statement string) {
		p.resetSchema(t)
		delay := p.session(t, "root", "BEGIN", "SELECT * FROM shop.t")
		p.commitBehindDDL(t)
		result := startClone(t, recipient, statement)
		p.awaitRow(t, recipient, "performance_schema.clone_progress WHERE stage = 'PAGE COPY' AND "+
			"state = 'In Progress'")
		delay.Close()
		p.checkCanceled(t, result)
		must(t, <-startClone(t, recipient, statement))
	}
	t.Run("backup", func(t *testing.T) { duringPageCopy(t, p.db, "CLONE LOCAL") })
	t.Run("donor", func(t *testing.T) { duringPageCopy(t, p.source, remote) })

	// Before 8.0.27, every clone holds the backup lock.
	withBackupLock := func(t *testing.T) <-chan error {
		p.resetSchema(t)
		must(t, p.source.Exec(t.Context(), "/*!80027 SET GLOBAL clone_block_ddl = ON */"))
		must(t, p.source.Exec(t.Context(), "SET GLOBAL clone_max_data_bandwidth = 1"))
		result := startClone(t, p.source, remote)
		p.awaitRow(t, p.db, "performance_schema.metadata_locks WHERE object_type = 'BACKUP LOCK'")
		return result
	}
	t.Run("backup lock", func(t *testing.T) {
		result := withBackupLock(t)
		p.commitBehindDDL(t)
		p.checkCanceled(t, result)
	})
	t.Run("DDL alone waits", func(t *testing.T) {
		result := withBackupLock(t)
		must(t, p.source.Exec(t.Context(), "ALTER TABLE shop.t ADD INDEX (n)"))
		p.await(t, "the clone to be named", func(r *tabletv1.ReplicationStatus) bool {
			return strings.Contains(r.GetBlockedBy(), "may finish")
		})
		must(t, p.source.Exec(t.Context(), "SET GLOBAL clone_max_data_bandwidth = 0"))
		must(t, <-result)
	})
}

func startClone(t *testing.T, db *dba.DB, statement string) <-chan error {
	dir := filepath.Join(servers.TempDir(t), "copy")
	result := make(chan error, 1)
	go func() { result <- db.Exec(t.Context(), statement+" DATA DIRECTORY = "+value.String(dir)) }()
	return result
}

// commitBehindDDL commits an index and a row in one group, so that they are applied in parallel.
func (p *pair) commitBehindDDL(t *testing.T) {
	t.Helper()
	must(t, p.source.Exec(t.Context(), "SET GLOBAL binlog_group_commit_sync_delay = 1000000"))
	altered := make(chan error, 1)
	go func() { altered <- p.source.Exec(t.Context(), "ALTER TABLE shop.t ADD INDEX (n)") }()
	p.awaitRow(t, p.source, "information_schema.processlist WHERE info LIKE 'ALTER%' AND "+
		"state = 'waiting for handler commit'")
	must(t, p.source.Exec(t.Context(), "UPDATE other.t SET id = id + 1",
		"SET GLOBAL binlog_group_commit_sync_delay = 0"))
	must(t, <-altered)
	p.awaitRow(t, p.db, "information_schema.processlist WHERE state LIKE 'Waiting for preceding transaction%'")
}

func (p *pair) awaitRow(t *testing.T, db *dba.DB, from string) {
	t.Helper()
	p.await(t, from, func(*tabletv1.ReplicationStatus) bool {
		r, err := db.Query(t.Context(), "SELECT 1 FROM "+from)
		return err == nil && len(r.Rows) > 0
	})
}

func (p *pair) checkCanceled(t *testing.T, result <-chan error) {
	t.Helper()
	began := time.Now()
	select {
	case err := <-result:
		if err == nil {
			t.Fatal("the clone finished, so there was no deadlock")
		}
		t.Logf("canceled after %v: %v", time.Since(began), err)
	case <-time.After(20 * time.Second):
		r, err := p.db.Query(t.Context(), "SELECT id, state FROM information_schema.processlist")
		must(t, err)
		t.Fatalf("the clone still runs: %q", r.Pairs())
	}
	p.replicate(t)
}
