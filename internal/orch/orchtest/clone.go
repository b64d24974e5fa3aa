package orchtest

import (
	"context"
	"errors"
	"maps"
	"strings"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// cloneState holds a simulated server's clone and its saved errant transactions.
type cloneState struct {
	// clone is the status of the last clone. cloneData holds its transactions until it is
	// installed.
	clone     *tabletv1.CloneStatus
	cloneData map[string]uint64
	// saved lists the GTID sets that were saved to files.
	saved []string
	// purged is true if the errant transactions are no longer in the binlogs.
	purged bool
}

// Purge removes the binlogs that contain the server's errant transactions.
func (s *Server) Purge() { s.purged = true }

// Saved returns the GTID sets that a server has saved to files.
func (w *Model) Saved(alias string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string(nil), w.servers[alias].saved...)
}

// reportClone adds the clone status to st.
func (s *Server) reportClone(st *tabletv1.FullStatus) {
	if s.clone != nil {
		st.Clone = proto.CloneOf(s.clone)
	}
}

// errant returns the transactions that this server has and the primary lacks.
func (s *Server) errant() string {
	primary := s.model.servers[s.model.currentPrimary()]
	own := map[string]uint64{}
	for uuid, n := range s.applied {
		if n > primary.applied[uuid] {
			own[uuid] = n
		}
	}
	return formatGTIDSet(own)
}

// currentPrimary returns the alias of the primary with the highest term.
func (w *Model) currentPrimary() string {
	best := ""
	for alias, s := range w.servers {
		if s.isPrimary && (best == "" || s.term > w.servers[best].term) {
			best = alias
		}
	}
	return best
}

// SaveErrant implements the service.
func (s *Server) SaveErrant(
	_ context.Context, req *connect.Request[tabletv1.SaveErrantRequest],
) (*connect.Response[tabletv1.SaveErrantResponse], error) {
	resp := &tabletv1.SaveErrantResponse{}
	err := s.act(req.Msg.GetTerm(), func() error {
		errant := s.errant()
		resp.Errant = &errant
		switch {
		case errant == "":
		case s.purged:
			resp.Unsaved = &errant
		default:
			if len(s.saved) == 0 || s.saved[len(s.saved)-1] != errant {
				s.saved = append(s.saved, errant)
			}
			resp.File = &tabletv1.ErrantFile{
				Name: new("file"), Path: new("/file"), Gtids: &errant, Transactions: proto.Uint64(1),
				Tables: []*tabletv1.ErrantTable{{Name: new("shop.t"), Inserted: proto.Uint64(1)}},
			}
		}
		return nil
	})
	return connect.NewResponse(resp), err
}

// Clone implements the service. The clone is ready immediately.
func (s *Server) Clone(
	_ context.Context, req *connect.Request[tabletv1.CloneRequest],
) (*connect.Response[tabletv1.CloneResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		if s.clone.GetId() == req.Msg.GetId() && s.clone.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return nil
		}
		donor := s.model.servers[req.Msg.GetDonor()]
		s.clone = &tabletv1.CloneStatus{
			Id: req.Msg.Id, Donor: req.Msg.Donor, Phase: tabletv1.ClonePhase_CLONE_PHASE_READY.Enum(),
		}
		s.cloneData = maps.Clone(donor.applied)
		if !donor.alive {
			s.clone.Phase, s.clone.Error = tabletv1.ClonePhase_CLONE_PHASE_FAILED.Enum(),
				new("the donor is dead")
		}
		return nil
	})
	return connect.NewResponse(&tabletv1.CloneResponse{}), err
}

// InstallClone implements the service. The server switches to the clone immediately and replicates
// from the primary.
func (s *Server) InstallClone(
	_ context.Context, req *connect.Request[tabletv1.InstallCloneRequest],
) (*connect.Response[tabletv1.InstallCloneResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		if s.clone.GetId() != req.Msg.GetId() || s.clone.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return connect.NewError(connect.CodeFailedPrecondition, errors.New("no such copy"))
		}
		if s.clone.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
			return nil
		}
		if errant := s.errant(); errant != "" && !req.Msg.GetDiscardErrant() &&
			!strings.Contains(strings.Join(s.saved, ","), errant) {
			return connect.NewError(connect.CodeFailedPrecondition, errors.New("unsaved errant transactions: "+errant))
		}
		s.applied, s.received, s.cloneData = maps.Clone(s.cloneData), maps.Clone(s.cloneData), nil
		s.source, s.receiver = s.model.currentPrimary(), true
		s.clone.Phase = tabletv1.ClonePhase_CLONE_PHASE_DONE.Enum()
		return nil
	})
	return connect.NewResponse(&tabletv1.InstallCloneResponse{}), err
}

// AbandonClone implements the service.
func (s *Server) AbandonClone(
	_ context.Context, req *connect.Request[tabletv1.AbandonCloneRequest],
) (*connect.Response[tabletv1.AbandonCloneResponse], error) {
	err := s.act(0, func() error {
		if s.clone.GetId() == req.Msg.GetId() && s.clone.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_READY {
			s.clone.Phase, s.cloneData = tabletv1.ClonePhase_CLONE_PHASE_FAILED.Enum(), nil
		}
		return nil
	})
	return connect.NewResponse(&tabletv1.AbandonCloneResponse{}), err
}
