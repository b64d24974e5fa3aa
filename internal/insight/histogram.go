package insight

import (
	"math"
	"math/bits"
	"time"
)

// Histogram counts latencies. Buckets 0 to 3 are one microsecond wide. Above them, each doubling
// has four buckets, so a bucket's middle is within 12.5 % of its values. The last bucket starts at
// 17 hours. Gateways send these counts to their peers, so the layout must not change.
type Histogram [140]uint64

// Add counts one latency.
func (h *Histogram) Add(d time.Duration) {
	micros := uint64(max(d, 0) / time.Microsecond)
	shift := max(bits.Len64(micros)-3, 0)
	h[min(4*shift+int(micros>>shift), len(h)-1)]++
}

// Merge adds the result of another histogram's Counts.
func (h *Histogram) Merge(counts []uint64) {
	for i, n := range counts {
		h[min(i, len(h)-1)] += n
	}
}

// Counts returns a copy of the buckets without trailing zeros.
func (h *Histogram) Counts() []uint64 {
	end := len(h)
	for end > 0 && h[end-1] == 0 {
		end--
	}
	return append([]uint64(nil), h[:end]...)
}

// Total returns the number of latencies.
func (h *Histogram) Total() (total uint64) {
	for _, n := range h {
		total += n
	}
	return total
}

// Quantile estimates the latency that the fraction q of all latencies does not exceed. It returns 0
// for an empty histogram.
func (h *Histogram) Quantile(q float64) time.Duration {
	rank := max(uint64(math.Ceil(q*float64(h.Total()))), 1)
	for i, n := range h {
		if n >= rank {
			shift := max(i/4-1, 0)
			width := time.Microsecond << shift
			return time.Duration(i-4*shift)*width + width/2
		}
		rank -= n
	}
	return 0
}
