package agent

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// TestFenceErrorReportsWasWritable verifies that the caller learns whether the server was writable
// even if fencing fails partway.
func TestFenceErrorReportsWasWritable(t *testing.T) {
	for _, open := range []bool{true, false} {
		var failed *connect.Error
		if err := fenceError(errors.New("the server went away"), open); !errors.As(err, &failed) ||
			len(failed.Details()) != 1 || failed.Code() != connect.CodeUnavailable {
			t.Fatalf("got %v", err)
		}
		v, err := failed.Details()[0].Value()
		if how, ok := v.(*tabletv1.FenceServerResponse); err != nil || !ok || how.GetWasWritable() != open ||
			how.GetReadOnly() {
			t.Errorf("got %v, %v", v, err)
		}
	}
}
