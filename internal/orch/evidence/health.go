package evidence

import (
	"fmt"
	"strings"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// MaxAge is the age after which a report is stale. Agents report at least every 500 ms, so this
	// is six missed reports.
	MaxAge = 3 * time.Second
	// MaxLag is the highest replication lag at which a replica counts as healthy.
	MaxLag = 30 * time.Second
)

// Health is the overall state of a tablet or shard.
type Health int

// Health values. They are not ordered by severity.
const (
	Unknown  Health = iota // the observer cannot tell
	OK                     // healthy
	Degraded               // serving, but with a problem
	Down                   // not serving; a shard takes no writes
)

// String returns the name used in text and JSON output.
func (h Health) String() string {
	switch h {
	case OK:
		return "ok"
	case Degraded:
		return "degraded"
	case Down:
		return "down"
	}
	return "unknown"
}

// Observation is a tablet's record with the newest report of its agent.
type Observation struct {
	Record *topov1.Tablet
	// Status is nil until the first report arrives.
	Status *tabletv1.FullStatus
	// ReceivedAt is when the report arrived, on the observer's clock.
	ReceivedAt time.Time
	// Unreachable is the error that ended the status stream. It is empty while the stream is up.
	Unreachable string
	// Refused is true if the agent's host refused the connection. Since is when the stream broke or
	// the first attempt failed, and TriedAt is the time of the last attempt. These fields are valid
	// only if Unreachable is set.
	Refused        bool
	Since, TriedAt time.Time
	// Rejected is true if authentication failed, which is no evidence about the agent.
	Rejected bool
}

// Stale reports whether the report is missing or older than MaxAge.
func (o Observation) Stale(now time.Time) bool {
	return o.Status == nil || now.Sub(o.ReceivedAt) > MaxAge
}

// absence explains why there is no current report. It returns "" if there is one.
func (o Observation) absence(now time.Time) string {
	switch {
	// A refused connection is certain, so it overrides a report that is still recent.
	case o.Refused && o.Unreachable != "":
		return "its agent is not running"
	case !o.Stale(now):
		return ""
	case o.Unreachable != "":
		return "its agent is unreachable: " + o.Unreachable
	case o.Status == nil:
		return "its agent has not reported yet"
	}
	return "its agent has stopped reporting"
}

const slowText = "the server did not answer its agent in time"

// Summary is a health value with the reasons for it.
type Summary struct {
	Health  Health
	Reasons []string
	// Outage classifies why a primary or shard is down.
	Outage Outage
}

func (s *Summary) add(h Health, format string, args ...any) {
	s.Reasons = append(s.Reasons, fmt.Sprintf(format, args...))
	if rank(h) > rank(s.Health) {
		s.Health = h
	}
}

// rank orders health values by severity.
func rank(h Health) int {
	switch h {
	case OK:
		return 0
	case Degraded:
		return 1
	case Unknown:
		return 2
	}
	return 3
}

// TabletHealth summarizes the health of one tablet. The shard record determines whether it should
// be the primary.
func TabletHealth(o Observation, shard *topov1.Shard, now time.Time) Summary {
	s := Summary{Health: OK}
	if why := o.absence(now); why != "" {
		s.add(Unknown, "%s", why)
		return s
	}
	server := o.Status.GetServer()
	isPrimary := shard.GetTerm() > 0 && o.Record.GetAlias() == shard.GetPrimary()
	if isPrimary {
		if outage, why := reportedOutage(o.Status, shard); outage != NoOutage {
			return down(outage, why)
		}
	}
	if o.Status.GetInitializing() && !server.GetResponding() {
		return down(NoOutage, "the server is initializing")
	}
	if why := StallReason(o.Status); why != "" {
		return down(NoOutage, why)
	}
	switch truth(server, func(v *tabletv1.ServerStatus) *bool { return v.Responding }) {
	case fact.Unknown:
		if _, slow := o.Status.GetUnknowns()["server"]; slow {
			s.add(Degraded, slowText)
		} else {
			s.add(Unknown, "the server's liveness is not reported")
		}
		return s
	case fact.False:
		switch {
		case isPrimary: // reportedOutage has ruled out a dead server
			s.add(Degraded, slowText+"%s", detail(server.GetLastError()))
		case cannotStart(server):
			s.add(Down, "%s", firstLine(server.GetLastError()))
		default:
			s.add(Down, "the server does not respond%s", detail(server.GetLastError()))
		}
		return s
	}
	if isPrimary {
		s.primary(o.Status)
	} else {
		s.replica(o.Status)
	}
	s.fitness(o, shard.GetPrimary())
	if n := o.Status.GetRedo().GetUndecided(); n > 0 {
		s.add(Degraded, "%s %s waiting for a commit decision", prose.Count(n, "cross-shard transaction"),
			prose.Pick(n, "is", "are"))
	}
	if redo := o.Status.GetRedo(); redo.GetFailing() > 0 {
		s.add(Degraded, "%s cannot be replayed on this tablet%s",
			prose.Count(redo.GetFailing(), "committed cross-shard transaction"), detail(redo.GetLastError()))
	}
	if why := server.GetLastError(); why != "" && len(s.Reasons) == 0 {
		s.add(Degraded, "the agent cannot reconcile the server: %s", why)
	}
	return s
}

func (s *Summary) primary(status *tabletv1.FullStatus) {
	server := status.GetServer()
	if server.ReadOnly == nil {
		s.add(Unknown, "the primary's read_only setting is not reported")
	}
	// The process list counts whole seconds, so a busy server often shows a commit as stuck.
	slow := server.CommitBlockedFor == nil || server.GetCommitBlockedFor().AsDuration() >= time.Second
	if server.StuckCommits == nil {
		s.add(Unknown, "the number of commits waiting for a semi-sync ACK is not reported")
	} else if n := server.GetStuckCommits(); n > 0 && slow {
		s.add(Degraded, "%s %s been waiting for more than a second", prose.Count(n, "commit"),
			prose.Pick(n, "has", "have"))
	}
	switch truth(status.GetReplication(), func(v *tabletv1.ReplicationStatus) *bool { return v.Configured }) {
	case fact.True:
		s.add(Degraded, "the primary has a replication source")
	case fact.Unknown:
		s.add(Unknown, "the primary's replication source is not reported")
	}
}

// PromotionWaitReason explains why a new primary is not yet writable, and what the operator can do.
// It returns "" unless the tablet is known to be read-only and still applying its relay log.
func PromotionWaitReason(status *tabletv1.FullStatus) string {
	rep, flavor := status.GetReplication(), flavorsByName[status.GetServer().GetFlavor()]
	// A promotion stops the receiver and leaves the applier running.
	draining := status.GetServer().GetReadOnly() && rep.GetReceiver() == "No" && rep.GetApplier() == "Yes"
	if !draining || rep.Received == nil || rep.Applied == nil {
		return ""
	}
	if status.GetOwnType() == topov1.TabletType_TABLET_TYPE_SPARE { // it was demoted
		return ""
	}
	received, errReceived := gtid.Parse(flavor, rep.GetReceived())
	applied, errApplied := gtid.Parse(flavor, rep.GetApplied())
	if errReceived != nil || errApplied != nil || applied.Contains(received) != fact.False {
		return ""
	}
	const waiting = "the primary becomes writable once it has applied its relay log"
	switch delay := rep.GetDelay().AsDuration(); {
	case rep.GetBlockedBy() != "":
		return waiting + ", but " + rep.GetBlockedBy()
	case rep.GetApplierBlocked():
		return waiting + ", but the applier is waiting for a lock of another session"
	case delay > 0:
		return fmt.Sprintf("%s, but the applier has a configured delay of %v", waiting, delay)
	}
	return waiting
}

func (s *Summary) replica(status *tabletv1.FullStatus) {
	switch truth(status.GetServer(), func(v *tabletv1.ServerStatus) *bool { return v.ReadOnly }) {
	case fact.False:
		s.add(Degraded, "the replica is writable")
	case fact.Unknown:
		s.add(Unknown, "the replica's read_only setting is not reported")
	}
	rep := status.GetReplication()
	switch truth(rep, func(v *tabletv1.ReplicationStatus) *bool { return v.Configured }) {
	case fact.Unknown:
		s.add(Unknown, "replication status is not reported")
		return
	case fact.False:
		s.add(Degraded, "replication is not configured%s", detail(status.GetServer().GetLastError()))
		return
	}
	// This comes first, because it also explains a lag or an outdated source.
	if why := rep.GetBlockedBy(); why != "" {
		s.add(Degraded, "%s", why)
	}
	if rep.Receiver == nil || rep.Applier == nil {
		s.add(Unknown, "the replication threads are not reported")
	}
	if rep.Receiver != nil && rep.GetReceiver() != "Yes" {
		s.add(Degraded, "the replication receiver is not running (Replica_IO_Running: %s)%s",
			rep.GetReceiver(), detail(rep.GetLastIoError()))
	}
	if rep.Applier != nil && rep.GetApplier() != "Yes" {
		s.add(Degraded, "the replication applier is not running (Replica_SQL_Running: %s)%s",
			rep.GetApplier(), detail(rep.GetLastSqlError()))
	}
	lag, ok := Lag(status)
	switch {
	case ok && lag > MaxLag:
		s.add(Degraded, "%s behind", lag.Round(time.Second))
	case !ok && rep.GetReceiver() == "Yes" && rep.GetApplier() == "Yes": // stopped replicas report no lag
		s.add(Unknown, "replication lag is not reported")
	}
}

// Lag returns the replication lag measured by the primary's heartbeat, falling back to
// Seconds_Behind_Source.
func Lag(status *tabletv1.FullStatus) (time.Duration, bool) {
	lag := status.GetLag()
	switch {
	case lag.GetHeartbeatLag() != nil:
		return lag.GetHeartbeatLag().AsDuration(), true
	case lag != nil && lag.SecondsBehind != nil:
		return time.Duration(lag.GetSecondsBehind()) * time.Second, true
	}
	return 0, false
}

// ShardHealth summarizes the health of a shard. The shard is down if it is known to take no writes,
// and the cause is then the first reason. It is degraded if any tablet is unhealthy. probe is used
// only if the primary's agent does not report a responding server.
func ShardHealth(
	rec *topov1.Shard, keyspace *topov1.Keyspace, tablets map[string]Observation, probe Probe, now time.Time,
) Summary {
	if rec.GetTerm() == 0 || rec.GetPrimary() == "" {
		return down(Uninitialized, "the shard has no primary yet")
	}
	primary, ok := tablets[rec.GetPrimary()]
	if !ok {
		return down(PrimaryFailed, "the primary "+rec.GetPrimary()+" is not registered")
	}
	records := make(map[string]*topov1.Tablet, len(tablets))
	for alias, o := range tablets {
		records[alias] = o.Record
	}
	semiSync := durability.SemiSync(keyspace, records, rec.GetPrimary())
	s := TabletHealth(primary, rec, now)
	if s.Health != Down && !primary.Responding(now) {
		s = askWitnesses(rec, tablets, now).judge(s, primary, probe, semiSync, now)
	}
	for i, reason := range s.Reasons {
		s.Reasons[i] = rec.GetPrimary() + ": " + reason
	}
	for _, alias := range Aliases(tablets) {
		if alias == rec.GetPrimary() {
			continue
		}
		health := TabletHealth(tablets[alias], rec, now)
		// The tablet's own reason is long, and is shown beside the shard's.
		if health.Health == Down && cannotStart(tablets[alias].Status.GetServer()) {
			health.Reasons = []string{"the server cannot start"}
		}
		for _, reason := range health.Reasons {
			// A replica's problem never makes the shard worse than degraded, because the primary
			// may still take writes.
			s.add(Degraded, "%s: %s", alias, reason)
		}
	}
	if semiSync && s.Health != Down && primary.Responding(now) {
		semi := primary.Status.GetSemiSync()
		switch has := truth(semi, func(v *tabletv1.SemiSyncStatus) *bool { return v.Available }); {
		case has == fact.False:
			s.add(Degraded, "semi-sync is not available on %s, so commits do not wait for an ACK", rec.GetPrimary())
		case semi == nil || semi.Clients == nil:
			s.add(Unknown, "%s: the number of semi-sync replicas is not reported", rec.GetPrimary())
		case semi.GetClients() < durability.Acks:
			s.add(Degraded, "no semi-sync replica is connected")
		}
	}
	return s
}

func truth[M any](m *M, field func(*M) *bool) fact.Truth {
	if m == nil || field(m) == nil {
		return fact.Unknown
	}
	return fact.Of(*field(m))
}

func detail(text string) string {
	if text == "" {
		return ""
	}
	return ": " + firstLine(text)
}

// firstLine shortens a text for a table.
func firstLine(text string) string {
	if first, _, more := strings.Cut(text, "\n"); more {
		return first + " ... (see \"pelorus tablet status\")"
	}
	return text
}

// cannotStart reports whether last_error describes a server that fails to start, and the next step.
func cannotStart(server *tabletv1.ServerStatus) bool {
	return server.GetErrorLogTail() != "" && server.GetLastError() != ""
}
