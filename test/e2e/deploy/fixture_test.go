package deploy

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const repo, hangGuard = "../../..", 6 * time.Minute

// fixture is three hosts and a workstation. Each has a private copy of /etc, /usr and /var, and
// all share /mnt/backups.
type fixture struct {
	t           *testing.T
	dir         string
	hosts       []*lan.Host
	workstation *lan.Host
	// shards is the number of shards, each of which has three tablets.
	shards int
	// localize replaces the guide's addresses and server binary.
	localize *strings.Replacer
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newFixture installs bin on the workstation only.
func newFixture(t *testing.T, flavor, bin string) *fixture {
	fx := &fixture{t: t, dir: servers.TempDir(t), shards: 1}
	network := lan.New(t)
	fx.hosts = []*lan.Host{network.Host("db1"), network.Host("db2"), network.Host("db3")}
	fx.workstation = network.Host("workstation")
	// The hosts share one machine's name, memory and servers.
	offer := " --name db$N --memory 768MiB --server-binary " + servers.Binary(t, flavor)
	fx.localize = strings.NewReplacer(
		"pelorus host init", "pelorus host init"+offer,
		"pelorus host join", "pelorus host join"+offer,
		"$POOL", "128MiB",
		"10.0.0.", strings.TrimSuffix(fx.hosts[0].Addr().String(), "1"),
		"/usr/sbin/mysqld", servers.Binary(t, flavor))
	backups := filepath.Join(fx.dir, "backups")
	must(t, os.Mkdir(backups, 0o755))
	for _, h := range network.Others() {
		must(t, os.MkdirAll(fx.home(h)+"/.disk", 0o700))
		h.MountDisk(fx.home(h)+"/.disk", 4<<30)
		fx.run(h, `for d in etc usr var; do
			mkdir -m 755 .disk/$d .disk/$d.work
			mount -t overlay -o lowerdir=/$d,upperdir=$HOME/.disk/$d,workdir=$HOME/.disk/$d.work overlay /$d
		done
		mount -t tmpfs run /run
		mount -t tmpfs mnt /mnt
		mkdir /mnt/backups
		mount --bind `+backups+` /mnt/backups
		install `+fx.abs("testdata")+`/{scp,systemctl} /usr/local/bin`)
	}
	fx.run(fx.workstation, "ln -sf "+bin+" /usr/local/bin/pelorus")
	t.Cleanup(func() {
		logs, _ := filepath.Glob(fx.dir + "/*/*.log")
		instanceLogs, _ := filepath.Glob(fx.dir + "/*/logs/*.log")
		for _, name := range append(logs, instanceLogs...) {
			text, _ := os.ReadFile(name)
			if t.Failed() {
				t.Logf("%s:\n%s", name, text[max(0, len(text)-6000):])
			}
		}
	})
	return fx
}

func (fx *fixture) abs(path string) string {
	path, err := filepath.Abs(path)
	must(fx.t, err)
	return path
}

func (fx *fixture) home(h *lan.Host) string { return filepath.Join(fx.dir, h.Addr().String()) }

// try runs a script as root. Exported variables carry over to the host's next script.
func (fx *fixture) try(h *lan.Host, script string) (string, error) {
	ctx, cancel := context.WithTimeout(fx.t.Context(), hangGuard)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euc",
		"[ ! -e .env ] || . ./.env\n"+fx.localize.Replace(script)+"\nunset N; export -p >~/.env")
	cmd.Env = []string{
		"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + fx.home(h),
		fmt.Sprint("N=", slices.Index(fx.hosts, h)+1),
	}
	var out strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = fx.home(h), &out, &out, 10*time.Second
	err := h.Run(cmd)
	return out.String(), err
}

func (fx *fixture) run(h *lan.Host, script string) string {
	fx.t.Helper()
	out, err := fx.try(h, script)
	if err != nil {
		fx.t.Fatalf("on %s: %s\n%v\n%s", h.Name(), script, err, out)
	}
	return out
}

// await repeats a script on the workstation until ok accepts its output.
func (fx *fixture) await(what, script string, ok func(out []byte) bool) {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), hangGuard)
	defer cancel()
	if retry.Poll(ctx, time.Second, func() (bool, error) {
		out, _ := fx.try(fx.workstation, script+" 2>/dev/null")
		return ok([]byte(out)), nil
	}) != nil {
		out, _ := fx.try(fx.workstation, "pelorus status; pelorus host list; pelorus cluster spec show; pelorus doctor")
		fx.t.Fatalf("timed out waiting for %s\n%s", what, out)
	}
}

// awaitTablets waits until three tablets of each shard report and satisfy ok.
func (fx *fixture) awaitTablets(what string, ok func(*controlv1.TabletStatus) bool) {
	fx.t.Helper()
	since := time.Now()
	fx.await(what, "pelorus status --json", func(out []byte) bool {
		var res controlv1.GetStatusResponse
		if protojson.Unmarshal(out, &res) != nil || len(res.GetKeyspaces()) == 0 {
			return false
		}
		complete := slices.DeleteFunc(res.GetKeyspaces()[0].GetShards(), func(s *controlv1.ShardStatus) bool {
			return len(slices.DeleteFunc(s.GetTablets(), func(t *controlv1.TabletStatus) bool {
				return t.GetStatus().GetTakenAt().AsTime().Before(since) || !ok(t)
			})) != 3
		})
		return len(complete) == fx.shards
	})
}

func (fx *fixture) awaitServers() {
	fx.t.Helper()
	fx.awaitTablets("three servers", func(t *controlv1.TabletStatus) bool {
		return t.GetStatus().GetServer().GetResponding() && t.GetStatus().Fenced != nil
	})
}

func (fx *fixture) awaitHealthy() {
	fx.t.Helper()
	fx.awaitTablets("healthy tablets", func(t *controlv1.TabletStatus) bool {
		return t.GetHealth() == controlv1.Health_HEALTH_OK
	})
}

// awaitDoctor waits until ok accepts the codes of the doctor's findings.
func (fx *fixture) awaitDoctor(what string, ok func(codes []string) bool) {
	fx.t.Helper()
	fx.await(what, "pelorus doctor --json", func(out []byte) bool {
		var res controlv1.RunDoctorResponse
		err := protojson.Unmarshal(out, &res)
		var codes []string
		for _, f := range res.GetFindings() {
			codes = append(codes, f.GetCode())
		}
		return err == nil && ok(codes)
	})
}

func (fx *fixture) awaitFinding(code string) {
	fx.t.Helper()
	fx.awaitDoctor(code, func(codes []string) bool { return slices.Contains(codes, code) })
}

func (fx *fixture) awaitNone(unwanted ...string) {
	fx.t.Helper()
	fx.awaitDoctor(fmt.Sprint("the end of ", unwanted), func(codes []string) bool {
		return !slices.ContainsFunc(codes, func(c string) bool { return slices.Contains(unwanted, c) })
	})
}

// wantNoRecovery fails if a workflow other than those of backups ran without a request.
func (fx *fixture) wantNoRecovery(requested int) {
	fx.t.Helper()
	var res controlv1.ListWorkflowsResponse
	must(fx.t, protojson.Unmarshal([]byte(fx.run(fx.workstation, "pelorus workflow list --all --json")), &res))
	others := slices.DeleteFunc(res.GetWorkflows(), func(w *workflowv1.Workflow) bool {
		return strings.HasPrefix(w.GetKind(), "backup") // a schedule starts these at any time
	})
	if len(others) != requested {
		fx.t.Fatalf("want %d workflows:\n%s", requested,
			fx.run(fx.workstation, "pelorus workflow list --all; pelorus orchestrator recovery list"))
	}
}
