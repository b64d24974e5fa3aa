// Command control is a test-only control node that crashes with SIGKILL at a chosen point of a
// workflow. It takes the arguments of `pelorus run control` and --trigger=FILE, where FILE holds a
// failpoint.Trigger.
//
// On reaching that point, the node removes the file and kills itself or the process named in the
// trigger. If several nodes share the file, only the first one fires. Without the file it behaves
// as a normal control node.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/control/node"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
)

func main() {
	if err := serve(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "failpoint control:", err)
		os.Exit(1)
	}
}

// serve runs the node. The arguments begin like those of the real one.
func serve(args []string) error {
	if len(args) < 2 || args[0] != "run" || args[1] != "control" {
		return fmt.Errorf("invalid arguments %q: they must begin with run control", args)
	}
	cfg := node.DefaultConfig()
	flags := flag.NewFlagSet("failpoint control", flag.ContinueOnError)
	flags.Func("etcd", "etcd endpoint of the topology", func(s string) error { cfg.Etcd = []string{s}; return nil })
	flags.StringVar(&cfg.Listen, "listen", cfg.Listen, "HOST:PORT")
	flags.StringVar(&cfg.Name, "name", cfg.Name, "name of this control node")
	flags.StringVar(&cfg.CredentialsFile, "credentials", "", "file with the MySQL account credentials")
	flags.StringVar(&cfg.Security.CertsDir, "certs-dir", "", "directory with the certificates")
	flags.StringVar(&cfg.AccessFile, "access-file", "", "file with the API tokens")
	file := flags.String("trigger", "", "file that specifies the workflow point at which to crash")
	if err := flags.Parse(args[2:]); err != nil {
		return err
	}
	cfg.Failpoint = func(p run.Point) error {
		trigger, fired := failpoint.Consume(*file, p)
		switch {
		case !fired:
			return nil
		case trigger.Victim != 0:
			return syscall.Kill(trigger.Victim, syscall.SIGKILL)
		}
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // a process can always signal itself
		select {}
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return node.Run(ctx, cfg, slog.New(slog.NewTextHandler(os.Stderr, nil)))
}
