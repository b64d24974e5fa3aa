package agent

import (
	"strings"
	"testing"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRewindWhileNewPrimaryIsDown restarts a crashed primary after its successor has crashed too.
// It must rewind to the promotion position, or start with all its transactions if there is none.
func TestRewindWhileNewPrimaryIsDown(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for name, recorded := range map[string]bool{"promotion position": true, "no promotion position": false} {
		t.Run(name, func(t *testing.T) {
			s, a := startShardWithPrimary(t, servers.MySQL, "CREATE TABLE t (id INT PRIMARY KEY)",
				"INSERT INTO t VALUES (1)")
			_, b, _ := failOver(s, a, s.tablets[1], s.tablets[2])
			position, want := b.status().GetServer().Executed, "2"
			if recorded {
				want = "1"
				if err := s.topo.UpdateShard(t.Context(), "shop", "-80", func(rec *topov1.Shard) error {
					rec.PromotionPosition = &topov1.PromotionPosition{Term: rec.Term, Position: position}
					return nil
				}); err != nil {
					t.Fatal(err)
				}
			}
			b.kill()
			if err := b.server().Kill(); err != nil {
				t.Fatal(err)
			}
			a.start()
			a.wait("the server to start", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetResponding() })
			res, err := a.dba(s.creds).Query(t.Context(), "SELECT COUNT(*) FROM shop.t")
			if err != nil || res.Text(0, 0) != want {
				t.Fatalf("want %s rows: %v, %v", want, res, err)
			}
			b.start()
			a.wait("the server to replicate or to report errant transactions", func(st *tabletv1.FullStatus) bool {
				if recorded {
					return replicating(b, true)(st)
				}
				return strings.Contains(st.GetServer().GetLastError(), "errant") && st.GetServer().GetOfflineMode()
			})
		})
	}
}
