package providertest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// ActAsPelorus lets a test binary stand in for pelorus. Call it first in TestMain. If the first
// argument is a role, it listens on --listen and exits on SIGTERM or SIGUSR1. It also answers
// `version`. Otherwise it returns.
func ActAsPelorus() {
	if len(os.Args) < 2 {
		return
	}
	if os.Args[1] == "version" {
		fmt.Printf(`{"version": %q}`, version.Version)
		os.Exit(0)
	}
	if os.Args[1] != "run" {
		return
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, syscall.SIGUSR1)
	shared := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		// If this fails, so does the successor's Listen.
		return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
	}}
	for _, arg := range os.Args {
		if address, ok := strings.CutPrefix(arg, "--listen="); ok {
			listener, err := shared.Listen(context.Background(), "tcp", address)
			if err != nil {
				fmt.Println(err)
				os.Exit(1)
			}
			go func() {
				for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
					conn.Close()
				}
			}()
		}
	}
	fmt.Println("ready")
	fmt.Println(<-stop)
	os.Exit(0)
}

// FakeServer returns the path of a program that only prints a MySQL version, such as "8.4.6".
func FakeServer(t *testing.T, version string) string {
	path := filepath.Join(t.TempDir(), "mysqld")
	script := "#!/bin/sh\necho 'mysqld  Ver " + version + " for Linux on x86_64 (MySQL Community Server - GPL)'\n"
	must(t, os.WriteFile(path, []byte(script), 0o700))
	return path
}

// Processes returns a Fixture, without Open, for a provider that runs the processes of a group.
// Those that remain are killed when the test ends.
func Processes(t *testing.T, group process.Group) Fixture {
	t.Cleanup(func() {
		running, err := group.Find()
		must(t, err)
		for name, pid := range running {
			must(t, group.Signal(name, pid, syscall.SIGKILL))
		}
	})
	pidsOf := func(t *testing.T, instance *specv1.Instance) []int {
		pids, err := group.PIDs(process.Name(instance))
		must(t, err)
		return pids
	}
	return Fixture{
		Observe: func(t *testing.T, instance *specv1.Instance) Observation {
			_, err := os.Stat(group.TabletDir(instance.GetName()))
			seen := Observation{HasData: err == nil}
			for _, pid := range pidsOf(t, instance) {
				cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // it may just have exited
				seen.Processes = append(seen.Processes, strconv.Itoa(pid))
				seen.Args = strings.Split(string(cmdline), "\x00")
			}
			return seen
		},
		Crash: func(t *testing.T, instance *specv1.Instance) {
			for _, pid := range pidsOf(t, instance) {
				must(t, group.Signal(process.Name(instance), pid, syscall.SIGKILL))
			}
		},
	}
}
