package insight

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

type fixture struct {
	*cluster.Cluster
	t *testing.T
}

// TestQueriesAndMetrics runs with mutual TLS. The gate uses one flavor, because TestInsight of the
// gateway covers both.
func TestQueriesAndMetrics(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	full, flavors, replicas := testenv.AtLeast(testenv.Full), servers.Flavors(), "--replicas=2"
	if !full {
		flavors, replicas = flavors[len(flavors)-1:], "--replicas=1"
	}
	for _, flavor := range flavors {
		t.Run(flavor, func(t *testing.T) {
			args := []string{"--shards=-", replicas, "--backup-url=file://" + servers.TempDir(t)}
			f := fixture{cluster.Start(t, cluster.Options{Flavor: flavor, Args: args}), t}
			f.findAndBlock()
			if full {
				f.failOver()
			}
			f.checkMetrics(full)
		})
	}
}

// says runs a command and checks its output, including errors.
func (f fixture) says(command, want string) {
	f.t.Helper()
	out, err := f.Try(strings.Fields(command)...)
	if got := fmt.Sprint(out, err); !strings.Contains(got, want) {
		f.t.Errorf("%s: want %q, got %s", command, want, got)
	}
}

func (f fixture) findAndBlock() {
	const slow = "SELECT SLEEP(1.1), 'secret' AS `\x1b[2J`"
	db := f.DB("commerce")
	db.SetMaxOpenConns(1)
	for _, q := range []string{slow, "DO 0"} { // the first is recorded before the second runs
		if _, err := db.Exec(q); err != nil {
			f.t.Fatal(err)
		}
	}
	top := new(controlv1.ListDigestsResponse)
	if err := protojson.Unmarshal([]byte(f.Pelorus("queries", "top", "--search=sleep", "--json")), top); err != nil ||
		len(top.GetDigests()) != 1 {
		f.t.Fatalf("queries top: %v, %v", top, err)
	}
	digest := top.GetDigests()[0].GetDigest()
	f.says("queries top --sort p99", "SELECT SLEEP(?), ? AS `?[2J`")
	f.says("queries slow", digest)
	f.says("queries show "+digest, "Plan: single-shard")

	access := f.Access()
	operator := f.Pelorus("security", "token", "create", "oncall", "--role=operator", "--access-file",
		access.AccessFile)
	as := " --control-ca " + access.Certs.CA() + " --token "
	set := "queries rule set nap --block --digest " + digest
	f.says("queries top"+as+access.ViewerToken, digest)
	f.says(set+as+access.ViewerToken, "may not call SetQueryRule")
	f.WaitFor("the operator's token", func() error {
		_, err := f.Try(strings.Fields(set + as + operator)...)
		return err
	})
	if _, err := db.Exec(slow); !strings.Contains(fmt.Sprint(err), "query rule nap blocks") {
		f.t.Errorf("the blocked statement: %v", err)
	}
	f.says("queries rule list", "oncall")
	f.says("queries rule delete nap"+as+access.ViewerToken, "may not call DeleteQueryRule")
	f.says("security audit list", "digest="+digest)
	f.says("queries rule delete nap", "deleted")
	f.says("queries rule delete nap", "not found")
}

// failOver creates the series that exist only after a finding and a recovery.
func (f fixture) failOver() {
	server := f.PrimaryServers()[0]
	f.Kill("tablet-" + server.Tablet)
	f.Kill(server.Name)
}

// scrape returns the metrics of all running processes.
func (f fixture) scrape() (string, error) {
	var all strings.Builder
	for _, p := range f.Processes() {
		if p.Role == devcluster.RoleMysqld || p.Pid == nil {
			continue
		}
		res, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", cmp.Or(p.HTTPPort, p.Port)))
		if err != nil {
			return "", err
		}
		_, err = io.Copy(&all, res.Body)
		if err = errors.Join(err, res.Body.Close()); err != nil {
			return "", err
		}
	}
	return all.String(), nil
}

// checkMetrics checks that every role exports rate, errors and latency, and that the metrics and
// labels in the alert rules exist.
func (f fixture) checkMetrics(afterFailover bool) {
	want := selectors(f.t)
	// TestOperating in test/e2e/binlog checks these. This cluster has no merged binlog.
	delete(want, "pelorus_binlog_running")
	delete(want, "pelorus_binlog_lag_seconds")
	delete(want, "pelorus_gateway_crash_block") // TestInsight of the gateway has a block
	if !afterFailover {
		delete(want, "pelorus_orchestrator_findings")
		delete(want, "pelorus_orchestrator_recoveries_ended_total")
	}
	want["pelorus_control_call_seconds_bucket"] = []string{"code"}
	want["pelorus_tablet_call_seconds_bucket"] = []string{"code"}
	want["pelorus_topo_call_seconds_bucket"] = []string{"code"}
	f.WaitFor("the metrics", func() error {
		text, err := f.scrape()
		for _, role := range []string{"gateway", "control", "tablet", "topo"} {
			if !strings.Contains(text, `role="`+role+`"`) {
				err = errors.Join(err, fmt.Errorf("role %s has no pelorus_build_info", role))
			}
		}
		for name, labels := range want {
			series := regexp.MustCompile(`(?m)^` + name + `[{ ].*`).FindString(text)
			for _, label := range labels {
				// Prometheus adds the instance.
				if label != "instance" && !strings.Contains(series, label+`="`) {
					series = ""
				}
			}
			if series == "" {
				err = errors.Join(err, fmt.Errorf("no process exports %s with the labels %v", name, labels))
			}
		}
		return err
	})
}
