package orchtest

import (
	"context"
	"fmt"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// settings holds the agent's state and the server settings other than the replication source.
type settings struct {
	// isPrimary is true if the agent considers its server the primary. primaryTerm is the last term
	// that the server started or replicated.
	isPrimary   bool
	primaryTerm uint64
	// semiSyncSource makes local commits wait for an ACK. semiSyncReplica makes this server send
	// ACKs.
	semiSyncSource, semiSyncReplica bool
	// keptStopped is true if the agent keeps the receiver stopped.
	keptStopped bool
	// storedTerm and storedPrimary are what the agent once read from the topology. recordPrimary is
	// the primary that the shard record now names, if it differs.
	storedTerm    uint64
	storedPrimary string
	recordPrimary string
}

// StoreTerm sets the newest term that the agent has seen and that term's primary, which may be ""
// if unknown.
func (s *Server) StoreTerm(term uint64, primary string) {
	s.term, s.storedTerm, s.storedPrimary = term, term, primary
}

// SetRecordPrimary sets the primary that the agent currently reads from the shard record.
func (s *Server) SetRecordPrimary(primary string) { s.recordPrimary = primary }

// MakeWritable makes the server writable, whatever its role.
func (s *Server) MakeWritable() { s.readOnly = false }

// MakeReadOnly makes the server read-only without involving its agent.
func (s *Server) MakeReadOnly() { s.readOnly = true }

// BlockFencing sets whether remote attempts to make the server read-only fail, as they do while
// writes are stuck.
func (s *Server) BlockFencing(on bool) { s.blocked = on }

// ActAsPrimary sets whether the agent considers its server the primary.
func (s *Server) ActAsPrimary(primary bool) { s.isPrimary = primary }

// Replicate sets the replication source and starts the receiver without involving the agent. An
// empty source stops replication.
func (s *Server) Replicate(source string) { s.source, s.receiver = source, source != "" }

// RequireAcks sets whether commits on the server wait for a semi-sync ACK.
func (s *Server) RequireAcks(on bool) { s.semiSyncSource = on }

// SendAcks sets whether the server sends semi-sync ACKs to its source.
func (s *Server) SendAcks(on bool) { s.semiSyncReplica = on }

// KeepReceiverStopped makes the agent keep the receiver stopped.
func (s *Server) KeepReceiverStopped() { s.receiver, s.keptStopped = false, true }

// Settings formats a server's settings for comparison.
func (w *Model) Settings(alias string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.servers[alias]
	return fmt.Sprintf("read-only %v source %q receiver %v primary %v waits %v acks %v",
		s.readOnly, s.source, s.receiver, s.isPrimary, s.semiSyncSource, s.semiSyncReplica)
}

// reportSettings adds the settings to the status of a live server.
func (s *Server) reportSettings(st *tabletv1.FullStatus) {
	own := topov1.TabletType_TABLET_TYPE_REPLICA
	if s.isPrimary {
		own = topov1.TabletType_TABLET_TYPE_PRIMARY
	}
	st.OwnType, st.PrimaryTerm = &own, new(s.primaryTerm)
	if s.storedTerm == s.term && s.storedPrimary != "" {
		st.TermPrimary = new(s.storedPrimary)
	}
	if s.recordPrimary != "" {
		st.PrimaryAlias = new(s.recordPrimary)
	}
	st.Fitness = &tabletv1.FitnessStatus{AcksWithheld: new(false)}
	r := st.Replication
	r.LastIoErrno, r.LastIoError, r.LastSqlErrno, r.KeptStopped = proto.Uint32(0), new(""), proto.Uint32(0),
		new(s.keptStopped)
	source := s.model.servers[s.source]
	var clients uint32
	for _, other := range s.model.servers {
		connected := other.source == s.Record.GetAlias() && other.alive && other.receiver
		if connected && other.semiSyncReplica {
			clients++
		}
	}
	sourceWaits := source != nil && source.semiSyncSource
	st.SemiSync = &tabletv1.SemiSyncStatus{
		Available: new(true), SourceEnabled: new(s.semiSyncSource), WaitPoint: new("AFTER_SYNC"),
		TimeoutMs: proto.Uint64(1 << 62),
		Clients:   &clients, WaitNoReplica: new(true), ReplicaEnabled: new(s.semiSyncReplica),
		ReplicaActive: new(s.semiSyncReplica && s.receiver && sourceWaits),
	}
}

// SetSemiSync implements the service.
func (s *Server) SetSemiSync(
	_ context.Context, req *connect.Request[tabletv1.SetSemiSyncRequest],
) (*connect.Response[tabletv1.SetSemiSyncResponse], error) {
	resp := &tabletv1.SetSemiSyncResponse{}
	err := s.act(req.Msg.GetTerm(), func() error {
		before := s.settings
		if req.Msg.Source != nil {
			s.semiSyncSource = req.Msg.GetSource()
		}
		if req.Msg.Replica != nil {
			s.semiSyncReplica = req.Msg.GetReplica()
		}
		resp.Changed = new(s.settings != before)
		return nil
	})
	return connect.NewResponse(resp), err
}

// FenceServer implements the service. It fences another tablet's server regardless of that tablet's
// agent.
func (s *Server) FenceServer(
	_ context.Context, req *connect.Request[tabletv1.FenceServerRequest],
) (*connect.Response[tabletv1.FenceServerResponse], error) {
	resp := new(tabletv1.FenceServerResponse)
	err := s.act(req.Msg.GetTerm(), func() error {
		other := s.model.servers[req.Msg.GetAlias()]
		if other == nil || !other.alive {
			return connect.NewError(connect.CodeUnavailable, fmt.Errorf("no server listens there"))
		}
		resp.WasWritable = new(!other.readOnly)
		resp.ReadOnly = new(!other.blocked)
		if other.blocked {
			return nil
		}
		other.readOnly = true
		other.changed()
		return nil
	})
	return connect.NewResponse(resp), err
}
