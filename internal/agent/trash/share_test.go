package trash

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func recordOf(user, database string, at time.Time, bytes uint64) *tabletv1.TrashRecord {
	return &tabletv1.TrashRecord{
		User: &user, Database: &topov1.Database{Name: &database}, Tables: []*tabletv1.KeptTable{{Bytes: &bytes}},
		Time: timestamppb.New(at), Expires: timestamppb.New(at.Add(24 * time.Hour)),
	}
}

// TestFloodDisplacesOnlyItsOwn has a user add entries at a random rate after another user, and that
// user's other database, have each got one.
func TestFloodDisplacesOnlyItsOwn(t *testing.T) {
	rng := testenv.Rand(t)
	for _, databases := range []int{1, 1 << 30} {
		now := time.Unix(1e9, 0)
		precious := []*tabletv1.TrashRecord{recordOf("alice", "shop", now, 1<<20)}
		if databases == 1 {
			precious = append(precious, recordOf("eve", "live", now, 1<<20))
		}
		records := slices.Clone(precious)
		for range maxRecords + 200 {
			now = now.Add(time.Duration(rng.IntN(300)) * time.Millisecond)
			records = append(records, recordOf("eve", fmt.Sprint("ci", rng.IntN(databases)), now, 16<<10))
		}
		released := 0
		for range 300 {
			now = now.Add(time.Second)
			isShort := rng.IntN(2) == 0
			r, reason := nextToRelease(records, steady(now), isShort)
			if slices.Contains(precious, r) {
				t.Fatalf("with %d databases, %v is released because %s", databases, r, reason)
			}
			if r != nil {
				records = slices.DeleteFunc(records, func(other *tabletv1.TrashRecord) bool { return other == r })
				released++
			}
		}
		if released < 100 {
			t.Errorf("with %d databases, only %d entries are released", databases, released)
		}
	}
}

func TestAdmit(t *testing.T) {
	flood := slices.Repeat([]*tabletv1.TrashRecord{recordOf("eve", "ci", time.Unix(1e9, 0), 1)}, maxAdmittedRecords)
	if err := admit(flood[1:], "eve"); err != nil {
		t.Errorf("below the limit: %v", err)
	}
	if eve, alice := admit(flood, "eve"), admit(flood, "alice"); eve == nil || alice != nil {
		t.Errorf("at the limit, the user who has filled the trash gets %v, and another %v", eve, alice)
	}
}
