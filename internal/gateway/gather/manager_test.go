package gather

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

func TestAdmission(t *testing.T) {
	m := NewManager(Limits{Concurrency: 1}, prometheus.NewRegistry())
	running, err := m.Admit(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Admit(t.Context(), false); !errcode.Has(err, errcode.GatherBusy) {
		t.Errorf("a second statement gets %v, want GatherBusy", err)
	}

	// The running statement may be waiting for this session's locks.
	inTransaction, err := m.Admit(t.Context(), true)
	if err != nil {
		t.Fatalf("a session with connections gets %v", err)
	}
	inTransaction.Release()
	if _, err := m.Admit(t.Context(), false); err == nil {
		t.Error("a statement without a slot has released one")
	}

	m.limits.Wait = time.Hour
	killed := errors.New("killed")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(killed)
	if _, err := m.Admit(ctx, false); !errors.Is(err, killed) {
		t.Errorf("a killed statement gets %v", err)
	}

	go running.Release()
	if _, err := m.Admit(t.Context(), false); err != nil || m.Waiting() != 0 {
		t.Errorf("after a release: %v, with %d waiting", err, m.Waiting())
	}
}

func TestQuota(t *testing.T) {
	m := NewManager(Limits{Rows: 10, Bytes: 100}, prometheus.NewRegistry())
	for flag, excess := range map[string][2]int64{"--gather-rows": {1, 0}, "--gather-bytes": {0, 1}} {
		quota, err := m.Admit(t.Context(), true)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(quota.Add(4, 40), quota.Add(6, 60)); err != nil {
			t.Errorf("exactly the limit: %v", err)
		}
		err = quota.Add(excess[0], excess[1])
		if !errcode.Has(err, errcode.GatherLimit) || !strings.Contains(err.Error(), flag) {
			t.Errorf("over %s: %v", flag, err)
		}
		quota.Release()
	}
}

func TestTypeCache(t *testing.T) {
	m := NewManager(Limits{}, prometheus.NewRegistry())
	described := 0
	get := func(key string, width int, failure error) []Column {
		t.Helper()
		columns, err := m.Types([]byte(key), func() ([]Column, error) {
			described++
			return make([]Column, width), failure
		})
		if !errors.Is(err, failure) {
			t.Fatalf("got %v, want %v", err, failure)
		}
		return columns
	}
	get("a", 1, errors.New("lost"))
	get("a", 1, nil)[0].Name = "changed"
	get("a", 1, nil)[0].Name = "changed"
	if name := get("a", 1, nil)[0].Name; described != 2 || name != "" {
		t.Errorf("described %d times, name %q; want a failure, one success, and no shared slice", described, name)
	}
	get("wide", maxCachedColumns, nil)
	get("a", 1, nil)
	if described != 4 {
		t.Errorf("described %d times; a full cache must be cleared", described)
	}
}
