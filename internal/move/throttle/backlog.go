package throttle

import "time"

const (
	// minBacklogAge is the age above which changes count as a backlog. Newer changes arrive no
	// faster than applications write them.
	minBacklogAge = 10 * time.Second
	// maxBacklogDelay is how far throttling may raise the age of a backlog above its minimum, and
	// thus the longest wait. It is the duration of about fifteen write jobs.
	maxBacklogDelay = 5 * time.Second
)

// Backlog limits how long old changes can be throttled. The stream must not keep falling behind,
// because the source eventually purges its binlog. The zero value is ready to use.
type Backlog struct {
	// minAge is the lowest age seen since the backlog began. lastCall is when Until last saw the
	// backlog.
	minAge   time.Duration
	lastCall time.Time
}

// Until returns the time until which changes with the given binlog timestamp may be delayed. A
// result that is not after now means no delay.
func (b *Backlog) Until(now, logged time.Time) time.Time {
	age := now.Sub(logged)
	if age <= minBacklogAge {
		return now
	}
	if age < b.minAge || now.Sub(b.lastCall) > 2*maxBacklogDelay { // after such a gap this is a new backlog
		b.minAge = age
	}
	b.lastCall = now
	return logged.Add(b.minAge + maxBacklogDelay)
}
