package run

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

const (
	// claimWait is how long a command waits for holders that end by themselves.
	claimWait = 3 * time.Second
	// maxClaimRounds limits the attempts of a write that others keep overtaking. Each round admits
	// one of the operations that start together in a database.
	maxClaimRounds = 1000
	// holdTTL is how long the claims of Hold outlive a crashed process.
	holdTTL = 30 * time.Second
)

// Conflicts returns the operations, other than self, that exclude the wanted claims now. It takes
// no claim.
func Conflicts(ctx context.Context, t *topo.Topo, self string, wanted ...*claim.Claim) (claim.Conflicts, error) {
	holders, _, err := t.Holders(ctx, wanted...)
	return claim.Check(notInherited(ctx, wanted), holders, self, time.Now()), err
}

// CheckClaims is Conflicts, and returns them as a *claim.Error.
func CheckClaims(ctx context.Context, t *topo.Topo, self string, wanted ...*claim.Claim) error {
	conflicts, err := Conflicts(ctx, t, self, wanted...)
	return cmp.Or(err, conflicts.Err())
}

// Excludes reports whether a workflow, in the state of its record, is in the way of a claim.
func Excludes(w *workflowv1.Workflow, wanted *claim.Claim) bool {
	if workflow.Final(w.GetState()) {
		return false
	}
	holder := &workflowv1.Holder{Id: w.Id, Claims: topo.HeldClaims(w)}
	if w.GetState() == workflowv1.State_STATE_IDLE {
		holder.IdleSince = w.GetOperation().GetEndedAt()
	}
	return len(claim.Check([]*claim.Claim{wanted}, []*workflowv1.Holder{holder}, "", time.Now())) > 0
}

// withClaims returns a *claim.Error, or else the result of write. That must make its transaction
// conditional on unchanged, and is called again if another operation took a claim first.
func withClaims(
	ctx context.Context, t *topo.Topo, self string, wanted []*claim.Claim, write func(unchanged []topo.Cmp) error,
) error {
	for round := 1; ; round++ {
		holders, unchanged, err := t.Holders(ctx, wanted...)
		conflicts := claim.Check(notInherited(ctx, wanted), holders, self, time.Now())
		if err := cmp.Or(err, conflicts.Err()); err != nil {
			return err
		}
		err = write(unchanged)
		mayBeOvertaken := len(wanted) > 0 && errors.Is(err, topo.ErrConflict) && !errors.Is(err, topo.ErrExists)
		if !mayBeOvertaken || round == maxClaimRounds {
			return err
		}
		// If the claims are as they were, a condition of the caller has failed. But the claim that
		// came first may also have ended since, so the first rounds do not ask.
		if round > 2 {
			if _, probe := t.Txn(ctx, unchanged, nil); !errors.Is(probe, topo.ErrConflict) {
				return err
			}
		}
	}
}

// patiently repeats attempt for up to claimWait while it fails with conflicts that are no refusal.
func patiently(ctx context.Context, attempt func() error) error {
	for began := time.Now(); ; {
		err := attempt()
		excluded, ok := errors.AsType[*claim.Error](err)
		mayPass := ok && excluded.Conflicts.Answer() != claim.Refuse && time.Since(began) < claimWait
		if !mayPass || retry.Sleep(ctx, topoRetryDelay) != nil {
			return err
		}
	}
}

// IfUnclaimed calls write if no operation excludes the wanted claims, and otherwise returns a
// *claim.Error after a short wait. write must make its transaction conditional on unchanged.
func IfUnclaimed(
	ctx context.Context, t *topo.Topo, wanted []*claim.Claim, write func(unchanged []topo.Cmp) error,
) error {
	return patiently(ctx, func() error { return withClaims(ctx, t, "", wanted, write) })
}

// claimsToCheck returns the claims that a change of a record needs permission for: those that are
// added, and those that a new operation takes up again. Nothing may refuse a cancel, or the outcome
// of a step.
func claimsToCheck(before, after *workflowv1.Workflow) []*claim.Claim {
	op := after.GetOperation()
	startsWork := op.GetNumber() != before.GetOperation().GetNumber() && !op.GetCancels()
	if !startsWork && len(after.GetClaims()) == len(before.GetClaims()) {
		return nil
	}
	return workflow.Missing(topo.HeldClaims(after), topo.HeldClaims(before))
}

// put replaces a record, and takes and releases its claims in the same transaction.
func (j *Journal) put(
	ctx context.Context, at topo.WorkflowEntry, next *workflowv1.Workflow, conds []topo.Cmp,
) (revision int64, _ error) {
	if workflow.Final(next.GetState()) {
		return j.topo.FinishWorkflow(ctx, next, at.Revision, conds...)
	}
	ops, err := topo.ClaimOps(at.Record, next)
	if err != nil {
		return 0, err
	}
	err = withClaims(ctx, j.topo, next.GetId(), claimsToCheck(at.Record, next), func(unchanged []topo.Cmp) (err error) {
		revision, err = j.topo.PutWorkflowWith(ctx, next, at.Revision, topo.Change{If: unchanged, Do: ops}, conds...)
		return err
	})
	return revision, err
}

// AddClaims is Work.Claim for work that goes on between the operations of an open workflow.
func AddClaims(ctx context.Context, t *topo.Topo, id string, claims ...*claim.Claim) error {
	w, revision, err := t.Workflow(ctx, id)
	if err != nil || len(workflow.Missing(claims, w.GetClaims())) == 0 {
		return err
	}
	add := func(*workflowv1.Workflow) (workflow.Event, error) { return workflow.AddClaims{Claims: claims}, nil }
	_, err = NewJournal(t, slog.New(slog.DiscardHandler)).write(ctx, topo.WorkflowEntry{Record: w, Revision: revision},
		add)
	return permanentIfRefused(err)
}

// Claim gives the workflow claims that were not known when it was requested. A dry run only checks
// them. A *claim.Error is permanent if it has a refusal. Step.Write must not call Claim.
func (w *Work) Claim(ctx context.Context, claims ...*claim.Claim) error {
	missing := workflow.Missing(claims, w.record.GetClaims())
	if len(missing) == 0 {
		return nil
	}
	return permanentIfRefused(patiently(ctx, func() error { return w.claim(ctx, missing) }))
}

// WarnOfBlockedReverts names the migrations that cannot be reverted while the workflow has its
// claims, and the further ones that it is about to take.
func (w *Work) WarnOfBlockedReverts(ctx context.Context, t *topo.Topo, further ...*claim.Claim) error {
	claims := slices.Concat(w.record.GetClaims(), further)
	holders, _, err := t.Holders(ctx, claims...)
	for _, warning := range claim.BlockedReverts(claims, holders, w.ID()) {
		w.Warn(warning)
	}
	return err
}

func permanentIfRefused(err error) error {
	if excluded, ok := errors.AsType[*claim.Error](err); ok && excluded.Conflicts.Answer() == claim.Refuse {
		return Permanent(err)
	}
	return err
}

// dryClaim returns the error that taking the claims would cause, and the holders that would yield.
func (r *Runner) dryClaim(ctx context.Context, id string, wanted []*claim.Claim) (yielding claim.Conflicts, err error) {
	err = patiently(ctx, func() error {
		conflicts, err := Conflicts(ctx, r.cfg.Topo, id, wanted...)
		yielding = conflicts.With(claim.Yield)
		return cmp.Or(err, conflicts.With(claim.Wait, claim.Refuse).Err())
	})
	return yielding, err
}

// Hold calls work while it holds claims for a command that has no workflow. command names it in the
// errors of others. The context of work ends if the claims are lost. A conflict is a *claim.Error.
func Hold(
	ctx context.Context, t *topo.Topo, command string, claims []*claim.Claim, work func(context.Context) error,
) error {
	token := rand.Text()[:8]
	lock, err := t.Lock(ctx, "commands/"+token, command, holdTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	id := command + " (" + token + ")"
	if err := patiently(ctx, func() error {
		return withClaims(ctx, t, id, claims, func(unchanged []topo.Cmp) error {
			return lock.PutClaims(ctx, id, claims, unchanged...)
		})
	}); err != nil {
		return err
	}
	held, cancel := lock.Context(ctx)
	defer cancel()
	return work(held)
}

type inheritedKey struct{}

// Inherit returns a context in which a claim that the caller holds is granted again without a
// check. Work that is part of the caller's would otherwise queue behind an operation, such as a
// cutover, that is itself waiting for the caller.
func Inherit(ctx context.Context, held []*claim.Claim) context.Context {
	return context.WithValue(ctx, inheritedKey{}, held)
}

func notInherited(ctx context.Context, wanted []*claim.Claim) []*claim.Claim {
	held, _ := ctx.Value(inheritedKey{}).([]*claim.Claim)
	return workflow.Missing(wanted, held)
}
