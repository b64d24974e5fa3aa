package infoschema

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// FuzzShard answers every query with the same row. TestCatalog in package gateway uses real
// servers.
func FuzzShard(f *testing.F) {
	f.Add("t|1|a|enum('a')|x'|YES|on update x|\\'|0|'", true)
	f.Add("t|VIEW|'", false)
	f.Fuzz(func(t *testing.T, fields string, mariaDB bool) {
		r := Reader{DBName: "d", Query: func(sql string, row func([]string)) error {
			switch {
			case !strings.Contains(sql, "VERSION()"):
				row(strings.Split(fields, "|"))
			case mariaDB:
				row([]string{"10.11.14-MariaDB"})
			default:
				row([]string{"9.7.0"})
			}
			return nil
		}}
		a, _ := r.Shard("-80")
		b, err := r.Shard("80-")
		if err != nil {
			t.Fatal(err)
		}
		if k := catalog.Merge("ks", a, b); len(k.Tables()) != 1 || k.Drifts() != nil {
			t.Errorf("tables %v, drift %v", k.Tables(), k.Drifts())
		}
	})
}
