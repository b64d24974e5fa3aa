package stored

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// All shards of a database agree on its code, or the planner would have refused that. The code can
// thus do nothing on those shards that their hosts could not do themselves. For any other shard,
// their word is not enough. See docs/design/tablet-hosts.md.

// IsRunning reports whether the session's statement is a step of a routine, a trigger or an event.
func (r *Runner) IsRunning() bool { return len(r.running) > 0 }

// Innermost describes the code whose step is running, or returns "".
func (r *Runner) Innermost() string {
	if !r.IsRunning() {
		return ""
	}
	return r.running[len(r.running)-1].String()
}

func (c *code) String() string { return c.kind + " " + c.database + "." + c.name }

// Confine must precede each step. beyond describes what the step uses besides the shards of a
// database, or returns "". Confine refuses the step unless all running code of such a database is
// registered. The callers count too, because they choose the arguments.
func (r *Runner) Confine(beyond func(database string) string) error {
	for _, c := range r.running {
		// The digest covers the tokens of the cluster's flavor. A server that claims the other one
		// could hide statements in /*M! ... */.
		readsAlike := c.program.Mode.MariaDB == r.mariaDB
		if c.isRegistered && readsAlike {
			continue
		}
		what := beyond(c.database)
		if what == "" {
			continue
		}
		if !readsAlike {
			return errcode.New(errcode.UnregisteredCode, c.String())
		}
		if err := r.checkRegistered(c, what); err != nil {
			return err
		}
		c.isRegistered = true
	}
	return nil
}

// checkRegistered returns nil if c may use what, which is not on the shards of its database.
func (r *Runner) checkRegistered(c *code, what string) error {
	switch {
	case c.trigger != nil:
		return r.session.CheckTriggerRegistered(c.database, c.table, c.trigger)
	case c.routine != nil && c.routine.Kind == catalog.Procedure:
		return r.session.CheckRegistered(c.database, c.routine)
	}
	// A record would not be enough for a function. A forged view could call it with any arguments,
	// and the gateway would send the results to the forger's server.
	return errcode.New(errcode.CodeLeavesShards, c.String(), what)
}
