// Command mortal is a control node that dies at a point of a workflow, as by kill -9: it takes the arguments of `pelorus control` and
// --order=FILE. When it comes to the point that the file names, it removes the file and ends, or kills whom that names; of several nodes that share the file only
// the first dies. Without the file it is a control node like any other.
//
// It decides nothing else, and is for tests only.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/mortal/order"
)

func main() {
	if err := serve(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "mortal:", err)
		os.Exit(1)
	}
}

// serve runs the node. The first argument is the name of the role.
func serve(args []string) error {
	if len(args) == 0 || args[0] != "control" {
		return fmt.Errorf("the first argument is %q: it must be control", args)
	}
	cfg := control.DefaultConfig()
	flags := flag.NewFlagSet("mortal", flag.ContinueOnError)
	flags.Func("etcd", "endpoint of the topology", func(s string) error { cfg.Etcd = []string{s}; return nil })
	flags.StringVar(&cfg.Listen, "listen", cfg.Listen, "HOST:PORT")
	flags.StringVar(&cfg.Name, "name", cfg.Name, "what this node is called")
	flags.StringVar(&cfg.CredentialsFile, "credentials", "", "file with the accounts on the servers")
	file := flags.String("order", "", "file that names the point at which to die")
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	cfg.Seam = func(p run.Point) error {
		o, due := order.Take(*file, p)
		switch {
		case !due:
			return nil
		case o.Victim != 0:
			return syscall.Kill(o.Victim, syscall.SIGKILL)
		}
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // it cannot fail for oneself
		select {}
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return control.Run(ctx, cfg, slog.New(slog.NewTextHandler(os.Stderr, nil)))
}
