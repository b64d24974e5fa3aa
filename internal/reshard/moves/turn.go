package moves

import (
	"context"
	"errors"
	"fmt"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/reshard/sides"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Facts of a switch. Those with a space at the end are followed by a shard.
const (
	// factLeg is the direction before it.
	factLeg = "leg"
	// factEnd is the last position of a source that is written to no more, factStart where a target was when it began to be.
	factEnd, factStart = "end ", "start "
	// factLost says that the side that served before does not follow, and has been given up.
	factLost = "no way back"
)

const (
	// closeTime and restTime bound the time for which writes are held before they go on as before: closing the sources, and letting the targets have the rest. closeTries is how
	// often it is tried to close them: a transaction across shards may be in the middle of its commit just then.
	closeTime, restTime, closeTries = 3 * time.Second, 3 * time.Second, 4
	// ShardTime is how much longer closing may take for each shard that has a part in it.
	ShardTime = 50 * time.Millisecond
	// heldFor is how long sources are taken for closed after somebody began to close them: agents open them again by themselves, but not before 7 s.
	heldFor = 5 * time.Second
	// reopenTime is how long those that do not answer are asked to open again; they find out by themselves later.
	reopenTime = time.Second
	// openTime is how long the new side may take to let applications in, before that is said.
	openTime = 10 * time.Second
)

func (j *Job) lookStep() run.Step {
	return run.Step{
		Step: workflow.Step{Name: "look", Changes: "nothing: it waits until all rows are copied, and little is left to follow", ReadOnly: true, Tries: 2},
		Do:   j.look,
	}
}

// turn are the steps that let the other side be written to.
func (j *Job) turn() []run.Step {
	locks := j.Front.Locks()
	steps := []run.Step{j.lookStep()}
	if !j.Switching.GetUnverified() {
		steps = append(steps, j.verifyStep(true))
	}
	return append(steps,
		run.Step{
			Step: workflow.Step{Name: "come near", Changes: "nothing but rows in doubt: it waits until the streams are up to date", ReadOnly: true, Tries: tries},
			Do:   j.comeNear,
		},
		run.Step{
			Step: workflow.Step{Name: "close", Changes: "the side that serves takes no more writes; gateways hold statements", Urgent: true, Tries: closeTries},
			Do:   j.close, Undo: j.reopen, Locks: locks, Timeout: closeTime + time.Duration(len(locks))*ShardTime,
		},
		run.Step{
			Step: workflow.Step{Name: "catch up", Changes: "the other side gets the last changes", Urgent: true, ReadOnly: true},
			Do:   j.catchUp, Locks: locks, Timeout: restTime,
		},
		run.Step{
			Step: workflow.Step{
				Name: "swap", Changes: "the other side serves, by one change of the topology", Urgent: true, NoReturn: "applications write to the other side: turn the traffic back instead",
			},
			Do: j.swap, Done: j.swapped, Write: j.swapChange, Locks: locks,
		},
		run.Step{
			Step: workflow.Step{Name: "open", Changes: "the other side lets applications in", Urgent: true},
			Do:   j.opened,
		},
		run.Step{
			Step: workflow.Step{Name: "turn streams", Changes: "the side that served follows the one that serves now, so that there is a way back"},
			Do:   j.turnStreams,
		},
	)
}

// Ended notes where a source is that takes no more writes.
func Ended(w *run.Work, shard, position string) error {
	return w.Set(factEnd+shard, workflow.Text(position))
}

// close closes the sources, or opens those again that it has closed.
func (j *Job) close(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil {
		return err
	}
	began := time.Now()
	if !w.Dry() { // an agent that opens a table again changes it
		if _, j.closedAt, err = j.Movement(ctx); err != nil {
			return err
		}
	}
	if err := j.Front.Close(ctx, w, m); err != nil {
		if w.Dry() {
			return err
		}
		return errors.Join(err, j.open(ctx, w, m))
	}
	j.closed = began
	return nil
}

// held says whether the sources are closed for certain: by this node, a moment ago. Whoever takes over, or was held up itself, does not know who has opened them meanwhile.
func (j *Job) held() bool { return !j.closed.IsZero() && time.Since(j.closed) < heldFor }

// reopen lets the sources be written to again.
func (j *Job) reopen(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.open(ctx, w, m); err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil // a source that does not answer opens by itself when nobody is at work any more
}

func (j *Job) open(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	j.closed = time.Time{}
	// The time of whoever wanted them closed may be up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reopenTime)
	defer cancel()
	return j.Front.Reopen(ctx, w, m)
}

// Owns fails for good if this node has lost the workflow. Who opens something after it stood still may open what another has closed since.
func (j *Job) Owns(ctx context.Context, w *run.Work) error {
	err := j.Topo.Held(ctx, w.Fence())
	if errors.Is(err, topo.ErrConflict) {
		return run.NeverHeals(fmt.Errorf("it is for another node to open it: %w", err))
	}
	return err
}

// catchUp waits until the targets have everything, and writes down where they are: from there on the sources will follow them.
func (j *Job) catchUp(ctx context.Context, w *run.Work) error {
	if !j.held() && !w.Dry() {
		if err := j.close(ctx, w); err != nil {
			return err
		}
	}
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	ends := make([]gtid.Position, len(m.GetSources()))
	for i, e := range m.GetSources() {
		text, ok := w.Facts().Text(factEnd + e.GetShard())
		if !ok {
			return run.NeverHeals(fmt.Errorf("nobody knows where %s ended", e.GetShard()))
		}
		if ends[i], err = sides.ParsePosition(text); err != nil {
			return err
		}
	}
	return j.Each(ctx, w, m.GetTargets(), "has the last changes", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		if err := sides.Reach(ctx, conn, m, into[at], ends); err != nil {
			return err
		}
		if err := sides.Mend(ctx, conn, m, at, func(ctx context.Context) (*sides.Sides, error) { return j.openSides(ctx, m, false) }); err != nil {
			return err
		}
		now, err := feed.Position(ctx, conn)
		if err != nil {
			return err
		}
		return w.Set(factStart+p.Shard.GetName(), workflow.Text(now.String()))
	})
}

// swap lets the other side serve.
func (j *Job) swap(ctx context.Context, w *run.Work) error {
	if !w.Dry() && (w.Attempt() > 1 || !j.held()) { // somebody may have opened the sources again meanwhile
		if err := j.close(ctx, w); err != nil {
			return err
		}
		if err := j.catchUp(ctx, w); err != nil {
			return err
		}
	}
	change, err := j.swapChange(ctx, w)
	if err != nil {
		return err
	}
	return w.Act(ctx, j.ID, "let the other side serve", func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}

// swapChange is all of it in one transaction: who serves, and the direction of the rows.
func (j *Job) swapChange(ctx context.Context, w *run.Work) (topo.Change, error) {
	m, rev, err := j.Movement(ctx)
	switch {
	case err != nil:
		return topo.Change{}, err
	case m == nil && w.Dry():
		return topo.Change{}, nil
	case m == nil:
		return topo.Change{}, run.NeverHeals(fmt.Errorf("the topology does not know any more what %s moves", j.ID))
	case (!j.held() || rev != j.closedAt) && !w.Dry():
		return topo.Change{}, errors.New("the sources may have been opened again")
	}
	front, err := j.Front.Lead(ctx, w, m, j.types, true)
	if err != nil {
		return topo.Change{}, err
	}
	move.Turn(m)
	m.State = reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum()
	out, err := topo.MovementChange(m, rev)
	out.If, out.Do = append(out.If, front.If...), append(out.Do, front.Do...)
	return out, err
}

// swapped says whether the other side serves.
func (j *Job) swapped(ctx context.Context, w *run.Work) fact.Truth {
	m, _, err := j.Movement(ctx)
	before, known := w.Facts().Number(factLeg)
	if err != nil || m == nil || !known {
		return fact.Unknown
	}
	return fact.Of(int64(m.GetLeg()) > before)
}

// opened waits until the new side lets applications in.
func (j *Job) opened(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return j.Front.Opened(ctx, w, m)
}

// turnStreams lets the old side follow the new one. The streams of the old direction are removed first of all: what they still might read from the old side is what
// the new streams write there.
func (j *Job) turnStreams(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return err
	}
	if err := j.Each(ctx, w, m.GetSources(), "forget the streams into it", func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return forStreams(ctx, conn, m, apply.Drop)
	}); err != nil {
		return err
	}
	starts := make([]gtid.Position, len(m.GetSources()))
	for i, e := range m.GetSources() {
		text, ok := w.Facts().Text(factStart + e.GetShard())
		if !ok {
			return run.NeverHeals(fmt.Errorf("nobody knows where %s began to serve", e.GetShard()))
		}
		if starts[i], err = sides.ParsePosition(text); err != nil {
			return err
		}
	}
	progress := copy.Copied
	if !move.AcrossKeyspaces(m) {
		_, revision, err := j.Movement(ctx)
		if err != nil {
			return err
		}
		progress = copy.Succeeds(revision)
	}
	if err := j.putStreams(ctx, w, m, starts, progress); err != nil {
		return j.giveUp(ctx, w, err)
	}
	return j.set(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_RUNNING)
}

// giveUp ends a switch without a way back if a person has said so: why is the reason for which the side that served can't follow. It gets the time of a failover all the same.
func (j *Job) giveUp(ctx context.Context, w *run.Work, why error) error {
	args := new(reshardv1.SwitchArgs)
	if err := w.Args(args); err != nil {
		return err
	}
	if !args.GetForceUnreachable() || w.Attempt() < tries || ctx.Err() != nil {
		return fmt.Errorf("the side that served does not follow yet. If it is gone for good, say it once more with --force-unreachable, which ends the switch without a way back: %w", why)
	}
	if err := j.leadReads(reads, false).Do(ctx, w); err != nil { // what is read there grows ever older
		return err
	}
	w.Note(j.ID, "there is no way back: the side that served before lacks what is written from now on")
	return w.Set(factLost, workflow.Flag(true))
}
