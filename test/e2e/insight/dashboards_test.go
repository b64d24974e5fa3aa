package insight

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"image"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// dashboard is a part of Grafana's classic JSON model.
type dashboard struct {
	UID        string
	Templating struct {
		List []struct{ Name, Type, Query, AllValue string }
	}
	Panels []struct {
		ID                       int
		Type, Title, Description string
		Datasource               struct{ UID string }
		GridPos                  struct{ X, Y, W, H int }
		Targets                  []struct{ Expr, LegendFormat string }
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func dashboards(t *testing.T) []dashboard {
	files, _ := filepath.Glob(root + "packaging/grafana/*.json")
	if len(files) == 0 {
		t.Fatal("there are no dashboards")
	}
	all := make([]dashboard, len(files))
	for i, file := range files {
		must(t, json.Unmarshal([]byte(readFile(t, file)), &all[i]))
	}
	return all
}

func TestDashboardLayout(t *testing.T) {
	for _, d := range dashboards(t) {
		taken := map[int]image.Rectangle{}
		for _, p := range d.Panels {
			area := image.Rect(0, 0, p.GridPos.W, p.GridPos.H).Add(image.Pt(p.GridPos.X, p.GridPos.Y))
			if area.Empty() || area.Max.X > 24 {
				t.Errorf("%s: %s is outside the grid", d.UID, p.Title)
			}
			for id, other := range taken {
				if id == p.ID || area.Overlaps(other) {
					t.Errorf("%s: %s has the ID or the place of panel %d", d.UID, p.Title, id)
				}
			}
			taken[p.ID] = area
			complete := len(p.Targets) > 0 && p.Description != "" && p.Datasource.UID == "${datasource}"
			if p.Type != "row" && !complete {
				t.Errorf("%s: %s needs a query, a description and the selected data source", d.UID, p.Title)
			}
		}
	}
}

type prometheus struct {
	addr    string
	started time.Time
}

// startPrometheus scrapes all processes, with the configuration of the monitoring guide.
func (f fixture) startPrometheus() prometheus {
	var targets []string
	for _, p := range f.Processes() {
		if p.Role != devcluster.RoleMysqld {
			targets = append(targets, fmt.Sprintf("'127.0.0.1:%d'", cmp.Or(p.HTTPPort, p.Port)))
		}
	}
	dir := f.t.TempDir()
	config := "global: {scrape_interval: 2s}\n" +
		"scrape_configs: [{job_name: pelorus, static_configs: [{targets: [" + strings.Join(targets, ", ") + "]}]}]\n"
	must(f.t, os.WriteFile(dir+"/config.yaml", []byte(config), 0o600))
	p := prometheus{fmt.Sprint("127.0.0.1:", servers.FreePort(f.t)), time.Now()}
	unpacked, _ := exec.LookPath(root + "bin/prometheus")
	cmd := exec.CommandContext(f.t.Context(), cmp.Or(unpacked, "prometheus"), "--config.file="+dir+"/config.yaml",
		"--storage.tsdb.path="+dir+"/data", "--web.listen-address="+p.addr, "--log.level=error")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		f.t.Fatalf("%v; `scripts/setup.sh prometheus` installs it", err)
	}
	f.t.Cleanup(func() { _ = cmd.Wait() })
	return p
}

func (p prometheus) get(path string, query url.Values, data any) error {
	res, err := http.Get("http://" + p.addr + "/api/v1/" + path + "?" + query.Encode())
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(res.Body).Decode(&body); err != nil || body.Error == "" {
		return err
	}
	return errors.New(body.Error)
}

// checkQuery requires a number since Prometheus started, in a series with the legend's labels.
func (p prometheus) checkQuery(expr, legend string) error {
	var data struct {
		Result []struct {
			Metric map[string]string
			Values [][2]any
		}
	}
	err := p.get("query_range", url.Values{
		"query": {expr}, "step": {"2"}, "start": {fmt.Sprint(p.started.Unix())}, "end": {fmt.Sprint(time.Now().Unix())},
	}, &data)
	for _, series := range data.Result {
		hasLabels := true
		for _, label := range regexp.MustCompile(`{{(\w+)}}`).FindAllStringSubmatch(legend, -1) {
			hasLabels = hasLabels && series.Metric[label[1]] != ""
		}
		for _, point := range series.Values {
			if hasLabels && point[1] != "NaN" {
				return nil
			}
		}
	}
	return fmt.Errorf("%s: %w", expr, cmp.Or(err, errors.New("no data for the legend "+legend)))
}

// checkDashboard runs all queries. Each variable is "All", or else a list of the values it offers.
func (p prometheus) checkDashboard(d dashboard, all bool) (failures error) {
	values := map[string]string{"__rate_interval": "30s"}
	expand := func(text string) string {
		return os.Expand(text, func(name string) string { return cmp.Or(values[name], "undefined") })
	}
	for _, v := range d.Templating.List {
		if v.Type == "datasource" {
			continue
		}
		call := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(expand(v.Query))
		if call == nil {
			return fmt.Errorf("variable %s does not call label_values", v.Name)
		}
		var offered []string
		err := p.get("label/"+call[2]+"/values", url.Values{"match[]": {call[1]}}, &offered)
		if len(offered) == 0 {
			return fmt.Errorf("variable %s has no values: %v", v.Name, err)
		}
		values[v.Name] = "(" + strings.Join(offered, "|") + ")"
		if all {
			values[v.Name] = v.AllValue
		}
	}
	for _, panel := range d.Panels {
		for _, target := range panel.Targets {
			failures = errors.Join(failures, p.checkQuery(expand(target.Expr), target.LegendFormat))
		}
	}
	return failures
}

func (f fixture) checkDashboards(p prometheus) {
	db := f.DB("commerce")
	f.WaitFor("data in every panel", func() error {
		_, err := db.Exec("SELECT * FROM sec") // a quantile needs statements between two scrapes
		for _, d := range dashboards(f.t) {
			err = errors.Join(err, p.checkDashboard(d, true), p.checkDashboard(d, false))
		}
		// The planted wait of a second checks that the counters move, and are not milliseconds.
		return errors.Join(err, p.checkQuery("pelorus_tablet_server_row_lock_wait_seconds_total > 0.5 < 500", ""),
			p.checkQuery("pelorus_tablet_server_process_cpu_seconds_total > 0", ""))
	})
}
