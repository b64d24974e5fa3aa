package agent

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/events"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// eventWriteTimeout is how long a role change waits for a write of the event manager. A write that
// takes longer is waiting for its semi-sync ACK, like any other commit in flight.
const eventWriteTimeout = 2 * time.Second

// newEvents creates the manager of scheduled events.
func (a *Agent) newEvents() *events.Manager {
	admin := cmp.Or(a.rootDB(), a.db) // only root may name root as a definer or kill its events
	return events.New(events.Config{
		HeartbeatInterval: a.cfg.HeartbeatInterval,
		ReaderID:          func() uint32 { return a.streamer.ReaderID() }, // the streamer is created later

		DB: a.db, Admin: admin, Mode: a.eventsMode, HasBinlog: a.hasMergedBinlog, Changes: a.reader.Changes, Log: a.log,
	})
}

func (a *Agent) hasMergedBinlog(ctx context.Context) (bool, error) {
	keyspace, _, err := a.topo.Keyspace(ctx, a.cfg.Keyspace)
	return keyspace.GetBinlog() != nil, err
}

// eventsMode derives the mode of the event scheduler from the tablet's role.
func (a *Agent) eventsMode() (events.Mode, *flavor.Flavor) {
	last, _ := a.hub.Last()
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	switch {
	case a.role.repl == nil || !a.role.known || !last.GetServer().GetResponding():
		return events.Ignore, nil
	case a.role.fenceReason != "":
		return events.Stop, a.role.repl.Flavor()
	case a.role.ownType != topov1.TabletType_TABLET_TYPE_PRIMARY || a.role.view == nil:
		return events.Ignore, nil
	case isNonServing(a.role.view.Shard):
		return events.Stop, a.role.repl.Flavor()
	case a.srv == nil && a.role.view.Shard.GetTerm() == 1: // adoption must not start dormant events
		return events.Inherit, a.role.repl.Flavor()
	}
	return events.Run, a.role.repl.Flavor()
}

// awaitEventWrites waits for the event manager's last write after the tablet has lost its role.
func (a *Agent) awaitEventWrites(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, eventWriteTimeout)
	defer cancel()
	if err := a.events.Wait(ctx); err != nil {
		a.log.Warn("continuing with a write in flight", "error", err)
	}
}

// lockApplications locks or unlocks the application account of a writable primary. Events write on
// behalf of applications, so they stop before the lock is reported to a cutover.
func (a *Agent) lockApplications(ctx context.Context, rp *repl.Repl, lock bool) (changed bool, err error) {
	if locked, known := a.accountLock.Locked(); lock && (!known || !locked) {
		a.awaitEventWrites(ctx)
		if err := a.events.Stop(ctx, rp.Flavor()); err != nil {
			return false, err
		}
	}
	changed, err = a.accountLock.Set(ctx, rp.Flavor(), lock)
	if changed && !lock {
		a.signalOpened()
	}
	return changed, err
}
