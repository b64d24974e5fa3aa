package pool

import (
	"cmp"
	"context"
)

// takeLevel adopts the Request.DefaultLevel of a connection's next user. It reports whether the
// settings must be applied again.
func (c *Conn) takeLevel(r *Request) (changed bool) {
	changed = !c.hasLevelOf(r)
	if changed {
		c.defaultLevel = r.DefaultLevel
	}
	return changed
}

// hasLevelOf reports whether the connection's default isolation level satisfies r.
func (c *Conn) hasLevelOf(r *Request) bool {
	// The source of an import has only one server, whose default its applications expect.
	return r.DefaultLevel == "" || r.DefaultLevel == c.defaultLevel || c.pool.IsExternal()
}

// WithLevel adds the connection's default isolation level to a SET statement that applies settings,
// unless those have a level.
func (c *Conn) WithLevel(set string, settings *Settings) string {
	if c.defaultLevel == "" || settings.Level() != "" {
		return set
	}
	return set + ", " + c.assignLevel(c.defaultLevel)
}

// RestoreLevel undoes what stored code has done to the isolation level of later transactions.
func (c *Conn) RestoreLevel(ctx context.Context) error {
	level := cmp.Or(c.settings.Level(), c.defaultLevel)
	if level == "" {
		return nil
	}
	// This also cancels a pending SET TRANSACTION.
	_, err := c.Exec(ctx, "SET "+c.assignLevel(level))
	return err
}

func (c *Conn) assignLevel(level string) string {
	if c.IsMariaDB() {
		return "SESSION tx_isolation = '" + level + "'"
	}
	return "SESSION transaction_isolation = '" + level + "'"
}

// Level returns Isolation. s may be nil.
func (s *Settings) Level() string {
	if s == nil {
		return ""
	}
	return s.Isolation
}
