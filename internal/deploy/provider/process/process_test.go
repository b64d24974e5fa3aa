package process_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/providertest"
)

func TestMain(m *testing.M) {
	providertest.ActAsPelorus()
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newGroup(t *testing.T) process.Group {
	g := process.Group{Dir: t.TempDir()}
	providertest.Processes(t, g) // for its cleanup
	return g
}

func await(t *testing.T, holds func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, retry.Poll(ctx, 5*time.Millisecond, func() (bool, error) { return holds(), nil }))
}

func start(t *testing.T, g process.Group, name string, flags ...string) process.Child {
	t.Helper()
	child, err := g.Start(process.Command{Name: name, Args: append([]string{"run", process.RoleOf(name)}, flags...)})
	must(t, err)
	await(t, func() bool { return strings.Contains(g.Tail(name), "ready") })
	return child
}

func TestOnlyOwnProcessesAreSignaled(t *testing.T) {
	g := newGroup(t)
	child := start(t, g, "gateway-1")
	if dir, name := process.Owner(child.Pid); dir != g.Dir || name != "gateway-1" {
		t.Errorf("the process is %s of %s", name, dir)
	}
	otherUser := process.Group{Dir: g.Dir, User: &syscall.Credential{Uid: uint32(os.Getuid() + 1)}}
	must(t, otherUser.Signal("gateway-1", child.Pid, syscall.SIGKILL))
	must(t, newGroup(t).Signal("gateway-1", child.Pid, syscall.SIGKILL))
	must(t, g.Signal("gateway-2", child.Pid, syscall.SIGKILL))
	for range 2 { // stopping a process that has exited is no error
		must(t, g.Stop(t.Context(), "gateway-1", child.Pid, time.Minute))
	}
	if log := g.Tail("gateway-1"); !strings.Contains(log, syscall.SIGTERM.String()) {
		t.Errorf("the process did not live until SIGTERM: %s", log)
	}
}

func TestHungProcessIsKilled(t *testing.T) {
	g := newGroup(t)
	child := start(t, g, "control-1")
	must(t, g.Signal("control-1", child.Pid, syscall.SIGSTOP))
	must(t, g.StopAll(t.Context(), "control-1", time.Second))
	if left, err := g.Find(); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestStopTablet(t *testing.T) {
	g := newGroup(t)
	start(t, g, "tablet-a-1")
	// The stand-in agent does not stop its server, so that StopTablet has to.
	for _, alias := range []string{"a-1", "a-11"} {
		options := "--defaults-file=" + filepath.Join(g.TabletDir(alias), "my.cnf")
		_, err := g.Start(process.Command{Name: process.ServerName(alias),
			Args: []string{"run", "topo", "mysqld", options}})
		must(t, err)
	}
	must(t, g.StopTablet(t.Context(), "a-1"))
	if log := g.Tail("tablet-a-1"); !strings.Contains(log, syscall.SIGUSR1.String()) {
		t.Errorf("the agent got no SIGUSR1: %s", log)
	}
	if left, err := g.Find(); err != nil || len(left) != 1 || left["mysqld-a-11"] == 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestReplace(t *testing.T) {
	g := newGroup(t)
	free, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	must(t, free.Close())
	port := free.Addr().(*net.TCPAddr).Port
	listen := fmt.Sprintf("--listen=127.0.0.1:%d", port)
	old := start(t, g, "gateway-1", listen)

	_, err = g.Replace(t.Context(),
		process.Command{Name: "gateway-1", Args: []string{"run", "gateway", "--listen=bad"}}, port)
	if err == nil || !strings.Contains(err.Error(), "missing port") || process.Listener(port) != old.Pid {
		t.Fatalf("a failing successor must leave the gateway running, and show its log: %v", err)
	}
	next, err := g.Replace(t.Context(), process.Command{Name: "gateway-1", Args: []string{"run", "gateway", listen}},
		port)
	must(t, err)
	if g.Identify(old.Pid) != "" || process.Listener(port) != next.Pid {
		t.Error("the successor has not taken over")
	}
}
