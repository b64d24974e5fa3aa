package agent

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/timezones"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// timeZonesRetryDelay is long because an attempt can wait for a lock, and so delay a role change.
const timeZonesRetryDelay = time.Minute

// loadTimeZones gives a managed server the named time zones. A failure does not stop its set-up,
// because a server can serve without them.
func (a *Agent) loadTimeZones(ctx context.Context, fl *flavor.Flavor) {
	if a.srv == nil { // the tables of an adopted server are its administrator's
		return
	}
	loaded, err := timezones.Load(ctx, a.db, fl)
	if err != nil {
		a.log.Warn("failed to load the named time zones; retrying", "error", err)
		a.timeZonesRetryAt = time.Now().Add(timeZonesRetryDelay)
		return
	}
	a.timeZonesRetryAt = time.Time{}
	if loaded {
		a.log.Info("time_zones_loaded", "version", timezones.Version)
	}
}
