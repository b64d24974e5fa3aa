package streamer

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// maxOrdinaryPause is the longest pause that counts toward the duration of a copy. A longer one,
// as for a full disk, says nothing about the next copy.
const maxOrdinaryPause = time.Minute

// copyMeter measures the speed of a whole copy, for the estimates of later ones. It is safe for
// concurrent use.
type copyMeter struct {
	mu sync.Mutex
	// firstCost and began describe the first observation. A resumed copy has rows by then.
	firstCost, cost float64
	began           time.Time
	isDone          bool
	// rate receives the estimate.Cost per second of a large copy when it is done.
	rate *atomic.Pointer[float64]
}

// start begins a measurement. An earlier run of the copy has been interrupted for an unknown time.
func (m *copyMeter) start(rate *atomic.Pointer[float64]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.began = time.Time{}
	m.rate = rate
}

// observe records how many rows and bytes have been copied.
func (m *copyMeter) observe(rows, bytes uint64, isDone bool, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cost = max(m.cost, estimate.Cost(rows, bytes))
	if m.began.IsZero() {
		m.firstCost, m.began = m.cost, now
	}
	if !isDone || m.isDone || m.rate == nil {
		return
	}
	m.isDone = true
	if copied := m.cost - m.firstCost; copied >= estimate.MinMeasuredCost && now.After(m.began) {
		m.rate.Store(new(copied / now.Sub(m.began).Seconds()))
	}
}

func (m *copyMeter) excludePause(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if d > maxOrdinaryPause && !m.began.IsZero() {
		m.began = m.began.Add(d)
	}
}

func (m *copyMeter) isTiny() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	// A table that is copied again later does not add to the counts, and may have any size.
	return m.cost < throttle.TinyBytes && !m.isDone
}

// averageRowBytes returns the size of a table's rows by the server's statistics, or 0 without any.
func averageRowBytes(ctx context.Context, conn *client.Conn, database, table string) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT IFNULL(avg_row_length, 0) FROM information_schema.tables "+
		"WHERE table_schema = "+value.String(database)+" AND table_name = "+value.String(table))
	if err != nil || len(rows) == 0 {
		return 0, err
	}
	return strconv.ParseUint(rows[0][0].String(), 10, 64)
}
