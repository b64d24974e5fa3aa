package cli

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// cannedControl is a fake control node. It answers each method with a fixed message, or else with
// an empty one, and records the last request that would change something.
type cannedControl struct {
	addr string

	mu     sync.Mutex
	method string
	body   []byte
}

func startCanned(t *testing.T, responses map[string]proto.Message) *cannedControl {
	c := new(cannedControl)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.mu.Lock()
		defer c.mu.Unlock()
		method := path.Base(r.URL.Path)
		if request.ClassOf(method) != request.Reads {
			c.method = method
			c.body, _ = io.ReadAll(r.Body)
		}
		answer, _ := proto.Marshal(responses[method])
		w.Header().Set("Content-Type", "application/proto")
		_, _ = w.Write(answer)
	}))
	t.Cleanup(srv.Close)
	c.addr = strings.TrimPrefix(srv.URL, "http://")
	return c
}

// cannedResult has a command's stdout and stderr in their order, and its last changing request.
type cannedResult struct {
	code              int
	out, method, body string
}

func (c *cannedControl) run(t *testing.T, line string) cannedResult {
	var out bytes.Buffer
	code := Run(t.Context(), append(strings.Fields(line), "--control", c.addr), nil, &out, &out)
	c.mu.Lock()
	defer c.mu.Unlock()
	result := cannedResult{code, out.String(), c.method, string(c.body)}
	c.method, c.body = "", nil
	return result
}

// TestVerbsOfEveryKind checks which method each verb calls, and that no flag is ever ignored: it
// either changes the request, or the command fails without sending one.
func TestVerbsOfEveryKind(t *testing.T) {
	const switching = "PauseReshard ResumeReshard VerifyReshard SwitchTraffic ReverseTraffic CompleteReshard " +
		"CancelReshard"
	verbs := []string{"pause", "resume", "verify", "switch-traffic", "reverse-traffic", "complete", "cancel"}
	values := map[string]string{
		"on-ddl": "=stop", "tablet-types": "=replica", "max-lag": "=1h", "migration-wait": "=1h",
	}
	for kind, methods := range map[string]string{
		"reshard": switching, "import": switching, "movetables": switching, "movedatabase": switching,
		"materialize": "PauseReshard ResumeReshard VerifyReshard - - - CancelReshard",
		"migration": "PauseMigration ResumeMigration - CutOverMigration RevertMigration CompleteMigration " +
			"CancelMigration",
		"backup": "PauseWorkflow ResumeWorkflow - - - - CancelWorkflow",
	} {
		c := startCanned(t, map[string]proto.Message{
			"GetWorkflow": &controlv1.GetWorkflowResponse{Workflow: &workflowv1.Workflow{Id: new("k.w"), Kind: &kind}},
		})
		for i, want := range strings.Fields(methods) {
			line := "workflow " + verbs[i] + " k.w"
			plain := c.run(t, line)
			if want == "-" {
				if plain.code != exitUsage || plain.method != "" || !strings.Contains(plain.out, "kind is "+kind) {
					t.Errorf("%s of a %s was not refused: %+v", line, kind, plain)
				}
				continue
			}
			if plain.code != exitOK || plain.method != want {
				t.Errorf("%s of a %s: %+v, want a call of %s", line, kind, plain, want)
			}
			cmd, _, err := newRoot().Find([]string{"workflow", verbs[i]})
			must(t, err)
			cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
				if slices.Contains([]string{"json", "wait", "every"}, f.Name) { // these concern only the client
					return
				}
				got := c.run(t, line+" --"+f.Name+values[f.Name])
				refused := got.code != exitOK && got.method == ""
				if sent := got.method == want && got.body != plain.body; !sent && !refused {
					t.Errorf("%s of a %s has ignored --%s: %+v", line, kind, f.Name, got)
				}
			})
		}
	}
}

func sampleNames() map[string]proto.Message {
	return map[string]proto.Message{
		"ListWorkflows": &controlv1.ListWorkflowsResponse{Workflows: []*workflowv1.Workflow{
			{Id: new("main.split"), Kind: new("reshard")}, {Id: new("side.split"), Kind: new("reshard")},
			{Id: new("main.legacy"), Kind: new("import")}, {Id: new("main.nightly"), Kind: new("backup")},
			{Id: new("main.stuck"), Kind: new("migration"), State: workflowv1.State_STATE_WAITING.Enum()},
		}},
		"ListKeyspaces": &controlv1.ListKeyspacesResponse{Keyspaces: []*topov1.Keyspace{{Name: new("main")}}},
		"ListShards": &controlv1.ListShardsResponse{Shards: []*topov1.Shard{{Keyspace: new("main"),
			Name: new("-80")}}},
		"ListDatabases": &controlv1.ListDatabasesResponse{Databases: []*controlv1.DatabaseSummary{
			{Name: new("shop")}, {Name: new("wiki")}, {Name: new("s$(reboot)s")},
		}},
	}
}

func TestWorkflowNames(t *testing.T) {
	c := startCanned(t, sampleNames())
	if got := c.run(t, "workflow cancel legacy"); !strings.Contains(got.body, "main.legacy") {
		t.Errorf("a unique name: %+v", got)
	}
	if got := c.run(t, "workflow resume stuck"); got.method != "ResumeWorkflow" {
		t.Errorf("a migration that waits for an operator: %+v", got)
	}
	for _, name := range []string{"split", "absent", "egacy"} {
		if got := c.run(t, "workflow cancel "+name); got.code == exitOK || got.method != "" {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestCompletion(t *testing.T) {
	t.Setenv("PELORUS_CONTROL", startCanned(t, sampleNames()).addr)
	for line, want := range map[string]string{
		"workflow cancel main.":       "main.legacy main.nightly main.split main.stuck",
		"workflow complete m":         "main.legacy main.split main.stuck",
		"workflow cancel main.split ": "",
		"workflow sw":                 "switch-traffic",
		"reshard cancel ":             "main.split side.split",
		"reshard create ":             "",
		"import set-source ":          "main.legacy",
		"backup create ":              "main",
		"reparent planned ":           "main/-80",
		"undo trash list ":            "shop wiki",
		"sql --database s":            "shop",
		"workflow list --keyspace ":   "main",
	} {
		_, out, _ := run(t, "", strings.Split("__completeNoDesc "+line, " ")...)
		names, _, _ := strings.Cut(out, ":")
		if got := strings.Join(strings.Fields(names), " "); got != want {
			t.Errorf("%q is completed to %q, want %q", line, got, want)
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if code, out, _ := run(t, "", "completion", shell); code != exitOK || !strings.Contains(out, "__complete") {
			t.Errorf("no script for %s", shell)
		}
	}
}

func TestStepsNeedVerboseAndWarningsComeLast(t *testing.T) {
	w := sampleWorkflow(workflowv1.State_STATE_IDLE, workflowv1.StepState_STEP_STATE_DONE)
	step := w.Operation.Steps[0]
	step.Parts = append(step.Parts,
		&workflowv1.Part{Target: new(workflow.WarningTarget), Detail: new("sql_mode differs")})
	c := startCanned(t, map[string]proto.Message{"SwitchTraffic": &controlv1.SwitchTrafficResponse{Workflow: w}})
	for flags, wantsSteps := range map[string]bool{"": false, "--wait": false, "--wait --verbose": true} {
		out := c.run(t, "reshard switch-traffic shop.move "+flags).out
		endsWithWarning := strings.HasSuffix(out, "\npelorus: warning: sql_mode differs\n")
		if !endsWithWarning || strings.Contains(out, step.GetChanges()) != wantsSteps {
			t.Errorf("with %q:\n%s", flags, out)
		}
	}
}

func TestReparentPrintsStepsOnlyOnRequest(t *testing.T) {
	shard := &topov1.Shard{Keyspace: new("shop"), Name: new("-80"), Primary: new("zone1-102"), Term: new(uint64(2))}
	steps := []*controlv1.Step{
		{Name: new("choose"), Target: new(workflow.WarningTarget), Detail: new("transactions are lost")},
		{Name: new("promote"), Target: new("zone1-102")},
		{Name: new("attach"), Target: new("zone1-103"), Error: new("no response")},
	}
	c := startCanned(t, map[string]proto.Message{
		"ReparentPlanned":   &controlv1.ReparentPlannedResponse{Shard: shard, Steps: steps},
		"ReparentEmergency": &controlv1.ReparentEmergencyResponse{Shard: shard, Steps: steps},
	})
	const brief = "shop/-80: primary zone1-102, term 2\npelorus: warning: transactions are lost\n" +
		"pelorus: warning: step attach zone1-103: no response\n"
	for _, command := range []string{"reparent planned shop/-80", "reparent emergency shop/-80"} {
		if out := c.run(t, command).out; out != brief {
			t.Errorf("%s:\n%s", command, out)
		}
		for _, flag := range []string{" --verbose", " --dry-run"} {
			if out := c.run(t, command+flag).out; !strings.Contains(out, "promote") {
				t.Errorf("%s:\n%s", command+flag, out)
			}
		}
	}
}
