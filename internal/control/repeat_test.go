package control_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// controlMethods returns all methods of the control API by their names.
func controlMethods() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFilesByPackage("pelorus.control.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				if all[string(m.Name())] != nil {
					panic("request.ClassOf cannot tell two methods named " + m.Name() + " apart")
				}
				all[string(m.Name())] = m
			}
		}
		return true
	})
	return all
}

func procedureOf(method string) string {
	return "/" + string(controlMethods()[method].Parent().FullName()) + "/" + method
}

// TestEveryMethodIsClassified fails for a new method until it has a class and, unless it only
// reads, a case in repeatCases.
func TestEveryMethodIsClassified(t *testing.T) {
	for name, m := range controlMethods() {
		class := request.ClassOf(name)
		hasCase := slices.ContainsFunc(repeatCases(), func(c repeatCase) bool { return c.method == name })
		dir, test, elsewhere := strings.Cut(coveredElsewhere()[name], ":")
		switch {
		case class == request.Unclassified:
			t.Errorf("%s: add it to request.ClassOf", name)
		case string(m.Input().Name()) != name+"Request":
			t.Errorf("%s: the command line finds a method's class by the name of its request", name)
		case class == request.ChangesWorkflow && m.Output().Fields().ByName("workflow") == nil:
			t.Errorf("%s: its class needs the field workflow in the response", name)
		case elsewhere && !definesTest(t, dir, test):
			t.Errorf("%s: %s has no %s", name, dir, test)
		case class != request.Reads && !hasCase && !elsewhere:
			t.Errorf("%s: add it to repeatCases", name)
		}
	}
}

func definesTest(t *testing.T, dir, name string) bool {
	files, _ := filepath.Glob(filepath.Join(dir, "*_test.go")) // the pattern is valid
	return slices.ContainsFunc(files, func(path string) bool {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(text), "\nfunc "+name+"(")
	})
}

// TestCallsCanBeRepeated interrupts each call before and after each of its topology writes, and
// loses the response of a complete one. The repeated call must reach the state of an undisturbed
// call, with a request ID and, if the call has a natural key, without one.
func TestCallsCanBeRepeated(t *testing.T) {
	for _, c := range repeatCases() {
		t.Run(c.method, func(t *testing.T) {
			var want map[string]string
			var writes int
			t.Run("undisturbed", func(t *testing.T) {
				r := newRig(t, c.setup...)
				before := r.state()
				counter := &fault{at: -1}
				r.check(r.attempt(c, request.Call{ID: "call"}, counter))
				want = r.state()
				writes = counter.writes
				// These two leave no trace in a rig, which has no gateways and no stopped servers.
				if cmp.Equal(before, want) && c.method != "KillConnections" && c.method != "StartTablet" {
					t.Fatal("the call has changed nothing")
				}
			})
			if t.Failed() {
				return
			}
			repeat := func(name, id string, interrupt func(*rig, request.Call)) {
				t.Run(name, func(t *testing.T) {
					r := newRig(t, c.setup...)
					interrupt(r, request.Call{ID: id})
					wasComplete := cmp.Equal(want, r.state())
					err := r.attempt(c, request.Call{ID: id, Retry: id != ""}, &fault{at: -1})
					isDocumented := id == "" && wasComplete && connect.CodeOf(err) == c.withoutID
					if err != nil && !isDocumented {
						t.Errorf("the repeated call: %v", err)
					}
					if diff := cmp.Diff(want, r.state()); diff != "" {
						t.Errorf("the state differs from that after an undisturbed call:\n%s", diff)
					}
				})
			}
			ids := []string{"call"}
			if !c.needsID {
				ids = append(ids, "")
			}
			for _, id := range ids {
				for i := range 2 * writes {
					f := &fault{at: i / 2, applied: i%2 == 1}
					repeat(fmt.Sprintf("id=%s/write=%d/applied=%t", id, f.at, f.applied), id,
						func(r *rig, call request.Call) { _ = r.attempt(c, call, f) })
				}
				repeat("id="+id+"/response lost", id, func(r *rig, call request.Call) {
					r.check(r.attempt(c, call, &fault{at: -1}))
				})
				if c.agentFault != nil {
					repeat("id="+id+"/agent fails", id, func(r *rig, call request.Call) {
						c.agentFault(r, true)
						defer c.agentFault(r, false)
						_ = r.attempt(c, call, &fault{at: -1})
					})
				}
			}
		})
	}
}

func TestConflictingRequestsFail(t *testing.T) {
	r := newRig(t)
	large := repeatCase{method: "CreateKeyspace", body: keyspaceWithShards(1024)}
	if r.attempt(large, request.Call{}, &fault{at: 3}) == nil {
		t.Fatal("the call was not interrupted")
	}
	r.check(r.send(t.Context(), "CreateBackup", `{"keyspace":"shop"}`, request.Call{ID: "used"}))
	r.check(r.send(t.Context(), "CreateBackup", `{"keyspace":"shop","by":"bob"}`, request.Call{ID: "used"}))
	for _, c := range []struct {
		method, body string
		want         connect.Code
	}{
		{"CreateKeyspace", `{"name":"k","shards":["-80","80-"]}`, connect.CodeAlreadyExists},
		{"CreateKeyspace", `{"db_name":"d",` + large.body[1:], connect.CodeAlreadyExists},
		{"CreateShard", `{"keyspace":"shop","name":"0","serving":false}`, connect.CodeAlreadyExists},
		{"CreateBackup", `{"keyspace":"shop","tablets":["zone1-101"]}`, connect.CodeInvalidArgument},
		{"Verify", `{"keyspace":"shop"}`, connect.CodeInvalidArgument},
		{"ApplyVSchema", `{"keyspace":"shop","json":"{}","revision":1000000}`, connect.CodeAborted},
		{"RenameUser", `{"name":"ann","new_name":"bob"}`, connect.CodeFailedPrecondition},
	} {
		err := r.send(t.Context(), c.method, c.body, request.Call{ID: "used", Retry: true})
		if connect.CodeOf(err) != c.want {
			t.Errorf("%s %.60s: %v, want %s", c.method, c.body, err, c.want)
		}
	}
	r.must(large.method, large.body)
	shards, err := r.topo.Shards(t.Context(), "k")
	if err != nil || len(shards) != 1024 || slices.ContainsFunc(shards,
		func(s *topov1.Shard) bool { return !*s.Serving }) {
		t.Errorf("%d shards, %v; want 1024 that serve", len(shards), err)
	}
}

// TestOverlappingAttempts sends a call again while its first attempt is still running.
func TestOverlappingAttempts(t *testing.T) {
	r := newRig(t)
	call := request.Call{ID: "call", Digest: []byte("same")}
	var ids []string
	// Both attempts have passed the search for an earlier workflow.
	for _, id := range []string{"shop.first", "shop.second"} {
		w, err := r.runner.Begin(request.With(t.Context(), call),
			run.Request{ID: id, Kind: "reshard", Operation: blockingOperation})
		r.check(err)
		ids = append(ids, w.GetId())
	}
	if ids[1] != ids[0] {
		t.Errorf("the attempts have started %v", ids)
	}
	r.begin("reshard", run.FirstOperation)
	call.ID = "switch"
	for range 2 {
		_, err := r.runner.Operate(request.With(t.Context(), call), "shop.w", "switch", nil, "ann", 0)
		r.check(err)
		r.settle()
	}
	if w, err := r.runner.Journal().Get(t.Context(), "shop.w"); err != nil || w.GetOperation().GetNumber() != 2 {
		t.Errorf("operation number %d, %v; want 2", w.GetOperation().GetNumber(), err)
	}
}

// TestRepeatedRestore repeats a restore whose keyspace exists by now. The command line needs the
// plan in the response to start the tablets.
func TestRepeatedRestore(t *testing.T) {
	r := newRig(t)
	const body = `{"spec":{"keyspaces":["old"],"into":"shop"}}`
	msg := new(controlv1.RestoreBackupRequest)
	r.check(protojson.Unmarshal([]byte(body), msg))
	call, err := request.Read(http.Header{request.IDHeader: {"call"}}, procedureOf("RestoreBackup"), msg)
	r.check(err)
	plan, err := proto.Marshal(&backupv1.Plan{Notes: []string{"the plan"}})
	r.check(err)
	_, err = r.runner.Begin(request.With(t.Context(), call), run.Request{
		ID: "shop.restore", Kind: backups.KindRestore, Operation: blockingOperation,
		Facts: workflow.Facts{"plan": workflow.Data(plan)},
	})
	r.check(err)
	r.check(r.send(t.Context(), "RestoreBackup", body, call))
	if !strings.Contains(r.response, "shop.restore") || !strings.Contains(r.response, "the plan") {
		t.Errorf("the response is %s", r.response)
	}
}

// fault ends an attempt at one of its topology writes, as if the control node had crashed.
type fault struct {
	// at is the zero-based number of the write, or -1. applied lets that write take effect.
	at      int
	applied bool

	mu     sync.Mutex
	writes int
	crash  func()
}

type faultKey struct{}

// faultyStore injects the fault in a request's context. Workflows run with another context.
type faultyStore struct{ topo.Store }

func (s faultyStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	f, ok := ctx.Value(faultKey{}).(*fault)
	// What a crashed node holds under a lease expires. The tests of locks and of the bus cover
	// that, and waiting for it here would take seconds each time.
	expires := len(ops) > 0 && topo.Classify(ops[0].Key) == topo.ClassTransient
	if !ok || expires && !strings.HasPrefix(ops[0].Key, topo.MetaPrefix) {
		return s.Store.Txn(ctx, cmps, ops)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.writes
	f.writes++
	if f.at < 0 || n < f.at {
		return s.Store.Txn(ctx, cmps, ops)
	}
	if n == f.at && f.applied {
		_, _ = s.Store.Txn(ctx, cmps, ops) // the node does not learn the outcome
	}
	f.crash()
	return 0, errors.New("injected: the control node has crashed")
}

const (
	rigCluster = "cluster"
	// blockingOperation is an operation of stubKind that runs until it is paused or canceled.
	blockingOperation = "block"
)

// stubKind stands for a kind whose steps need servers. The tests of each kind interrupt those.
type stubKind string

func (k stubKind) Name() string { return string(k) }

func (k stubKind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	if name == blockingOperation {
		return blockingKind{}.Operation(w, name, args)
	}
	op := run.Operation{Cancels: name == run.CancelOperation, Steps: []run.Step{{
		Step: workflow.Step{Name: "work", Changes: "nothing", ReadOnly: true},
		Do:   func(context.Context, *run.Work) error { return nil },
	}}}
	staysOpen := slices.Contains([]stubKind{"reshard", "movetables", "materialize", "migration"}, k)
	if staysOpen && !op.Cancels && name != "complete" {
		op.NextStage = "after " + name
	}
	return op, nil
}

// rig is a control node whose calls run in the test's goroutine.
type rig struct {
	t       *testing.T
	topo    *topo.Topo
	runner  *run.Runner
	repo    *storage.Repository
	storage string // the directory of repo
	handler http.Handler
	model   *orchtest.Model
	// response is the body of the last response.
	response string
}

func newRig(t *testing.T, setup ...func(*rig)) *rig {
	log := slog.New(slog.DiscardHandler)
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	r := &rig{t: t, topo: topo.New(faultyStore{store}).WithLogger(log)}
	dialer := discovery.NewDialer(nil)
	t.Cleanup(dialer.Close)
	fleet := discovery.NewFleet(r.topo, dialer, log)
	kinds := reparent.Kinds(reparent.Deps{Topo: r.topo, Agents: dialer})
	for name := range strings.FieldsSeq("reshard movetables materialize migration verify clone backup " +
		"backup_verify backup_prune restore index movedatabase suggestion") {
		kinds = append(kinds, stubKind(name))
	}
	var err error
	r.runner, err = run.New(run.Config{
		Topo: r.topo, Owner: "test", Kinds: kinds, Log: log, PollInterval: 5 * time.Millisecond,
	})
	r.check(err)
	r.storage = t.TempDir()
	where := storage.Config{URL: "file://" + r.storage}
	r.repo, err = storage.Open(where)
	r.check(err)
	manager, err := backups.New(backups.Deps{
		Storage: where, Cluster: func() string { return rigCluster }, Topo: r.topo, Agents: dialer, Fleet: fleet,
		Log: log,
	})
	r.check(err)
	tracker := clusterversion.NewTracker(r.topo, upgrade.Own(), nil, log)
	r.handler = control.New(control.Parts{
		Topo: r.topo, Fleet: fleet, Agents: dialer, Log: log, Name: "test", Workflows: r.runner, Backups: manager,
		ClusterVersion: tracker,
	}).Handler()
	var running sync.WaitGroup
	running.Go(func() { r.runner.Run(t.Context()) })
	running.Go(func() { _ = tracker.Run(t.Context()) }) // it admits this binary
	t.Cleanup(running.Wait)
	r.must("CreateKeyspace", `{"name":"shop","shards":["0"]}`)
	// The first keyspace sets the cluster version, which gated calls read from the tracker.
	r.check(retry.Poll(t.Context(), time.Millisecond, func() (bool, error) {
		_, isKnown := tracker.Version().Get()
		return isKnown, nil
	}))
	for _, step := range setup {
		step(r)
		r.settle()
	}
	return r
}

func (r *rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) send(ctx context.Context, method, body string, call request.Call) error {
	req := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://127.0.0.1"+procedureOf(method),
		strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	call.SetHeaders(req.Header)
	res := httptest.NewRecorder()
	r.handler.ServeHTTP(res, req)
	r.response = res.Body.String()
	if res.Code == http.StatusOK {
		return nil
	}
	var failure struct{ Code connect.Code }
	r.check(json.Unmarshal(res.Body.Bytes(), &failure))
	return connect.NewError(failure.Code, errors.New(r.response))
}

func (r *rig) must(method, body string) {
	r.t.Helper()
	r.check(r.send(r.t.Context(), method, body, request.Call{}))
}

func (r *rig) attempt(c repeatCase, call request.Call, f *fault) error {
	ctx, cancel := context.WithTimeout(context.WithValue(r.t.Context(), faultKey{}, f), 2*time.Minute)
	defer cancel()
	f.crash = cancel
	return r.send(ctx, c.method, c.body, call)
}

func setupCall() request.Call { return request.Call{ID: "setup"} }

func setupWindowID() string { return fmt.Sprintf("m%.3x", sha256.Sum256([]byte(setupCall().ID))) }

// begin starts the workflow shop.w.
func (r *rig) begin(kind, operation string) {
	start := run.Request{ID: "shop.w", Kind: kind, Operation: operation}
	if kind == "reshard" { // its cancel reads the spec
		start.Spec = &reshardv1.ReshardSpec{Keyspace: new("shop")}
	}
	_, err := r.runner.Begin(r.t.Context(), start)
	r.check(err)
	r.settle()
}

// settle waits until every workflow is idle or in its blocking step.
func (r *rig) settle() {
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Minute)
	defer cancel()
	r.check(retry.Poll(ctx, time.Millisecond, func() (bool, error) {
		open, err := r.topo.OpenWorkflows(ctx, "")
		return !slices.ContainsFunc(open, func(e topo.WorkflowEntry) bool {
			w := e.Record
			isRunning := w.GetState() == workflowv1.State_STATE_RUNNING && !w.GetPausing()
			isBlocked := isRunning && w.GetOperation().GetName() == blockingOperation
			return !isBlocked && workflow.Next(w).Type != workflow.Nothing
		}), err
	}))
}

// state returns the settled records and servers, without times and generated names.
func (r *rig) state() map[string]string {
	r.settle()
	kvs, _, err := r.topo.List(r.t.Context(), "")
	r.check(err)
	out := map[string]string{}
	for _, kv := range kvs {
		rec := recordAt(kv.Key)
		if rec == nil {
			continue
		}
		r.check(proto.Unmarshal(kv.Value, rec))
		if w, ok := rec.(*workflowv1.Workflow); ok {
			out["workflows"] += fmt.Sprintf("%s: %s after operation %d, %s\n", w.GetKind(), w.GetState(),
				w.GetOperation().GetNumber(), w.GetOperation().GetName())
			continue
		}
		clearVolatile(rec.ProtoReflect())
		out[kv.Key] = fmt.Sprint(rec)
	}
	version, _ := r.topo.Get(r.t.Context(), topo.ClusterVersionKey) // a missing one is empty
	out[topo.ClusterVersionKey] = string(version.Value)
	for i := 101; i <= 103 && r.model != nil; i++ {
		alias := fmt.Sprint("zone1-", i)
		v := r.model.Inspect(alias)
		out[alias] = fmt.Sprint(v.Alive, v.ReadOnly, v.Source, v.Term, v.SQL, v.Transactions)
	}
	return out
}

// recordAt returns an empty record for a key, or nil for one that holds none.
func recordAt(key string) proto.Message {
	if key == topo.SpecKey {
		return new(reconcilev1.Record)
	}
	if strings.HasPrefix(key, topo.ProvidersRange) {
		return new(specv1.Report)
	}
	if key == topo.QueryRulesRange {
		return new(topov1.QueryRules)
	}
	return map[topo.Class]proto.Message{
		topo.ClassKeyspace: new(topov1.Keyspace), topo.ClassVSchema: new(topov1.VSchema),
		topo.ClassShard: new(topov1.Shard), topo.ClassTablet: new(topov1.Tablet), topo.ClassUser: new(topov1.User),
		topo.ClassRoutingRules: new(topov1.RoutingRules), topo.ClassPolicy: new(orchv1.Policy),
		topo.ClassMovement: new(reshardv1.Movement), topo.ClassSchemaChange: new(migrationv1.SchemaChange),
		topo.ClassOpenWorkflow: new(workflowv1.Workflow), topo.ClassFinishedWorkflow: new(workflowv1.Workflow),
	}[topo.Classify(key)]
}

func clearVolatile(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		isAccountID := f.Name() == "id" && f.Kind() != protoreflect.StringKind
		// A vschema's generation is taken from the clock.
		isGeneration := f.FullName() == "pelorus.topo.v1.VSchema.generation"
		isTime := f.Message() != nil && f.Message().Name() == "Timestamp"
		switch {
		case isAccountID, isGeneration, isTime, f.Name() == "agent_port":
			m.Clear(f)
		case f.IsMap() && f.MapValue().Message() != nil:
			v.Map().Range(func(_ protoreflect.MapKey, value protoreflect.Value) bool {
				clearVolatile(value.Message())
				return true
			})
		case f.Message() == nil, f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				clearVolatile(v.List().Get(i).Message())
			}
		default:
			clearVolatile(v.Message())
		}
		return true
	})
}

func TestIncompleteTransactionIsALoss(t *testing.T) {
	for _, c := range []struct {
		method, option string
		isLoss         bool
	}{
		{"RetryTransaction", "", false},
		{"RetryTransaction", `,"accept_difference":true`, true},
		{"DiscardTransaction", "", true},
	} {
		t.Run(c.method, func(t *testing.T) {
			r := newRig(t, withPrimary, withTransaction)
			r.must(c.method, `{"keyspace":"shop","shard":"0","txn_id":"t1"`+c.option+"}")
			if loss, err := r.topo.LastLoss(t.Context(), "shop"); err != nil || (loss != topo.NoLoss) != c.isLoss {
				t.Errorf("the last loss is %q: %v", loss, err)
			}
		})
	}
}

// TestAcceptedDataLossIsRecorded lets the agent fail, because the record must precede its action.
func TestAcceptedDataLossIsRecorded(t *testing.T) {
	r := newRig(t, withTablets)
	failing("zone1-103", "StartServer")(r, true)
	for _, accepts := range []bool{false, true} {
		body := fmt.Sprintf(`{"alias":"zone1-103","accept_data_loss":%t}`, accepts)
		if r.send(t.Context(), "StartTablet", body, request.Call{}) == nil {
			t.Fatal("the agent has not failed")
		}
		loss, err := r.topo.LastLoss(t.Context(), "shop")
		r.check(err)
		shard, _, err := r.topo.Shard(t.Context(), "shop", "0")
		r.check(err)
		if (loss != topo.NoLoss) != accepts || shard.GetCommitsLost() != accepts {
			t.Errorf("%s: the last loss is %q, and the shard is %v", body, loss, shard)
		}
	}
}
