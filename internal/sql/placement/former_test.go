package placement

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
)

func TestFormerPlacements(t *testing.T) {
	const sharded = `{"sharded": true}`
	runScripts(t, catalogtest.MySQL, []script{{"converted key", sharded, `
		CREATE TABLE t (id INT, n INT) SHARD BY (id)
		ALTER TABLE t MODIFY n DECIMAL(9, 2) => !detour && !followup
		ALTER TABLE t MODIFY id BIGINT => !followup
		ALTER TABLE t CHANGE id k DECIMAL(9, 2) => detour: ALTER TABLE t SHARD BY (id) USING hash; && followup: ALTER TABLE t SHARD BY (k);
		CREATE TABLE s (k VARCHAR(9) COLLATE utf8mb4_general_ci) SHARD BY (k)
		ALTER TABLE s MODIFY k VARCHAR(9) COLLATE utf8mb4_0900_ai_ci => followup: ALTER TABLE s SHARD BY (k);
		ALTER TABLE s SHARD BY (k) => uca900_xxhash(k)
		ALTER TABLE s MODIFY k VARCHAR(9) COLLATE utf8mb4_bin => !followup
		ALTER TABLE s MODIFY k DOUBLE => !detour && !followup`,
	}, {"rename", sharded, `
		CREATE TABLE t (id INT) SHARD BY (id) USING xxhash
		CREATE TABLE next (id BIGINT)
		RENAME TABLE t TO old, next TO t => followup: ALTER TABLE t SHARD BY (id) USING xxhash; && ![shop.t
		RENAME TABLE t TO next, old TO t => !followup && [shop.t xxhash(id)]
		CREATE TABLE other (k INT)
		DROP TABLE t
		RENAME TABLE other TO t => it has no column id && !followup
		ALTER TABLE t ADD id INT => followup: ALTER TABLE t SHARD BY (id)
		ALTER TABLE t SHARD BY NONE => stores shop && !followup
		ALTER TABLE t ADD n INT => !followup`,
	}, {"create", sharded, `
		CREATE TABLE t (id INT) SHARD BY (id)
		DROP TABLE IF EXISTS t
		CREATE TABLE t (id VARCHAR(9) COLLATE utf8mb4_general_ci) => [shop.t general_ci_xxhash(id)]
		DROP TABLE t
		CREATE TABLE t (id INT) SHARD BY NONE => ![shop.t
		DROP TABLE t
		CREATE TABLE t (id INT) => ![shop.t
		CREATE TABLE r (id INT) SHARD BY REFERENCE
		DROP TABLE r
		CREATE TABLE r LIKE t => [shop.r reference]
		CREATE TABLE u (id INT) SHARD BY (id)
		DROP TABLE u
		CREATE TABLE u (id INT) ENGINE = MyISAM => cannot keep the placement && ![shop.u`,
	}, {"auto", sharded, `
		USE auto
		CREATE TABLE t (id INT PRIMARY KEY, k INT)
		DROP TABLE t
		CREATE TABLE t (id INT, k INT PRIMARY KEY) => [auto.t hash(k)]
		ALTER TABLE t SHARD BY (id)
		CREATE TABLE next (id INT, k INT PRIMARY KEY)
		RENAME TABLE t TO old, next TO t => followup: ALTER TABLE t SHARD BY (id)`,
	}})
}
