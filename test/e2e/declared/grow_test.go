package declared

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// TestThirdShard splits the larger of two shards, which is not the one that a tie would select.
func TestThirdShard(t *testing.T) {
	testenv.Require(t, testenv.Full)
	two, three := file("shards: 2, replicas: 0"), file("shards: 3, replicas: 0", "revert_within: 1h")
	forEachFlavor(t, cluster.Options{Config: two}, func(t *testing.T, f *fixture) {
		f.exec("CREATE TABLE photo (id INT PRIMARY KEY, body MEDIUMBLOB) SHARD BY (id)")
		for id := range 20 {
			f.exec(fmt.Sprintf("INSERT INTO photo VALUES (%d, '')", id))
		}
		var upper int
		if err := f.DB("shop:80-").QueryRow("SELECT MIN(id) FROM photo").Scan(&upper); err != nil {
			t.Fatal(err)
		}
		f.exec(fmt.Sprint("UPDATE photo SET body = REPEAT('x', 1000000) WHERE id = ", upper), "ANALYZE TABLE photo")

		f.wantText(f.apply(three, "--dry-run"), "reshard from shard 80- to", "copies 1 of 2 shards", "2 new servers")
		f.wantText(f.apply(file("shards: 3, replicas: 0, layout: even"), "--dry-run"), "55-aa", "copies 2 of 2 shards")
		f.underLoad(func() {
			f.apply(three)
			f.wantText(f.Pelorus("status"), "shop/-80", "shop/80-c0", "shop/c0-")
			f.wantText(f.Pelorus("apply", "--file", f.write(three)), "unchanged")
			f.apply(two)
		})
		f.wantTablets("zone1-101", "zone1-201")
	})
}
