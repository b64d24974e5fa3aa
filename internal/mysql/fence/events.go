package fence

import (
	"context"
	"fmt"
	"maps"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// SchedulerProcedure is a stored procedure on MariaDB that sets event_scheduler to its boolean
// argument. It runs as its definer, because the DBA account lacks the necessary SUPER privilege.
const SchedulerProcedure = flavor.Sidecar + ".set_event_scheduler"

const (
	// eventThreads matches the event scheduler and its workers. A worker runs as the event's
	// definer, and its command stays Connect.
	eventThreads = " WHERE USER = 'event_scheduler' OR COMMAND = 'Connect' AND DB IS NOT NULL" +
		" AND USER NOT IN ('system user', 'unauthenticated user')"
)

// SetScheduler returns the statement that starts or stops the event scheduler. On MariaDB it never
// starts the scheduler of a read-only server.
func SetScheduler(fl *flavor.Flavor, on bool) string {
	if fl.IsMariaDB() {
		return fmt.Sprintf("CALL %s(%t)", SchedulerProcedure, on)
	}
	return fmt.Sprintf("SET GLOBAL event_scheduler = %t", on)
}

// StopEvents stops the event scheduler and kills running events. It returns once they have ended
// or only wait for a semi-sync ACK. It costs one query if neither is running.
func StopEvents(ctx context.Context, c Conn, fl *flavor.Flavor) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	threads, err := c.States(ctx, fl.StatesQuery()+eventThreads)
	if err != nil || len(threads) == 0 {
		return err
	}
	err = c.Exec(ctx, SetScheduler(fl, false))
	if errno.Is(err, errno.NoSuchRoutine) {
		return nil // the agent has not set up the server yet, so the scheduler is not its own
	} else if err != nil {
		return fmt.Errorf("stop the event scheduler: %w", err)
	}
	for killed := ""; ; {
		if threads, err = c.States(ctx, fl.StatesQuery()+eventThreads+killed); err != nil {
			return fmt.Errorf("list running events: %w", err)
		}
		killed = ""
		for id := range threads {
			if err := kill(ctx, c, fl, id); err != nil {
				return fmt.Errorf("kill a running event: %w", err)
			}
			killed += " OR ID = " + id // its command changes to Killed
		}
		// A killed session keeps waiting for its ACK, so waiting for it to end could block the
		// fence.
		maps.DeleteFunc(threads, func(_, state string) bool { return fl.AwaitsAck(state) })
		if len(threads) == 0 {
			return nil
		}
		if err := retry.Sleep(ctx, drainPollInterval); err != nil {
			return fmt.Errorf("wait for %d killed events to end: %w", len(threads), err)
		}
	}
}

// StopPrivilegedEvents completes the fence of a read-only server. Without super_read_only, events
// whose definer is an administrator could still write.
func StopPrivilegedEvents(ctx context.Context, c Conn, fl *flavor.Flavor) error {
	if fl.Has(flavor.SuperReadOnly) {
		return nil
	}
	return StopEvents(context.WithoutCancel(ctx), c, fl)
}
