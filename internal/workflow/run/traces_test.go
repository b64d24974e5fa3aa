package run_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/protobuf/proto"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func TestStepsAreTracedOverHTTP(t *testing.T) {
	var spans, traceIDs stepLog
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		request := new(collector.ExportTraceServiceRequest)
		if err := proto.Unmarshal(body, request); err != nil || r.URL.Path != "/otlp/v1/traces" {
			t.Errorf("request to %s: %v", r.URL.Path, err)
			return
		}
		for _, s := range request.GetResourceSpans()[0].GetScopeSpans()[0].GetSpans() {
			spans.add(fmt.Sprint(s.GetName(), " ", s.GetStatus().GetCode(), s.GetStatus().GetMessage()))
			traceIDs.add(fmt.Sprintf("%x", s.GetTraceId()))
		}
	}))
	defer receiver.Close()
	cfg := traces.Config{Endpoint: receiver.URL + "/otlp", Protocol: traces.HTTP}
	exporter, err := traces.Open(t.Context(), cfg, "control", quiet)
	must(t, err)

	var actions stepLog
	failing := actions.step("b")
	failing.Do = func(context.Context, *run.Work) error { return run.Permanent(errors.New("a secret")) }
	ctx, cancel := context.WithCancel(t.Context())
	r, err := run.New(run.Config{
		Topo: newMem(t), Owner: "n", Kinds: []run.Kind{singleOp(actions.step("a"), failing)}, Log: quiet,
		Traces: exporter, OnStopped: func(context.Context, *workflowv1.Workflow) { cancel() },
	})
	must(t, err)
	begin(t, r)
	r.Run(ctx)
	exporter.Close()

	const want = "[script: a STATUS_CODE_UNSET script: b STATUS_CODE_ERROR " +
		"script: roll back b STATUS_CODE_UNSET script: roll back a STATUS_CODE_UNSET]"
	if got := spans.String(); got != want {
		t.Fatalf("got the spans %s, want %s", got, want)
	}
	for _, id := range traceIDs.lines {
		if id != traceIDs.lines[0] {
			t.Errorf("the steps are in several traces: %s", &traceIDs)
		}
	}
}
