// Package ddldriver has the steps around a DDL statement that package ddljournal leaves to the
// process which has received it. A gateway and schema apply both take these steps. They differ in
// how they reach the servers: by a session's connections, or through the agents.
//
// Before the journal, PlaceEvent chooses the shards of a scheduled event. A statement that the
// journal does not run is a Direct. FollowMigration waits for one that has become an online schema
// change. On every path, AwaitIndexes comes last. See docs/design/journaled-ddl.md.
package ddldriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxListedTables limits the tables that a warning names.
const maxListedTables = 5

// FactServerError is the fact in which a plain migration records a server's own message.
const FactServerError = "server error"

// Driver is the access of one process to the cluster. It is safe for concurrent use.
type Driver struct {
	Topo  *topo.Topo
	Fence gatewayfence.Fence
	Log   *slog.Logger
}

// CheckPrefix refuses DDL inside more than one SET STATEMENT. The checks and the journal look
// inside only one, so the servers would run such a statement without them.
func CheckPrefix(stmt parse.Statement) error {
	if ddl.Of(stmt) != nil || ddl.Of(props.Body(stmt)) == nil {
		return nil
	}
	return errcode.New(errcode.Unsupported, "DDL inside more than one SET STATEMENT", "list all variables in one")
}

// ChangeIndexes makes a change of index tables that belongs to no statement, and announces it. If
// between is not nil, it runs where the statement would, and reports whether its work has taken
// effect on all shards and gateways. After an error, it has not run.
func (d Driver) ChangeIndexes(
	ctx context.Context, servers indexddl.Servers, change *globalindex.Change, between func() (succeeded bool),
) error {
	operation, err := indexddl.Begin(ctx, servers, change, d.Log)
	if err != nil {
		return err
	}
	succeeded := between != nil && between()
	if changed := operation.End(ctx, succeeded); len(changed) > 0 {
		_ = servers.Announce(context.WithoutCancel(ctx), changed) // gateways also learn by themselves
	}
	return nil
}

// AwaitIndexes has a control node build the global indexes of tables that globalindex.NewlyUnbuilt
// has returned. It returns IndexesPending if some are still not readable. The caller must have no
// open transaction, for which the build would wait.
func (d Driver) AwaitIndexes(ctx context.Context, database string, tables []string) (warning error) {
	reason := indexbuild.Await(ctx, d.Topo, d.Log, indexbuild.Request{Database: database, Tables: tables}).Pending
	if reason == "" {
		return nil
	}
	if ctx.Err() != nil {
		reason = "the wait was interrupted, and the build goes on"
	}
	return IndexesPending(tables, reason)
}

// IndexesPending returns the warning of a change that has succeeded, but has left some tables
// without their global indexes.
func IndexesPending(tables []string, reason string) error {
	return errcode.New(errcode.GlobalIndexPending, prose.List(tables, maxListedTables), reason)
}

// ErrStoppedWaiting means that a migration goes on without the process that was following it.
var ErrStoppedWaiting = errors.New("stopped waiting")

// FollowMigration waits until a migration has passed its checks or, if toEnd is true, until its
// first operation has ended. It returns that operation's failure, whose row values are sealed, or
// ErrStoppedWaiting if the wait ends first.
func (d Driver) FollowMigration(ctx context.Context, id string, toEnd bool) error {
	isAwaited := func(w *workflowv1.Workflow) bool {
		// The checks end by choosing the method. After a failure, the error is in the history.
		_, checked := workflow.Facts(w.GetFacts()).Text("method")
		passedChecks := checked && !w.GetOperation().GetRollback()
		return len(w.GetHistory()) > 0 || !toEnd && passedChecks
	}
	w, err := run.NewJournal(d.Topo, d.Log).Follow(ctx, id, isAwaited)
	if !isAwaited(w) {
		return fmt.Errorf("%w for migration %s, which continues: %w", ErrStoppedWaiting, id,
			cmp.Or(ctx.Err(), err, context.Canceled))
	}
	history := w.GetHistory()
	if len(history) == 0 || history[0].GetEnd() == workflowv1.End_END_DONE {
		return nil
	}
	// The author of a plain ALTER TABLE expects no names of steps and shards.
	if text, recorded := workflow.Facts(w.GetFacts()).Text(FactServerError); recorded {
		return apierr.Restore(text, history[0].GetErrorDetail())
	}
	return fmt.Errorf("migration %s: %w", id, cmp.Or(apierr.From(history[0]), errors.New("it was canceled")))
}
