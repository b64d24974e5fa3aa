package reshard

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"

	"google.golang.org/protobuf/proto"
)

// TestAcceptsWrites checks that a status without the account lock or read_only field does not count
// as writable.
func TestAcceptsWrites(t *testing.T) {
	open := &tabletv1.FullStatus{
		AppAccountLocked: new(false), Server: &tabletv1.ServerStatus{ReadOnly: new(false)},
	}
	if !acceptsWrites(open) {
		t.Fatal("a writable primary was reported as not writable")
	}
	for _, path := range presence.Paths(open) {
		less := proto.CloneOf(open)
		presence.Hide(less, path)
		if !proto.Equal(less, open) && acceptsWrites(less) {
			t.Errorf("reported as writable without %v", path)
		}
	}
}
