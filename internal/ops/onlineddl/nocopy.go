package onlineddl

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file runs a migration during a reshard; see Spec.no_copy. The streams of the reshard cannot
// follow a swap of tables, but they repeat a plain ALTER TABLE on their targets. So the journal
// runs the statement, and the migration has neither a record nor a claim on the table.

// whyNoCopy returns Spec.no_copy for a migration whose copy would have these conflicts, or nil.
func whyNoCopy(conflicts claim.Conflicts) *string {
	for _, c := range conflicts {
		if claim.Mode(c.Held.GetMode()) == claim.Reshards {
			return new(c.Reason())
		}
	}
	return nil
}

func (j *job) noCopySteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "check", Changes: "checks that the statement changes only metadata", ReadOnly: true,
			Tries: maxAttempts,
		},
		Do: j.checkOnlyMetadata,
	}, {
		Step: workflow.Step{
			Name: "cut over", Changes: "alters the table in place on all shards; this cannot be reverted",
			Tries: maxAttempts, NoReturn: "the shards are altering the table",
		},
		Do: j.alterMetadata, Done: j.hasAlteredMetadata,
	}}
}

func (j *job) checkOnlyMetadata(ctx context.Context, w *run.Work) error {
	refuse := func(reason string) error {
		return run.Permanent(ddl.Refuse(j.spec.GetNoCopy() + ", so the table cannot be copied, and " + reason))
	}
	statement, err := checkSpec(j.spec)
	if err != nil {
		return run.Permanent(err)
	}
	if j.spec.GetPostpone() {
		return refuse("a change without a copy cannot be postponed")
	}
	if reason := whyNotInstant(j.spec, statement); reason != "" {
		return refuse(reason)
	}
	c, err := j.plan(ctx)
	if err != nil {
		return err
	}
	if err := j.checkDDL(ctx, c); err != nil {
		return err
	}
	return j.deps.each(ctx, c, func(ctx context.Context, _ int, p *shards.Primary, conn *client.Conn) error {
		// A table that no copy can replace is no obstacle here, but a missing one is.
		if err := shadow.CheckTable(ctx, conn, j.admin(p), c); err != nil && !errcode.Has(err, errcode.NotOnline) {
			return err
		}
		if w.Dry() { // the trial creates a table
			return shadow.CheckStatement(ctx, conn, c)
		}
		onlyMetadata, err := shadow.ChangesOnlyMetadata(ctx, conn, j.admin(p), c)
		if err == nil && !onlyMetadata {
			return refuse("the statement is not instant; complete that workflow first, or use the strategy " +
				"'atomic --allow-blocking'")
		}
		return err
	})
}

func (j *job) alterMetadata(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		w.Note(j.ID, "alters the table if that is instant, without a revert window, because "+j.spec.GetNoCopy())
		return nil
	}
	if isDone, err := j.awaitJournal(ctx, w); isDone || err != nil {
		return err
	}
	c, err := j.plan(ctx)
	if err != nil {
		return err
	}
	err = j.deps.Schemas.AlterMetadata(ctx, j.spec.GetKeyspace(), c.SchemaChange)
	if movement.IsRejected(err) && !errno.IsTransient(err) {
		return run.Permanent(err)
	}
	if err != nil {
		return err
	}
	// The journal leaves a shard that is down to a control node.
	if _, err := j.awaitJournal(ctx, w); err != nil {
		return err
	}
	w.Note(j.ID, "the change cannot be reverted, because "+j.spec.GetNoCopy())
	return nil
}

// awaitJournal reports whether the journal has run the statement, and then records the method.
func (j *job) awaitJournal(ctx context.Context, w *run.Work) (isDone bool, _ error) {
	isDone, err := j.deps.Schemas.HasAlteredMetadata(ctx, j.spec.GetKeyspace(), j.ID)
	if !isDone || err != nil {
		return false, err
	}
	return true, w.Set(factMethod, workflow.Text("instant"))
}

func (j *job) hasAlteredMetadata(ctx context.Context, w *run.Work) fact.Truth {
	isDone, err := j.awaitJournal(ctx, w)
	if err != nil {
		return fact.Unknown
	}
	return fact.Of(isDone)
}
