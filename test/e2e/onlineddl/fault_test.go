package onlineddl

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// crashingControl replaces the cluster's control node with one that obeys a failpoint trigger.
type crashingControl struct {
	*fixture
	binary, triggerFile string
	exited              chan struct{}
}

func newCrashingControl(f *fixture) *crashingControl {
	c := &crashingControl{
		fixture: f, binary: cluster.FailpointBinary(f.t), triggerFile: filepath.Join(f.t.TempDir(), "trigger"),
	}
	f.Kill("control-1")
	f.Control = fmt.Sprint("127.0.0.1:", servers.FreePort(f.t))
	f.Env = []string{"PELORUS_CA=" + f.Access().Certs.CA(), "PELORUS_TOKEN=" + f.Access().AdminToken}
	c.start()
	return c
}

func (c *crashingControl) start() {
	local, etcd := c.Access(), ""
	for _, p := range c.Processes() {
		if p.Role == "topo" {
			etcd = fmt.Sprint("http://127.0.0.1:", p.Port)
		}
	}
	cmd := exec.CommandContext(c.t.Context(), c.binary, "run", "control", "--etcd="+etcd, "--listen="+c.Control,
		"--name=crashing", "--trigger="+c.triggerFile, "--certs-dir="+string(local.Certs),
		"--access-file="+local.AccessFile, "--credentials="+filepath.Join(c.Dir, "credentials.yaml"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Run() // it is killed
	}()
	c.exited = exited
	c.WaitFor("the control node", func() error {
		_, err := c.Try("workflow", "list", "--kind", "migration", "--all")
		return err
	})
}

// fire submits a postponed or immediate migration and waits until the trigger has fired.
func (c *crashingControl) fire(f *fixture, trigger failpoint.Trigger, strategy, sql string) {
	trigger.Workflow = "shop.t-"
	if err := trigger.Arm(c.triggerFile); err != nil {
		f.t.Fatal(err)
	}
	_, _ = f.Try(apply(strategy, sql)...) // the control node may die during the call
	f.WaitFor("the trigger", func() error {
		if _, err := os.Stat(c.triggerFile); err == nil {
			return errors.New("it has not fired")
		}
		return nil
	})
}

func (f *fixture) newest() string {
	return strings.Fields(strings.Split(f.Pelorus("workflow", "list", "--kind", "migration", "--all"), "\n")[1])[0]
}

// pid returns the server or agent process of a shard's primary.
func (f *fixture) pid(shard string, server bool) int {
	primary := f.Pelorus("shard", "show", "shop/"+shard, "--json")
	for _, p := range f.Processes() {
		if p.Tablet != "" && strings.Contains(primary, `"primary": "`+p.Tablet+`"`) && (p.Role == "tablet") != server {
			return *p.Pid
		}
	}
	f.t.Fatalf("no process for the primary in %s", primary)
	return 0
}

func inside(name string) failpoint.Trigger {
	return failpoint.Trigger{Step: "cut over", At: run.Inside, Name: name}
}

// TestControlNodeDies kills the only control node. The agents must unblock the table, and must
// finish a decided cutover by themselves.
func TestControlNodeDies(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		f := start(t, flavor, "--replicas=0")
		c := newCrashingControl(f)
		for _, x := range []struct {
			trigger    failpoint.Trigger
			sql, extra string
		}{
			{failpoint.Trigger{Step: "create shadow tables", At: run.AfterDo}, widen, ""},
			{inside("blocked"), widen, ""},
			{inside("decided"), widen, "int"},
			{inside("decided"), "ALTER TABLE t ADD extra int", "int"},
		} {
			f.run(x.trigger.Step+" "+x.trigger.Name, func(f *fixture) {
				l := f.load()
				c.fire(f, x.trigger, "auto", x.sql)
				<-c.exited
				f.exec(fmt.Sprintf("UPDATE t SET note = '' WHERE id IN (%d, %d)", lowKey, highKey))
				f.wantType("extra", x.extra)
				l.progress()
				c.start()
				id := f.newest()
				f.awaitState(id, "switched")
				f.wantType("extra", "int")
				f.want("reverted", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
				l.check(true)
			})
		}
	})
}

// TestPrimaryDies kills a primary's server or agent at each phase.
func TestPrimaryDies(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		for _, x := range []struct {
			trigger failpoint.Trigger
			server  bool
		}{
			{failpoint.Trigger{Step: "copy", At: run.BeforeDo}, true}, {inside("decided"), true},
			{inside("blocked"), false},
		} {
			t.Run(fmt.Sprint(x.trigger.Step, " ", x.trigger.Name, " server=", x.server), func(t *testing.T) {
				f := start(t, flavor)
				c := newCrashingControl(f)
				f.run("load", func(f *fixture) {
					l := f.load()
					x.trigger.Victim = f.pid("80-", x.server)
					c.fire(f, x.trigger, "online", widen)
					id := f.newest()
					f.awaitState(id, "switched")
					f.wantType("n", "bigint")
					f.WaitFor("a planned reparent", func() error {
						_, err := f.Try("reparent", "planned", "shop/-80")
						return err
					})
					if !x.server {
						f.WaitFor("the agent", func() error {
							_, err := f.Try("workflow", "reverse-traffic", id, "--wait")
							return err
						})
					} else {
						f.want("reverted", "workflow", "reverse-traffic", id, "--wait")
					}
					f.wantType("n", "int")
					l.check(true)
				})
			})
		}
	})
}
