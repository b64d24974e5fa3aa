package session

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// visibleClients returns the clients of this gateway that the user may see.
func (s *Session) visibleClients() (list []clients.Info) {
	for _, c := range s.shared.Clients.List() {
		if info := c.Info(); info.User == s.user.login.User || s.user.global.Has(grant.Process) {
			list = append(list, info)
		}
	}
	return list
}

func (s *Session) checkKill(id uint64, owner string) error {
	if owner == s.user.login.User {
		return nil
	}
	// This precedes the check, so that a refused attempt is recorded too.
	s.beginAudit("KILL", owner, fmt.Sprint("connection ", id))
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
	return s.withTopo(grant.ConnectionAdmin, func(ctx context.Context) error {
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

// showConnections runs SHOW PELORUS CONNECTIONS, the process list of all gateways.
func (s *Session) showConnections() error {
	req := &busv1.ListConnections{Filter: new(busv1.ConnectionFilter)}
	// As on a server, users without PROCESS see only their own connections.
	if !s.user.global.Has(grant.Process) {
		req.Filter.User = &s.user.login.User
	}
	var res bus.Connections
	if err := s.withTopo(grant.Process, func(ctx context.Context) (err error) {
		res, err = bus.AskConnections(ctx, s.shared.Topo, req)
		return err
	}); err != nil {
		return s.fail(err)
	}
	var rows [][]string
	for _, c := range res.List {
		rows = append(rows, []string{
			fmt.Sprint(c.GetId()), c.GetGateway(), c.GetUser(), c.GetHost(), c.GetKeyspace(), c.GetCommand(),
			fmt.Sprint(c.GetSeconds()),
		})
	}
	// A gateway that does not answer leaves the list incomplete, but does not fail the statement.
	s.addConditions("Warning", res.Warnings...)
	columns := []string{"Id", "Gateway", "User", "Host", "db", "Command", "Time"}
	return s.sendWithConditions(newTextResult(columns, rows...))
}
