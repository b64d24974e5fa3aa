package doctor

import (
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// FullCountersSQL selects the descriptions for CheckCounters, the fullest first. It needs current
// statistics. The counter of a sharded table shows on the shard that has its highest value.
//
// DISTINCT makes the server materialize and index each side. MariaDB would otherwise compare every
// table with every column.
const FullCountersSQL = `SELECT CONCAT(db, '.', tbl, '.', col, ' (', next_id, ' of ', largest, ')') FROM (
	SELECT DISTINCT CAST(TABLE_SCHEMA AS BINARY) db, CAST(TABLE_NAME AS BINARY) tbl, AUTO_INCREMENT next_id
	FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN
		('mysql', 'sys', 'information_schema', 'performance_schema', '_pelorus')
		AND TABLE_NAME NOT REGEXP '` + reserved.GeneratedTablePattern + `'
) t JOIN (
	SELECT DISTINCT CAST(TABLE_SCHEMA AS BINARY) db, CAST(TABLE_NAME AS BINARY) tbl, COLUMN_NAME col,
		~0 >> (CASE DATA_TYPE WHEN 'tinyint' THEN 56 WHEN 'smallint' THEN 48 WHEN 'mediumint' THEN 40
			WHEN 'int' THEN 32 WHEN 'bigint' THEN 0 END + (COLUMN_TYPE NOT LIKE '%unsigned%')) largest
	FROM information_schema.COLUMNS WHERE EXTRA LIKE '%auto_increment%' AND TABLE_SCHEMA NOT IN
		('mysql', 'sys', 'information_schema', 'performance_schema', '_pelorus')
) c USING (db, tbl) WHERE next_id >= 0.8 * largest ORDER BY next_id / largest DESC`

// CheckCounters reports the AUTO_INCREMENT columns that have used 80 % of their type's range.
func (f *Findings) CheckCounters(primary *topov1.Tablet, columns []string) {
	if len(columns) > 0 {
		f.Add(Warning, "auto_increment_limit", primary.GetKeyspace()+"/"+primary.GetShard(),
			"AUTO_INCREMENT columns are near the limit of their type, at which inserts fail: "+firstFew(columns),
			"change them and the columns that refer to them to a wider type, such as BIGINT UNSIGNED")
	}
}
