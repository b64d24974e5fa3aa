package suspend

import (
	"testing"
	"time"
)

func TestNeeded(t *testing.T) {
	for _, tt := range []struct {
		name  string
		state State
		want  bool
	}{
		{"healthy during a clone", State{Cloning: true}, false},
		{"replicas are merely down", State{NoAcker: true, AckWait: time.Hour}, false},
		{"the last replica is reconnecting", State{Cloning: true, NoAcker: true, AckWait: After - 1}, false},
		{"the last replica is being cloned", State{Cloning: true, NoAcker: true, AckWait: After}, true},
		{"slow replica", State{Cloning: true, AckWait: After}, false},
		{"hung replica", State{Cloning: true, AckWait: AfterSilence}, true},
		{"commits were released", State{Suspended: true, Cloning: true, NoAcker: true}, true},
		{"a replica has connected", State{Suspended: true, Cloning: true, AckWait: time.Hour}, false},
		{"the clone has ended", State{Suspended: true, NoAcker: true}, false},
	} {
		if got := tt.state.Needed(); got != tt.want {
			t.Errorf("%s: Needed() = %v, want %v", tt.name, got, tt.want)
		}
	}
}
