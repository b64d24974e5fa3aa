package mysqld

import (
	"slices"
	"testing"
)

func TestOnlyOperatorsRelayLogLimitIsCompared(t *testing.T) {
	got := withoutDerivedLimit([]string{"port = 1", "relay-log-space-limit = 123", "relay-log-space-limit = 5G"})
	if want := []string{"port = 1", "relay-log-space-limit = 5G"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
