package gateway

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// This file has the scenarios of TestRowLocks that count statements or have many clients.

// lockPoolSize leaves TestRowLocks fewer connections than it has workers.
const lockPoolSize = 40

// idList returns the numbers from 1 to n.
func idList(n int) string {
	var ids []string
	for id := range n {
		ids = append(ids, fmt.Sprint(id+1))
	}
	return strings.Join(ids, ", ")
}

// countOn returns how many of the measured statements contain a text.
func countOn(result tally.Result, text string) (n int) {
	for _, s := range result.Statements(tally.Foreground) {
		if strings.Contains(s.SQL, text) {
			n++
		}
	}
	return n
}

// listCosts counts the queries on the table for a statement on 50 rows that are not locked.
func (b lockFixture) listCosts(t *testing.T) {
	c := b.session(t)
	for id := 9; id <= 50; id++ {
		mustExec(t, c, fmt.Sprintf("INSERT INTO job VALUES (%d, 1, 0)", id))
	}
	meter := tally.New(t, tally.Of(b.servers...)...)
	list := " WHERE id IN (" + idList(50) + ")"
	const earlierWrite = "INSERT INTO done VALUES (1, 0)"
	for _, test := range []struct {
		statements []string
		atMost     int
	}{
		{[]string{"UPDATE job SET n = n + 1" + list}, 4},
		{[]string{"UPDATE job SET n = n + 1 WHERE id IN (5, 4)"}, 2},
		{[]string{"BEGIN", "DELETE FROM job" + list, "ROLLBACK"}, 4},
		{[]string{"BEGIN", "SELECT * FROM job" + list + " ORDER BY id FOR UPDATE", "ROLLBACK"}, 4},
		{[]string{"BEGIN", "SELECT * FROM job ORDER BY id LOCK IN SHARE MODE", "ROLLBACK"}, 6},
		{[]string{"BEGIN", "DELETE FROM job WHERE n > 0 ORDER BY id LIMIT 40", "ROLLBACK"}, 8},
		{[]string{"UPDATE job SET n = n WHERE id BETWEEN 1 AND 50"}, 2},
		// About every second key is on another shard than the one before it.
		{[]string{"BEGIN", earlierWrite, "UPDATE job SET n = n + 1" + list, "COMMIT"}, 32},
		{[]string{"BEGIN", "DELETE FROM done", "SELECT * FROM job" + list + " FOR UPDATE", "ROLLBACK"}, 32},
	} {
		result := meter.Count(t, func() { expectAll(t, c, test.statements...) })
		got := countOn(result, "FROM job") + countOn(result, "UPDATE job") + countOn(result, "FROM `job`")
		got -= countOn(result, "redo") // a record quotes its statements
		if got > test.atMost {
			t.Errorf("%.60q: %d queries, want at most %d\n%v", test.statements, got, test.atMost, result)
		}
	}
	expect(t, c, "SELECT SUM(n) FROM job", "102")
}

// lockedParent checks that SKIP LOCKED does not try a locked author again for each of their jobs.
func (b lockFixture) lockedParent(t *testing.T) {
	x, y := b.session(t), b.session(t)
	var values []string
	for id := 1; id <= 200; id++ {
		values = append(values, fmt.Sprintf("(%d, 7, 0)", id))
	}
	expectAll(t, x, "DELETE FROM job", "INSERT INTO job VALUES (201, 1, 0), "+strings.Join(values, ", "))
	meter := tally.New(t, tally.Of(b.servers...)...)
	const join = "SELECT j.id FROM job j JOIN author a ON a.id = j.author_id WHERE "
	expectAll(t, x, "BEGIN", join+"a.id = 7 ORDER BY j.id LIMIT 1 FOR UPDATE SKIP LOCKED => 1")
	for rest, want := range map[string]string{
		"a.id = 7 ORDER BY j.id LIMIT 1": "", "a.active ORDER BY j.id LIMIT 1": "201", "a.active LIMIT 5": "201",
	} {
		mustExec(t, y, "BEGIN")
		result := meter.Count(t, func() { expect(t, y, join+rest+" FOR UPDATE SKIP LOCKED", want) })
		if got := countOn(result, "SKIP LOCKED"); got > 24 {
			t.Errorf("%s: %d locking queries, want at most 24", rest, got)
		}
		mustExec(t, y, "ROLLBACK")
	}
	mustExec(t, x, "ROLLBACK")
}

// crowdedKeys has clients change random lists of a few rows in all the ways that lock in key order.
// None may get a deadlock, and each statement must take effect once.
func (b lockFixture) crowdedKeys(t *testing.T) {
	const clients, rounds = 6, 24
	var added atomic.Int64
	var running sync.WaitGroup
	for number := range clients {
		c := b.session(t)
		random := rand.New(rand.NewPCG(uint64(number), 0))
		if number%2 == 0 {
			mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
		}
		running.Go(func() {
			for round := 0; round < rounds && !t.Failed(); round++ {
				ids := random.Perm(8)
				list := fmt.Sprintf("WHERE id IN (%d, %d, %d, %d)", ids[0]+1, ids[1]+1, ids[2]+1, ids[3]+1)
				// Without the hint, a server may scan so small a table, and lock every row.
				update := "UPDATE job FORCE INDEX (PRIMARY) SET n = n + 1 " + list
				lock := "SELECT * FROM job FORCE INDEX (PRIMARY) " + list + " ORDER BY id FOR UPDATE"
				earlier := fmt.Sprintf("INSERT INTO done VALUES (%d, 0)", number*rounds+round)
				forms := [][]string{
					{update}, {"BEGIN", lock, update, "COMMIT"},
					{"BEGIN", earlier, update, "COMMIT"}, {"BEGIN", earlier, lock, update, "COMMIT"},
				}
				expectAll(t, c, forms[random.IntN(len(forms))]...)
				added.Add(4)
			}
		})
	}
	running.Wait()
	expect(t, b.session(t), "SELECT SUM(n) FROM job", fmt.Sprint(added.Load()))
}

// queueLibrary has the statements with which a library takes jobs from a table. In take, ? stands
// for the list of the first column of poll.
type queueLibrary struct{ name, level, poll, take string }

var queueLibraries = []queueLibrary{
	{
		"Solid Queue", "REPEATABLE READ",
		"SELECT `task`.`id`, `task`.`job_id` FROM `task` ORDER BY `task`.`priority` ASC, `task`.`job_id` ASC " +
			"LIMIT 3 FOR UPDATE SKIP LOCKED",
		"DELETE FROM `task` WHERE `task`.`id` IN (?)",
	},
	{
		"Laravel", "REPEATABLE READ",
		"select * from `task` where `queue` = 'default' and ((`reserved_at` is null and `available_at` <= 1700000000)" +
			" or (`reserved_at` <= 1699999910)) order by `id` asc limit 1 FOR UPDATE SKIP LOCKED",
		"update `task` set `reserved_at` = 1700000000 where `id` = ?",
	},
	{
		"Django", "READ COMMITTED",
		"SELECT `task`.`id`, `task`.`queue` FROM `task` WHERE (`task`.`reserved_at` IS NULL AND `task`.`queue` IN " +
			"('default', 'mail')) ORDER BY `task`.`priority` DESC, `task`.`available_at` ASC LIMIT 1 " +
			"FOR UPDATE SKIP LOCKED",
		"UPDATE `task` SET `reserved_at` = 1 WHERE `task`.`id` = ?",
	},
	{
		"Django with a join", "READ COMMITTED",
		"SELECT `task`.`id` FROM `task` INNER JOIN `author` ON (`task`.`job_id` = `author`.`id`) " +
			"WHERE `task`.`reserved_at` IS NULL ORDER BY `task`.`id` ASC LIMIT 1 FOR UPDATE SKIP LOCKED",
		"UPDATE `task` SET `reserved_at` = 1 WHERE `task`.`id` = ?",
	},
}

// manyWorkers empties a queue with more workers than the gateway has connections to a server. Each
// job must be taken once, and the workers must not all try the same rows.
func (b lockFixture) manyWorkers(t *testing.T) {
	const jobs, workers = 300, 100
	c := b.session(t)
	var values []string
	for id := 1; id <= jobs; id++ {
		values = append(values, fmt.Sprintf("(%d, %d, %d, 'default', NULL, %[2]d)", id, 1000+id, id%3))
	}
	var authors []string
	for id := 1; id <= jobs; id++ {
		authors = append(authors, fmt.Sprintf("(%d)", 1000+id))
	}
	mustExec(t, c, "INSERT INTO author (id) VALUES "+strings.Join(authors, ", "))
	meter := tally.New(t, tally.Of(b.servers...)...)
	for _, library := range queueLibraries {
		t.Run(library.name, func(t *testing.T) {
			expectAll(t, c, "DELETE FROM task", "INSERT INTO task VALUES "+strings.Join(values, ", "))
			var conns []*client.Conn
			for range workers {
				conns = append(conns, b.session(t))
				mustExec(t, conns[len(conns)-1], "SET SESSION TRANSACTION ISOLATION LEVEL "+library.level)
			}
			taken := make([][]string, workers)
			result := meter.Count(t, func() {
				var running sync.WaitGroup
				for i, w := range conns {
					running.Go(func() { taken[i] = library.work(t, w) })
				}
				running.Wait()
			})
			distinct := map[string]bool{}
			total := 0
			for _, ids := range taken {
				total += len(ids)
				for _, id := range ids {
					distinct[id] = true
				}
			}
			if total != jobs || len(distinct) != jobs {
				t.Errorf("the workers took %d jobs, %d of them distinct; want %d", total, len(distinct), jobs)
			}
			queries := countOn(result, "SKIP LOCKED")
			t.Logf("%d locking queries for %d jobs", queries, jobs)
			if queries > jobs*workers/4 {
				t.Errorf("the workers needed %d locking queries for %d jobs", queries, jobs)
			}
		})
	}
}

// work takes jobs until it finds none, and returns their ids.
func (q queueLibrary) work(t *testing.T, c *client.Conn) (taken []string) {
	for {
		expectAll(t, c, "BEGIN")
		_, found, err := c.QueryAll(t.Context(), q.poll)
		if err != nil {
			t.Error(err)
		}
		if len(found) == 0 || t.Failed() {
			expectAll(t, c, "ROLLBACK")
			return taken
		}
		var ids []string
		for _, row := range found {
			ids = append(ids, row[0].String())
		}
		expectAll(t, c, strings.Replace(q.take, "?", strings.Join(ids, ", "), 1), "COMMIT")
		taken = append(taken, ids...)
	}
}
