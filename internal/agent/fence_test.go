package agent

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// TestFenceFailed: who wanted a server closed hears whether it was open, also if that has failed in the middle.
func TestFenceFailed(t *testing.T) {
	for _, open := range []bool{true, false} {
		var failed *connect.Error
		if err := fenceFailed(errors.New("the server went away"), open); !errors.As(err, &failed) || len(failed.Details()) != 1 || failed.Code() != connect.CodeUnavailable {
			t.Fatalf("got %v", err)
		}
		v, err := failed.Details()[0].Value()
		if how, ok := v.(*tabletv1.FenceServerResponse); err != nil || !ok || how.GetWasOpen() != open || how.GetReadOnly() {
			t.Errorf("got %v, %v", v, err)
		}
	}
}
