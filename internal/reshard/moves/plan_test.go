package moves

import (
	"testing"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"

	"google.golang.org/protobuf/proto"
)

// TestFits: a full disk has no room, and one of which nobody knows may have it.
func TestFits(t *testing.T) {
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
		"nobody tells":          {160, []*uint64{nil, nil}, true},
	} {
		if err := fits(tt.used, room, tt.free); (err == nil) != tt.fits {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestRoomFor: more is asked of targets only if one of them has several sources.
func TestRoomFor(t *testing.T) {
	side := func(keyspace string, shards ...string) (out []*servers.Primary) {
		for _, name := range shards {
			out = append(out, &servers.Primary{Shard: &topov1.Shard{Keyspace: &keyspace, Name: &name}})
		}
		return out
	}
	for name, tt := range map[string]struct {
		targets []*servers.Primary
		want    float64
	}{
		"split":            {side("shop", "-40", "40-80", "80-c0", "c0-"), room},
		"merge":            {side("shop", "-"), mingledRoom},
		"unaligned":        {side("shop", "-55", "55-aa", "aa-"), mingledRoom},
		"another keyspace": {side("depot", "-80", "80-"), mingledRoom},
	} {
		if got, err := roomFor(side("shop", "-80", "80-"), tt.targets); got != tt.want || err != nil {
			t.Errorf("%s: %v, want %v: %v", name, got, tt.want, err)
		}
	}
}
