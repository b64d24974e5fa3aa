package evidence

import (
	"fmt"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// outageThreshold is how long writes must have stopped, for an identified cause, before a shard
	// is down. It is five heartbeat intervals.
	outageThreshold = 5 * time.Second
	// unexplainedOutageThreshold applies if the cause could be overload.
	unexplainedOutageThreshold = 10 * time.Second
	// noSpaceBytes is the free space below which a full disk explains failing commits.
	noSpaceBytes = 32 << 20
)

// Outage classifies why a shard takes no writes, by what can end the outage.
type Outage uint8

// Kinds of outage.
const (
	NoOutage       Outage = iota
	Uninitialized         // the shard has never had a primary
	PrimaryFailed         // the server is dead, hung or unreachable
	DiskFailed            // the disk is full, read-only or stalled
	NoAcks                // commits wait for a semi-sync ACK
	Suspended             // the primary is fenced while it donates a clone
	CommitsBlocked        // commits wait for something else, such as a lock
	Promoting             // a new primary is applying its relay log
	NotWritable           // the primary is fenced or read-only
)

func down(outage Outage, why string) Summary {
	return Summary{Health: Down, Outage: outage, Reasons: []string{why}}
}

// Responding reports whether the agent currently reports that its server responds.
func (o Observation) Responding(now time.Time) bool {
	return o.absence(now) == "" && o.Status.GetServer().GetResponding()
}

const noAckerText = "commits are blocked because no semi-sync replica is connected"

// reportedOutage returns why a primary takes no writes according to its own agent. Absent fields
// never indicate an outage.
func reportedOutage(status *tabletv1.FullStatus, shard *topov1.Shard) (Outage, string) {
	server := orEmpty(status.GetServer())
	silent := server.Responding != nil && !server.GetResponding()
	switch {
	case silent && server.GetStarting():
		return PrimaryFailed, "the primary's server is starting and does not respond yet"
	case silent && server.Running != nil && !server.GetRunning():
		return PrimaryFailed, "the primary's server is not running" + detail(server.GetLastError())
	case server.GetStall() == tabletv1.Stall_STALL_DISK:
		return DiskFailed, StallReason(status)
	case server.GetStall() == tabletv1.Stall_STALL_HUNG:
		return PrimaryFailed, StallReason(status)
	case server.GetDiskReadOnly():
		return DiskFailed, "the primary's disk is read-only"
	case PromotionWaitReason(status) != "":
		return Promoting, PromotionWaitReason(status)
	case status.GetFenced() && status.GetWritesSuspended():
		return Suspended, "the primary is fenced" + detail(status.GetFenceReason())
	case status.GetFenced():
		return NotWritable, "the primary is fenced" + detail(status.GetFenceReason())
	case server.GetReadOnly():
		return NotWritable, "the primary is read-only" + detail(server.GetLastError())
	case server.GetOfflineMode():
		return NotWritable, "the primary rejects clients because offline_mode is on"
	// A shard that does not serve locks the account on purpose.
	case status.GetAppAccountLocked() && shard.GetServing():
		return NotWritable, "the application account on the primary is locked"
	}
	return commitOutage(status)
}

// commitOutage returns why a writable primary cannot commit. The agent's heartbeat is a commit, so
// this also works on an idle shard.
func commitOutage(status *tabletv1.FullStatus) (Outage, string) {
	server, semi := orEmpty(status.GetServer()), orEmpty(status.GetSemiSync())
	blocked := server.GetCommitBlockedFor().AsDuration().Truncate(time.Second)
	sinceCommit := max(blocked, status.GetLag().GetHeartbeatLag().AsDuration()) // it may fail instead of blocking
	waitsForAcks := semi.GetSourceEnabled() && semi.GetWaitNoReplica()
	tooFewReplicas := semi.Clients != nil && semi.GetClients() < durability.Acks
	// A known cause is reported after outageThreshold. Without one, commits may only be slow, so
	// the longer threshold applies.
	switch {
	case waitsForAcks && tooFewReplicas:
		return NoAcks, noAckerText
	case sinceCommit >= outageThreshold && server.DiskFreeBytes != nil && server.GetDiskFreeBytes() < noSpaceBytes:
		return DiskFailed, "the primary cannot commit because its disk is full"
	case StallReason(status) != "":
		return PrimaryFailed, StallReason(status)
	case blocked >= outageThreshold && semi.GetWaitingForAck():
		return NoAcks, fmt.Sprintf("commits have been waiting for a semi-sync ACK for %v", blocked)
	case blocked < unexplainedOutageThreshold:
		return NoOutage, ""
	case server.GetDiskBlockedFor().AsDuration() >= outageThreshold:
		return DiskFailed, fmt.Sprintf("the primary's disk is stalled, and commits have been blocked for %v", blocked)
	case !server.GetResponding():
		return PrimaryFailed, fmt.Sprintf("the primary's server does not respond and has not committed for %v", blocked)
	}
	return CommitsBlocked, fmt.Sprintf("commits have been blocked for %v", blocked)
}

// Probe is what the observer has learned about the primary's server over SQL.
type Probe struct {
	Contact fact.Fact[Contact]
	// Writable is false if the server is read-only, and HasReplicas is false if it has no binlog
	// dump thread.
	Writable, HasReplicas fact.Truth
	// AckWait is the age of the oldest pending commit if one is waiting for a semi-sync ACK.
	AckWait time.Duration
}

// witnesses summarizes what the other tablets report about the primary.
type witnesses struct {
	reached    bool // one receives from the primary or can connect to its server
	missed     bool // one has lost its connection or cannot connect
	committing bool // one has applied a recent heartbeat
	mayAck     bool // one may be sending semi-sync ACKs
}

func askWitnesses(rec *topov1.Shard, tablets map[string]Observation, now time.Time) witnesses {
	in := Input{Shard: rec, RecordsAt: now, Reports: tablets}
	for _, o := range tablets {
		in.Tablets = append(in.Tablets, o.Record)
	}
	snapshot := Build(in, now)
	primary := snapshot.Tablet(rec.GetPrimary())
	var w witnesses
	for _, t := range snapshot.Tablets {
		if t == primary {
			continue
		}
		attached := t.ReplicatesFrom(primary)
		receiving := fact.And(attached, t.Receiving())
		connects := fact.Is(t.viewOf(primary.Alias).Server, func(c Contact) bool { return c.Reachability == Reachable })
		lost := fact.And(attached, t.LostSource())
		// A server can accept TCP connections although it sends its replicas nothing.
		answers := connects.IsTrue() && !lost.IsTrue()
		w.reached = w.reached || receiving.IsTrue() || answers
		w.missed = w.missed || fact.Or(lost, connects.Not()).IsTrue()
		w.committing = w.committing || fact.And(receiving, fact.AtMost(t.Status.HeartbeatLag, outageThreshold)).IsTrue()
		// Unknown counts as possible, so that missing facts never make the shard look down.
		w.mayAck = w.mayAck || !fact.And(fact.Holds(t.Status.Server.Responding), attached, lost.Not(),
			fact.EqualTo(t.Status.Replication.Receiver, "Yes"), fact.Holds(t.Status.SemiSync.ReplicaEnabled)).IsFalse()
	}
	return w
}

// judge returns the health of a primary whose agent does not report a responding server. reported
// is the health according to that agent.
func (w witnesses) judge(reported Summary, primary Observation, probe Probe, semiSync bool, now time.Time) Summary {
	contact, probed := probe.Contact.Fresh(now, MaxContactAge).Get()
	absence := primary.absence(now)
	agent := ""
	if absence != "" {
		agent = ", and " + absence
	}
	// An agent whose heartbeat is not blocked has a slow server, not a hung one.
	beat := primary.Status.GetServer().GetCommitBlockedFor()
	mayBeBlocked := beat == nil || beat.AsDuration() > time.Second
	longSilent := now.Sub(contact.Since) >= outageThreshold
	stopped := absence != "" || mayBeBlocked && longSilent
	// Silence toward this node alone may be a network fault, so the replicas must agree.
	silentToAll := contact.Reachability == Silent && w.missed && !w.reached
	switch {
	case probed && contact.Reachability == Refused && !w.reached:
		return down(PrimaryFailed, "the primary's server refuses connections"+agent)
	case probed && silentToAll && stopped:
		return down(PrimaryFailed, "the primary's server answers neither this control node nor its replicas"+agent)
	// The agent reports, so its own account is better than the remaining, indirect evidence.
	case absence == "":
		return reported
	case probe.Writable.IsFalse():
		return down(NotWritable, "the primary is read-only"+agent)
	case semiSync && (!w.mayAck || probe.HasReplicas.IsFalse()):
		return down(NoAcks, noAckerText+agent)
	case probe.AckWait >= outageThreshold:
		return down(NoAcks, "commits are waiting for a semi-sync ACK"+agent)
	case probe.Writable.IsTrue() || w.committing:
		return Summary{Health: Degraded, Reasons: []string{"the server takes writes, but " + absence}}
	}
	return reported
}
