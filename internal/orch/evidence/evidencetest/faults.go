package evidencetest

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// refusedText is the receiver error of both flavors when the source refuses the connection.
const refusedText = "error connecting to source 'r@10.0.0.1:3306': Can't connect to server (111)"

// LossKind is how the loss of the source appears in a receiver's status.
type LossKind int

// Kinds of source loss.
const (
	LostRefused LossKind = iota // the host refuses connections
	LostSilent                  // the receiver timed out and is reconnecting
	LostQuiet                   // the receiver is still running but gets no data
)

// Disconnect makes the given replicas lose their connection to the primary.
func (s *Shard) Disconnect(how LossKind, aliases ...string) {
	for _, alias := range aliases {
		r := s.Status(alias).Replication
		if r == nil {
			continue
		}
		r.SilentFor, r.LastHeartbeatAt = durationpb.New(4*time.Second), nil
		switch how {
		case LostRefused:
			r.Receiver, r.LastIoErrno, r.LastIoError = new("Connecting"), proto.Uint32(errno.ConnectFailed),
				new(refusedText)
		case LostSilent:
			r.Receiver = new("Connecting")
		}
		if p := s.peer(alias, Primary); p != nil && how == LostRefused {
			p.Server = tabletv1.Contact_CONTACT_REFUSED.Enum()
		} else if p != nil {
			p.Server = tabletv1.Contact_CONTACT_SILENT.Enum()
		}
	}
}

// peer returns the observer's report about the tablet alias, or nil.
func (s *Shard) peer(observer, alias string) *tabletv1.Peer {
	for _, p := range s.Status(observer).GetPeers().GetList() {
		if p.GetAlias() == alias {
			return p
		}
	}
	return nil
}

// setPeerContact sets the reachability that all other agents report for a tablet's agent.
func (s *Shard) setPeerContact(alias string, contact tabletv1.Contact) {
	for _, observer := range Aliases() {
		if p := s.peer(observer, alias); p != nil {
			p.Agent = &contact
		}
	}
}

// Reconnect restores the given replicas' connections to the primary.
func (s *Shard) Reconnect(aliases ...string) {
	for _, alias := range aliases {
		r := s.Status(alias).Replication
		r.Receiver, r.LastIoErrno, r.LastIoError = new("Yes"), proto.Uint32(0), new("")
		r.SilentFor, r.LastHeartbeatAt = durationpb.New(0), timestamppb.New(s.Now)
		if p := s.peer(alias, Primary); p != nil {
			p.Server = tabletv1.Contact_CONTACT_ANSWERS.Enum()
		}
	}
}

// LeaveInPreviousTerm resets the given replicas to the previous term and its replication source.
func (s *Shard) LeaveInPreviousTerm(aliases ...string) {
	for _, alias := range aliases {
		if st := s.Status(alias); st.Replication != nil {
			st.PrimaryTerm, st.Replication.SourcePort, st.Replication.Receiver = proto.Uint64(Term-1), proto.Uint32(1),
				new("No")
		}
	}
}

// Replicas returns the aliases of all tablets except the primary.
func Replicas() []string { return Aliases()[1:] }

// KillServer kills a tablet's server. Its agent reports that the server is not running.
func (s *Shard) KillServer(alias string) {
	st := s.Status(alias)
	lease := st.Lease
	st.Server = &tabletv1.ServerStatus{
		Running: new(false), Responding: new(false), Starting: new(false),
		DiskFreeBytes: st.Server.DiskFreeBytes, DiskTotalBytes: st.Server.DiskTotalBytes,
		DiskReadOnly: st.Server.DiskReadOnly, DiskBlockedFor: st.Server.DiskBlockedFor, Stall: st.Server.Stall,
		LastError: new("the server died"), DataDamaged: new(false),
	}
	st.Replication, st.SemiSync, st.Lag, st.Redo, st.PrimaryTerm, st.Lease = nil, nil, nil, nil, nil, lease
	s.Servers[alias] = s.contact(evidence.Refused)
	if alias == Primary {
		s.Disconnect(LostRefused, Replicas()...)
	}
}

func (s *Shard) contact(reachability evidence.Reachability) fact.Fact[evidence.Contact] {
	return fact.Known(evidence.Contact{Reachability: reachability, Since: s.Now}, s.Now, s.Observer)
}

// KillAgent kills a tablet's agent. The host refuses connections to it.
func (s *Shard) KillAgent(alias string) {
	o := s.Reports[alias]
	o.Unreachable, o.Refused, o.Since, o.TriedAt = "connection refused", true, s.Now, s.Now
	s.Reports[alias] = o
	s.setPeerContact(alias, tabletv1.Contact_CONTACT_REFUSED)
}

// Silence makes this observer's connections to a tablet's agent and server time out.
func (s *Shard) Silence(alias string) {
	o := s.Reports[alias]
	o.Unreachable, o.Refused, o.Since, o.TriedAt = "nothing came for 1.5s", false, s.Now.Add(-2*time.Second), s.Now
	s.Reports[alias] = o
	s.Servers[alias] = s.contact(evidence.Silent)
}

// KillProcesses kills a tablet's server and agent. The host stays up.
func (s *Shard) KillProcesses(alias string) {
	s.KillServer(alias)
	s.KillAgent(alias)
}

// KillHost makes a tablet's host unreachable from all observers. The lease remains held until
// ExpireLease.
func (s *Shard) KillHost(alias string) {
	s.Silence(alias)
	s.setPeerContact(alias, tabletv1.Contact_CONTACT_SILENT)
	if alias == Primary {
		s.Disconnect(LostSilent, Replicas()...)
	}
}

// ExpireLease expires the primary lease.
func (s *Shard) ExpireLease() { s.Lease = fact.Known(evidence.Lease{Term: Term}, s.Now, "topology") }

// Overload makes a tablet's server too slow to answer its agent; replicas still get its
// transactions.
func (s *Shard) Overload(alias string) {
	st := s.Status(alias)
	s.clearQueriedFields(st)
	st.Server.Responding = new(false)
	st.Server.ProbeDuration, st.Server.CommitBlockedFor = durationpb.New(2*time.Second), durationpb.New(8*time.Second)
}

// clearQueriedFields clears the status fields that an agent cannot obtain while its server does not
// respond.
func (s *Shard) clearQueriedFields(st *tabletv1.FullStatus) {
	st.Server = &tabletv1.ServerStatus{
		Running: st.Server.Running, Pid: st.Server.Pid, Starting: st.Server.Starting,
		DiskFreeBytes: st.Server.DiskFreeBytes, DiskTotalBytes: st.Server.DiskTotalBytes,
		DiskReadOnly: st.Server.DiskReadOnly, DiskBlockedFor: st.Server.DiskBlockedFor, Stall: st.Server.Stall,
	}
	st.Replication, st.SemiSync, st.Lag, st.Redo, st.PrimaryTerm = nil, nil, nil, nil, nil
}

// OmitDetails clears the status fields that the detection of a dead primary can do without, as if
// the agent had not reported them.
func (s *Shard) OmitDetails(alias string) {
	st := s.Status(alias)
	st.Host, st.Lease, st.Peers = nil, nil, nil
	if sv := st.Server; sv != nil {
		sv.Starting, sv.DiskReadOnly, sv.DiskBlockedFor, sv.CommitBlockedFor = nil, nil, nil, nil
	}
	if r := st.Replication; r != nil {
		r.SilentFor, r.KeptStopped, r.Delay, r.ApplierBlocked = nil, nil, nil, nil
	}
	if ss := st.SemiSync; ss != nil {
		ss.WaitNoReplica, ss.AckCount, ss.YesTx, ss.WaitingForAck = nil, nil, nil, nil
	}
}
