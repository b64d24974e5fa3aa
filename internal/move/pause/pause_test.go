package pause

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fakeAgent reports a fixed status, or fails without one.
type fakeAgent struct {
	tabletv1connect.TabletServiceClient
	status *tabletv1.FullStatus
}

func (a *fakeAgent) GetFullStatus(
	context.Context, *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	if a.status == nil {
		return nil, errors.New("unreachable")
	}
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: a.status}), nil
}

func (a *fakeAgent) watch() *Watch {
	return &Watch{
		Tablets: func(context.Context) ([]*topov1.Tablet, error) { return []*topov1.Tablet{{Alias: new("a")}}, nil },
		Agent:   func(*topov1.Tablet) tabletv1connect.TabletServiceClient { return a },
	}
}

// replica has a relay log of 1 GiB. The sizes are in MiB.
func replica(free, total uint64, lag time.Duration) *tabletv1.FullStatus {
	return &tabletv1.FullStatus{
		Server: &tabletv1.ServerStatus{DiskFreeBytes: new(free << 20), DiskTotalBytes: new(total << 20)},
		Replication: &tabletv1.ReplicationStatus{
			Receiver: new("Yes"), Applier: new("Yes"), RelayLogBytes: new(uint64(1 << 30)),
		},
		Lag: &tabletv1.LagStatus{HeartbeatLag: durationpb.New(lag)},
	}
}

func TestReason(t *testing.T) {
	const disk, lag = "disk space", "the replica"
	for name, tt := range map[string]struct {
		status             *tabletv1.FullStatus
		ignoresLag, isTiny bool
		want               string
	}{
		"large, 98 % full":    {status: replica(10_000, 500_000, 0)},
		"small, 90 % full":    {status: replica(100, 1000, 0)},
		"unreachable":         {},
		"unmonitored":         {status: &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{}}},
		"nearly full":         {status: replica(50, 1000, 0), ignoresLag: true, want: disk},
		"tiny work":           {status: replica(50, 1000, 0), isTiny: true},
		"lagging":             {status: replica(9000, 10_000, time.Minute), want: lag},
		"lagging, full speed": {status: replica(9000, 10_000, time.Minute), ignoresLag: true},
		"backlog fills it":    {status: replica(1500, 10_000, time.Minute), ignoresLag: true, want: disk},
	} {
		w := (&fakeAgent{status: tt.status}).watch()
		w.IgnoresLag = tt.ignoresLag
		w.IsTiny = func() bool { return tt.isTiny }
		if got := w.Reason(t.Context()); !strings.HasPrefix(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: waits for %q, want %q", name, got, tt.want)
		}
	}
}

func TestLostTabletEndsPauseLate(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		agent := &fakeAgent{status: replica(50, 1000, 0)}
		var reports []string
		err := agent.watch().Wait(t.Context(), func(reason string) error {
			agent.status = nil
			reports = append(reports, reason)
			return nil
		})
		if err != nil || len(reports) < int(maxReportAge/pausedInterval) || reports[len(reports)-1] != "" {
			t.Errorf("Wait returned %v after the reports %q", err, reports)
		}
	})
}
