package provider

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	deleted = specv1.InstanceState_INSTANCE_STATE_DELETED
)

// world is both a provider and its control node.
type world struct {
	mu                   sync.Mutex
	have, assigned       []*specv1.Instance
	reportErr, ensureErr error
	// The control node never answers its first silentCalls calls.
	silentCalls int
	ensured     []string
	lastReport  *specv1.Report
}

func (w *world) Report(context.Context) (*specv1.Report, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	report := new(specv1.Report)
	for _, instance := range w.have {
		report.Instances = append(report.Instances, &specv1.InstanceReport{Instance: instance})
	}
	return report, w.reportErr
}

func (w *world) Ensure(_ context.Context, want *specv1.Instance) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ensured = append(w.ensured, want.GetName())
	if w.ensureErr != nil {
		return w.ensureErr
	}
	w.have = slices.DeleteFunc(w.have, func(i *specv1.Instance) bool { return i.GetName() == want.GetName() })
	if want.GetState() != deleted {
		w.have = append(w.have, want)
	}
	return nil
}

func (w *world) SyncProvider(
	ctx context.Context, req *connect.Request[controlv1.SyncProviderRequest],
) (*connect.Response[controlv1.SyncProviderResponse], error) {
	if w.silentCalls > 0 {
		w.silentCalls--
		<-ctx.Done()
		return nil, ctx.Err()
	}
	w.lastReport = req.Msg.GetReport()
	err := retry.Sleep(ctx, req.Msg.GetWait().AsDuration())
	return connect.NewResponse(&controlv1.SyncProviderResponse{Instances: w.assigned}), err
}

// run runs the provider for ten minutes of a fake clock.
func (w *world) run(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		Run(ctx, w, w, slog.New(slog.DiscardHandler))
	})
}

func tablet(shard string, state specv1.InstanceState) []*specv1.Instance {
	return []*specv1.Instance{{Name: new("a-1"), Role: specv1.Role_ROLE_TABLET.Enum(), Shard: &shard, State: &state}}
}

func TestRunLeavesInstancesAlone(t *testing.T) {
	unknownRole := tablet("-", deleted)
	unknownRole[0].Role = specv1.Role(99).Enum()
	for name, w := range map[string]*world{
		"unlisted":            {},
		"as assigned":         {assigned: tablet("-", running)},
		"no state":            {assigned: tablet("-", 0)},
		"unknown state":       {assigned: tablet("-", 99)},
		"unknown role":        {assigned: unknownRole},
		"another shard":       {assigned: tablet("80-", deleted)},
		"silent control node": {assigned: tablet("-", deleted), silentCalls: 1000},
		"failing report":      {assigned: tablet("-", deleted), reportErr: errors.New("unreadable")},
	} {
		w.have = tablet("-", running)
		w.run(t)
		if len(w.ensured) > 0 {
			t.Errorf("%s: Ensure was called", name)
		}
		if w.reportErr != nil && w.lastReport != nil {
			t.Errorf("%s: an incomplete report was sent", name)
		}
	}
}

func TestRunResumesAfterSilence(t *testing.T) {
	w := &world{assigned: tablet("-", running), silentCalls: 3}
	w.run(t)
	if len(w.ensured) != 1 {
		t.Errorf("Ensure was called for %q, want one call", w.ensured)
	}
}

func TestRunConfirmsDeletion(t *testing.T) {
	w := &world{have: tablet("-", running), assigned: tablet("-", deleted)}
	w.run(t)
	entries := w.lastReport.GetInstances()
	if len(w.ensured) != 1 || len(entries) != 1 || entries[0].GetInstance().GetState() != deleted {
		t.Errorf("after %d calls of Ensure, the report is %v", len(w.ensured), entries)
	}
}

func TestRunReportsAndRetriesFailure(t *testing.T) {
	w := &world{assigned: tablet("-", running), ensureErr: errors.New("the disk is full")}
	w.run(t)
	if n := len(w.ensured); n < 2 || n > int(10*time.Minute/retryDelay) {
		t.Errorf("Ensure was called %d times", n)
	}
	if entries := w.lastReport.GetInstances(); len(entries) != 1 || entries[0].GetError() != "the disk is full" {
		t.Errorf("the report is %v", entries)
	}
}
