package exec_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestColumnTypes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		f := newServerSession(t, srv)
		t.Run("lagging shard", func(t *testing.T) { laggingShard(t, f) })
		t.Run("execution plans", func(t *testing.T) { executionPlans(t, f) })
	})
}

// laggingShard alters one shard without the catalog's knowledge. Each query would then give a
// result that neither definition gives.
func laggingShard(t *testing.T, f *serverSession) {
	conn := f.open(t, "shop")
	const sorted, grouped = "SELECT v FROM item ORDER BY v", "SELECT v, COUNT(*) FROM item GROUP BY v"
	for _, c := range []struct{ from, to, low, high, query string }{
		{"INT", "VARCHAR(9)", "9", "10", sorted},
		{"VARCHAR(9)", "INT", "9", "10", "SELECT MAX(v) FROM item"},
		{"DECIMAL(5, 1)", "DECIMAL(6, 2)", "1.5", "2", grouped},
		{"DECIMAL(5, 1)", "DOUBLE", "1", "2", "SELECT DISTINCT v + 1 FROM item"},
		{"BIT(1)", "TINYINT", "0", "1", "SELECT v FROM item"},
		{"FLOAT", "DOUBLE", "0.1", "0.2", "SELECT v FROM item"},
		{"DATE", "DATETIME", "'2020-01-01'", "'2020-01-02'", grouped},
		{"TIME", "TIME(3)", "'01:00'", "'02:00'", "SELECT v FROM item"},
		{"VARCHAR(9)", "ENUM('b', 'a')", "'a'", "'b'", sorted},
		{"VARCHAR(9)", "VARBINARY(9)", "'a'", "'B'", sorted},
	} {
		for _, db := range []string{"shop", "s1", "s2"} {
			mustExec(t, conn, "DROP TABLE IF EXISTS "+db+".item")
			mustExec(t, conn, "CREATE TABLE "+db+".item (customer_id INT, v "+c.from+")")
			mustExec(t, conn, fmt.Sprintf("INSERT INTO %s.item (v) VALUES (%s), (%s)", db, c.low, c.high))
		}
		f.readCatalog(t)
		clear(f.plans)
		if _, _, err := f.run(t.Context(), c.query); err != nil {
			t.Errorf("%s on equal shards: %v", c.query, err)
		}
		mustExec(t, conn, "ALTER TABLE s2.item MODIFY v "+c.to)
		if got, _, err := f.run(t.Context(), c.query); !errcode.Has(err, errcode.SchemaDrift) {
			t.Errorf("%s on %s and %s: got %q, %v", c.query, c.from, c.to, got.rows, err)
		}
	}
}

// executionPlans requires that equal shards agree, however each of them runs a query.
func executionPlans(t *testing.T, f *serverSession) {
	conn := f.open(t, "shop")
	types := strings.Fields("TINYINT INT BIGINT(20)UNSIGNED DECIMAL(9,2) DECIMAL(65,30) DECIMAL(60,4) FLOAT " +
		"DOUBLE BIT(9) YEAR DATE DATETIME DATETIME(3) TIMESTAMP(2) TIME TIME(4) CHAR(3) VARCHAR(900) VARBINARY(9) " +
		"TEXT BLOB JSON ENUM('1') SET('1')")
	if f.mariadb {
		types = append(types, "UUID", "INET6")
	}
	expressions := strings.Fields("v v+1 v*v v/3/7 -v v|1 ABS(v) ROUND(v,1) ROUND(v,n) TRUNCATE(v,n) FLOOR(v) " +
		"COALESCE(v,0) COALESCE(v,'') IF(n,v,NULL) IF(n,v,1.5) NULLIF(v,1) GREATEST(v,v) CONCAT(v) DATE(v) TIME(v) " +
		"YEAR(v) ADDDATE(v,n) ADDTIME(v,n) TIMEDIFF(v,v) UNIX_TIMESTAMP(v) FROM_UNIXTIME(v) SEC_TO_TIME(v) " +
		"STR_TO_DATE(v,v) CONVERT_TZ(v,'+00:00','+01:00') NULL (SELECT(v)) MAX(v) SUM(v) AVG(v) STD(v) BIT_OR(v) " +
		"GROUP_CONCAT(v)")
	plans := []string{
		"SELECT # FROM p", "SELECT SQL_BUFFER_RESULT # FROM p", "SELECT # FROM p WHERE id = 1",
		"SELECT # FROM p WHERE id = 9", "SELECT DISTINCT # FROM p", "SELECT # FROM p GROUP BY id",
		"SELECT # FROM p GROUP BY n", "SELECT # FROM p GROUP BY 1", "SELECT # FROM p GROUP BY n ORDER BY COUNT(*)",
	}
	mustExec(t, conn, "SET sql_mode = ''")
	compared := 0
	for _, typ := range types {
		mustExec(t, conn, "CREATE TABLE p (id INT PRIMARY KEY, n INT, v "+typ+")")
		mustExec(t, conn, "INSERT IGNORE INTO p VALUES (1, 1, '1'), (2, 2, NULL)")
		for _, e := range expressions {
			var first []wire.Column
			for _, plan := range plans {
				query := strings.Replace(plan, "#", e+" AS c", 1)
				cols, _, err := conn.QueryAll(t.Context(), query)
				if err != nil { // not every function takes every type
					continue
				}
				if first == nil {
					first = slices.Clone(cols)
				}
				compared++
				if err := exec.SameShape(first, cols); err != nil {
					t.Errorf("%s on %s: %v", query, typ, err)
				}
			}
		}
		mustExec(t, conn, "DROP TABLE p")
	}
	if all := len(types) * len(expressions) * len(plans); compared < all*3/4 {
		t.Errorf("only %d of %d queries have run", compared, all)
	}
}
