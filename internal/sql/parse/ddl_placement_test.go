package parse

import (
	"fmt"
	"strings"
	"testing"
)

// Servers do not know this syntax, so the corpus cannot have it. An empty want is a syntax error.
var placementCases = []struct{ sql, want string }{
	{"CREATE TABLE t (a INT) SHARD BY (a)", "t by[a] using[]"},
	{"CREATE TABLE t (a INT) ENGINE=InnoDB, shard by (a, `b`) USING xxhash COMMENT 'x'", "t by[a b] using[xxhash]"},
	{"CREATE TABLE t (a INT) PARTITION BY HASH (a) SHARD BY (a, b) USING (hash, binary)",
		"t by[a b] using[hash binary]"},
	{"CREATE TABLE t (shard INT) SHARD BY REFERENCE PARTITION BY KEY (shard)", "t reference"},
	{"CREATE TABLE t LIKE u SHARD BY NONE", "t by[] using[]"},
	{"CREATE TABLE t (LIKE u) /*!999999 SHARD BY REFERENCE */;", "t reference"},
	{"CREATE TABLE t SHARD BY (a) AS SELECT 1 a", "t by[a] using[]"},
	{"CREATE TABLE t /*!999999 SHARD BY (a) */ SELECT 1 a", "t by[a] using[]"},
	{"CREATE TABLE t (a INT)\n/*!50100 PARTITION BY HASH (a) *//*!999999 SHARD BY (`a`) */", "t by[a] using[]"},
	{"CREATE TABLE t (a INT) /* /*!999999 SHARD BY (a) */ -- /*!999999 SHARD BY (a) */", "t"},
	{"CREATE TABLE t (a INT) COMMENT '/*!999999 SHARD BY (a) */' /*!999999 ENGINE=x */", "t"},
	{"SET STATEMENT a = 1 FOR CREATE TABLE t (a INT) /*!999999 SHARD BY (a) */", "t by[a] using[]"},
	{"ALTER TABLE t SHARD BY (a)", "t by[a] using[]"},
	{"ALTER TABLE t ADD shard INT SHARD BY (shard), ADD KEY (b)", "t by[shard] using[] 2 clauses"},
	{"ALTER TABLE t ADD KEY (b), SHARD BY NONE", "t by[] using[] 1 clauses"},
	{"ALTER TABLE t /*!999999 SHARD BY REFERENCE */", "t reference"},
	{"CREATE TABLE t (a INT) SHARD BY a", ""},
	{"CREATE TABLE t (a INT) SHARD BY ()", ""},
	{"CREATE TABLE t (a INT) /*!999999 SHARD BY (a) USNG hash */", ""},
	{"CREATE TABLE t (a INT) SHARD BY (a) /*!999999 SHARD BY (a) */", ""},
	{"ALTER TABLE t SHARD BY NONE,", ""},
	{"ALTER TABLE t SHARD BY (a) USING hash, u SHARD BY REFERENCE", "t by[a] using[hash] u reference"},
	{"ALTER TABLE d.t SHARD BY REFERENCE, d.`u` SHARD BY (b)", "t reference u by[b] using[]"},
	{"ALTER TABLE t SHARD BY (a), ALGORITHM = COPY", "t by[a] using[] 1 clauses"},
	{"ALTER TABLE t SHARD BY (a), d.u SHARD BY (b)", ""},
	{"ALTER TABLE d.t SHARD BY (a), u SHARD BY (b)", ""},
	{"ALTER TABLE t SHARD BY (a), u SHARD BY (b), RENAME TO v", ""},
	{"ALTER TABLE t RENAME TO v, SHARD BY (a), u SHARD BY (b)", "t by[a] using[] 2 clauses opaque"},
	{"ALTER TABLE t /*!999999 SHARD BY (a), u SHARD BY (b) */", ""},
	{"CREATE TABLE t (a INT) SHARD BY (a), u SHARD BY (b)", ""},

	{"CREATE SCHEMA IF NOT EXISTS d CHARSET utf8mb4 KEYSPACE k SHARDING auto", "d in k AUTO 1 options"},
	{"CREATE OR REPLACE DATABASE keyspace KEYSPACE = 'a-b'", "keyspace in a-b"},
	{"CREATE DATABASE d /*!999999 KEYSPACE `K` SHARDING = MANUAL */ /*!40100 COLLATE x */", "d in K MANUAL 1 options"},
	{"CREATE DATABASE d /*!999999 KEYSPACE k */ SHARDING AUTO", "d in k AUTO"},
	{"ALTER DATABASE sharding SHARDING AUTO", "sharding AUTO"},
	{"ALTER DATABASE SHARDING MANUAL", "MANUAL"},
	{"ALTER DATABASE SHARDING = AUTO", "AUTO"},
	{"ALTER DATABASE CHARACTER SET utf8mb4 COLLATE utf8mb4_bin", "2 options"},
	{"ALTER SCHEMA CHAR SET utf8mb4", "1 options"},
	{"ALTER DATABASE charset CHARSET utf8mb4", "charset 1 options"},
	{"CREATE DATABASE d SHARDING = SOMETIMES", ""},
}

func TestPlacementClauses(t *testing.T) {
	for _, c := range placementCases {
		for _, mode := range []Mode{{}, {MariaDB: true}, {Version: AnyVersion}} {
			stmt, err := Parse([]byte(c.sql), mode)
			if (err != nil) != (c.want == "") {
				t.Errorf("%s: got the error %v", c.sql, err)
			}
			if err != nil {
				continue
			}
			checkTree(t, []byte(c.sql), mode, stmt)
			if set, ok := stmt.(*SetStmt); ok {
				stmt = set.Body
			}
			if got := describePlacement(stmt.(*DDLStmt)); got != c.want {
				t.Errorf("%s: got %q, want %q", c.sql, got, c.want)
			}
		}
	}
}

func describePlacement(x *DDLStmt) string {
	var parts []string
	add := func(applies bool, text string) {
		if applies {
			parts = append(parts, text)
		}
	}
	if len(x.Tables) > 0 {
		add(true, x.Tables[0].Name.Name)
	}
	for i, by := range x.ShardBy {
		add(i > 0, x.Tables[i].Name.Name)
		add(by.Reference, "reference")
		add(!by.Reference, fmt.Sprintf("by%v using%v", NamesOf(by.Columns), NamesOf(by.Using)))
	}
	add(x.Keyspace != "", "in "+x.Keyspace)
	add(x.Sharding != "", x.Sharding)
	add(len(x.Clauses) > 0, fmt.Sprint(len(x.Clauses), " clauses"))
	add(len(x.Options) > 0, fmt.Sprint(len(x.Options), " options"))
	add(len(x.Opaque) > 0, "opaque")
	return strings.Join(parts, " ")
}

// A cached plan must not serve a statement with another placement.
func TestFingerprintCoversPlacementComment(t *testing.T) {
	a, _, _ := Fingerprint([]byte("CREATE TABLE t (a INT) /*!999999 SHARD BY (a) */"), Mode{}, nil)
	b, _, _ := Fingerprint([]byte("CREATE TABLE t (a INT) /*!999999 SHARD BY (b) */"), Mode{}, nil)
	if a == b {
		t.Error("the digests are equal")
	}
}
