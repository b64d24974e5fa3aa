package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

const (
	// minTopInterval is the shortest refresh interval. Each refresh makes four API calls.
	minTopInterval = 100 * time.Millisecond
	// ANSI escape sequences to enter and leave the alternate screen with a hidden cursor, and to
	// redraw it.
	enterScreen, leaveScreen          = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"
	cursorHome, eraseLine, eraseBelow = "\x1b[H", "\x1b[K", "\x1b[J"
)

func (a *app) topCommand() *cobra.Command {
	var where scopeFlags
	var interval time.Duration
	var once, plain bool
	cmd := &cobra.Command{
		Use: "top [KEYSPACE[/SHARD]]", Short: "Monitor shards, findings and recoveries live",
		Args: atMostOne("KEYSPACE[/SHARD]"),
		Long: "Monitor shards, findings and recoveries until interrupted.\n\nOn a terminal the display fills the " +
			"screen and refreshes in place. When the output\nis a file or a pipe, each refresh is " +
			"appended.\n\nCOMMITS/S is the primary's commit rate, including its agent's heartbeats.\nLAG is the " +
			"highest lag among the shard's replicas.",
		RunE: func(cmd *cobra.Command, args []string) error {
			scope, err := where.scope(args)
			if err != nil {
				return err
			}
			if interval < minTopInterval {
				return usagef("--interval %s is below the minimum of %s", interval, minTopInterval)
			}
			t := &topRunner{app: a, scope: scope}
			if once || a.JSON {
				return t.once(cmd.Context())
			}
			return t.run(cmd.Context(), interval, !plain && isTerminal(a.Out))
		},
	}
	a.jsonFlag(cmd)
	where.register(cmd)
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "refresh interval")
	cmd.Flags().BoolVar(&once, "once", false, "print one snapshot and exit")
	cmd.Flags().BoolVar(&plain, "plain", false, "append each refresh instead of redrawing the screen")
	return cmd
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalSize returns the size of the terminal, or a default if it cannot be determined.
func terminalSize(w io.Writer) (columns, lines int) {
	if f, ok := w.(*os.File); ok {
		if columns, lines, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 && lines > 0 {
			return columns, lines
		}
	}
	return 120, 40
}

// topRunner holds the state of `pelorus cluster top`.
type topRunner struct {
	*app
	scope *orchv1.Scope
	last  *topSnapshot
}

// once prints a single snapshot. With --json it prints the API responses as one document.
func (t *topRunner) once(ctx context.Context) error {
	s, err := t.poll(ctx)
	if err != nil {
		return err
	}
	if !t.JSON {
		_, err = fmt.Fprintln(t.Out, strings.Join(s.lines(nil), "\n"))
		return err
	}
	doc, err := s.document()
	if err != nil {
		return err
	}
	return t.printJSON(doc)
}

// run refreshes the display until ctx is canceled. If a poll fails, it shows the error and keeps
// polling.
func (t *topRunner) run(ctx context.Context, interval time.Duration, screen bool) error {
	if screen {
		fmt.Fprint(t.Out, enterScreen)
		defer fmt.Fprint(t.Out, leaveScreen)
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		s, err := t.poll(ctx)
		if ctx.Err() != nil {
			return nil // interrupted by the user
		}
		if err := t.show(s, err, screen); err != nil {
			return err
		}
		if s != nil {
			t.last = s
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// show draws a snapshot. If the poll failed, it draws the error and, in full-screen mode, the last
// snapshot.
func (t *topRunner) show(s *topSnapshot, failure error, screen bool) error {
	var lines []string
	switch {
	case failure != nil && t.last != nil && screen:
		lines = append([]string{formatError(failure) + "; showing data from " + t.last.at.UTC().Format(time.TimeOnly)},
			t.last.lines(nil)...)
	case failure != nil:
		lines = []string{formatError(failure)}
	default:
		lines = s.lines(t.last)
	}
	if !screen {
		_, err := fmt.Fprintln(t.Out, strings.Join(lines, "\n")+"\n")
		return err
	}
	columns, rows := terminalSize(t.Out)
	if len(lines) > rows {
		lines = append(lines[:rows-1], fmt.Sprintf("... and %s more", prose.Count(len(lines)-rows+1, "line")))
	}
	var b strings.Builder
	b.WriteString(cursorHome)
	for i, l := range lines {
		if i > 0 {
			b.WriteString("\r\n")
		}
		b.WriteString(truncateLine(l, columns) + eraseLine)
	}
	b.WriteString(eraseBelow)
	_, err := io.WriteString(t.Out, b.String())
	return err
}

// truncateLine shortens a line to the given number of characters.
func truncateLine(line string, columns int) string {
	n := 0
	for i := range line {
		if n == columns {
			return line[:i]
		}
		n++
	}
	return line
}

// poll fetches a snapshot from the control node. Only the status is required, because the other
// calls fail while etcd is unavailable.
func (t *topRunner) poll(ctx context.Context) (*topSnapshot, error) {
	c := t.control()
	s := &topSnapshot{scope: t.scope, at: time.Now()}
	var err error
	if s.status, err = call(ctx, t.app, c.Cluster.GetStatus,
		&controlv1.GetStatusRequest{Keyspace: t.scope.Keyspace}); err != nil {
		return nil, err
	}
	var errs [3]error
	var wg sync.WaitGroup // in parallel: without etcd quorum, each call times out
	wg.Go(func() {
		s.findings, errs[0] = call(ctx, t.app, c.Orchestrator.ListFindings,
			&controlv1.ListFindingsRequest{Keyspace: t.scope.Keyspace, Shard: t.scope.Shard})
	})
	wg.Go(func() {
		s.policy, errs[1] = call(ctx, t.app, c.Orchestrator.GetPolicy, &controlv1.GetPolicyRequest{})
	})
	wg.Go(func() {
		s.workflows, errs[2] = call(ctx, t.app, c.Workflows.ListWorkflows,
			&controlv1.ListWorkflowsRequest{Keyspace: t.scope.Keyspace})
	})
	wg.Wait()
	if err := cmp.Or(errs[:]...); err != nil { // the errors share one cause
		s.missing = formatError(err)
	}
	return s, nil
}
