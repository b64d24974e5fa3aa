package backups

import (
	"context"
	"io"
	"slices"

	"golang.org/x/time/rate"
)

// throttleBurst is the size in bytes of the pieces that a throttledWriter passes on.
const throttleBurst = 256 << 10

// throttledWriter limits the rate of the bytes that pass through it.
type throttledWriter struct {
	ctx     context.Context
	to      io.Writer
	limiter *rate.Limiter
}

// limitRate returns a writer with a limit in bytes per second. 0 is unlimited.
func limitRate(ctx context.Context, to io.Writer, bytesPerSecond uint64) io.Writer {
	if bytesPerSecond == 0 {
		return to
	}
	return throttledWriter{ctx, to, rate.NewLimiter(rate.Limit(bytesPerSecond), throttleBurst)}
}

func (w throttledWriter) Write(p []byte) (written int, _ error) {
	for piece := range slices.Chunk(p, throttleBurst) {
		if err := w.limiter.WaitN(w.ctx, len(piece)); err != nil {
			return written, err
		}
		n, err := w.to.Write(piece)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}
