package placement

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// diesDuringKeyWrites kills a gateway while both insert children and delete their parents. The
// other gateway goes on, and so meets the transactions that the dead one has left in doubt.
func (f *fixture) diesDuringKeyWrites() {
	const parents, kills = 8, 3
	f.exec("CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE child (id BIGINT PRIMARY KEY, parent INT NOT NULL, "+
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)")

	// A parent's ID is never used again, because a new row would hide the orphans of the old one.
	var newest, children, inserted, deleted atomic.Int64
	ctx, cancel := context.WithCancel(f.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for gateway := range 2 {
		db := f.open(gateway, f.database)
		// Any write may fail: its parent is gone, it deadlocks, or its gateway is down.
		write := func(count *atomic.Int64, sql string) {
			result, err := db.Exec(sql)
			if err != nil || gateway == 0 || count == nil {
				return
			}
			n, _ := result.RowsAffected()
			count.Add(n)
		}
		wg.Go(func() {
			for retry.Sleep(ctx, 10*time.Millisecond) == nil {
				id := newest.Add(1)
				write(nil, fmt.Sprintf("INSERT INTO parent VALUES (%d)", id))
				write(&deleted, fmt.Sprint("DELETE FROM parent WHERE id = ", id-parents))
			}
		})
		for writer := range 2 {
			random := testenv.Rand(f.t, gateway, writer)
			wg.Go(func() {
				for retry.Sleep(ctx, time.Millisecond) == nil {
					parent := newest.Load() - random.Int64N(parents+1)
					write(&inserted, fmt.Sprintf("INSERT INTO child VALUES (%d, %d)", children.Add(1), parent))
				}
			})
		}
	}
	for range kills {
		inserted.Store(0)
		deleted.Store(0)
		f.WaitFor("writes through the second gateway", func() error {
			if inserted.Load() < 20 || deleted.Load() < 5 {
				return errors.New("too few")
			}
			return nil
		})
		f.Kill("gateway-2")
		f.Pelorus("local", "restart", "gateway-2", "--dir", f.Dir)
	}
	cancel()
	wg.Wait()

	// A cascade that is in doubt may have reached only some shards. A real orphan never goes away.
	f.WaitFor("no orphans", func() error {
		var n int
		err := f.db.QueryRow("SELECT COUNT(*) FROM child LEFT JOIN parent ON parent.id = child.parent " +
			"WHERE parent.id IS NULL").Scan(&n)
		if err == nil && n > 0 {
			return fmt.Errorf("%d children have no parent", n)
		}
		return err
	})
}
