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
	// refunded is the part of the result of saved that later bytes have used up.
	saved    func() uint64
	refunded uint64
}

// limitRate returns a writer with a limit in bytes per second. 0 is unlimited. saved returns the
// number of written bytes that have needed no upload, which do not count.
func limitRate(ctx context.Context, to io.Writer, bytesPerSecond uint64, saved func() uint64) io.Writer {
	if bytesPerSecond == 0 {
		return to
	}
	limiter := rate.NewLimiter(rate.Limit(bytesPerSecond), throttleBurst)
	return &throttledWriter{ctx: ctx, to: to, limiter: limiter, saved: saved}
}

func (w *throttledWriter) Write(p []byte) (written int, _ error) {
	for piece := range slices.Chunk(p, throttleBurst) {
		refund := min(w.saved()-w.refunded, uint64(len(piece)))
		w.refunded += refund
		if err := w.limiter.WaitN(w.ctx, len(piece)-int(refund)); err != nil {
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
