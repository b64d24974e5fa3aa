package doctor

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func TestCheckGrowth(t *testing.T) {
	n := func(n uint64) *uint64 { return &n }
	for server, want := range map[*tabletv1.ServerStatus]int{
		nil:                        0,
		{DiskGrowthPerHour: n(10)}: 0,
		{DiskGrowthPerHour: n(10), DiskFreeBytes: n(1000)}: 0,
		{DiskGrowthPerHour: n(10), DiskFreeBytes: n(400)}:  1,
		{PurgeLag: n(5000)}:    0,
		{PurgeLag: n(500_000)}: 1,
	} {
		var f Findings
		f.checkGrowth("a", server)
		if len(f.List) != want {
			t.Errorf("%v: got %v, want %d findings", server, f.List, want)
		}
	}
}
