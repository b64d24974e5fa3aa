package move_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

func TestCheckCopyFrom(t *testing.T) {
	for list, valid := range map[string]bool{
		"primary": true, "rdonly,replica": true, "replica,primary": true,
		"": false, "spare": false, "primary,replica": false, "replica,replica": false,
	} {
		if err := move.CheckCopyFrom(strings.Split(list, ",")); (err == nil) != valid {
			t.Errorf("%q: %v", list, err)
		}
	}
}
