package recovery

import (
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// Workflow facts of a recovery that restores writes. Such a recovery is done only when the primary
// has acknowledged a write. Its workflow ends before that, and so releases the shard for the repair
// that may have to supply the ACK, or for another failover. The orchestrator then adds the result
// to the finished record.
const (
	// FactWriteTerm is the term in which a write must be acknowledged. A step sets it.
	FactWriteTerm = "write_term"
	// FactOutageBegan is the time of the last write that is known to have been acknowledged before
	// the recovery. A step sets it, unless it is unknown.
	FactOutageBegan = "outage_began"
	// FactWaitEnded is when the wait for a write ended.
	FactWaitEnded = "write_wait_ended"
	// FactWriteAcknowledged is false if the wait ended because the term did.
	FactWriteAcknowledged = "write_acknowledged"
	// FactOutage is the length of the outage in microseconds. It is absent if unknown.
	FactOutage = "outage_microseconds"
	// FactFinishedRevision is the revision at which the workflow finished. Adding the result must
	// not move the recovery behind later ones in the shard's history.
	FactFinishedRevision = "finished_revision"
)

// WriteState says how far a recovery has restored writes.
type WriteState uint8

// Write states.
const (
	// NoWriteExpected applies to other recoveries, and to those that have not finished their steps.
	NoWriteExpected WriteState = iota
	WriteAwaited
	WriteAcknowledged
	// TermEndedFirst means that the primary was replaced before it was seen to acknowledge a write.
	TermEndedFirst
)

// WriteStateOf returns the write state of a workflow.
func WriteStateOf(w *workflowv1.Workflow) WriteState {
	facts := workflow.Facts(w.GetFacts())
	_, expected := facts.Number(FactWriteTerm)
	acknowledged, ended := facts.Flag(FactWriteAcknowledged)
	switch {
	case !expected || w.GetState() != workflowv1.State_STATE_DONE:
		return NoWriteExpected
	case !ended:
		return WriteAwaited
	case acknowledged:
		return WriteAcknowledged
	}
	return TermEndedFirst
}

// Result is the state of a recovery as operators and hooks see it.
type Result struct {
	State workflowv1.State
	// EndedAt is zero until the recovery has ended.
	EndedAt time.Time
	// Outage is nil if it is unknown.
	Outage *time.Duration
	// Reason is set if the recovery has finished its steps but is not done.
	Reason string
}

// ResultOf combines the state of a recovery's workflow with its wait for a write.
func ResultOf(w *workflowv1.Workflow) Result {
	facts := workflow.Facts(w.GetFacts())
	term, _ := facts.Number(FactWriteTerm)
	r := Result{State: w.GetState()}
	r.EndedAt, _ = facts.Time(FactWaitEnded)
	switch WriteStateOf(w) {
	case NoWriteExpected:
		if workflow.Final(w.GetState()) {
			r.EndedAt = w.GetUpdatedAt().AsTime()
		}
		r.Reason, _ = facts.Text(FactNotWritable)
	case WriteAwaited:
		r.State = workflowv1.State_STATE_RUNNING
		r.Reason = fmt.Sprintf("waiting for the first acknowledged write of term %d", term)
	case WriteAcknowledged:
		if micros, known := facts.Number(FactOutage); known {
			r.Outage = new(time.Duration(micros) * time.Microsecond)
		}
	case TermEndedFirst:
		r.State = workflowv1.State_STATE_CANCELLED
		r.Reason = fmt.Sprintf("term %d ended before its primary had acknowledged a write", term)
	}
	return r
}

// FirstWrite is what a tablet's report shows about the write that a recovery waits for.
type FirstWrite struct {
	Acknowledged bool
	// At is the time of the write on the observer's clock, or zero if it is unknown.
	At time.Time
}

// FindFirstWrite looks for an acknowledged write of a term in a tablet's report. stepsEnded is when
// the recovery finished its steps. newTerm is false for a repair within the term, whose earlier
// writes prove nothing.
func FindFirstWrite(o evidence.Observation, term uint64, newTerm bool, stepsEnded time.Time) FirstWrite {
	s, writes := o.Status, o.Status.GetAcknowledgedWrites()
	recent := o.ReceivedAt.After(stepsEnded)
	if writes == nil {
		// Without that report, a heartbeat that has returned proves a write, but not its time.
		inTerm := s.GetPrimaryTerm() == term
		beat := s.GetServer().GetCommitBlockedFor()
		returned := beat != nil && beat.AsDuration() == 0
		serves := inTerm && returned && WritableInTerm(s, term).IsTrue()
		return FirstWrite{Acknowledged: serves && recent}
	}
	if writes.GetTerm() != term {
		return FirstWrite{}
	}
	if !newTerm {
		// read_only does not stop heartbeats, so the server must also be seen to be writable.
		last := o.ReceivedAt.Add(-writes.GetLastAgo().AsDuration())
		return FirstWrite{Acknowledged: last.After(stepsEnded) && WritableInTerm(s, term).IsTrue(), At: last}
	}
	// An agent that has restarted since does not know whether its predecessor saw a write.
	running := s.GetTakenAt().AsTime().Sub(s.GetAgentStartedAt().AsTime())
	if restarted := running < o.ReceivedAt.Sub(stepsEnded); restarted {
		return FirstWrite{Acknowledged: true}
	}
	return FirstWrite{Acknowledged: true, At: o.ReceivedAt.Add(-writes.GetFirstAgo().AsDuration())}
}

// WriteObstacle says what keeps a shard's primary from acknowledging a write.
func WriteObstacle(shard *topov1.Shard, tablets []evidence.Observation, now time.Time) string {
	var obstacle string
	var replicas []string
	for _, o := range tablets {
		alias, health := o.Record.GetAlias(), evidence.TabletHealth(o, shard, now)
		switch {
		case alias != shard.GetPrimary():
			if len(health.Reasons) > 0 {
				replicas = append(replicas, alias+": "+health.Reasons[0])
			}
		case health.Outage == evidence.NoAcks || o.Status.GetSemiSync().GetWaitingForAck():
			obstacle = "no replica has sent " + alias + " a semi-sync ACK"
		case len(health.Reasons) > 0:
			// The replicas do not matter until the primary waits for them.
			return alias + ": " + health.Reasons[0]
		default:
			obstacle = "the heartbeat of " + alias + " has not committed yet"
		}
	}
	if obstacle == "" {
		return "the primary is not registered"
	}
	return strings.Join(append([]string{obstacle}, replicas...), "; ")
}
