package pace

import "time"

const (
	// late is from what age on changes are a backlog: younger ones come no faster than applications make them.
	late = 10 * time.Second
	// slack is how much older than at its best a backlog may become by waiting, and so the longest wait: the time of some fifteen loads.
	slack = 5 * time.Second
)

// Backlog says how long old changes may wait for somebody: never so long that the stream falls further behind, since the source does not keep its log for ever. The zero value is ready.
type Backlog struct {
	// least is the age of the youngest changes that were asked about since the backlog began, and asked when the last ones were.
	least time.Duration
	asked time.Time
}

// Until returns up to when changes may wait that the source has logged at some time; not after now if they may not.
func (b *Backlog) Until(now, logged time.Time) time.Time {
	age := now.Sub(logged)
	if age <= late {
		return now
	}
	if age < b.least || now.Sub(b.asked) > 2*slack { // after so long it is another backlog
		b.least = age
	}
	b.asked = now
	return logged.Add(b.least + slack)
}
