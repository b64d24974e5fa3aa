package discovery

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestClockLead(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := NewFleet(nil, nil, nil)
		expect := func(when string, want time.Duration) {
			t.Helper()
			if got := f.ClockLead(); got != want {
				t.Errorf("%s, the lead is %v, want %v", when, got, want)
			}
		}
		receive := func(alias string, offset time.Duration) {
			status := &tabletv1.FullStatus{TakenAt: timestamppb.New(time.Now().Add(offset))}
			f.reports[alias] = report{status: status, at: time.Now()}
		}
		expect("before the keyspaces are read", hostpause.Unbounded)
		f.names = []string{}
		expect("without tablets", 0)
		f.keyspaces = map[string]*topo.KeyspaceView{"shop": {Tablets: map[string]*topov1.Tablet{"a": {}, "b": {}}}}
		expect("before a report", hostpause.Unbounded)
		receive("a", time.Hour)
		<-time.After(2 * time.Hour)
		expect("with a tablet that is ahead", 0)
		receive("b", -48*time.Hour)
		expect("with a tablet that is behind", 48*time.Hour)
	})
}
