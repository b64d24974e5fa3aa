package autoinc

import (
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file has the operations of cutovers. They handle all counters of a shard at once, because
// writes are stopped.

// batchSize is the number of records in one statement.
const batchSize = 1000

// Exported is a counter on its way to another shard.
type Exported struct {
	KeyspaceID []byte
	name, text string
}

// Export reads the counters of a primary, which must be fenced.
func Export(ctx context.Context, conn *client.Conn) ([]Exported, error) {
	records, err := readPairs(ctx, conn, RecordsSQL)
	if err != nil || len(records) == 0 {
		return nil, err
	}
	cached, err := readCache(ctx, conn)
	if err != nil {
		return nil, err
	}
	var out []Exported
	for name, text := range records {
		digits, found := strings.CutPrefix(name, namePrefix)
		id, err := hex.DecodeString(digits)
		if !found || err != nil || len(id) < 8 {
			return nil, fmt.Errorf("the name of record %q in %s is malformed", name, View)
		}
		r, err := parseRecord(text)
		if err != nil {
			return nil, err
		}
		// The cache has the exact value, which the fence has made final. The mark leaves a gap.
		last := r.mark
		if digits, owned := strings.CutPrefix(cached[name], r.owner+" "); owned {
			if last, err = strconv.ParseUint(digits, 10, 64); err != nil {
				return nil, fmt.Errorf("read %s: %w", cacheTable, err)
			}
		}
		// In a new generation, a shard that has had the counter before ignores its own cache row.
		out = append(out, Exported{KeyspaceID: id[:8], name: name, text: newRecord(last).String()})
	}
	return out, nil
}

// readCache returns "OWNER USED" by the name of a record, or nothing if the cache is not valid.
func readCache(ctx context.Context, conn *client.Conn) (map[string]string, error) {
	_, stamp, err := conn.QueryAll(ctx, cacheStamp)
	if err != nil {
		return nil, err
	}
	rows, err := readPairs(ctx, conn, "SELECT name, CONCAT(owner, ' ', used) FROM "+cacheTable)
	// A server's error means that the table is missing or damaged.
	if err != nil && errno.Of(err) == 0 {
		return nil, err
	}
	if err != nil || rows[""] != stamp[0][0].String()+" 0" {
		return nil, nil
	}
	return rows, nil
}

// readPairs returns the second column of a result by its first.
func readPairs(ctx context.Context, conn *client.Conn, sql string) (map[string]string, error) {
	rows, err := conn.Query(ctx, sql)
	if err != nil {
		return nil, err
	}
	pairs := map[string]string{}
	for rows.Next() {
		pairs[string(rows.Values()[0])] = string(rows.Values()[1])
	}
	return pairs, rows.Close()
}

// Import replaces the counters of a primary, whose shard must not be serving.
func Import(ctx context.Context, conn *client.Conn, counters []Exported) error {
	// A shard that has served before can have the record of a table that no longer has one.
	if _, err := conn.Exec(ctx, "DELETE FROM "+store+" WHERE name LIKE '"+namePrefix+"%'"); err != nil {
		return err
	}
	for batch := range slices.Chunk(counters, batchSize) {
		rows := make([]string, len(batch))
		for i, c := range batch {
			rows[i] = fmt.Sprintf("(X'%x', X'%x')", c.name, c.text)
		}
		_, err := conn.Exec(ctx, "REPLACE INTO "+store+" (name, value) VALUES "+strings.Join(rows, ", "))
		if err != nil {
			return err
		}
	}
	return nil
}

// Restart makes the counters on a primary continue after the values in last, which is keyed by
// table. No gateway may be using the tables. It ignores a table whose counter is on another shard
// or has yet to be created.
func Restart(ctx context.Context, conn *client.Conn, database string, last map[string]uint64) error {
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(last)), batchSize) {
		var names, cases []string
		for _, table := range batch {
			name := value.String(recordName(database, table))
			names = append(names, name)
			cases = append(cases, "WHEN "+name+" THEN "+value.String(newRecord(last[table]).String()))
		}
		_, err := conn.Exec(ctx, "UPDATE "+store+" SET value = CASE name "+strings.Join(cases, " ")+
			" END WHERE name IN ("+strings.Join(names, ", ")+")")
		if err != nil {
			return err
		}
	}
	return nil
}
