package props

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestSettingsOf(t *testing.T) {
	const none = "{[] 0s false}"
	for _, c := range []struct {
		mariaDB   bool
		sql, want string
	}{
		{false, "SELECT /*+ MAX_EXECUTION_TIME(200) */ 1 UNION SELECT 2", "{[] 200ms true}"},
		{false, "WITH c AS (SELECT 1) SELECT/*+ max_execution_time(5) */ * FROM c", "{[] 5ms true}"},
		{false, "SELECT /*+ MAX_EXECUTION_TIME(0) */ 1", none},
		{false, "SELECT /*+ SET_VAR(max_execution_time = 0) */ 1", "{[] 0s true}"},
		{false, "SELECT (SELECT /*+ MAX_EXECUTION_TIME(5) */ 1)", none},
		{false, `SELECT (SELECT /*+ SET_VAR(time_zone = "+05:00") */ 1)`, "{[{time_zone '+05:00'}] 0s false}"},
		{false, "UPDATE /*+ SET_VAR(unique_checks=OFF) SET_VAR(unique_checks=1) SET_VAR(sort_buffer_size=1M) */ t " +
			"SET a = 1", "{[{unique_checks 'OFF'} {sort_buffer_size 1048576}] 0s false}"},
		{false, "SELECT /*+ SET_VAR(innodb_lock_wait_timeout = 1) */ 1", none},
		{false, "SELECT /* first */ /*+ SET_VAR(timestamp = 1) */ 1", none},
		{false, "SELECT /*+ UNKNOWN(a) SET_VAR(timestamp = 1) */ 1", none},
		{false, "SELECT 'SELECT /*+ SET_VAR(timestamp = 1) */'", none},
		{false, "CREATE VIEW v AS SELECT /*+ SET_VAR(timestamp = 1) */ 1", none},
		{true, "SELECT /*+ MAX_EXECUTION_TIME(200) */ 1", none},
		{true, "SET STATEMENT max_statement_time = 0.5, a = 1, b = DEFAULT FOR SET STATEMENT A = 'x' FOR SELECT 1",
			"{[{b } {a 'x'}] 500ms true}"},
	} {
		mode := parse.Mode{MariaDB: c.mariaDB}
		stmt, err := parse.Parse([]byte(c.sql), mode)
		if err != nil {
			t.Fatalf("%s: %v", c.sql, err)
		}
		if got := fmt.Sprint(SettingsOf(stmt, []byte(c.sql), mode)); got != c.want {
			t.Errorf("%s: got %s, want %s", c.sql, got, c.want)
		}
	}
}
