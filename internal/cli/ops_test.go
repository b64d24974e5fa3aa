package cli

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/spf13/cobra"
)

// runOps runs one of the OpsCommands against a control node and returns its exit code and output.
func runOps(ctx context.Context, t *testing.T, control string, args ...string) (code int, out, errOut string) {
	t.Helper()
	var o, e bytes.Buffer
	c := &Console{Out: &o, Err: &e, ControlAddr: control, Timeout: time.Minute}
	root := &cobra.Command{Use: "pelorus", SilenceUsage: true, SilenceErrors: true}
	root.AddGroup(&cobra.Group{ID: GroupCluster})
	root.PersistentFlags().DurationVar(&c.Timeout, "timeout", c.Timeout, "")
	root.AddCommand(OpsCommands(c)...)
	root.SetArgs(args)
	root.SetOut(&o)
	err := root.ExecuteContext(ctx)
	if err != nil {
		e.WriteString(FormatError(err) + "\n")
	}
	return ExitCode(err), o.String(), e.String()
}
