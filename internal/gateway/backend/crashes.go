package backend

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/crashguard"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// WatchForCrashes attributes the crashes of servers to a statement, until Crashes.End. It returns
// the client's error if the statement is blocked. params is nil for text.
func (b *Backend) WatchForCrashes(shape *digests.Shape, sql []byte, params []wire.Param) error {
	if shape.Exempt {
		return nil
	}
	return b.Crashes.Begin(crashguard.Statement{
		Subject: blame.Subject{User: b.User, Database: b.Route.Scope.Database, Digest: shape.ID},
		Text:    shape.Text, SQL: sql, Mode: b.Mode, Params: params,
	})
}

// noteLoss implements pool.Holder.OnLoss.
func (b *Backend) noteLoss(l pool.Loss) {
	loss := blame.Loss{Server: l.Pool.Addr(), Opened: l.Opened, Sent: l.Acquired, Lost: l.Lost}
	switch {
	case l.Condition == pool.Silent:
		b.Crashes.NoteSilence(loss)
	case !isRestarting(b.cfg.Targets.Current(), l.Pool):
		b.Crashes.NoteCrash(loss, b.cfg.Targets.Current().Catalog)
	}
}

// isRestarting reports whether the server's agent has announced that it stops the server.
func isRestarting(snap *discovery.Snapshot, server *pool.Pool) bool {
	matches := func(ep *discovery.Endpoint) bool { return ep != nil && ep.Pool == server && ep.Restarting }
	for _, ks := range snap.Keyspaces {
		for _, sh := range ks.Shards {
			if matches(sh.Primary) || slices.ContainsFunc(sh.Replicas, matches) {
				return true
			}
		}
	}
	return false
}
