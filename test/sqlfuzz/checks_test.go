package sqlfuzz

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// checkCase is an entry of testdata/checks.yaml, which describes the fields.
type checkCase struct {
	Name, Flavor, Schema, Rows, Transaction, Harmless, Conflict, Stable, Cleanup string

	Unchecked, Unsafe bool
}

func (c *checkCase) isNeverReplayed() bool { return c.Unchecked || c.Unsafe }

// testChecks replays each case twice. The check must accept the replay after an ordinary crash, and
// must refuse it after a conflicting write. Neither commit may scan a large table.
func (f *fleet) testChecks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	text, err := os.ReadFile("testdata/checks.yaml")
	must(t, err)
	var cases []checkCase
	must(t, yaml.Unmarshal(text, &cases))
	cases = slices.DeleteFunc(cases, func(c checkCase) bool { return c.Flavor != "" && c.Flavor != f.flavor })
	schema := []string{createClaim, fillClaim}
	vschemas := map[string]string{script.Sharded: `{"sharded": true}`}
	c := f.start(t, script.Script{Shards: 2, VSchemas: vschemas, Schema: schema})
	for i := range 2 * len(cases) {
		hasConflict := i%2 == 1
		t.Run(fmt.Sprint(cases[i/2].Name, "/conflict=", hasConflict), func(t *testing.T) {
			wantsRefusal := hasConflict || cases[i/2].isNeverReplayed()
			if isRefused := f.replayCase(t, c, &cases[i/2], i); isRefused != wantsRefusal {
				t.Errorf("the replay was refused: %v", isRefused)
			}
		})
	}
}

// volatileRefusal matches the refusal of a decision by a random value, or of a read of one.
var volatileRefusal = regexp.MustCompile(
	`PLR1215.*(random value|values that a trigger generates|which has values from|copying generated values)`)

// statementsOf returns the lines of a field, with the names of one run.
func statementsOf(field string, run int) []string {
	const many = "(WITH RECURSIVE r (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM r WHERE i < 109) " +
		"SELECT x.i * 110 + y.i + 1 AS i FROM r x, r y) q"
	field = strings.NewReplacer("$many", many, "$", fmt.Sprint("t", run)).Replace(field)
	return strings.FieldsFunc(field, func(r rune) bool { return r == '\n' })
}

func (f *fleet) replayCase(t *testing.T, c *cluster, x *checkCase, run int) (isRefused bool) {
	conn, other := dial(t, client.Config{Addr: c.addr}), dial(t, client.Config{Addr: c.shards[0].Addr})
	execute(t, conn, statementsOf(x.Schema, run)...)
	execute(t, other, statementsOf(x.Rows, run)...)
	execute(t, conn, "BEGIN", claimRole)
	if x.Unsafe {
		defer execute(t, conn, "ROLLBACK")
		err := conn.ExecAll(t.Context(), statementsOf(x.Transaction, run)...)
		t.Logf("the transaction has ended with %v", err)
		return err != nil && volatileRefusal.MatchString(err.Error())
	}
	execute(t, conn, statementsOf(x.Transaction, run)...)
	readStable := func() (rows []string) {
		for _, query := range statementsOf(x.Stable, run) {
			must(t, conn.EachRow(t.Context(), query, func(row []string) { rows = append(rows, fmt.Sprint(row)) }))
		}
		return rows
	}
	written := readStable()
	scanned := func() (sum int) {
		must(t, other.EachRow(t.Context(), "SHOW GLOBAL STATUS LIKE 'Handler_read%next'", func(row []string) {
			n, _ := strconv.Atoi(row[1])
			sum += n
		}))
		return sum
	}
	before := scanned()
	f.replays.beforeLoss.Store(new(func() {
		// Other work of the server also counts, but a check would read a large table twice.
		if n := scanned() - before; n > 24_000 {
			t.Errorf("the commit has read %d rows", n)
		}
		execute(t, other, statementsOf(x.Harmless, run)...)
	}))
	defer f.replays.beforeLoss.Store(nil)
	if run%2 == 1 {
		f.replays.afterLoss.Store(new(func() { execute(t, other, statementsOf(x.Conflict, run)...) }))
		defer f.replays.afterLoss.Store(nil)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if _, err := conn.Exec(t.Context(), "COMMIT"); err != nil {
			t.Error(err)
		}
	}()
	failing, shard := f.replays.awaitFailing(t, done)
	if shard != nil {
		execute(t, other, fmt.Sprintf("DELETE FROM _pelorus.redo WHERE txn_id = '%s'", failing.TxnID))
	}
	<-done
	if shard == nil {
		if stored := readStable(); !slices.Equal(stored, written) {
			t.Errorf("the transaction has read %v, but its replay has stored %v", written, stored)
		}
	}
	execute(t, other, statementsOf(x.Cleanup, run)...)
	return shard != nil
}
