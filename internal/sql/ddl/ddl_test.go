package ddl

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestCheckReplicable(t *testing.T) {
	for sql, refused := range map[string]bool{
		"ALTER TABLE t ADD u CHAR(36) DEFAULT UUID()":                       true,
		"alter online table t drop a, add column r double default (rand())": true,
		"ALTER TABLE t ADD (a INT, u UUID NOT NULL DEFAULT SYS_GUID())":     true,
		"ALTER TABLE t ADD u CHAR(36), ALTER u SET DEFAULT (UUID())":        false,
		"ALTER TABLE t MODIFY u CHAR(36) DEFAULT UUID()":                    false,
		"ALTER TABLE t ADD at TIMESTAMP DEFAULT NOW() COMMENT 'not uuid()'": false,
		"ALTER TABLE t ADD uuid CHAR(36) DEFAULT ''":                        false,
		"CREATE TABLE t (u CHAR(36) DEFAULT UUID())":                        false,
		"ALTER": false,
	} {
		stmt, _ := parse.Parse([]byte(sql), parse.Mode{MariaDB: true})
		if err := CheckReplicable(stmt); (err != nil) != refused {
			t.Errorf("%s: %v", sql, err)
		}
	}
}
