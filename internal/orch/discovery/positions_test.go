package discovery

import (
	"fmt"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// TestSettledPosition follows a primary that writes for 90 s and then makes no progress.
func TestSettledPosition(t *testing.T) {
	var h positionHistory
	for second := range int64(300) {
		h = h.with(&tabletv1.FullStatus{
			PrimaryTerm: new(uint64(7)),
			Server: &tabletv1.ServerStatus{
				ReadOnly: new(false), Executed: new(fmt.Sprint("0-1-", min(second, 90))),
			},
		}, time.Unix(second, 0))
		if known := h.settled(7) != nil; known != (second >= 30) {
			t.Fatalf("after %d s: known is %v", second, known)
		}
	}
	if got := *h.settled(7); got != "0-1-60" || h.settled(8) != nil {
		t.Errorf("got %s in term 7 and %v in term 8", got, h.settled(8))
	}
}
