package session

import (
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// show handles the SHOW statements that describe the cluster or session rather than one server.
func (s *Session) show(snap *discovery.Snapshot, st *parse.ShowStmt, sql []byte, more bool) error {
	if showKind(st) == "VARIABLES" {
		return s.showVariables(snap, st, sql, more)
	}
	if showKind(st) == "PELORUS CONNECTIONS" {
		return s.showConnections(more)
	}
	if showKind(st) == "PELORUS DIGESTS" {
		return s.showDigests(st, more)
	}
	if showKind(st) == "PELORUS MIGRATIONS" {
		return s.showMigrations(st, more)
	}
	if kind := showKind(st); kind == "WARNINGS" || kind == "ERRORS" {
		return s.showConditions(st, sql, more)
	}
	return s.sendTextResult(more, localShow(st, &showContext{
		Snapshot: snap, Keyspace: s.back.Route.Scope.Keyspace, Grants: s.account.Grants, Warnings: s.warnings,
		Visible: s.back.Route.Visible, Plans: s.shared.Plans.Len,
		Clients: s.visibleClients,
		Pools: func() map[string]pool.Stats {
			stats := map[string]pool.Stats{}
			for server, p := range s.shared.Targets.Pools() {
				stats[server] = p.Stats()
			}
			return stats
		},
	}))
}

// showVariables returns one server's variables, overriding those that the gateway defines.
func (s *Session) showVariables(snap *discovery.Snapshot, st *parse.ShowStmt, sql []byte, more bool) error {
	_, slots, _ := parse.Fingerprint(sql, s.back.Mode, nil)
	p, err := s.buildPlan(sql, slots, st, s.env(snap))
	if err != nil {
		return s.fail(err)
	}
	out := s.resp.Rows(s.binary, more)
	sink := &showVariablesSink{
		Sink: out, Version: s.shared.Version, WaitTimeout: s.client.IdleTimeout(), MaxPacket: s.shared.Limits.MaxPacket,
		Completion: s.vars.CompletionType(),
	}
	if _, err := s.runPlan(s.back.Statement(snap), p, sql, slots, sink); err != nil {
		return s.fail(s.back.HandleError(err))
	}
	s.rowCount, s.foundRows = -1, out.Count()
	return out.Finish(wire.OK{}, more)
}
