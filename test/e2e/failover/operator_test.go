package failover

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// operator drives a cluster with one shard and three tablets. Hooks write their payloads to
// hookDir, one file each because they run concurrently.
type operator struct {
	*fixture
	hookDir      string
	shard        string
	firstPrimary string
}

func newOperator(t *testing.T, flavor string, opts options) *operator {
	o := &operator{hookDir: t.TempDir(), shard: "commerce/-"}
	hookScript := filepath.Join(t.TempDir(), "note.sh")
	script := fmt.Sprintf("#!/bin/sh\nset -e\nf=$(mktemp '%s/XXXXXXXX')\ncat > \"$f\"\nmv \"$f\" \"$f.json\"\n",
		o.hookDir)
	if err := os.WriteFile(hookScript, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	hooks := filepath.Join(t.TempDir(), "hooks.yaml")
	text := fmt.Sprintf("hooks: [{name: note, on: [detected, before, after, failed], command: [%s]}]", hookScript)
	if err := os.WriteFile(hooks, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PELORUS_CONTROL_HOOKS", hooks)
	t.Setenv("USER", "ann")
	o.fixture = newFixture(t, flavor, opts)
	o.firstPrimary = o.primary()
	return o
}

// runJSON runs a command with --json and decodes what it prints.
func (o *operator) runJSON(args ...string) map[string]any {
	o.t.Helper()
	out := o.Pelorus(append(args, "--json")...)
	var doc map[string]any
	if err := json.Unmarshal([]byte(out), &doc); err != nil {
		o.t.Fatalf("pelorus %s --json: %v in %s", strings.Join(args, " "), err, out)
	}
	return doc
}

// waitOutput repeats a command until its output contains all of the words.
func (o *operator) waitOutput(args string, words ...string) string {
	o.t.Helper()
	var out string
	o.WaitFor(fmt.Sprintf("%q in the output of pelorus %s", words, args), func() error {
		var err error
		if out, err = o.Try(strings.Fields(args)...); err != nil {
			return err
		}
		for _, w := range words {
			if !strings.Contains(out, w) {
				return fmt.Errorf("%q is not in\n%s", w, out)
			}
		}
		return nil
	})
	return out
}

// hookEvents returns the payloads that hooks received for the given moment.
func (o *operator) hookEvents(moment string) []map[string]any {
	o.t.Helper()
	files, err := filepath.Glob(filepath.Join(o.hookDir, "*.json"))
	if err != nil {
		o.t.Fatal(err)
	}
	var out []map[string]any
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			o.t.Fatal(err)
		}
		var e map[string]any
		if err := json.Unmarshal(b, &e); err != nil {
			o.t.Fatalf("invalid hook payload %q: %v", b, err)
		}
		if e["moment"] == moment {
			out = append(out, e)
		}
	}
	return out
}

// TestOperator inspects findings, blocks and allows recoveries, reads the recovery history and
// receives hooks. It checks both text and JSON output.
func TestOperator(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			o := newOperator(t, flavor, options{})
			o.step("healthy", checkHealthyOutput)
			if !testenv.AtLeast(testenv.Full) {
				return // each of the other steps needs the one before it
			}
			o.step("policy survives restart", checkPolicySurvivesRestart)
			o.step("observe mode", checkObserveMode)
			o.step("repaired", checkRecoveryAfterObserveMode)
			o.step("documented", checkMetricsDocumented)
		})
	}
}

// step is fixture.step for an operator.
func (o *operator) step(name string, test func(*operator)) {
	o.fixture.step(name, func(fx *fixture) {
		sub := *o
		sub.fixture = fx
		test(&sub)
	})
}

// findingPattern matches the finding codes in the output of `orchestrator analyse`.
var findingPattern = regexp.MustCompile(`(?m)^  ([a-z_]+), `)

// checkHealthyOutput checks the output of the commands on a healthy cluster.
func checkHealthyOutput(o *operator) {
	full := false
	o.WaitFor("no findings", func() error {
		out, err := o.Try("orchestrator", "analyse")
		if err != nil {
			return err
		}
		findings := findingPattern.FindAllStringSubmatch(out, -1)
		full = slices.ContainsFunc(findings, func(m []string) bool { return analysis.Code(m[1]) == analysis.DiskLow })
		switch {
		case slices.ContainsFunc(findings, func(m []string) bool { return !causedByMachine(analysis.Code(m[1])) }),
			len(findings) == 0 && !strings.Contains(out, o.shard+": no problems found"),
			!strings.Contains(out, "1 shard, as "):
			return fmt.Errorf("output:\n%s", out)
		}
		return nil
	})
	shards, _ := o.runJSON("orchestrator", "analyse", "commerce")["shards"].([]any)
	if len(shards) != 1 {
		o.t.Fatalf("shards %v", shards)
	}
	if s := shards[0].(map[string]any); s["analyzed_at"] == nil || s["running"] != "" || s["standby_reason"] != nil {
		o.t.Errorf("the shard: %v", s)
	}
	o.waitOutput("cluster top --once", "1 shard  1 ok", o.shard, "2/2")
	if doc := o.runJSON("cluster", "top"); doc["status"] == nil || doc["findings"] == nil || doc["policy"] == nil ||
		doc["workflows"] == nil {
		o.t.Errorf("top: %v", doc)
	}
	o.waitOutput("doctor", "release  ", "3 agents, 1 control node, 1 gateway")
	if !full {
		o.waitOutput("doctor", "0 findings")
	}
	upgrade, _ := o.runJSON("doctor")["upgrade"].(map[string]any)
	if parts, _ := upgrade["components"].([]any); len(parts) != 5 || upgrade["next"] != nil ||
		upgrade["incomplete_analyses"] != nil {
		o.t.Errorf("upgrade: %v", upgrade)
	}
	o.waitOutput("orchestrator maintenance list", "ID  SCOPE")
	o.waitOutput("orchestrator mode", "cluster  act")
}

// checkPolicySurvivesRestart blocks recoveries and then restarts etcd, the agents, the servers and
// the control node.
func checkPolicySurvivesRestart(o *operator) {
	o.Pelorus("orchestrator", "mode", "observe", "commerce")
	out := o.Pelorus("orchestrator", "maintenance", "start", "--keyspace", "commerce", "--shard", "-", "--for", "1h",
		"--freeze",
		"--reason", "new disks")
	id := regexp.MustCompile(`m[0-9a-f]{6}`).FindString(out)
	if id == "" {
		o.t.Fatalf("no id in %s", out)
	}
	o.Down()
	o.Up()
	for _, p := range o.Processes() { // a failover needs the replicas to have reached their required positions
		if p.Role == devcluster.RoleTablet && p.Tablet != o.firstPrimary {
			o.waitOutput("tablet status "+p.Tablet, `"receiver": "Yes"`, `"required_position": ""`)
		}
	}
	o.waitOutput("orchestrator mode", "commerce  observe  admin:local (ann)")
	o.waitOutput("orchestrator maintenance list", id, o.shard, "freeze", "ann", "new disks")
	windows, _ := o.runJSON("orchestrator", "maintenance", "list")["windows"].([]any)
	if len(windows) != 1 || windows[0].(map[string]any)["id"] != id {
		o.t.Errorf("windows %v", windows)
	}
	o.waitOutput("cluster top --once", "observe mode: commerce (by admin:local (ann))", "freeze: "+o.shard)
	o.Pelorus("orchestrator", "maintenance", "end", id)
	_, _ = o.Try("orchestrator", "recovery", "acknowledge",
		o.shard) // on a busy machine a repair may have failed during startup
	for _, refused := range []string{
		"orchestrator maintenance end " + id, "orchestrator mode observe nothing",
		"orchestrator recovery show commerce.none",
		"orchestrator recovery acknowledge " + o.shard,
		"orchestrator maintenance start commerce --for 1000h --reason x", "orchestrator analyse commerce/80-",
	} {
		if out, err := o.Try(strings.Fields(refused)...); err == nil {
			o.t.Errorf("%s: %s", refused, out)
		}
	}
}

// checkObserveMode stops the primary's server in observe mode. The failure must be detected,
// explained, sent to hooks and recorded, but not repaired.
func checkObserveMode(o *operator) {
	o.Pelorus("tablet", "stop", o.firstPrimary, "--force", "--fast")
	o.waitOutput("orchestrator analyse "+o.shard, "primary_server_dead, the shard",
		o.firstPrimary+" server.running: false ("+o.firstPrimary,
		"not started: keyspace commerce is in observe mode (set by admin:local (ann))")
	out := o.waitOutput("orchestrator recovery list commerce --declined", "primary_server_dead", "emergency_reparent",
		"declined",
		"observe mode (set by admin:local (ann))")
	id := regexp.MustCompile(`commerce\.emergency\S+`).FindString(out)
	o.waitOutput("orchestrator recovery show "+id, "cause       primary_server_dead", "state       declined",
		"(primary_server_dead)", "server.running", o.shard+", term 1")
	if doc := o.runJSON("orchestrator", "recovery", "show",
		id); doc["recovery"].(map[string]any)["state"] != "STATE_DECLINED" ||
		doc["workflow"] == nil {
		o.t.Errorf("%v", doc)
	}
	if out := o.Pelorus("orchestrator", "recovery", "list", "--run"); strings.Contains(out, "primary_server_dead") {
		o.t.Errorf("a recovery ran in observe mode:\n%s", out)
	}
	o.WaitFor("the detected hook", func() error {
		for _, e := range o.hookEvents("detected") {
			if e["finding"] == "primary_server_dead" && e["shard"] == "-" && e["will_run"] == false &&
				e["evidence"] != nil {
				return nil
			}
		}
		return fmt.Errorf("hook payloads: %v", o.hookEvents("detected"))
	})
}

// checkRecoveryAfterObserveMode leaves observe mode and checks that the recovery runs.
func checkRecoveryAfterObserveMode(o *operator) {
	o.Pelorus("orchestrator", "mode", "inherit", "commerce")
	out := o.waitOutput("orchestrator recovery list "+o.shard+" --run --since 1h --action emergency_reparent",
		"primary_server_dead", "done")
	id := regexp.MustCompile(`commerce\.emergency\S+`).FindString(out)
	o.waitOutput("orchestrator recovery show "+id, "state       done", "STEP", "server.running", "by orchestrator on ")
	list, _ := o.runJSON("orchestrator", "recovery", "list", "--run")["recoveries"].([]any)
	if !slices.ContainsFunc(list, func(r any) bool { return r.(map[string]any)["id"] == id }) {
		o.t.Errorf("recoveries %v", list)
	}
	for _, moment := range []string{"before", "after"} {
		o.WaitFor("the hook for moment "+moment, func() error {
			if got := o.hookEvents(moment); !slices.ContainsFunc(got, func(e map[string]any) bool {
				return e["workflow"] == id && e["action"] == "emergency_reparent"
			}) {
				return fmt.Errorf("hook payloads: %v", got)
			}
			return nil
		})
	}
}

// checkMetricsDocumented checks that docs/reference/observability.md lists the metrics and events
// of all roles.
func checkMetricsDocumented(o *operator) {
	doc, err := os.ReadFile("../../../docs/reference/observability.md")
	if err != nil {
		o.t.Fatal(err)
	}
	client := &http.Client{Timeout: time.Minute}
	defer client.CloseIdleConnections()
	name := regexp.MustCompile(`(?m)^# TYPE (pelorus_\w+) `)
	seen := map[string]bool{}
	for _, p := range o.Processes() {
		port := p.Port
		switch p.Role {
		case devcluster.RoleGateway:
			port = p.HTTPPort
		case devcluster.RoleControl, devcluster.RoleTablet:
		default:
			continue
		}
		resp, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", port))
		if err != nil {
			o.t.Fatalf("%s: %v", p.Name, err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			o.t.Fatal(err)
		}
		for _, m := range name.FindAllStringSubmatch(string(body), -1) {
			seen[m[1]] = true
		}
	}
	if len(seen) < 25 {
		o.t.Errorf("only %d metrics were seen", len(seen))
	}
	for metric := range seen {
		if !strings.Contains(string(doc), "`"+metric+"`") {
			o.t.Errorf("docs/reference/observability.md does not have %s", metric)
		}
	}
	for _, p := range o.Processes() {
		if p.Role != devcluster.RoleControl {
			continue
		}
		log, err := os.ReadFile(p.Log)
		if err != nil {
			o.t.Fatal(err)
		}
		events := map[string]bool{}
		for _, m := range regexp.MustCompile(`\bevent=(\w+)`).FindAllStringSubmatch(string(log), -1) {
			events[m[1]] = true
		}
		if len(events) < 6 {
			o.t.Errorf("only the events %v were seen", events)
		}
		for e := range events {
			if !strings.Contains(string(doc), "`"+e+"`") {
				o.t.Errorf("docs/reference/observability.md does not have the event %s", e)
			}
		}
	}
}
