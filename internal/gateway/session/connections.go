package session

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

func (s *Session) checkKill(id uint64, owner string) error {
	if owner == s.user.account.Name.User { // in stored code, that is the definer
		return nil
	}
	// This precedes the check, so that a refused attempt is recorded too.
	s.audit.begin("KILL", owner, fmt.Sprint("connection ", id))
	if !s.user.global.Has(grant.ConnectionAdmin) {
		return errcode.New(errcode.NotThreadOwner, id)
	}
	return nil
}

// killElsewhere runs KILL for an ID that this gateway does not have.
func (s *Session) killElsewhere(id uint64, queryOnly bool) error {
	// Each gateway has its own range of IDs, so an ID in this one's range needs no request.
	if !s.shared.Clients.IsForeign(id) {
		return errcode.New(errcode.NoSuchThread, id)
	}
	return s.meta.WithTopo(grant.ConnectionAdmin, func(ctx context.Context) error {
		c, err := bus.FindConnection(ctx, s.shared.Topo, uint32(id), "")
		if err != nil {
			return err
		}
		// The request below names the same user, so it cannot hit a connection that has changed its
		// user since.
		if err := s.checkKill(id, c.GetUser()); err != nil {
			return err
		}
		res, err := bus.AskConnections(ctx, s.shared.Topo, &busv1.KillConnections{
			Filter: &busv1.ConnectionFilter{Id: c.Id, User: c.User, Gateway: c.Gateway}, QueryOnly: &queryOnly,
		})
		if err == nil && len(res.List) == 0 {
			// A gateway that did not answer is a better explanation than an unknown ID.
			err = append(res.Warnings, errcode.New(errcode.NoSuchThread, id))[0]
		}
		return err
	})
}
