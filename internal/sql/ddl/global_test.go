package ddl

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// globalCases has one statement per line, followed by its rewritten form unless it stays the same.
const globalCases = `CREATE GLOBAL INDEX i ON t (a); => CREATE  INDEX i ON t (a) $G;
create unique global index i on t (a) LOCK = NONE => create unique  index i on t (a) $G LOCK = NONE
CREATE GLOBAL INDEX i ON t (a) WAIT 5 => CREATE  INDEX i ON t (a) WAIT 5 $G
ALTER TABLE t ADD GLOBAL KEY (a) VISIBLE, ADD global INT => ALTER TABLE t ADD  KEY (a) $G VISIBLE, ADD global INT
ALTER TABLE t ADD CONSTRAINT c UNIQUE GLOBAL KEY (a) => ALTER TABLE t ADD CONSTRAINT c UNIQUE  KEY (a) $G
ALTER TABLE t ADD GLOBAL INDEX (a) COMMENT 'it''s' => ALTER TABLE t ADD  INDEX (a) COMMENT 'pelorus:global it''s'
ALTER TABLE t ADD GLOBAL INDEX (a) $G => ALTER TABLE t ADD  INDEX (a) $G
CREATE TABLE t (global INT, GLOBAL INDEX global (global)) => CREATE TABLE t (global INT,  INDEX global (global) $G)
SET STATEMENT a = 1 FOR CREATE GLOBAL INDEX i ON t (a) => SET STATEMENT a = 1 FOR CREATE  INDEX i ON t (a) $G
CREATE TABLE t (global INT KEY, UNIQUE global (global), KEY global (a))
DROP GLOBAL INDEX i ON t => DROP  INDEX i ON t
ALTER TABLE t DROP GLOBAL KEY i, DROP global => ALTER TABLE t DROP  KEY i, DROP global
CREATE FULLTEXT GLOBAL INDEX i ON t (a)
SET GLOBAL a = 1`

func TestRewriteGlobal(t *testing.T) {
	for line := range strings.SplitSeq(strings.ReplaceAll(globalCases, "$G", "COMMENT 'pelorus:global'"), "\n") {
		sql, want, changes := strings.Cut(line, " => ")
		if !changes {
			want = sql
		}
		if got := RewriteGlobal(sql, parse.Mode{MariaDB: true}); got != want {
			t.Errorf("%s\n got %s\nwant %s", sql, got, want)
		}
	}
}
