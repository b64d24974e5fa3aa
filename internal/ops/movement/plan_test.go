package movement

import (
	"testing"

	"google.golang.org/protobuf/proto"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
)

// TestCheckDiskSpace checks that a full disk is rejected and that unknown free space is accepted.
func TestCheckDiskSpace(t *testing.T) {
	none, some := proto.Uint64(0), proto.Uint64(100)
	for name, tt := range map[string]struct {
		used uint64
		free []*uint64
		fits bool
	}{
		"enough":                {150, []*uint64{some, some}, true},
		"not enough":            {160, []*uint64{some, some}, false},
		"full":                  {1, []*uint64{none}, false},
		"full, and no rows":     {0, []*uint64{none}, true},
		"one of two is unknown": {160, []*uint64{some, nil}, true},
		"all unknown":           {160, []*uint64{nil, nil}, true},
	} {
		if err := checkDiskSpace(tt.used, diskSpaceFactor, tt.free); (err == nil) != tt.fits {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestDiskFactorFor checks that extra space is required only if a target has several sources.
func TestDiskFactorFor(t *testing.T) {
	primaries := func(keyspace string, names ...string) (out []*shards.Primary) {
		for _, name := range names {
			out = append(out, shards.NewPrimary(&topov1.Shard{Keyspace: &keyspace, Name: &name}, nil, 0))
		}
		return out
	}
	for name, tt := range map[string]struct {
		targets []*shards.Primary
		want    float64
	}{
		"split":            {primaries("shop", "-40", "40-80", "80-c0", "c0-"), diskSpaceFactor},
		"merge":            {primaries("shop", "-"), mergeDiskSpaceFactor},
		"unaligned":        {primaries("shop", "-55", "55-aa", "aa-"), mergeDiskSpaceFactor},
		"another keyspace": {primaries("depot", "-80", "80-"), mergeDiskSpaceFactor},
	} {
		if got, err := diskFactorFor(primaries("shop", "-80", "80-"), tt.targets); got != tt.want || err != nil {
			t.Errorf("%s: %v, want %v: %v", name, got, tt.want, err)
		}
	}
}
