package gateway

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// innodbTables reads the tables of information_schema for which a server demands PROCESS.
func (b *fixture) innodbTables(t *testing.T) {
	b.newUser(t, "watcher", "PROCESS ON *.*", "SELECT ON shop.*")
	b.newUser(t, "blind", "ALL ON shop.*")
	root, watcher, blind := connect(t, b.addr, "shop"), b.login(t, "watcher", "shop"), b.login(t, "blind", "shop")
	const count = "SELECT COUNT(*) > 0 FROM information_schema.INNODB_METRICS"
	// Neither user may get the other's plan.
	expectAll(t, blind, "1227 "+count, "1227 "+count)
	expectAll(t, watcher, count+" => 1", count+" => 1", "1227 SELECT * FROM information_schema.INNODB_CMP_RESET WHERE "+
		"1 = (SELECT 1 FROM information_schema.INNODB_BUFFER_PAGE LIMIT 1)")
	expectAll(t, blind, "1227 "+count, "SELECT COUNT(*) FROM information_schema.FILES => 0")
	if _, err := blind.Prepare(t.Context(), count); !errno.Is(err, errno.PrivilegeNeeded) {
		t.Errorf("prepare without PROCESS: %v", err)
	}
	if !root.IsMariaDB() {
		expectAll(t, watcher, "SELECT COUNT(*) FROM information_schema.FILES WHERE TABLESPACE_NAME = 'mysql' => 1")
	}

	t.Run("all tables", func(t *testing.T) {
		list := rows(t, b.direct(t, 0, ""), "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
			"'information_schema' AND TABLE_NAME LIKE 'INNODB%' AND TABLE_NAME NOT REGEXP '_FT_|_RESET|_PAGE'")
		for name := range strings.FieldsSeq(list) {
			expectAll(t, watcher, "SELECT * FROM information_schema."+name)
			if _, err := watcher.Prepare(t.Context(), "SELECT * FROM information_schema."+name); err != nil {
				t.Errorf("prepare a query of %s: %v", name, err)
			}
		}
	})
	t.Run("like a server", func(t *testing.T) {
		query := "SELECT t.name, i.name, i.n_fields + 1 FROM information_schema.innodb_tables t " +
			"JOIN information_schema.innodb_indexes i USING (table_id) WHERE t.name LIKE 'mysql/%' OR " +
			"t.name LIKE '%/sbtest1' ORDER BY t.table_id, i.index_id"
		if root.IsMariaDB() {
			query = strings.ReplaceAll(query, "innodb_", "innodb_sys_")
		}
		for i, shard := range []string{"shop:-80", "shop:80-"} {
			got, want := rows(t, b.open(t, shard, ""), query), rows(t, b.direct(t, i, ""), query)
			if got != want || want == "" {
				t.Errorf("%s: got\n%s\nwant\n%s", shard, got, want)
			}
		}
	})
	t.Run("transactions", b.innodbTransactions)
	t.Run("deadlock", b.innodbReadersSpareDetector)
}

func (b *fixture) innodbTransactions(t *testing.T) {
	holder, watcher := connect(t, b.addr, "shop"), connect(t, b.addr, "shop:-80")
	expectAll(t, holder, "BEGIN", "UPDATE sbtest1 SET v = v + 1 WHERE id = 1")
	expectAll(t, watcher, fmt.Sprint("SELECT p.id FROM information_schema.innodb_trx JOIN "+
		"information_schema.processlist p ON p.id = trx_mysql_thread_id WHERE trx_rows_modified = 1 AND "+
		"trx_started > NOW() - INTERVAL 1 DAY => ", holder.ConnectionID()))

	// A statement that no client of this gateway has sent may be an agent's.
	var wg sync.WaitGroup
	defer wg.Wait()
	direct := b.direct(t, 0, "shop")
	wg.Go(func() { _, _ = direct.ExecContext(t.Context(), "UPDATE sbtest1 SET v = v /* secret */ WHERE id = 1") })
	const waiting = "SELECT COALESCE(MAX(CONCAT(trx_mysql_thread_id, ' ', trx_query IS NULL)), '') " +
		"FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
	eventually(t, "the lock wait", func() bool { return firstValue(t, watcher, waiting) != "" })
	expectAll(t, watcher, waiting+" => 0 1")
	if watcher.IsMariaDB() {
		expectAll(t, watcher, "SELECT CONCAT(COUNT(*), COUNT(lock_data)) FROM information_schema.innodb_locks => 20")
	}
	expectAll(t, holder, "ROLLBACK")
}

// innodbReadersSpareDetector polls innodb_trx more often than a server would refresh it.
func (b *fixture) innodbReadersSpareDetector(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for _, shard := range []string{"shop:-80", "shop:80-", "shop:-80", "shop:80-"} {
		c := connect(t, b.addr, shard)
		wg.Go(func() {
			for ctx.Err() == nil {
				expectAll(t, c, "SELECT COUNT(*) FROM information_schema.innodb_trx")
			}
		})
	}
	first, second := connect(t, b.addr, "shop"), connect(t, b.addr, "shop")
	const lock = "UPDATE sbtest1 SET v = v + 1 WHERE id = "
	expectAll(t, first, "SET innodb_lock_wait_timeout = 30", "BEGIN", lock+"1")
	expectAll(t, second, "SET innodb_lock_wait_timeout = 30", "BEGIN", lock+"4")
	done := make(chan error, 1)
	go func() { _, err := first.Exec(t.Context(), lock+"4"); done <- err }()
	_, err := second.Exec(t.Context(), lock+"1")
	if other := <-done; !errno.Is(err, errno.Deadlock) && !errno.Is(other, errno.Deadlock) {
		t.Errorf("got %v and %v, want a deadlock", err, other)
	}
	expectAll(t, first, "ROLLBACK")
	expectAll(t, second, "ROLLBACK")
}
