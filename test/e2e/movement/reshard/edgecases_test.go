package reshard

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// edgeCase is a kind of table that other tools have copied incorrectly.
type edgeCase struct {
	name, columns string
	// into is the column list for values. Empty means all columns.
	into string
	// values computes a row from its number n, starting at 1. change is the SET clause that
	// modifies a row.
	values, change string
	// onlyFlavor restricts the table to one flavor. Empty means both.
	onlyFlavor string
}

// edgeCases covers keys, types and character sets that have caused data loss elsewhere.
var edgeCases = []edgeCase{
	{
		name: "types",
		into: "(id, ti, mi, de, fl, db, bi, da, dt, ts, tm, ye, la, u3, u4, bn, vb, en, se, js, ge, te, bl, un)",
		columns: `id BIGINT UNSIGNED PRIMARY KEY, ti TINYINT, mi MEDIUMINT UNSIGNED, de DECIMAL(30,10), fl FLOAT, db DOUBLE, bi BIT(64), da DATE, dt DATETIME(6), ts TIMESTAMP(6) NULL, tm TIME(3), ye YEAR,
		la VARCHAR(20) CHARACTER SET latin1, u3 VARCHAR(20) CHARACTER SET utf8mb3, u4 VARCHAR(20) CHARACTER SET utf8mb4, bn BINARY(4), vb VARBINARY(20), en ENUM('a','ä','2') CHARACTER SET latin1, se SET('x','y','z'),
		js JSON, ge GEOMETRY, te TEXT CHARACTER SET latin1, bl BLOB, vi INT AS (ti + 1) VIRTUAL, st BIGINT AS (mi * 2) STORED, un INT UNIQUE`,
		values: `n, 100 - n, n * 1000, n / 7, n / 3, n / 3, 18446744073709551615 - n, IF(n % 3, '0000-00-00', '2024-02-29'), '2024-02-29 23:59:59.000001', FROM_UNIXTIME(n * 1e7 + 0.5), '-838:59:59.000', 1901 + n,
		'ÿäß', '日本', '😀', x'00ff', x'00275c0a', 1 + n % 3, n % 8, JSON_OBJECT('k', n, 'l', 'ü'), ST_GeomFromText(CONCAT('POINT(', n, ' 1)')), 'ß\\n''"', x'00010203', NULLIF(n % 5, n % 5) + n`,
		change: "fl = fl + 1.1, la = 'é', bi = bi - 1, js = JSON_OBJECT('neu', 1), dt = '0000-00-00', en = '2', ts " +
			"= NULL, bl = ''",
	},
	{
		name: "folded", columns: "name VARCHAR(30) CHARACTER SET utf8mb4 PRIMARY KEY, id INT",
		values: "CONCAT('Straße ', n), n", change: "id = id",
	},
	{
		name: "composite", columns: "a INT, b VARCHAR(9) CHARACTER SET latin1, id INT, PRIMARY KEY (b, a), KEY id (id)",
		values: "n, CHAR(97 + n % 26), n", change: "a = a + 1000",
	},
	{
		name: "bytes", columns: "k VARBINARY(16) PRIMARY KEY, id INT, KEY (id)",
		values: "CONCAT(x'00', CHAR(n % 256), x'ff', n), n", change: "k = CONCAT(k, x'00')",
	},
	{name: "without", columns: "id INT NOT NULL, v INT, UNIQUE KEY (id)", values: "n, n", change: "v = NULL"},
	{
		name: "chosen", columns: "kind ENUM('z','y','x'), at DATETIME(3), id INT, PRIMARY KEY (kind, at)",
		values: "1 + n % 3, '2024-01-01' + INTERVAL n SECOND, n", change: "at = at + INTERVAL 1 HOUR",
	},
	{name: "parent", columns: "id INT PRIMARY KEY", values: "n", change: "id = id"},
	{
		name: "child", columns: "id INT PRIMARY KEY, note INT, FOREIGN KEY (id) REFERENCES parent (id)", values: "n, n",
		change: "note = NULL",
	},
	{
		name: "special",
		columns: "id INT PRIMARY KEY, a VARCHAR(40), b VARBINARY(40), c TEXT CHARACTER SET latin1, d DECIMAL(20,5), " +
			"e DOUBLE, f DATETIME(6)",
		values: "n, ELT(1 + n % 5, 'a\\tb', 'a\\nb', '\\\\N', '\\\\', ''), ELT(1 + n % 4, x'00095c0a1a', NULL, '', " +
			"x'ff'), ELT(1 + n % 3, 'ä\\t', NULL, '\\r\\n'), n / 3, n / 3, NULLIF('2024-01-01 00:00:00.5', n)",
		change: "a = CONCAT(a, '\\t')",
	},
	{
		name: "odd", columns: "id INT PRIMARY KEY, x DOUBLE, f FLOAT, d DATE, at DATETIME, doc JSON",
		change: "x = -0e0, d = '2024-04-31', doc = JSON_ARRAY(1.10, doc)",
		values: "n, IF(n % 2, -0e0, 0e0), IF(n % 2, -0e0, 0e0), '2024-02-31', '2023-02-29 01:02:03', " +
			"JSON_OBJECT('price', 19.90, 'more', JSON_ARRAY(10.00, 12345678901234567890123., n / 7, 1e0, 'ü*/'))",
	},
	{
		name: "dated", columns: "d DATE, id INT, PRIMARY KEY (d, id), KEY (id)", values: "'2024-02-31', n",
		change: "d = '2024-04-31'",
	},
	{
		name: "addresses", columns: "k UUID PRIMARY KEY, id INT, a INET6, b INET4",
		values: "UUID(), n, CONCAT('2001:db8::', n), CONCAT('10.0.0.', n)", change: "a = '::1', b = NULL",
		onlyFlavor: "mariadb",
	},
	{name: "members", into: "(id, e)", values: "n, 1 + n % 2", change: "e = 1, b = x'00'",
		columns: "id INT PRIMARY KEY, e ENUM('😀', '😁') CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, b " +
			"VARBINARY(2) DEFAULT x'ff27', `two\n  KEY lines` INT, KEY (e)"},
	{
		name: "hashed", columns: "id INT PRIMARY KEY, url VARCHAR(2000) UNIQUE, body TEXT UNIQUE",
		values: "n, REPEAT(CONCAT(n, '/'), 400), n", change: "url = CONCAT(url, 'x')", onlyFlavor: "mariadb",
	},
	{
		name: "large", columns: "id INT PRIMARY KEY, b LONGBLOB, t LONGTEXT",
		values: "n, REPEAT(CHAR(n), IF(n = 3, 68000000, 10)), REPEAT('ü', IF(n = 2, 5000000, 10))",
		change: "t = 'short'",
	},
}

// TestCopyEdgeCaseTables copies the edge case tables, replicates changes to them and verifies the
// result.
func TestCopyEdgeCaseTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const rows = 50
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			cases := slices.DeleteFunc(slices.Clone(edgeCases), func(tc edgeCase) bool {
				return tc.onlyFlavor != "" && tc.onlyFlavor != flavor
			})
			var tables []string
			for _, tc := range cases {
				tables = append(tables,
					fmt.Sprintf(`%q: {"column_vindexes": [{"column": "id", "name": "hash"}]}`, tc.name))
				must(t, w.sql(sourceShard, tc.create(), allowInvalidDatesSQL, tc.insert(1, rows)))
			}
			_, rev, err := w.topo.VSchema(t.Context(), "shop")
			must(t, err)
			_, err = w.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{
				Json: new(`{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {
				"item": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "country": {"type": "reference"}, ` +
					strings.Join(tables, ", ") + `}}`),
			}, rev)
			must(t, err)
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			})
			for _, tc := range cases {
				must(t, w.sql(sourceShard, tc.churn(rows)...))
			}
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				w.await("all rows are copied correctly", func() error {
					_, err := r.Operate(ctx, workflowID, movement.Verify, nil, "", 0)
					must(t, err)
					rec, err := r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
						return workflow.Next(w).Type == workflow.Nothing
					})
					if err != nil {
						return err
					}
					facts := workflow.Facts(rec.GetFacts())
					wrong, _ := facts.Number(movement.FactWrong)
					n, _ := facts.Number(movement.FactRows)
					if wrong > 0 || n < int64(len(cases)*rows/2) || rec.GetOperation().GetError() != "" {
						return fmt.Errorf("%d of %d rows are wrong: %s %v",
							wrong, n, rec.GetOperation().GetError(), rec.GetEvidence())
					}
					return nil
				})
				_, err := r.Operate(ctx, workflowID, movement.Switch, skipVerify(), "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			})
			for _, tc := range cases {
				total := 0
				for _, shard := range []string{lowShard, highShard} {
					got, err := w.rows(shard, "SELECT COUNT(*) FROM "+tc.name)
					must(t, err)
					var n int
					_, err = fmt.Sscan(got[0], &n)
					must(t, err)
					total += n
				}
				want, err := w.rows(sourceShard, "SELECT COUNT(*) FROM "+tc.name)
				must(t, err)
				if want[0] != fmt.Sprint(total) || total == 0 {
					t.Errorf("%s: %d rows, want %s", tc.name, total, want[0])
				}
			}
		})
	}
}

// allowInvalidDatesSQL lets a session write the invalid dates in edgeCases.
const allowInvalidDatesSQL = "SET sql_mode = 'ALLOW_INVALID_DATES'"

func (tc edgeCase) create() string { return "CREATE TABLE " + tc.name + " (" + tc.columns + ")" }

// insert returns an INSERT for the row numbers in [from, to].
func (tc edgeCase) insert(from, to int) string {
	numbers := fmt.Sprintf("SELECT %d AS n", from)
	for n := from + 1; n <= to; n++ {
		numbers += fmt.Sprint(" UNION ALL SELECT ", n)
	}
	return fmt.Sprintf("INSERT INTO %s %s SELECT %s FROM (%s) s", tc.name, tc.into, tc.values, numbers)
}

// churn returns statements that update and delete some of the existing rows and add ten.
func (tc edgeCase) churn(rows int) []string {
	do := []string{
		allowInvalidDatesSQL, "UPDATE " + tc.name + " SET " + tc.change + " WHERE id % 3 = 0",
		tc.insert(rows+1, rows+10),
	}
	if tc.name == "parent" {
		return do
	}
	return append(do, "DELETE FROM "+tc.name+" WHERE id % 7 = 0 AND id % 3 > 0")
}
