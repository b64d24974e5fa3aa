package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal/querylog"
	"github.com/pelorusdb/pelorus/internal/ops/rehearse"
)

const (
	// maxShownDigests limits the table of a report. --json has all digests.
	maxShownDigests = 30
	// logBatch statements of a log are sent at a time. With their greatest length, they fit into
	// one request.
	logBatch = 200
	// logLease is how long the rehearsal of a log outlives a command that was killed.
	logLease = time.Hour
)

// rehearseFlags are the flags of every rehearse command.
type rehearseFlags struct {
	share, log, database string
	duration             time.Duration
	wait, stop, report   bool
}

// rehearseHelp follows the summary in the help of every rehearse command.
const rehearseHelp = "\n\n" +
	"Gateways repeat a share of the reads on both sides in the background. They plan writes for the\n" +
	"other side, but never run them. The command prints the report by digest, and fails unless reads\n" +
	"were compared and no statement was different or refused."

func (a *app) tabletRehearse() *cobra.Command {
	const short = "Compare real reads on the serving side and on replicas, such as upgraded ones"
	var flags rehearseFlags
	cmd := &cobra.Command{
		Use: "rehearse ALIAS...", Short: short, Long: short + "." + rehearseHelp, Args: cobra.MinimumNArgs(1),
		Example: "  pelorus tablet rehearse zone1-101 zone1-201\n" +
			"  pelorus tablet rehearse zone1-101 zone1-201 --log slow.log",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			res, err := call(ctx, a, a.control().Fleet.GetTablet, &controlv1.GetTabletRequest{Alias: &args[0]})
			if err != nil {
				return err
			}
			keyspace := res.GetTablet().GetTablet().GetKeyspace()
			return a.rehearse(ctx, keyspace, &rehearsalv1.StartRehearsalRequest{Tablets: args}, flags)
		},
	}
	a.jsonFlag(cmd)
	flags.register(cmd)
	return cmd
}

func (flags *rehearseFlags) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&flags.share, "share", "10%", "share of the statements to mirror")
	f.DurationVar(&flags.duration, "duration", rehearse.DefaultDuration, "how long to mirror")
	f.BoolVar(&flags.wait, "wait", true, "wait until the rehearsal has finished, and print its report")
	f.BoolVar(&flags.stop, "stop", false, "end the running rehearsal now")
	f.BoolVar(&flags.report, "report", false, "print the report of the running or last rehearsal, and start none")
	f.StringVar(&flags.log, "log", "", "take all statements of this slow or general log instead (- for stdin)")
	f.StringVar(&flags.database, "database", "", "default database of the statements for which --log names none")
	cmd.MarkFlagsMutuallyExclusive("stop", "report", "log", "duration")
	cmd.MarkFlagsMutuallyExclusive("stop", "report", "log", "share")
}

func (a *app) rehearse(
	ctx context.Context, name string, req *rehearsalv1.StartRehearsalRequest, flags rehearseFlags,
) error {
	number, hasUnit := strings.CutSuffix(flags.share, "%")
	percent, err := strconv.ParseFloat(number, 64)
	if err != nil || !hasUnit {
		return usagef("--share takes a percentage, such as 10%%")
	}
	req.By = new(currentUser())
	switch {
	case flags.report:
	case flags.stop:
		err = a.stopRehearsal(ctx, name)
	case flags.log != "":
		err = a.rehearseLog(ctx, name, req, flags)
	default:
		req.Share = new(percent / 100)
		req.Duration = durationpb.New(flags.duration)
		if _, err = call(ctx, a, a.control().Rehearsals.StartRehearsal, req); err == nil {
			fmt.Fprintf(a.Err, "mirroring %s of the statements for %s\n", flags.share, flags.duration)
		}
	}
	if err != nil {
		return err
	}

	var res *rehearsalv1.GetRehearsalResponse
	isFinished := func() bool { return res.GetRehearsal().GetState() == rehearsal.Finished }
	err = retry.Poll(ctx, 500*time.Millisecond, func() (_ bool, err error) {
		res, err = a.getRehearsal(ctx, name)
		return isFinished() || flags.report || !flags.wait, err
	})
	if err != nil {
		return err
	}
	if err := a.printRehearsal(res); err != nil {
		return err
	}
	if isFinished() && !res.GetClean() {
		return fmt.Errorf("the rehearsal of %s is not clean: %s", name, res.GetObstacle())
	}
	return nil
}

func (a *app) getRehearsal(ctx context.Context, name string) (*rehearsalv1.GetRehearsalResponse, error) {
	return call(ctx, a, a.control().Rehearsals.GetRehearsal, &rehearsalv1.GetRehearsalRequest{Name: &name})
}

func (a *app) stopRehearsal(ctx context.Context, name string) error {
	_, err := call(ctx, a, a.control().Rehearsals.StopRehearsal, &rehearsalv1.StopRehearsalRequest{Name: &name})
	return err
}

// requireCleanRehearsal returns a refusal unless the last rehearsal of a workflow is clean.
func (a *app) requireCleanRehearsal(ctx context.Context, workflow string) error {
	res, err := a.getRehearsal(ctx, workflow)
	if err == nil && !res.GetClean() {
		err = errcode.Refused("the rehearsal of %s is not clean: %s", workflow, res.GetObstacle())
	}
	return err
}

// rehearseLog starts a rehearsal, sends it the statements of a log, and stops it.
func (a *app) rehearseLog(
	ctx context.Context, name string, req *rehearsalv1.StartRehearsalRequest, flags rehearseFlags,
) error {
	var in io.Reader = os.Stdin
	if flags.log != "-" {
		file, err := os.Open(flags.log)
		if err != nil {
			return err
		}
		defer file.Close()
		in = file
	}
	req.Share = new(0.0)
	req.Duration = durationpb.New(logLease)
	batch := &rehearsalv1.RehearseStatementsRequest{Name: &name}
	var renewed time.Time
	send := func() error {
		if time.Since(renewed) > logLease/2 {
			if _, err := call(ctx, a, a.control().Rehearsals.StartRehearsal, req); err != nil {
				return err
			}
			renewed = time.Now()
		}
		_, err := call(ctx, a, a.control().Rehearsals.RehearseStatements, batch)
		batch.Statements = nil
		return err
	}
	tooLong, err := querylog.Read(in, func(e querylog.Entry) error {
		if e.Database == "" {
			e.Database = flags.database
		}
		batch.Statements = append(batch.Statements,
			&rehearsalv1.Statement{Database: new(strings.ToValidUTF8(e.Database, "?")), Sql: e.SQL})
		if len(batch.Statements) < logBatch {
			return nil
		}
		return send()
	})
	if err == nil {
		err = send()
	}
	if err != nil {
		err = fmt.Errorf("rehearse the log %s: %w", flags.log, err)
	}
	if tooLong > 0 {
		a.warn("left out " + prose.Count(tooLong, "statement") + " of more than 64 KiB")
	}
	if renewed.IsZero() {
		return err
	}
	return errors.Join(err, a.stopRehearsal(ctx, name))
}

func (a *app) printRehearsal(res *rehearsalv1.GetRehearsalResponse) error {
	a.warn(res.GetWarnings()...)
	if a.JSON {
		return a.printProto(res)
	}
	digests := res.GetReport().GetDigests()
	shown := digests[:min(len(digests), maxShownDigests)]
	var rows [][]string
	for _, d := range shown {
		c := d.GetCounts()
		rows = append(rows, []string{
			d.GetDigest(), fmt.Sprint(c.GetEqual()), fmt.Sprint(c.GetDifferent()), fmt.Sprint(c.GetRefused()),
			fmt.Sprint(c.GetPlanned()), fmt.Sprint(c.GetSkipped()), formatQuantiles(d.GetServing()),
			formatQuantiles(d.GetOther()), prose.Clip(d.GetText(), 70),
		})
	}
	if len(rows) > 0 {
		head := []string{
			"DIGEST", "EQUAL", "DIFFERENT", "REFUSED", "PLANNED", "SKIPPED",
			"SERVING P50/P99", "OTHER P50/P99", "QUERY",
		}
		if err := a.printTable(head, rows); err != nil {
			return err
		}
		if more := len(digests) - len(shown); more > 0 {
			fmt.Fprintf(a.Out, "and %d more, which --json lists\n", more)
		}
		fmt.Fprintln(a.Out)
	}
	for _, d := range shown {
		a.explainDigest(d)
	}
	totals := res.GetReport().GetTotals()
	fmt.Fprintf(a.Out, "%d equal, %d different, %d refused, %d planned, %d skipped, %d unconfirmed, %d dropped\n",
		totals.GetEqual(), totals.GetDifferent(), totals.GetRefused(), totals.GetPlanned(), totals.GetSkipped(),
		totals.GetUnconfirmed(), totals.GetDropped())
	switch rec := res.GetRehearsal(); {
	case res.GetClean():
		fmt.Fprintln(a.Out, "the rehearsal is clean")
	case rec.GetState() != rehearsal.Finished:
		fmt.Fprintf(a.Out, "the rehearsal mirrors until %s; --report shows its progress\n", formatTime(rec.GetEndsAt()))
	}
	return nil
}

func formatQuantiles(l *rehearsalv1.Latency) string {
	if l == nil {
		return ""
	}
	return fmt.Sprintf("%.1f/%.1fms", l.GetP50().AsDuration().Seconds()*1000, l.GetP99().AsDuration().Seconds()*1000)
}

// explainDigest explains a digest that needs attention.
func (a *app) explainDigest(d *rehearsalv1.Digest) {
	c := d.GetCounts()
	var findings []string
	if c.GetDifferent() > 0 {
		findings = append(findings, "is different")
	}
	if c.GetRefused() > 0 {
		findings = append(findings, "is refused with "+d.GetError())
	}
	if d.GetSlower() {
		findings = append(findings, "is much slower on the other side")
	}
	if c.GetSkipped() > c.GetEqual()+c.GetPlanned() {
		findings = append(findings, "was mostly skipped: "+d.GetSkipReason())
	}
	if len(findings) == 0 {
		return
	}
	fmt.Fprintf(a.Out, "%s %s\n", d.GetDigest(), strings.Join(findings, ", and "))
	if example := d.GetExample(); example != nil {
		// The statement comes from a client, and must not control the terminal.
		fmt.Fprintf(a.Out, "  statement: %q\n  result:    %q\n", example.GetStatement(), example.GetDetail())
		for _, row := range example.GetServingRows() {
			fmt.Fprintf(a.Out, "  serving:   %s\n", row)
		}
		for _, row := range example.GetOtherRows() {
			fmt.Fprintf(a.Out, "  other:     %s\n", row)
		}
	}
	fmt.Fprintln(a.Out)
}
