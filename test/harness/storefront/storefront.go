// Package storefront is an application for the tests of rehearsals. Its reads have many shapes, and
// most of them leave something open. Its writes include rows that keep changing back.
package storefront

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const (
	buyers    = 200
	purchases = 1000
	visits    = 4000
	repeats   = 7
)

// Statements whose findings the tests plant.
const (
	// PlantedRead reads a row that no write changes. PlantRow makes it wrong.
	PlantedRead = "SELECT name AS planted FROM buyer WHERE id = 7"
	PlantRow    = "UPDATE %s.buyer SET name = 'wrong' WHERE id = 7"
	// SlowRead reads 100 rows by an index. After PlantSlowness, it reads 400,000.
	SlowRead = "SELECT SUM((SELECT MIN(b.id) FROM visit b WHERE b.token = a.token)) AS slow FROM visit a " +
		"WHERE a.id <= 100"
	PlantSlowness = "ALTER TABLE %s.visit DROP KEY token"
	// RefusedWrite works only while the tables are not sharded.
	RefusedWrite = "UPDATE purchase SET total = total + 1, " +
		"paid = (SELECT COUNT(*) FROM buyer WHERE buyer.id = purchase.total) WHERE id = 999"
)

// Schema returns the statements that create and fill the tables. buyer and purchase get the given
// clauses, such as SHARD BY.
func Schema(buyerClause, purchaseClause string) []string {
	rows := func(n int, row func(i int) string) string {
		list := make([]string, n)
		for i := range list {
			list[i] = row(i + 1)
		}
		return strings.Join(list, ", ")
	}
	// Several spellings are equal under the collation.
	cities := []string{"Oslo", "OSLO", "Lima", "lima", "Pune", "Köln", "Koln"}
	return []string{
		"CREATE TABLE buyer (id bigint PRIMARY KEY, name varchar(30) NOT NULL, city varchar(20), score double, " +
			"KEY (city), UNIQUE (name)) " + buyerClause,
		"CREATE TABLE purchase (id bigint NOT NULL, buyer_id bigint NOT NULL, total int NOT NULL, paid int NOT NULL, " +
			"PRIMARY KEY (buyer_id, id), KEY (id)) " + purchaseClause,
		"CREATE TABLE visit (id int PRIMARY KEY, token int NOT NULL, KEY token (token))",
		"INSERT INTO buyer VALUES " + rows(buyers, func(i int) string {
			return fmt.Sprintf("(%d, 'buyer %d', '%s', 1e0 / %d)", i, i, cities[i%len(cities)], i)
		}),
		"INSERT INTO purchase VALUES " + rows(purchases, func(i int) string {
			return fmt.Sprintf("(%d, %d, %d, 0)", i, 1+i%buyers, i%17)
		}),
		"INSERT INTO visit VALUES " + rows(visits, func(i int) string { return fmt.Sprintf("(%d, %d)", i, i) }),
	}
}

// reads has one placeholder each, for the ID of a buyer.
func reads() []string {
	return []string{
		"SELECT * FROM buyer WHERE id = ?",
		"SELECT * FROM buyer WHERE id = ? LIMIT 1",
		"SELECT * FROM buyer WHERE name = 'buyer 12' AND id <> ?", // it may use a global index
		"SELECT 1 FROM purchase WHERE buyer_id = ? LIMIT 1",
		"SELECT * FROM purchase WHERE buyer_id = ?",
		"SELECT id, total FROM purchase WHERE buyer_id = ? ORDER BY total DESC, id LIMIT 3",
		"SELECT b.name, p.total FROM buyer b JOIN purchase p ON p.buyer_id = b.id WHERE b.id = ?",
		"SELECT COUNT(*), SUM(total), AVG(total) FROM purchase WHERE buyer_id = ?",
		"SELECT paid FROM purchase WHERE buyer_id = 1 + ? % 8",
		"SELECT id, name FROM buyer WHERE id IN (?, 3, 11, 150)",
		"SELECT id, city FROM buyer WHERE id >= ? ORDER BY id LIMIT 5 OFFSET 2",
		"SELECT id, total FROM purchase WHERE buyer_id >= ? ORDER BY total LIMIT 10",
		"SELECT id FROM buyer WHERE id > ? LIMIT 4",
		"SELECT city, COUNT(*), SUM(score) FROM buyer WHERE id <= ? GROUP BY city",
		"SELECT DISTINCT city FROM buyer WHERE id > ? ORDER BY city",
		"SELECT COUNT(*), GROUP_CONCAT(id) FROM buyer WHERE id BETWEEN ? AND 200 AND id % 20 = 0",
		"SELECT id, NOW(6), UUID() FROM buyer WHERE id = ?",
		"SELECT id FROM buyer WHERE id = ? UNION SELECT buyer_id FROM purchase WHERE id = 5",
		"SELECT b.id FROM buyer b LEFT JOIN visit v ON v.id = b.id WHERE b.id = ?",
	}
}

// Read runs one random read as text, as a prepared statement or in a transaction.
func Read(ctx context.Context, db *sql.DB, rng *rand.Rand) error {
	all := reads()
	query, buyer := all[rng.IntN(len(all))], 1+rng.IntN(buyers)
	switch rng.IntN(8) {
	case 0:
		_, err := db.ExecContext(ctx, query, buyer)
		return err
	case 1:
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		_, err = tx.ExecContext(ctx, query, buyer)
		return err
	}
	_, err := db.ExecContext(ctx, strings.Replace(query, "?", fmt.Sprint(buyer), 1))
	return err
}

// StartWrites writes until stop is called. stop returns the number of increments of visit 4000's
// token, by which a test sees that no write ran twice.
func StartWrites(t *testing.T, db *sql.DB) (stop func() (increments int)) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	rng := testenv.Rand(t, "writes")
	increments := 0
	wg.Go(func() {
		for retry.Sleep(ctx, 20*time.Millisecond) == nil {
			for _, statement := range []string{
				fmt.Sprint("UPDATE purchase SET paid = 1 - paid WHERE buyer_id = ", 1+rng.IntN(8)),
				fmt.Sprint("UPDATE purchase SET total = (total + 1) % 17 WHERE buyer_id = ", 1+rng.IntN(buyers)),
				fmt.Sprintf("INSERT INTO buyer (id, name) VALUES (%d, 'guest')", buyers+1),
				"DELETE FROM buyer WHERE name = 'guest'",
				fmt.Sprint("UPDATE visit SET token = token + 1 WHERE id = ", visits),
			} {
				// A cancellation would leave the outcome unknown.
				if _, err := db.Exec(statement); err != nil {
					t.Errorf("%s: %v", statement, err)
					return
				}
			}
			increments++
		}
	})
	stop = func() int {
		cancel()
		wg.Wait()
		return increments
	}
	t.Cleanup(func() { stop() })
	return stop
}

// Rehearsal runs one rehearse command in its several forms.
type Rehearsal struct {
	T       *testing.T
	Cluster *cluster.Cluster
	// Command is the command without flags.
	Command []string
}

func (r Rehearsal) run(flags ...string) (*rehearsalv1.GetRehearsalResponse, error) {
	r.T.Helper()
	args := append(append(append([]string{}, r.Command...), "--json"), flags...)
	cmd := r.Cluster.Command(r.T.Context(), args...)
	var errOut strings.Builder
	cmd.Stderr = &errOut
	out, err := cmd.Output()
	res := new(rehearsalv1.GetRehearsalResponse)
	if decodeErr := protojson.Unmarshal(out, res); decodeErr != nil {
		r.T.Fatalf("%v: %v: %s%s", args, err, out, &errOut)
	}
	return res, err
}

// Start starts to mirror a share of the statements, such as "10%".
func (r Rehearsal) Start(share string) *rehearsalv1.Rehearsal {
	r.T.Helper()
	res, _ := r.run("--share="+share, "--duration=2h", "--wait=false") // it has printed a report
	return res.GetRehearsal()
}

// Totals returns the counts so far.
func (r Rehearsal) Totals() *rehearsalv1.Counts {
	r.T.Helper()
	res, _ := r.run("--report") // it fails for a report that is not clean
	return res.GetReport().GetTotals()
}

// Finish runs the command with flags that wait for the final report, and checks its exit status.
func (r Rehearsal) Finish(flags ...string) *rehearsalv1.GetRehearsalResponse {
	r.T.Helper()
	res, err := r.run(flags...)
	if res.GetClean() != (err == nil) {
		r.T.Errorf("clean is %v, and the command has ended with %v", res.GetClean(), err)
	}
	return res
}

// WantClean mirrors at least n reads under writes, and fails the test unless the report is clean
// and most of them were equal.
func (r Rehearsal) WantClean(db *sql.DB, n uint64) {
	t := r.T
	t.Helper()
	token := func() (value int) {
		if err := db.QueryRow(fmt.Sprint("SELECT token FROM visit WHERE id = ", visits)).Scan(&value); err != nil {
			t.Fatal(err)
		}
		return value
	}
	before := token()
	r.Start("100%")
	stopWrites := StartWrites(t, db)
	rng := testenv.Rand(t, "reads")
	reads := func(c *rehearsalv1.Counts) uint64 { return c.GetEqual() + c.GetSkipped() + c.GetDifferent() }
	for last, progressed := uint64(0), time.Now(); last < n; {
		for range min(n, 2000) {
			if err := Read(t.Context(), db, rng); err != nil {
				t.Fatal(err)
			}
		}
		if now := reads(r.Totals()); now > last {
			last = now
			progressed = time.Now()
		}
		if time.Since(progressed) > 3*time.Minute {
			t.Fatalf("the rehearsal has stalled after %d reads", last)
		}
	}
	res := r.Finish("--stop")
	increments := stopWrites()
	totals := res.GetReport().GetTotals()
	t.Logf("%v", totals)
	for _, d := range res.GetReport().GetDigests() {
		c := d.GetCounts()
		if c.GetDifferent()+c.GetRefused() > 0 {
			t.Errorf("%s: %v\n%v", d.GetText(), c, d.GetExample())
		} else if c.GetSkipped() > c.GetEqual() {
			t.Logf("%s: %v: %s", d.GetText(), c, d.GetSkipReason())
		}
	}
	if !res.GetClean() || totals.GetEqual() < reads(totals)*8/10 || totals.GetPlanned() == 0 {
		t.Errorf("the report has %v: %s", totals, res.GetObstacle())
	}
	if got := token() - before; got != increments {
		t.Errorf("%d increments have added %d", increments, got)
	}
}

// Repeat runs a statement often enough for its latency to count.
func Repeat(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		for range repeats {
			if _, err := db.ExecContext(t.Context(), statement); err != nil {
				t.Fatalf("%s: %v", statement, err)
			}
		}
	}
}

// Digest returns the digest whose text contains part.
func Digest(t *testing.T, res *rehearsalv1.GetRehearsalResponse, part string) *rehearsalv1.Digest {
	t.Helper()
	for _, d := range res.GetReport().GetDigests() {
		if strings.Contains(d.GetText(), part) {
			return d
		}
	}
	t.Fatalf("no digest has %q: %v", part, res)
	return nil
}

// WantWrongRow fails the test unless the report has the row of PlantRow.
func WantWrongRow(t *testing.T, res *rehearsalv1.GetRehearsalResponse) {
	t.Helper()
	d := Digest(t, res, "planted")
	rows := fmt.Sprint(d.GetExample().GetServingRows(), d.GetExample().GetOtherRows())
	if res.GetClean() || d.GetCounts().GetDifferent() == 0 || rows != `[("buyer 7")] [("wrong")]` {
		t.Errorf("the wrong row is reported as %v", d)
	}
}

// WantFindings runs the reads whose findings were planted, and fails the test unless the report has
// both. It also runs the given writes, which the other side must refuse.
func (r Rehearsal) WantFindings(db *sql.DB, refused ...string) {
	t := r.T
	t.Helper()
	r.Start("100%")
	Repeat(t, db, PlantedRead, SlowRead)
	Repeat(t, db, refused...)
	res := r.Finish("--stop")
	WantWrongRow(t, res)
	if d := Digest(t, res, "slow"); !d.GetSlower() || d.GetCounts().GetDifferent() > 0 {
		t.Errorf("the slow query is reported as %v", d)
	}
	if got := res.GetReport().GetTotals().GetRefused(); got != uint64(repeats*len(refused)) {
		t.Errorf("%d statements are reported as refused: %v", got, res)
	}
}
