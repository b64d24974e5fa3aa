package overload

import "time"

// This file serves a queue that statements pass before admission. Such a queue hides a flood from
// the controllers, so it has to shed the flood itself.

// UpstreamWait is how long a statement of a flood may wait in a queue before admission.
const UpstreamWait = longWait

// MayShedUpstream reports whether such a queue may shed the statement. Batch work is meant to wait.
func (s *Statement) MayShedUpstream() bool { return !s.isExempt() && !s.Batch }

// NoteShed records a statement that was shed on its way to this server. The report then names its
// flow, whose statements from now on wait only briefly here.
func (c *Controller) NoteShed(s *Statement, now time.Time) {
	f := c.flowOf(s, now)
	c.countShed(f, f.shedder(), now)
}
