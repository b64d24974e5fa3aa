package insight

import (
	"cmp"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	root       = "../../../"
	alertsFile = root + "packaging/prometheus/alerts.yaml"
	alertTests = "testdata/alerts_test.yaml"
)

type alert struct {
	Alert, Expr string
	Annotations map[string]string
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func alerts(t *testing.T) (all []alert) {
	t.Helper()
	var file struct{ Groups []struct{ Rules []alert } }
	if err := yaml.Unmarshal([]byte(readFile(t, alertsFile)), &file); err != nil || len(file.Groups) == 0 {
		t.Fatalf("%s has no rules: %v", alertsFile, err)
	}
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	return all
}

// promtool runs the one that scripts/setup.sh unpacks, or else the one in PATH.
func promtool(t *testing.T, args ...string) (string, error) {
	unpacked, _ := exec.LookPath(root + "bin/promtool")
	out, err := exec.CommandContext(t.Context(), cmp.Or(unpacked, "promtool"), args...).CombinedOutput()
	return string(out), err
}

func TestAlertRules(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, args := range [][]string{{"check", "rules", alertsFile}, {"test", "rules", alertTests}} {
		if out, err := promtool(t, args...); err != nil {
			t.Errorf("promtool %v: %v (`make setup` installs it)\n%s", args, err, out)
		}
	}
}

func TestAlertsHaveRunbooksAndTests(t *testing.T) {
	tests, guide := readFile(t, alertTests), readFile(t, root+"docs/guides/monitoring.md")
	for _, a := range alerts(t) {
		const repository = "https://github.com/pelorusdb/pelorus/blob/main/"
		runbook, ok := strings.CutPrefix(a.Annotations["runbook_url"], repository)
		if info, err := os.Stat(root + runbook); !ok || err != nil || info.IsDir() {
			t.Errorf("%s links to %q, which is not a page of the manual", a.Alert, runbook)
		}
		if !strings.Contains(tests, "alertname: "+a.Alert+"\n") || !strings.Contains(guide, "`"+a.Alert+"`") {
			t.Errorf("%s needs a test in %s and a row in the monitoring guide", a.Alert, alertTests)
		}
	}
}

// selectors returns each metric that an alert uses, with the labels by which it selects or groups.
func selectors(t *testing.T) map[string][]string {
	metric := regexp.MustCompile(`\b((?:pelorus|etcd)_\w+)(\{[^}]*\})?`)
	label, grouping := regexp.MustCompile(`(\w+)[=!]`), regexp.MustCompile(`by \(([^)]*)\)`)
	out := map[string][]string{}
	for _, a := range alerts(t) {
		for _, m := range metric.FindAllStringSubmatch(a.Expr, -1) {
			labels := out[m[1]]
			for _, l := range label.FindAllStringSubmatch(m[2], -1) {
				labels = append(labels, l[1])
			}
			for _, by := range grouping.FindAllStringSubmatch(a.Expr, -1) {
				labels = append(labels, strings.Split(by[1], ", ")...)
			}
			out[m[1]] = labels
		}
	}
	return out
}
