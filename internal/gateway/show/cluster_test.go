package show

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
)

func TestMigrationsOfDroppedDatabases(t *testing.T) {
	at := func(second int64) *timestamppb.Timestamp { return timestamppb.New(time.Unix(second, 0)) }
	createdAt := func(when *timestamppb.Timestamp) *discovery.Database {
		return &discovery.Database{Record: &topov1.Database{CreatedAt: when}}
	}
	for name, c := range map[string]struct {
		state  string
		db     *discovery.Database
		hidden bool
	}{
		"same database":  {"failed", createdAt(at(1)), false},
		"first database": {"complete", createdAt(nil), false},
		"dropped":        {"reverted", nil, true},
		"created again":  {"failed", createdAt(at(3)), true},
		"skewed clock":   {"copying", createdAt(at(3)), false},
	} {
		m := &controlv1.Migration{State: &c.state, CreatedAt: at(2)}
		if got := isOfDroppedDatabase(m, c.db); got != c.hidden {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
