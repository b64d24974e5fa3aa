package shardkey

import (
	"bytes"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestLooseAgainstServers checks that a read by a Latin or Cyrillic character goes to one shard
// only if all such characters that equal it are there.
func TestLooseAgainstServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		conn, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		newest := map[string]string{servers.MySQL: "utf8mb4_0900_ai_ci", servers.MariaDB: "utf8mb4_uca1400_ai_ci"}
		for _, collation := range []string{
			"utf8mb4_general_ci", "latin1_swedish_ci", "latin1_general_ci", "utf8mb4_unicode_ci",
			"utf8mb4_unicode_520_ci", newest[s.Flavor],
		} {
			charset, _, _ := strings.Cut(collation, "_")
			_, rows, err := conn.QueryAll(t.Context(), `
				WITH RECURSIVE b (n) AS (SELECT 33 UNION ALL SELECT IF(n = 591, 1024, n + 1) FROM b WHERE n < 1279)
				SELECT c, WEIGHT_STRING(c COLLATE `+collation+`)
				FROM (SELECT CONVERT(CHAR(n USING utf32) USING `+charset+`) AS c FROM b) d`)
			if err != nil {
				t.Fatal(err)
			}
			if IsGeneralCollation(collation) {
				checkGeneral(t, collation, rows)
			}
			k, routed := newKey(t, "unicode_loose_xxhash", "varchar(4) collate "+collation), 0
			dest := func(v vindex.Vindex, text []byte) vindex.Dest {
				d, _ := v.(vindex.Functional).Map(vindex.Value{Kind: vindex.Text, Raw: text}, nil)
				return d
			}
			for _, wanted := range rows {
				read := dest(k.Reader(), wanted[0])
				if read.Kind != vindex.DestID {
					continue
				}
				routed++
				for _, stored := range rows {
					if bytes.Equal(wanted[1], stored[1]) && !bytes.Equal(read.ID, dest(k.Writer(), stored[0]).ID) {
						t.Errorf("%s: a read of %q misses %q", collation, wanted[0], stored[0])
					}
				}
			}
			if routed < 80 {
				t.Errorf("%s: only %d characters are routed", collation, routed)
			}
		}
	})
}

// checkGeneral checks that general_ci_xxhash gives characters with equal weights one keyspace ID.
func checkGeneral(t *testing.T, collation string, rows [][]client.Value) {
	reader := newKey(t, "general_ci_xxhash", "varchar(4) collate "+collation).Reader().(vindex.Functional)
	ids := map[string][]byte{}
	for _, row := range rows {
		d, _ := reader.Map(vindex.Value{Kind: vindex.Text, Raw: row[0]}, nil)
		other, seen := ids[string(row[1])]
		if d.Kind != vindex.DestID || seen && !bytes.Equal(other, d.ID) {
			t.Errorf("%s: general_ci_xxhash separates %q from an equal character", collation, row[0])
		}
		ids[string(row[1])] = d.ID
	}
}
