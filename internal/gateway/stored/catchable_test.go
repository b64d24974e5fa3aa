package stored

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

func TestErrorsThatOnlyGatewaysRaise(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{errcode.New(errcode.NoShardForValue, "t", "1", "id"), true},
		{errcode.New(errcode.VindexValue, "1", "hash"), true},
		{errcode.New(errcode.CrossShardDuplicate, "1", "PRIMARY"), false},
		{raise(errno.BadNull, "Column 'k' cannot be null"), false},
	} {
		if got := isOnlyGateways(c.err); got != c.want {
			t.Errorf("isOnlyGateways(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}
