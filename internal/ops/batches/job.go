package batches

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	factEpoch = "epoch"
	// factStored is the count of affected rows that each of the shards in factStoredOn has stored.
	factStored, factStoredOn = "stored_rows", "stored_on"
	// factDone is needed if the last position was stored on a shard that had just been retired.
	factDone = "done"
	// factStatement replaces the statement of the spec once the passwords have been rotated.
	factStatement = "statement"
	// factLastLoss is the result of topo.Topo.LastLoss before the first batch of the scan.
	factLastLoss = "last_loss"
	// factLayout is job.layout in the last attempt that has found no loss, and factLayoutSince the
	// number of batches with which that layout began.
	factLayout, factLayoutSince = "layout", "layout_since"

	saveInterval = 2 * time.Second
	// callTimeout limits each request other than a batch.
	callTimeout, batchTimeout = 15 * time.Second, 10 * time.Minute
	// maxOutage is how long attempts may fail in a row before the workflow waits for an operator.
	maxOutage = time.Hour
)

// rejection is an error that another attempt would meet again.
type rejection struct{ error }

func (r rejection) Unwrap() error { return r.error }

// job is one run of the step.
type job struct {
	Deps
	spec *batchv1.Spec
	work *run.Work

	// statement is the encoded form of decoded. Both are nil if it cannot be decrypted.
	statement []byte
	decoded   *batchv1.Statement
	// position is nil until the shards have been read.
	position *batchv1.Position
	savedAt  time.Time
	// least is the earliest position that the last fence has found. layout has an entry for each of
	// its shards, and changes with every cutover.
	least  *batchv1.Position
	layout []string
	// warning is the result of batchdml.FailoverWarning.
	warning string
	// failures counts the attempts since the last batch, of which the first failed at failingSince.
	failures     int
	failingSince time.Time
}

func (j *job) run(ctx context.Context) error {
	if err := j.work.Set(batchdml.FactRejection, nil); err != nil {
		return err
	}
	var ok bool
	if j.statement, ok = j.work.OpenCheckpoint(j.sealedStatement()); !ok {
		return j.abandon(ctx, "the statement cannot be decrypted after a rotation of the passwords")
	}
	j.decoded = new(batchv1.Statement)
	if err := proto.Unmarshal(j.statement, j.decoded); err != nil {
		return run.Permanent(fmt.Errorf("decode the statement: %w", err))
	}
	err := j.persist(ctx, j.attempt)
	if err == nil {
		if err := j.close(ctx); err != nil {
			return err
		}
		// A failover may have followed the last batch.
		err = j.persist(ctx, j.checkLosses)
	}
	if cause, ok := errors.AsType[unresumable](err); ok {
		return j.abandon(ctx, cause)
	}
	if _, isRejected := errors.AsType[rejection](err); !isRejected {
		return err
	}
	if err := j.recordRejection(err); err != nil {
		return err
	}
	// A client can simply send a DELETE again. An UPDATE that has changed rows must keep its
	// position, so it waits for an operator.
	if j.spec.GetVerb() == "DELETE" || j.position.GetAffectedRows() == 0 {
		return nil
	}
	return err
}

func (j *job) recordRejection(cause error) error {
	encoded, _ := proto.Marshal(apierr.ToProto(cause)) // its strings are valid
	return j.work.Set(batchdml.FactRejection, workflow.Data(encoded))
}

// failIfRejected is a step of its own, because any error of the first one waits for an operator.
func (j *job) failIfRejected(context.Context) error {
	if err := batchdml.Rejection(j.work.Facts()); err != nil {
		return run.Permanent(err)
	}
	return nil
}

func (j *job) sealedStatement() []byte {
	if sealed, ok := j.work.Facts().Data(factStatement); ok {
		return sealed
	}
	return j.spec.GetSealedStatement()
}

// persist repeats an attempt through outages and lock conflicts. The retries of a step would not
// do, because their count and their delay never start again, and this step can run for days.
func (j *job) persist(ctx context.Context, attempt func(context.Context) error) error {
	for {
		err := attempt(ctx)
		_, isRejected := errors.AsType[rejection](err)
		_, isUnresumable := errors.AsType[unresumable](err)
		wouldRecur := isRejected || isUnresumable || run.IsPermanent(err)
		isFinal := err == nil || wouldRecur
		if isFinal || errors.Is(err, run.ErrCrashed) || ctx.Err() != nil {
			return errors.Join(err, j.report(""))
		}
		if j.failures == 0 {
			j.failingSince = time.Now()
		}
		j.failures++
		if time.Since(j.failingSince) > maxOutage {
			return err
		}
		// The next attempt saves this.
		if err := j.report("retrying after: " + prose.Clip(strings.ToValidUTF8(err.Error(), "?"), 400)); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, min(time.Duration(j.failures)*100*time.Millisecond, 5*time.Second)); err != nil {
			return err
		}
	}
}

// attempt runs batches from the position that the shards have, until the last one or any error.
func (j *job) attempt(ctx context.Context) error {
	w := j.work
	// The time exceeds the epochs that a restored journal has forgotten.
	epoch, _ := w.Facts().Number(factEpoch)
	epoch = max(epoch+1, time.Now().UnixMicro())
	if err := errors.Join(w.Set(factEpoch, workflow.Number(epoch)), w.Save(ctx)); err != nil {
		return err
	}
	loss, err := j.Topo.LastLoss(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	if j.warning, err = batchdml.FailoverWarning(ctx, j.Topo, j.spec.GetKeyspace(), j.spec.GetVerb()); err != nil {
		return err
	}
	servers, err := j.fence(ctx, uint64(epoch))
	defer servers.close()
	if err != nil {
		return err
	}
	// A former owner could otherwise adopt shards that began to serve after its successor's fence.
	if err := j.Topo.CheckLocksHeld(ctx, w.Fence()); err != nil {
		return err
	}
	if err := j.checkLosses(ctx); err != nil {
		cause, isLoss := errors.AsType[unresumable](err)
		canRescan := j.spec.GetVerb() == "DELETE" && servers.highestEpoch != redo.ClosedEpoch
		if isLoss && canRescan { // the next attempt finds the new position
			return cmp.Or(j.rescan(ctx, servers, loss), errors.New(string(cause)+", so the scan starts again"))
		}
		return err
	}
	recorded, _ := w.Facts().Number(batchdml.FactAffected)
	hasFinished, _ := w.Facts().Flag(factDone)
	if j.position.GetAffectedRows() < uint64(recorded) || servers.hasLost(w.Facts()) {
		return unresumable("the shards have lost committed batches")
	}
	if err := errors.Join(j.recordLayout(), servers.awaitReplays(ctx, j.spec.GetTable())); err != nil {
		return err
	}
	// An operator may have ended that wait by discarding a part. Its shard must keep its position.
	if latest, err := j.Topo.LastLoss(ctx, j.spec.GetKeyspace()); err != nil || latest != loss {
		return cmp.Or(err, errors.New(latest+" has interrupted the attempt"))
	}
	switch {
	case j.position.GetDone(), hasFinished:
		return nil
	case servers.highestEpoch == redo.ClosedEpoch:
		return unresumable("the shards show that the statement has been ended before")
	case servers.highestEpoch != uint64(epoch):
		return errors.New("the shards belong to a later attempt")
	}

	// No batch runs before the fence has succeeded, so a later attempt need not repeat it.
	if j.position.GetBatches() == 0 {
		limited, cancel := context.WithTimeout(ctx, gatewayfence.BarrierTimeout)
		defer cancel()
		if err := j.Fence.Raise(limited, j.barrier(), []string{j.spec.GetDatabase()}, w.Fence()...); err != nil {
			return err
		}
		if err := j.checkStoredCode(limited); err != nil {
			return err
		}
	}
	gateway, session, err := j.openSession(ctx)
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		// If this fails, the gateway ends the idle session by itself.
		_, _ = gateway.CloseSession(ctx, connect.NewRequest(&undov1.CloseSessionRequest{Session: &session}))
	}()
	watch := &pause.Watch{Tablets: j.tablets, Agent: j.Agents.Agent}
	for !j.position.GetDone() {
		err := watch.Wait(ctx, func(reason string) error {
			if reason != "" {
				reason = "waiting for " + reason
			}
			return j.saveIfDue(ctx, servers, reason)
		})
		if err != nil {
			return err
		}
		began := time.Now()
		limited, cancel := context.WithTimeout(ctx, batchTimeout)
		req := connect.NewRequest(&undov1.RunBatchRequest{
			Session: &session, Workflow: new(w.ID()), Epoch: new(uint64(epoch)), Position: j.position,
		})
		req.Header().Set(batchdml.LossHeader, loss)
		res, err := gateway.RunBatch(limited, req)
		cancel()
		if err != nil {
			return err
		}
		if res.Msg.GetRejection() != nil {
			return rejection{apierr.FromProto(res.Msg.GetRejection())}
		}
		j.position = res.Msg.GetPosition()
		j.failures = 0
		if err := w.Point("committed"); err != nil {
			return err
		}
		if err := j.saveIfDue(ctx, servers, ""); err != nil {
			return err
		}
		if err := servers.yield(ctx, time.Since(began)); err != nil {
			return err
		}
	}
	return nil
}

// barrier leaves the keys free during a DELETE, which cannot change a row twice.
func (j *job) barrier() vschema.Barrier {
	b := vschema.Barrier{Workflow: j.work.ID(), Class: vschema.KeyBarrier, Table: j.spec.GetTable()}
	if j.spec.GetVerb() == "DELETE" {
		b.Class = vschema.TableBarrier
	}
	return b
}

// tablets returns those of the shards that have the database.
func (j *job) tablets(ctx context.Context) ([]*topov1.Tablet, error) {
	db, err := j.Topo.Database(ctx, j.spec.GetDatabase())
	if err != nil {
		return nil, err
	}
	all, err := j.Topo.Tablets(ctx, db.Keyspace, "")
	return slices.DeleteFunc(all, func(t *topov1.Tablet) bool { return !db.BelongsOn(t.GetShard()) }), err
}

func (j *job) openSession(ctx context.Context) (undov1connect.GatewayUndoServiceClient, string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	gateways, _, err := j.Gateways.Gateways(ctx)
	if len(gateways) == 0 {
		return nil, "", cmp.Or(err, errors.New("no gateway is running"))
	}
	g := gateways[j.failures%len(gateways)]
	res, err := g.Undo.OpenSession(ctx, connect.NewRequest(&undov1.OpenSessionRequest{Batch: j.decoded}))
	if connect.CodeOf(err) == connect.CodeFailedPrecondition {
		err = rejection{err}
	}
	if err != nil {
		return nil, "", fmt.Errorf("open a session on gateway %s: %w", g.Name, err)
	}
	return g.Undo, res.Msg.GetSession(), nil
}

func (j *job) saveIfDue(ctx context.Context, servers *primaries, remark string) error {
	w := j.work
	isDue := time.Since(j.savedAt) >= saveInterval || j.position.GetDone()
	stored, _ := w.Facts().Number(factStored)
	affected := int64(j.position.GetAffectedRows())
	// Storing a batch that has changed no row only saves repeated work.
	if !isDue && stored == affected {
		return nil
	}
	if err := servers.store(ctx, j.position); err != nil {
		return err
	}
	err := errors.Join(w.Set(factStored, workflow.Number(affected)), w.Set(factStoredOn, workflow.Texts(servers.names)))
	if err != nil || !isDue {
		return err
	}
	j.savedAt = time.Now()
	if sealed := w.SealCheckpoint(j.statement); !bytes.Equal(sealed, j.sealedStatement()) {
		if err := w.Set(factStatement, workflow.Data(sealed)); err != nil {
			return err
		}
	}
	return errors.Join(w.Set(factDone, workflow.Flag(j.position.GetDone())), j.report(remark), w.Save(ctx))
}

// report sets the facts for people and for the client. No attempt resumes from them.
func (j *job) report(remark string) error {
	p, w := j.position, j.work
	if p == nil {
		return w.Set(FactProgress, workflow.Text(remark))
	}
	text := fmt.Sprintf("%s affected; batches: %d", prose.Count(p.GetAffectedRows(), "row"), p.GetBatches())
	if !p.GetDone() {
		text += fmt.Sprintf("; scanned %d", p.GetScannedRows())
		if total := j.spec.GetEstimatedRows(); total > p.GetScannedRows() {
			text += fmt.Sprintf(" of about %d", total)
		}
	}
	if remark != "" {
		text += "; " + remark
	}
	if j.warning != "" && !p.GetDone() {
		text += "; warning: " + j.warning
	}
	// The count never falls, so that an attempt notices if the shards have lost a commit.
	affected, _ := w.Facts().Number(batchdml.FactAffected)
	return errors.Join(w.Set(FactProgress, workflow.Text(text)),
		w.Set(batchdml.FactAffected, workflow.Number(max(affected, int64(p.GetAffectedRows())))),
		w.Set(batchdml.FactWarnings, workflow.Number(int64(p.GetWarnings()))))
}

// close makes sure that no further batch commits, and reports the final counts.
func (j *job) close(ctx context.Context) error {
	return j.persist(ctx, func(ctx context.Context) error {
		servers, err := j.fence(ctx, redo.ClosedEpoch)
		defer servers.close()
		if err != nil {
			return err
		}
		servers.purge(ctx)
		return j.Topo.LowerBarriers(ctx, j.spec.GetDatabase(), j.work.ID(), j.barrier().Class, j.work.Fence()...)
	})
}
