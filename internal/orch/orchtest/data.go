package orchtest

import (
	"context"
	"errors"
	"maps"
	"strings"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// data is what a model server keeps of copies and saved transactions.
type data struct {
	// copied is the last copy, fresh its transactions until it is in place.
	copied *tabletv1.CloneStatus
	fresh  map[string]uint64
	// saved names the transactions that are in files.
	saved []string
	// purged says that the transactions which nobody else has are in no binary log any more.
	purged bool
}

// Purge takes the binary logs of the server's own transactions away.
func (s *Server) Purge() { s.purged = true }

// Saved names the transactions of a server that are in files.
func (w *World) Saved(alias string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string(nil), w.servers[alias].saved...)
}

// reportData adds to a status what there is of copies.
func (s *Server) reportData(st *tabletv1.FullStatus) {
	st.Capabilities = &tabletv1.Capabilities{Names: []string{recovery.CapabilityClone, recovery.CapabilityAside}}
	if s.Record.Leases != nil {
		st.Capabilities.Names = append(st.Capabilities.Names, "lease_1")
	}
	if s.copied != nil {
		st.Clone = proto.CloneOf(s.copied)
	}
}

// extra are the transactions that the primary lacks.
func (s *Server) extra() string {
	primary := s.world.servers[s.world.reigning()]
	own := map[string]uint64{}
	for uuid, n := range s.applied {
		if n > primary.applied[uuid] {
			own[uuid] = n
		}
	}
	return set(own)
}

// reigning is the alias of the server that reigns in the newest term.
func (w *World) reigning() string {
	best := ""
	for alias, s := range w.servers {
		if s.rules && (best == "" || s.term > w.servers[best].term) {
			best = alias
		}
	}
	return best
}

// SaveExtra implements the service.
func (s *Server) SaveExtra(_ context.Context, req *connect.Request[tabletv1.SaveExtraRequest]) (*connect.Response[tabletv1.SaveExtraResponse], error) {
	resp := &tabletv1.SaveExtraResponse{}
	err := s.act(req.Msg.GetTerm(), func() error {
		extra := s.extra()
		resp.Extra = &extra
		switch {
		case extra == "":
		case s.purged:
			resp.Unsaved = &extra
		default:
			if len(s.saved) == 0 || s.saved[len(s.saved)-1] != extra {
				s.saved = append(s.saved, extra)
			}
			resp.File = &tabletv1.ExtraFile{Name: proto.String("file"), Path: proto.String("/file"), Gtids: &extra, Transactions: proto.Uint64(1),
				Tables: []*tabletv1.ExtraTable{{Name: proto.String("shop.t"), Inserted: proto.Uint64(1)}}}
		}
		return nil
	})
	return connect.NewResponse(resp), err
}

// Clone implements the service: a copy is ready at once.
func (s *Server) Clone(_ context.Context, req *connect.Request[tabletv1.CloneRequest]) (*connect.Response[tabletv1.CloneResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		if s.copied.GetId() == req.Msg.GetId() && s.copied.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return nil
		}
		donor := s.world.servers[req.Msg.GetDonor()]
		s.copied = &tabletv1.CloneStatus{Id: req.Msg.Id, Donor: req.Msg.Donor, Phase: tabletv1.ClonePhase_CLONE_PHASE_READY.Enum()}
		s.fresh = maps.Clone(donor.applied)
		if !donor.alive {
			s.copied.Phase, s.copied.Error = tabletv1.ClonePhase_CLONE_PHASE_FAILED.Enum(), proto.String("the donor is dead")
		}
		return nil
	})
	return connect.NewResponse(&tabletv1.CloneResponse{}), err
}

// InstallClone implements the service: the server runs on its copy at once, and follows the primary.
func (s *Server) InstallClone(_ context.Context, req *connect.Request[tabletv1.InstallCloneRequest]) (*connect.Response[tabletv1.InstallCloneResponse], error) {
	err := s.act(req.Msg.GetTerm(), func() error {
		if s.copied.GetId() != req.Msg.GetId() || s.copied.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return connect.NewError(connect.CodeFailedPrecondition, errors.New("no such copy"))
		}
		if s.copied.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
			return nil
		}
		if extra := s.extra(); extra != "" && !req.Msg.GetDiscardExtra() && !strings.Contains(strings.Join(s.saved, ","), extra) {
			return connect.NewError(connect.CodeFailedPrecondition, errors.New("in no file: "+extra))
		}
		s.applied, s.received, s.fresh = maps.Clone(s.fresh), maps.Clone(s.fresh), nil
		s.source, s.receiver = s.world.reigning(), true
		s.copied.Phase = tabletv1.ClonePhase_CLONE_PHASE_DONE.Enum()
		return nil
	})
	return connect.NewResponse(&tabletv1.InstallCloneResponse{}), err
}

// AbandonClone implements the service.
func (s *Server) AbandonClone(_ context.Context, req *connect.Request[tabletv1.AbandonCloneRequest]) (*connect.Response[tabletv1.AbandonCloneResponse], error) {
	err := s.act(0, func() error {
		if s.copied.GetId() == req.Msg.GetId() && s.copied.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_READY {
			s.copied.Phase, s.fresh = tabletv1.ClonePhase_CLONE_PHASE_FAILED.Enum(), nil
		}
		return nil
	})
	return connect.NewResponse(&tabletv1.AbandonCloneResponse{}), err
}
