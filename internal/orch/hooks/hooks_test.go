package hooks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// write creates a temporary file and returns its path.
func write(t *testing.T, name, text string, mode os.FileMode) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	return path
}

func script(t *testing.T, text string) string {
	return write(t, "hook.sh", "#!/bin/sh\n"+text, 0o700)
}

// start loads a configuration and lets the hooks run until the test ends.
func start(t *testing.T, config string) *Hooks {
	t.Helper()
	cfg, err := Load(write(t, "hooks.yaml", config, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	// A busy machine can exceed the default timeouts. Tests of timeouts configure other values.
	for i, hook := range cfg.Hooks {
		if hook.Timeout == defaultBeforeTimeout || hook.Timeout == defaultTimeout {
			cfg.Hooks[i].Timeout = time.Minute
		}
	}
	h := New(cfg, "control-1", slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		h.Run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	return h
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.After(time.Minute); !ok(); {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// count returns the call counter for the given labels, or 0 if it does not exist.
func (h *Hooks) count(t *testing.T, hook string, m Moment, outcome string) int {
	t.Helper()
	reg := prometheus.NewRegistry()
	reg.MustRegister(h.Collector())
	gathered, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range gathered {
		for _, metric := range f.GetMetric() {
			labels := map[string]string{}
			for _, l := range metric.GetLabel() {
				labels[l.GetName()] = l.GetValue()
			}
			if labels["hook"] == hook && labels["moment"] == string(m) && labels["outcome"] == outcome {
				return int(metric.GetCounter().GetValue())
			}
		}
	}
	return 0
}

func request() run.Request {
	return run.Request{
		ID: "shop.emergency-reparent-1", Kind: "emergency_reparent", Title: "replace the primary of shop/-80",
		By: "control-1",
		Spec: &orchv1.RecoverySpec{
			Keyspace: new("shop"), Shard: new("-80"), Term: proto.Uint64(7),
			Cause: new("primary_server_dead"), Tablet: new("zone1-101"),
		},
		Evidence: &workflowv1.Evidence{
			Decision: new("all recovery preconditions are met"), Unknown: []string{"lease: never reported"},
			Observations: []*workflowv1.Observation{
				{Fact: new("server.running"), Value: new("false"), Source: new("zone1-101")},
			},
		},
	}
}

func TestCommandGetsTheEvent(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("A_SECRET_OF_THE_NODE", "x")
	prog := script(t,
		fmt.Sprintf("cat > %[1]s/stdin\nenv > %[1]s/env.part\npwd >> %[1]s/env.part\necho \"$@\" >> "+
			"%[1]s/env.part\nmv %[1]s/env.part %[1]s/env\n", dir))
	h := start(t, fmt.Sprintf("hooks: [{name: page, on: [after, failed], command: [%s, --to, dba on call]}]", prog))
	spec, err := anypb.New(request().Spec)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Date(2026, 11, 21, 15, 0, 0, 0, time.UTC)
	w := &workflowv1.Workflow{
		Id: new("shop.emergency-reparent-1"), Kind: new("emergency_reparent"),
		State: workflowv1.State_STATE_FAILED.Enum(), Spec: spec,
		CreatedAt: timestamppb.New(began), UpdatedAt: timestamppb.New(began.Add(1500 * time.Millisecond)),
		CreatedBy: new("control-1"),
		Operation: &workflowv1.Operation{Error: new("no replica can be reached")},
		Evidence:  request().Evidence,
	}
	h.NotifyOutcome(t.Context(), w)
	eventually(t, "the call is counted", func() bool { return h.count(t, "page", Failed, "ok") == 1 })
	env, err := os.ReadFile(filepath.Join(dir, "env"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"PELORUS_HOOK=page\n", "PELORUS_MOMENT=failed\n", "PELORUS_NODE=control-1\n", "PELORUS_KEYSPACE=shop\n",
		"PELORUS_SHARD=-80\n", "PELORUS_TABLET=zone1-101\n",
		"PELORUS_FINDING=primary_server_dead\n", "PELORUS_ACTION=emergency_reparent\n",
		"PELORUS_WORKFLOW=shop.emergency-reparent-1\n", "PELORUS_STATE=failed\n",
		"PELORUS_ERROR=no replica can be reached\n", "PELORUS_TERM=7\n", "\n/\n", "\n--to dba on call\n",
	} {
		if !strings.Contains(string(env), want) {
			t.Errorf("%q is missing in\n%s", want, env)
		}
	}
	if strings.Contains(string(env), "A_SECRET") {
		t.Error("the command inherited the node's environment")
	}
	var got struct {
		ID, Moment, State, Error string
		Seconds                  float64
		Evidence                 struct {
			Unknown      []string
			Observations []struct{ Fact, Source string }
		}
	}
	in, err := os.ReadFile(filepath.Join(dir, "stdin"))
	if err != nil || json.Unmarshal(in, &got) != nil {
		t.Fatalf("%v: %s", err, in)
	}
	if got.Seconds != 1.5 || got.State != "failed" || got.ID == "" || len(got.Evidence.Unknown) != 1 ||
		got.Evidence.Observations[0].Fact != "server.running" {
		t.Errorf("%s", in)
	}
}

// TestCommandKilledOnTimeout checks that a command and its child process are killed when the
// timeout expires.
func TestCommandKilledOnTimeout(t *testing.T) {
	testenv.Require(t, testenv.Full)
	dir := t.TempDir()
	prog := script(t, fmt.Sprintf("sleep 600 &\necho $! > %[1]s/child.part; mv %[1]s/child.part %[1]s/child\nwait\n",
		dir))
	h := start(t, fmt.Sprintf("hooks: [{name: slow, on: [detected], command: [%s], timeout: 2s}]", prog))
	h.Fire(t.Context(), Event{Moment: Detected, Keyspace: "shop", Shard: "-80"})
	eventually(t, "the call times out", func() bool { return h.count(t, "slow", Detected, "failed") == 1 })
	text, err := os.ReadFile(filepath.Join(dir, "child"))
	if err != nil {
		t.Fatal(err)
	}
	child, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the child process has exited", func() bool {
		state, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", child))
		return errors.Is(syscall.Kill(child, 0), syscall.ESRCH) || err == nil && strings.Contains(string(state), ") Z ")
	})
}

// TestCommandOutputIsLimited checks that the node keeps at most maxOutputBytes of a command's
// output.
func TestCommandOutputIsLimited(t *testing.T) {
	prog := script(t, "head -c 100000 /dev/zero | tr '\\0' x; exit 3\n")
	c := &caller{Hook: Hook{Command: []string{prog}}}
	err := c.execute(t.Context(), Event{}, nil)
	veto, ok := errors.AsType[*vetoError](err)
	if !ok {
		t.Fatalf("got %v, want a veto", err)
	}
	if len(veto.reason) != maxOutputBytes {
		t.Errorf("the reason has %d bytes, want %d", len(veto.reason), maxOutputBytes)
	}
}

func TestAdmit(t *testing.T) {
	veto := script(t, "echo 'not on a Friday'; exit 3\n")
	fails := script(t, "exit 1\n")
	slow := script(t, "sleep 600; exit 3\n")
	tests := []struct {
		name, hooks, want string
		outcome           string // of the first hook
	}{
		{"a veto", fmt.Sprintf("{name: a, on: [before], command: [%s], veto: true}", veto),
			"PLR2101: hook a does not allow the recovery: not on a Friday", "vetoed"},
		{"veto not enabled", fmt.Sprintf("{name: a, on: [before], command: [%s]}", veto), "", "failed"},
		{"failing hook", fmt.Sprintf("{name: a, on: [before], command: [%s], veto: true}", fails), "", "failed"},
		{"missing command", "{name: a, on: [before], command: [/does/not/exist], veto: true}", "", "failed"},
		{"slow hook", fmt.Sprintf("{name: a, on: [before], command: [%s], veto: true, timeout: 300ms}", slow),
			"", "failed"},
		{"one of several hooks vetoes",
			fmt.Sprintf("{name: a, on: [before], command: [%s], veto: true}, {name: b, on: [before], command: [%s], "+
				"veto: true}", fails, veto), "hook b does not allow", "failed"},
		{"another keyspace", fmt.Sprintf("{name: a, on: [before], command: [%s], veto: true, keyspaces: [other]}",
			veto), "", ""},
		{"another moment", fmt.Sprintf("{name: a, on: [after], command: [%s]}", veto), "", ""},
		{"none", "", "", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			h := start(t, "hooks: ["+tt.hooks+"]")
			err := h.Admit(t.Context(), request())
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("%v, want %q", err, tt.want)
			}
			if e, ok := errcode.Of(err); tt.want != "" && (!ok || e.Code() != errcode.HookRefused) {
				t.Errorf("want code HookRefused, got %v", err)
			}
			if tt.outcome != "" && h.count(t, "a", Before, tt.outcome) != 1 {
				t.Errorf("not counted as %s", tt.outcome)
			}
		})
	}
	var none *Hooks
	if err := none.Admit(t.Context(), request()); err != nil {
		t.Error(err)
	}
	none.Fire(t.Context(), Event{Moment: Detected})
}

// blockingTransport blocks every request until the channel is closed, ignoring cancellation.
type blockingTransport chan struct{}

func (s blockingTransport) RoundTrip(*http.Request) (*http.Response, error) {
	<-s
	return nil, errors.New("at last")
}

// TestAdmitAbandonsStuckCall checks that a call that ignores its timeout does not block a recovery.
func TestAdmitAbandonsStuckCall(t *testing.T) {
	h := start(t, "hooks: [{name: a, on: [before], url: 'http://localhost:1/', veto: true, timeout: 100ms}]")
	transport := make(blockingTransport)
	h.all[0].post.http.Transport = transport
	admitted := make(chan error, 1)
	go func() { admitted <- h.Admit(t.Context(), request()) }()
	select {
	case err := <-admitted:
		if err != nil || h.count(t, "a", Before, "failed") != 1 {
			t.Errorf("%v, or not counted as failed", err)
		}
	case <-time.After(time.Minute):
		t.Error("Admit did not return")
	}
	close(transport)
}

// TestOtherWorkflowsAreIgnored checks that no hook is called for a workflow that is not a recovery.
func TestOtherWorkflowsAreIgnored(t *testing.T) {
	h := start(t, fmt.Sprintf("hooks: [{name: a, on: [before, after, failed], command: [%s], veto: true}]",
		script(t, "exit 3\n")))
	if err := h.Admit(t.Context(), run.Request{ID: "shop.move", Kind: "reshard"}); err != nil {
		t.Error(err)
	}
	h.NotifyOutcome(t.Context(), &workflowv1.Workflow{State: workflowv1.State_STATE_DONE.Enum()})
	if n := len(h.all[0].queue); n != 0 || h.count(t, "a", After, "failed") != 0 {
		t.Errorf("%d events are waiting", n)
	}
}

// TestEventReportsUnwritablePrimary checks that the event for a completed failover reports when the
// new primary is not writable.
func TestEventReportsUnwritablePrimary(t *testing.T) {
	spec, err := anypb.New(request().Spec)
	if err != nil {
		t.Fatal(err)
	}
	w := &workflowv1.Workflow{
		State: workflowv1.State_STATE_DONE.Enum(), Spec: spec,
		Facts: workflow.Facts{recovery.FactNotWritable: workflow.Text("it is not open")},
	}
	if e, ok := OutcomeEvent(w); !ok || e.Moment != After || e.Error != "it is not open" {
		t.Errorf("event = %+v", e)
	}
}

// receiver is a webhook endpoint that returns the given failures before it accepts an event.
type receiver struct {
	failures []int
	got      chan *http.Request
	bodies   chan []byte
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, _ := io.ReadAll(req.Body)
	r.got <- req
	r.bodies <- body
	if len(r.failures) > 0 {
		status := r.failures[0]
		r.failures = r.failures[1:]
		http.Error(w, "not now\nsecond line", status)
	}
}

func serve(t *testing.T, failures ...int) (*receiver, string) {
	r := &receiver{failures: failures, got: make(chan *http.Request, 16), bodies: make(chan []byte, 16)}
	srv := httptest.NewServer(r)
	t.Cleanup(srv.Close)
	return r, srv.URL
}

func TestWebhook(t *testing.T) {
	secret := "0123456789abcdef0123"
	keyFile := write(t, "key", secret+"\n", 0o600)
	r, url := serve(t, http.StatusBadGateway)
	h := start(t, fmt.Sprintf("hooks: [{name: chat, on: [detected], url: %s/events, secret_file: %s}]", url, keyFile))
	h.Fire(t.Context(), Event{
		Moment: Detected, Keyspace: "shop", Shard: "-80", Finding: "primary_server_dead", WillRun: new(true),
	})
	eventually(t, "the second attempt succeeds", func() bool { return h.count(t, "chat", Detected, "ok") == 1 })
	if len(r.got) != 2 {
		t.Fatalf("%d posts, want two", len(r.got))
	}
	first, second := <-r.got, <-r.got
	a, b := <-r.bodies, <-r.bodies
	if !bytes.Equal(a, b) || first.Header.Get("Pelorus-Delivery") == "" ||
		first.Header.Get("Pelorus-Delivery") != second.Header.Get("Pelorus-Delivery") {
		t.Error("the retry sent a different event")
	}
	if first.Method != "POST" || first.URL.Path != "/events" ||
		first.Header.Get("Content-Type") != "application/json" || first.Header.Get("Pelorus-Moment") != "detected" {
		t.Errorf("%s %s %v", first.Method, first.URL, first.Header)
	}
	signature := second.Header.Get(signatureHeader)
	seconds, _, _ := strings.Cut(strings.TrimPrefix(signature, "t="), ",")
	at, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil || sign([]byte(secret), time.Unix(at, 0), b) != signature ||
		sign([]byte("another secret of 16"), time.Unix(at, 0), b) == signature {
		t.Errorf("signature %q", signature)
	}
	var e Event
	if err := json.Unmarshal(a, &e); err != nil || e.Finding != "primary_server_dead" || e.WillRun == nil ||
		!*e.WillRun || e.Node != "control-1" || e.At.IsZero() {
		t.Errorf("%v: %s", err, a)
	}
}

func TestWebhookOutcomes(t *testing.T) {
	r, url := serve(t, http.StatusNotFound)
	h := start(t, fmt.Sprintf("hooks: [{name: chat, on: [detected], url: %s}]", url))
	h.Fire(t.Context(), Event{Moment: Detected, Keyspace: "shop"})
	eventually(t, "the call fails without a retry", func() bool { return h.count(t, "chat", Detected, "failed") == 1 })
	if len(r.got) != 1 {
		t.Errorf("%d posts for a permanent failure, want 1", len(r.got))
	}

	target, targetURL := serve(t)
	redirect := httptest.NewServer(http.RedirectHandler(targetURL, http.StatusTemporaryRedirect))
	defer redirect.Close()
	h = start(t, fmt.Sprintf("hooks: [{name: moved, on: [detected], url: %s}]", redirect.URL))
	h.Fire(t.Context(), Event{Moment: Detected})
	eventually(t, "a redirect fails", func() bool { return h.count(t, "moved", Detected, "failed") == 1 })
	if len(target.got) != 0 {
		t.Error("the event was sent to the redirect target")
	}

	_, url = serve(t, http.StatusConflict)
	h = start(t, fmt.Sprintf("hooks: [{name: gate, on: [before], url: %s, veto: true}]", url))
	if err := h.Admit(t.Context(), request()); err == nil || !strings.Contains(err.Error(), "not now") {
		t.Errorf("want a webhook veto, got %v", err)
	}
}

// TestRepeatedFindings checks that a finding is sent once per status and that events are dropped
// when the queue is full.
func TestRepeatedFindings(t *testing.T) {
	cfg := Config{Hooks: []Hook{{Name: "a", On: []Moment{Detected}, Command: []string{"/bin/true"}}}}
	if err := cfg.complete(); err != nil {
		t.Fatal(err)
	}
	h := New(cfg, "n", slog.New(slog.DiscardHandler)) // not running, so the queue fills
	e := Event{Moment: Detected, Keyspace: "shop", Shard: "-80", Finding: "replica_lagging", Status: "observed"}
	for range 5 {
		h.Fire(t.Context(), e)
	}
	e.Status = "unknown"
	h.Fire(t.Context(), e)
	if n := len(h.all[0].queue); n != 2 {
		t.Errorf("%d events, want 2", n)
	}
	for i := range queueSize + 10 {
		h.Fire(t.Context(), Event{Moment: Detected, Keyspace: "shop", Shard: fmt.Sprint(i)})
	}
	if n := h.count(t, "a", Detected, "dropped"); n != 12 {
		t.Errorf("%d dropped, want 12", n)
	}
}

func TestConfigIsChecked(t *testing.T) {
	short := write(t, "short", "tiny", 0o600)
	for _, tt := range []struct{ hooks, want string }{
		{"{on: [after], command: [/bin/true]}", "the name must have"},
		{"{name: a, command: [/bin/true]}", "must list at least one"},
		{"{name: a, on: [sometimes], command: [/bin/true]}", `"sometimes" is not one of`},
		{"{name: a, on: [after]}", "either a command or a url"},
		{"{name: a, on: [after], command: [/bin/true], url: 'http://x/'}", "either a command or a url"},
		{"{name: a, on: [after], command: ['true']}", "absolute path"},
		{"{name: a, on: [after], url: 'ftp://x/'}", "not of the form"},
		{"{name: a, on: [after], url: 'http://x/', secret_file: " + short + "}", "16 bytes"},
		{"{name: a, on: [after], command: [/bin/true], secret_file: " + short + "}", "requires a url"},
		{"{name: a, on: [after], command: [/bin/true], veto: true}", "veto requires"},
		{"{name: a, on: [before], command: [/bin/true], timeout: 10s}", "at most 3s"},
		{"{name: a, on: [after], command: [/bin/true], timeout: 10m}", "at most 1m0s"},
		{"{name: a, on: [after], command: [/bin/true], colour: red}", "colour"},
		{"{name: a, on: [after], command: [/bin/true]}, {name: a, on: [after], command: [/bin/true]}", "two hooks"},
		{strings.Repeat("{}, ", maxHooks) + "{}", "the limit is 32"},
	} {
		_, err := Load(write(t, "hooks.yaml", "hooks: ["+tt.hooks+"]", 0o600))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.hooks, err, tt.want)
		}
	}
	if _, err := Load("/does/not/exist"); err == nil {
		t.Error("want an error for a missing file")
	}
	if cfg, err := Load(write(t, "empty.yaml", "", 0o600)); err != nil || len(cfg.Hooks) != 0 {
		t.Errorf("an empty file: %v", err)
	}
}

// TestCommandHangs uses an executable whose open blocks, as on a hung network file system. The call
// must time out without stalling the Go runtime.
func TestCommandHangs(t *testing.T) {
	prog := script(t, "exit 0\n")
	f, err := os.Open(prog)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	// Opening a file under a write lease blocks until the lease is released, or for 45 seconds.
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Fatal(err)
	}
	h := start(t, fmt.Sprintf("hooks: [{name: a, on: [before], command: [%s], veto: true, timeout: 300ms}]", prog))
	done := make(chan error, 1)
	go func() { done <- h.Admit(t.Context(), request()) }()
	for {
		runtime.GC() // blocks if a thread cannot be preempted
		select {
		case err := <-done:
			if err != nil || h.count(t, "a", Before, "failed") != 1 {
				t.Errorf("Admit returned %v, want nil and one failed call", err)
			}
			// A stalled runtime resumes only after the kernel has downgraded the lease. A
			// nonblocking open would then succeed.
			fd, err := unix.Open(prog, unix.O_RDONLY|unix.O_NONBLOCK, 0)
			if err == nil {
				unix.Close(fd)
			}
			if !errors.Is(err, unix.EWOULDBLOCK) {
				t.Errorf("Admit returned only after the executable was unblocked: open returned %v", err)
			}
			return
		default:
		}
	}
}
