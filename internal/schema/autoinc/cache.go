package autoinc

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// This file has the objects on a server: the view of the records, the cache and its procedure.

const (
	// View gives gateways access to the counters' records, but not to the other rows of store.
	View = flavor.Sidecar + "." + ViewName
	// ViewName is View without its database.
	ViewName = "counters"
	// Procedure is the only writer of Cache. It needs a definer who may set sql_log_bin.
	Procedure = flavor.Sidecar + ".next_values"
	// Cache names the table of the sidecar database that holds the counters' current values. It is
	// not replicated, and exists only on servers that have run Procedure as primaries.
	Cache = "counter_cache"
	// CacheCreator names the procedure of the sidecar database that creates Cache.
	CacheCreator = "create_counter_cache"

	cacheCreator = flavor.Sidecar + "." + CacheCreator
	store        = flavor.Sidecar + ".meta"
	isCounter    = "name LIKE 'counter %'"
	cacheTable   = flavor.Sidecar + "." + Cache

	// cacheDefinition uses MyISAM, because it writes without a flush. A MEMORY table would too, but
	// after a restart a server logs a statement that empties it, even on a read-only replica.
	// MyISAM cannot be encrypted, so the table must not inherit that from its database.
	//
	// used is the counter's value, and durable the highest mark whose commit is known to have been
	// acknowledged. calls makes each update change its row. The row with the empty name has
	// cacheStamp as its owner.
	cacheDefinition = "CREATE TABLE IF NOT EXISTS " + cacheTable + " (name varbinary(64) NOT NULL PRIMARY KEY, " +
		"owner varbinary(80) NOT NULL, used bigint unsigned NOT NULL, durable bigint unsigned NOT NULL, " +
		"calls bigint unsigned NOT NULL) ENGINE=MyISAM ROW_FORMAT=FIXED /*!80016 ENCRYPTION='N' */"

	// cacheStamp is a query for what a cache is valid for: one server, one start of it, and one
	// primary term. Both flavors document that UUID_SHORT has the start time above its 24th bit.
	cacheStamp = "SELECT CAST(CONCAT_WS('/', @@global.server_id, UUID_SHORT() >> 24, MAX(term)) AS BINARY) " +
		"FROM " + flavor.Sidecar + ".term_marker"
)

// SetupSQL returns the statements that create View and Procedure. definer is an account in SQL
// syntax, as are the users, who get access to both. The statements must not reach the binlog.
func SetupSQL(definer string, users ...string) []string {
	statements := []string{
		"CREATE OR REPLACE DEFINER = " + definer + " VIEW " + View + " AS SELECT name, value FROM " + store +
			" WHERE " + isCounter + " WITH CHECK OPTION",
		"DROP PROCEDURE IF EXISTS " + Procedure,
		"CREATE DEFINER = " + definer + " PROCEDURE " + Procedure + procedureDefinition(),
	}
	for _, user := range users {
		statements = append(statements,
			"GRANT SELECT, INSERT, UPDATE, DELETE ON "+View+" TO "+user,
			"GRANT EXECUTE ON PROCEDURE "+Procedure+" TO "+user)
	}
	return statements
}

// SwapProcedure replaces a counter's record for an agent. The agents of other shards must not use
// View: a server can evaluate their conditions on the other rows of store, and quote those in an
// error. Its definer must be subject to read_only.
const SwapProcedure = flavor.Sidecar + ".swap_counter"

// SwapDefinition returns the parameters and the body of SwapProcedure, which yields the number of
// changed rows.
func SwapDefinition() string {
	return "(counter varbinary(64), old_text varbinary(1024), new_text varbinary(1024)) BEGIN " +
		"UPDATE " + store + " SET value = new_text WHERE name = counter AND " + isCounter + " AND value = old_text; " +
		"SELECT ROW_COUNT(); END"
}

// CreatorSQL returns the statements that create CacheCreator. MariaDB lets its definer override
// enforce_storage_engine only with SUPER, which Procedure thus does not need.
func CreatorSQL(definer string) []string {
	return []string{
		"DROP PROCEDURE IF EXISTS " + cacheCreator,
		"CREATE DEFINER = " + definer + " PROCEDURE " + cacheCreator + "() BEGIN " +
			"/*M! SET STATEMENT enforce_storage_engine = NULL FOR */ " + cacheDefinition + "; END",
	}
}

// procedureDefinition returns the parameters and the body of Procedure. See Table.call.
//
// A killed call runs no handler, and leaves its session without a binlog. The caller must therefore
// close the connection after any error.
func procedureDefinition() string {
	// This is Request.apply. DECIMAL parameters keep the arithmetic from overflowing.
	const base = "GREATEST(used, above)"
	const applied = "LEAST(largest, IF(n = 0, " + base + ", n * step - 1 + IF(" + base + " < origin, origin, " +
		base + " - (" + base + " - origin) MOD step + step)))"
	const sameGeneration = "SUBSTRING_INDEX(owner, '/', 1) = generation"

	return strings.Join([]string{
		"(counter varbinary(64), above decimal(30), n decimal(30), step decimal(30), origin decimal(30),",
		"largest decimal(30), acked_owner varbinary(80), acked_mark bigint unsigned)",
		"BEGIN",
		"DECLARE stored_text, holder, generation varbinary(1024);",
		"DECLARE mark bigint unsigned;",
		"DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN SET SESSION sql_log_bin = 1; RESIGNAL; END;",

		// MariaDB would let the definer write to a fenced server. Its read_only is an enumeration.
		"IF CONCAT(@@global.read_only) NOT IN ('0', 'OFF') THEN",
		fmt.Sprintf("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %d,", errno.OptionPrevents),
		"MESSAGE_TEXT = 'The server is running with the --read-only option so it cannot generate values';",
		"END IF;",
		"SET SESSION sql_log_bin = 0;",
		// No connection outlasts a restart or a fence, so one check for each is enough.
		"IF @pelorus_counter_cache IS NULL THEN", validateCache(), "SET @pelorus_counter_cache = 1; END IF;",

		"IF acked_owner <> '' THEN",
		"UPDATE " + cacheTable + " SET durable = GREATEST(durable, acked_mark)",
		"WHERE name = counter AND owner = acked_owner;",
		"END IF;",
		// A subquery of the UPDATE would lock the record, and wait while its mark is being raised.
		"SELECT MAX(value) INTO stored_text FROM " + store + " WHERE name = counter AND " + isCounter + " LIMIT 1;",
		"SET mark = CAST(SUBSTRING_INDEX(stored_text, ' ', 1) AS UNSIGNED),",
		"holder = SUBSTRING_INDEX(stored_text, ' ', -1);",
		// The table lock makes this atomic. LAST_INSERT_ID(x) keeps the value from before it.
		"UPDATE " + cacheTable + " SET calls = calls + 1, used = GREATEST(LAST_INSERT_ID(used), " + applied + ")",
		"WHERE name = counter AND owner = holder AND GREATEST(used, " + applied + ") <= LEAST(durable, mark);",

		"IF ROW_COUNT() = 1 THEN",
		"SELECT CONCAT_WS(' ', 1, LAST_INSERT_ID(), holder, stored_text) LIMIT 1;",
		"ELSEIF stored_text IS NULL THEN",
		// Another session may create and claim the counter meanwhile, and deleting its row would
		// skip all values up to the mark. Only a row from before the second look is left over.
		"SELECT MAX(owner) INTO holder FROM " + cacheTable + " WHERE name = counter LIMIT 1;",
		"SELECT MAX(value) INTO stored_text FROM " + store + " WHERE name = counter AND " + isCounter + " LIMIT 1;",
		"DELETE FROM " + cacheTable + " WHERE name = counter AND owner = holder AND stored_text IS NULL;",
		"SELECT '" + noRecord + "' LIMIT 1;",
		"ELSE",
		// Prepare a row that the caller can make the owner. It starts at the mark, because the
		// previous owner may have generated every value up to there.
		"SET generation = SUBSTRING_INDEX(holder, '/', 1);",
		"DELETE FROM " + cacheTable + " WHERE name = counter AND NOT (" + sameGeneration + ");",
		"INSERT INTO " + cacheTable + " VALUES (counter, CONCAT(generation, '/', UUID()), mark, 0, 0)",
		"ON DUPLICATE KEY UPDATE used = IF(owner <> holder AND " + sameGeneration + ", GREATEST(used, mark), used);",
		"SELECT CONCAT_WS(' ', 0, IFNULL(MAX(used), 0), IFNULL(MAX(owner), '/'), stored_text)",
		"FROM " + cacheTable + " WHERE name = counter LIMIT 1;",
		"END IF;",
		"SET SESSION sql_log_bin = 1;",
		"END",
	}, " ")
}

// validateCache returns a block that replaces the cache with an empty one unless it has the current
// stamp. That is always safe, and at worst leaves a gap in each counter.
func validateCache() string {
	// A cache can be missing, or damaged by a crash.
	const readStamp = "BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION SET have = NULL; " +
		"SELECT MAX(owner) INTO have FROM " + cacheTable + " WHERE name = '' LIMIT 1; END;"
	const lock = "'" + cacheTable + "'"
	return strings.Join([]string{
		"BEGIN",
		"DECLARE want, have varbinary(80);",
		cacheStamp + " LIMIT 1 INTO want;",
		readStamp,
		"IF NOT (have <=> want) THEN",
		// The lock only keeps a second session from replacing the new cache. Any user can take it,
		// so a timeout is not an error.
		"DO GET_LOCK(" + lock + ", 5);",
		readStamp,
		"IF NOT (have <=> want) THEN",
		"DROP TABLE IF EXISTS " + cacheTable + ";",
		// If the creator lacks its privilege, a server that enforces InnoDB gets a slower cache.
		"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION",
		"/*M! SET STATEMENT sql_mode = '', innodb_strict_mode = OFF FOR */ " + cacheDefinition + ";",
		"CALL " + cacheCreator + "();",
		"END;",
		"REPLACE INTO " + cacheTable + " VALUES ('', want, 0, 0, 0);",
		"END IF;",
		"DO RELEASE_LOCK(" + lock + ");",
		"END IF;",
		"END;",
	}, " ")
}
