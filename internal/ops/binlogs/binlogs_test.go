package binlogs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs/merge"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAuthenticate(t *testing.T) {
	rotating := credentials.Login{Password: "new", Previous: "old"}
	for _, tt := range []struct {
		app      credentials.Login
		token    string
		isPassed bool
	}{
		{rotating, mergedlog.Token("new"), true}, {rotating, mergedlog.Token("old"), true},
		{rotating, mergedlog.Token("other"), false}, {rotating, "new", false}, {rotating, "", false},
		{credentials.Login{}, mergedlog.Token(""), false},
	} {
		header := http.Header{}
		header.Set(mergedlog.TokenHeader, tt.token)
		// An admitted caller learns that this node has no such log.
		_, _, err := New(Config{App: tt.app}).served(header, "shop", "uuid")
		if isPassed := connect.CodeOf(err) == connect.CodeUnavailable; isPassed != tt.isPassed {
			t.Errorf("token %q gives %v", tt.token, err)
		}
	}
}

func TestConsumerLimit(t *testing.T) {
	w := &writer{consumers: map[*consumer]bool{}}
	var last *consumer
	for range maxConsumers {
		last = new(consumer)
		must(t, w.addConsumer(last))
	}
	if err := w.addConsumer(new(consumer)); connect.CodeOf(err) != connect.CodeResourceExhausted {
		t.Errorf("one too many gives %v", err)
	}
	w.removeConsumer(last)
	must(t, w.addConsumer(new(consumer)))
}

func TestLogsOfOneKeyspaceAreRelated(t *testing.T) {
	shop := &topov1.Keyspace{Name: new("shop")}
	first, second, other := newRecord(shop, ""), newRecord(shop, ""), newRecord(&topov1.Keyspace{Name: new("b")}, "")
	start := first.GetUuid()[:len("00000000-0000")]
	if first.GetUuid() == second.GetUuid() || !strings.HasPrefix(second.GetUuid(), start) ||
		first.GetDomainId() != second.GetDomainId() {
		t.Errorf("two logs of one keyspace: %v and %v", first, second)
	}
	if strings.HasPrefix(other.GetUuid(), start) || other.GetDomainId() == first.GetDomainId() {
		t.Errorf("the logs of two keyspaces: %v and %v", first, other)
	}
}

func TestApplySettings(t *testing.T) {
	record := newRecord(nil, "file:///a")
	changed, err := applySettings(record, false, &controlv1.EnableBinlogRequest{MaxBytes: new(uint64(1 << 30))})
	must(t, err)
	if changed.GetMaxBytes() != 1<<30 || record.GetMaxBytes() != defaultMaxBytes {
		t.Errorf("%v has become %v", record, changed)
	}
	changed.MaxBytes = record.MaxBytes
	if !proto.Equal(changed, record) {
		t.Errorf("other fields of %v have changed: %v", record, changed)
	}
	for want, req := range map[string]*controlv1.EnableBinlogRequest{
		"cannot move": {StorageUrl: new("file:///b")},
		"at least":    {Retention: durationpb.New(0)},
		"between":     {MaxBytes: new(uint64(1000))},
	} {
		if _, err := applySettings(record, false, req); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v gives %v", req, err)
		}
	}
	_, err = applySettings(newRecord(nil, ""), true, new(controlv1.EnableBinlogRequest))
	if !strings.Contains(fmt.Sprint(err), "--storage-url") {
		t.Errorf("a cluster without storage gives %v", err)
	}
}

func TestCheckSettings(t *testing.T) {
	variables := map[string]string{"binlog_format": "ROW", "binlog_annotate_row_events": "ON"}
	must(t, checkSettings("the primary", preflight.Settings{Variables: variables}))
	wrong := map[string]string{"binlog_row_metadata": "MINIMAL", "binlog_rows_query_log_events": "OFF"}
	for name, value := range wrong {
		variables[name] = value
		if err := checkSettings("the primary", preflight.Settings{Variables: variables}); !strings.Contains(
			fmt.Sprint(err), name) {
			t.Errorf("%s = %s gives %v", name, value, err)
		}
	}
}

func TestOldestServer(t *testing.T) {
	view := &topo.KeyspaceView{Shards: map[string]*topov1.Shard{}, Tablets: map[string]*topov1.Tablet{}}
	for i, tt := range []struct {
		version string
		serves  bool
		want    string
	}{
		{"8.4.10", true, "8.4.10"}, {"8.4.9", true, "8.4.9"}, {"9.7.0", true, "8.4.9"}, {"8.0.33", false, "8.4.9"},
		{"", true, ""},
	} {
		name := fmt.Sprint(i)
		view.Shards[name] = &topov1.Shard{Primary: &name, Serving: &tt.serves}
		view.Tablets[name] = &topov1.Tablet{ServerVersion: &tt.version}
		if got := oldestServer(view); got != tt.want {
			t.Errorf("with %q, got %q, want %q", tt.version, got, tt.want)
		}
	}
}

func TestExplain(t *testing.T) {
	purged := fmt.Errorf("read changes: %w", connect.NewError(connect.CodeFailedPrecondition, errors.New("purged")))
	for _, tt := range []struct {
		failure          error
		state            controlv1.BinlogState
		advisesDisabling bool
	}{
		{purged, stateFailed, true},
		{merge.ErrSpoolFull, stateFailed, false},
		{errcode.Wrap(errcode.BackupUnavailable, errors.New("refused"), "s3://b"), stateInterrupted, false},
	} {
		state, problem := explain("shop", tt.failure)
		if state != tt.state || strings.Contains(problem, "binlog disable shop") != tt.advisesDisabling {
			t.Errorf("%v is %v: %s", tt.failure, state, problem)
		}
	}
}

// TestDeleteDisabled has a node that knows nothing but the registrations, as after a restart.
func TestDeleteDisabled(t *testing.T) {
	url := "file://" + t.TempDir()
	testenv.Bubble(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		tp := topo.New(mem.New())
		defer tp.Close()
		s := New(Config{
			Feed: changefeed.Deps{Movement: movement.Deps{Topo: tp}}, Log: slog.New(slog.DiscardHandler),
			Keyspaces: func() map[string]*topo.KeyspaceView { return nil },
		})
		repo, err := s.openRepository(newRecord(nil, url))
		must(t, err)
		must(t, repo.Init(ctx))
		logs := map[string]*topov1.MergedBinlog{}
		for _, name := range []string{"enabled", "disabled", "replaced", "deleted", "foreign"} {
			logs[name] = newRecord(nil, url)
			must(t, store.Create(ctx, repo, logs[name].GetUuid()))
			if name != "foreign" {
				must(t, s.register(ctx, name, logs[name]))
			}
		}
		must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("enabled"), Binlog: logs["enabled"]}))
		must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("disabled")}))
		must(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("replaced"), Binlog: newRecord(nil, url)}))

		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { s.Run(ctx, func(string) bool { return true }) })
		must(t, retry.Sleep(ctx, time.Second))
		synctest.Wait()
		for name, log := range logs {
			objects, err := repo.List(ctx, "merged-binlogs/"+log.GetUuid(), true)
			must(t, err)
			if isKept := name == "enabled" || name == "foreign"; isKept != (len(objects) > 0) {
				t.Errorf("log %s has the objects %q", name, objects)
			}
		}
		if left, _, err := tp.List(ctx, topo.BinlogsRange); len(left) != 1 {
			t.Errorf("%d registrations are left: %v", len(left), err)
		}
	})
}
