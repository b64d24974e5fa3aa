package gateway

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// manyParameters prepares statements as large as the bulk operations of an ORM.
func (b *fixture) manyParameters(t *testing.T) {
	const n = 10_000
	params := make([]wire.Param, n)
	for i := range params {
		params[i].Type, params[i].Raw = wire.TypeLongLong, binary.LittleEndian.AppendUint64(nil, uint64(i+1))
	}
	for _, keyspace := range []string{"main", "shop"} {
		c := b.dial(t, keyspace)
		mustExec(t, c, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY)")
		for _, sql := range []string{
			"INSERT INTO sbtest1 (id) VALUES (?)" + strings.Repeat(", (?)", n-1),
			"DELETE FROM sbtest1 WHERE id IN (?" + strings.Repeat(", ?", n-1) + ")",
		} {
			st, err := c.Prepare(t.Context(), sql)
			if err != nil {
				t.Fatalf("%s: prepare %.30s: %v", keyspace, sql, err)
			}
			r, err := st.Execute(t.Context(), params...)
			if err != nil {
				t.Fatalf("%s: %.30s: %v", keyspace, sql, err)
			}
			if err := r.Close(); err != nil || r.OK().Affected != n {
				t.Errorf("%s: %.30s: %d rows, want %d: %v", keyspace, sql, r.OK().Affected, n, err)
			}
		}
		mustExec(t, c, "DROP TABLE sbtest1")
	}
}
