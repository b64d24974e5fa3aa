package schematrack

import (
	"context"
	"slices"
	"time"
)

// pauseTimeout ends a pause whose control node has died.
const pauseTimeout = 10 * time.Second

// pause is a bus.PauseTxns that is in effect. It is immutable.
type pause struct {
	databases []string
	// ended is closed when the pause has left the state.
	ended chan struct{}
}

// Pause keeps the sessions of some databases from beginning transactions. It returns when their
// open transactions have ended or are no longer short.
func (c *Cutovers) Pause(ctx context.Context, databases []string) {
	p := &pause{databases: databases, ended: make(chan struct{})}
	c.replacePauses(func(old *pause) bool { return slices.Equal(old.databases, databases) }, p)
	time.AfterFunc(pauseTimeout, func() { c.replacePauses(func(old *pause) bool { return old == p }) })
	c.awaitShortTxns(ctx, databases...)
}

// Resume ends the Pause of the same databases, if there is one.
func (c *Cutovers) Resume(databases []string) {
	c.replacePauses(func(old *pause) bool { return slices.Equal(old.databases, databases) })
}

func (c *Cutovers) replacePauses(ends func(*pause) bool, added ...*pause) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := cutoverState{tables: map[Name]cutover{}}
	if current := c.state.Load(); current != nil {
		next = *current
	}
	before := next.pauses
	next.pauses = append(slices.DeleteFunc(slices.Clone(before), ends), added...)
	c.state.Store(&next)
	// The statements must find the new state when they start again.
	for _, p := range before {
		if ends(p) {
			close(p.ended)
		}
	}
}

// AwaitPause waits while a pause concerns a statement that would begin a transaction. The statement
// must then start again. used has its databases, and sessionDatabase may be empty.
func (o *Observer) AwaitPause(ctx context.Context, sessionDatabase string, used []string) (waited bool, _ error) {
	isConcerned := func(database string) bool {
		return concerns(database, sessionDatabase) || slices.Contains(used, database)
	}
	for _, p := range o.state.pauses {
		if o.inTxn || !slices.ContainsFunc(p.databases, isConcerned) {
			continue
		}
		o.EndTxn()
		select {
		case <-p.ended:
		case <-ctx.Done():
		}
		return true, ctx.Err()
	}
	return false, nil
}
