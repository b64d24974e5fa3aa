package batched

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxStatementBytes keeps a sealed statement within the limit of a workflow's spec.
const maxStatementBytes = 40 << 10

// Describe returns the result of a dry run. rows is the estimated size of the table.
func Describe(s *batchdml.Statement, rows uint64, warning string) *show.Result {
	key := s.Table.KeyColumns()
	bound := slices.Repeat(move.Key{"?"}, len(key))
	return &show.Result{
		Names: []string{"table", "scan_key", "estimated_table_rows", "statement", "warning"}, Big: []int{2},
		Rows: [][]show.Value{{
			{Text: s.Target.String()}, {Text: strings.Join(key, ", ")},
			{Text: strconv.FormatUint(rows, 10)},
			{Text: s.WriteSQL(move.Range{After: bound, Upto: bound})}, {Text: warning},
		}},
	}
}

// Submit has a control node start a workflow, and returns its ID. rows is as for Describe.
func Submit(
	c *meta.Client, sealer rowdata.Sealer, checked *batchdml.Statement, rows uint64, statement *batchv1.Statement,
) (string, error) {
	statement.PositionKey = []byte(rand.Text())
	plain, err := proto.Marshal(statement)
	if err != nil {
		return "", err
	}
	if len(plain) > maxStatementBytes {
		return "", batchdml.Refuse("it exceeds %d KiB; put a long list of values into a table", maxStatementBytes>>10)
	}
	sealed, ok := sealer.SealData(plain)
	if !ok {
		return "", batchdml.Refuse("the gateway has no password with which to encrypt it")
	}
	// A plain hash would let a reader of the journal test guesses of the literals.
	identity, _ := sealer.SealData([]byte(checked.ScanID() + checked.EmptyWriteSQL()))
	t := checked.Target
	started := new(batchv1.Started)
	err = c.AskControl(&batchv1.Spec{
		Keyspace: &t.Database.Keyspace, Database: &t.Database.Name, Table: &t.Name, Verb: &checked.Verb,
		User: statement.User, SealedStatement: sealed, Digest: new(fmt.Sprintf("%.8x", sha256.Sum256(identity))),
		EstimatedRows: &rows,
	}, started)
	return started.GetWorkflow(), err
}

// Await waits until a workflow has ended or needs an operator, and returns its counts. Any error is
// errcode.BatchUnfinished, as the submitter may see it. A pause ends the wait only if
// untilPaused is true.
func Await(
	ctx context.Context, c *meta.Client, sealer rowdata.Sealer, log *slog.Logger, id string, untilPaused bool,
) (affected, warnings int64, _ error) {
	isWaiting := func(w *workflowv1.Workflow) bool {
		isPaused := untilPaused && w.GetState() == workflowv1.State_STATE_PAUSED
		return isPaused || w.GetState() == workflowv1.State_STATE_WAITING
	}
	w, err := run.NewJournal(c.Topo, log).Follow(ctx, id, isWaiting)
	affected, _ = workflow.Facts(w.GetFacts()).Number(batchdml.FactAffected)
	warnings, _ = workflow.Facts(w.GetFacts()).Number(batchdml.FactWarnings)
	var state string
	var cause error
	switch {
	case err != nil:
		state = "continues"
		cause = errors.New("the wait has ended, and that count is not final; `pelorus workflow cancel` stops it")
	case w.GetState() == workflowv1.State_STATE_DONE:
		return affected, warnings, nil
	case w.GetState() == workflowv1.State_STATE_PAUSED:
		state = "is paused"
		cause = errors.New("its query was killed, and that count may be low; run `pelorus workflow resume` or `cancel`")
	case isWaiting(w):
		state = "waits for `pelorus workflow resume` or `cancel`"
		cause = cmp.Or(batchdml.Rejection(w.GetFacts()), errors.New(workflow.CurrentStep(w).GetLastError()))
	case w.GetState() == workflowv1.State_STATE_FAILED && len(w.GetHistory()) > 0:
		state = "has failed"
		cause = cmp.Or(batchdml.Rejection(w.GetFacts()), apierr.From(w.GetHistory()[0])) // a long fact is dropped
	default:
		state = "has ended"
		cause = errors.New("it was canceled")
	}
	unfinished := errcode.New(errcode.BatchUnfinished, id, state, affected, sealer.Open(fmt.Sprint(cause)))
	my := wire.Errorf(errno.Unknown, "%s", unfinished)
	// A driver repeats a statement after a lock conflict, which would change some rows twice.
	if number := errno.Of(cause); number != 0 && !errno.IsTransient(cause) {
		my.Errno, my.State = number, cmp.Or(errno.StateOf(cause), my.State)
	}
	return 0, 0, my
}
