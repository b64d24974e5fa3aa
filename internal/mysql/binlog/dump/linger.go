package dump

import "time"

// backlogBytes is less than a socket buffers. A stream that reads more in one period may be holding
// the server up, so it does not pause.
const backlogBytes = 64 << 10

// linger decides when a stream pauses, so that it reads many commits at once. Waking the reader
// costs several times as much CPU as decoding a small transaction. See Config.Linger.
type linger struct {
	period time.Duration
	// began is the start of the current period, and bytes is what the stream has read since.
	began time.Time
	bytes int
	// hadBacklog is true if the previous period has reached backlogBytes.
	hadBacklog bool
}

// pause returns how long to sleep when the stream has read all that the server has sent.
func (l *linger) pause(now time.Time) time.Duration {
	rest := max(l.period-now.Sub(l.began), 0)
	hasBacklog := l.bytes >= backlogBytes
	if rest > 0 && (hasBacklog || l.hadBacklog) {
		return 0
	}
	l.hadBacklog = hasBacklog
	l.began = now.Add(rest)
	l.bytes = 0
	return rest
}
