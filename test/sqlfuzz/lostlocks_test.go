package sqlfuzz

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// testLostLocks lets another client write between a KILL and a crash. The replay must then make
// exactly the changes of its original, or be refused.
func (s *shop) testLostLocks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	setLevel := func(level string) {
		for _, conn := range s.others {
			execute(t, conn, "SET SESSION TRANSACTION ISOLATION LEVEL "+level)
		}
	}
	defer s.replays.beforeLoss.Store(nil)
	defer s.replays.afterLoss.Store(nil)
	refused := 0
	s.generate(t, cmp.Or(*replaysFlag, 300), func(t *testing.T, conn *client.Conn, sql string, interfere func()) error {
		original, beforeReplay := make(chan map[string]int, 1), make(chan string, 1)
		s.replays.beforeLoss.Store(new(func() {
			setLevel("READ COMMITTED")
			committed := s.rows(t)
			setLevel("READ UNCOMMITTED")
			original <- changes(committed, s.rows(t))
		}))
		s.replays.afterLoss.Store(new(func() {
			for _, shard := range s.shards { // this waits for the rollback
				execute(t, shard.conn, "SELECT seq FROM _pelorus.redo FOR UPDATE")
			}
			interfere()
			interfere()
			beforeReplay <- s.rows(t)
		}))
		var err error
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, err = conn.Exec(t.Context(), sql)
		}()
		if failing, shard := s.replays.awaitFailing(t, done); shard != nil {
			refused++
			for _, shard := range s.shards {
				execute(t, shard.conn, fmt.Sprintf("DELETE FROM _pelorus.redo WHERE txn_id = '%s'", failing.TxnID))
			}
			<-done
		} else if len(original) > 0 {
			if want, got := <-original, changes(<-beforeReplay, s.rows(t)); !maps.Equal(got, want) {
				t.Errorf("the original has made the changes\n%v\nand its replay\n%v", want, got)
			}
		}
		return err
	})
	t.Logf("%d replays were refused", refused)
	if refused == 0 {
		t.Error("the other client has never changed a row of the transaction")
	}
}

// changes returns by how much each line is more frequent in one result of shop.rows than in an
// earlier one.
func changes(before, after string) map[string]int {
	counts := map[string]int{}
	for row := range strings.SplitSeq(after, "\n") {
		counts[row]++
	}
	for row := range strings.SplitSeq(before, "\n") {
		counts[row]--
	}
	maps.DeleteFunc(counts, func(row string, n int) bool { return n == 0 || row == "" })
	return counts
}

// testOpenTransaction replays a trigger that has skipped a row on which another client is working.
// Neither that change nor one after the snapshot may count as the transaction's own.
func (s *shop) testOpenTransaction(t *testing.T) {
	conn, other := dial(t, client.Config{Addr: s.addr}), s.others[0]
	for _, level := range []string{"READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"} {
		s.empty(t)
		execute(t, other, "INSERT INTO price VALUES (1, 1, 10), (1, 4, 10)")
		execute(t, conn, "SET SESSION TRANSACTION ISOLATION LEVEL "+level, "BEGIN", claimRole,
			"SELECT * FROM cart WHERE u = 1", "INSERT INTO task VALUES (1, 1, 1), (1, 2, 4)")
		const update = "UPDATE price SET n = n + 1 WHERE u = 1 AND k = 1"
		execute(t, other, update, "BEGIN", update)
		must(t, s.commit(t, conn, "COMMIT", func() { execute(t, other, "COMMIT") }))
	}
}
