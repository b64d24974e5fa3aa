package inspect

import (
	"context"
	"strconv"
	"time"

	"github.com/prometheus/procfs"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// A reading that is older than maxWindow says little about the present. Two new ones are then
	// taken, minWindow apart.
	minWindow, maxWindow = 300 * time.Millisecond, 30 * time.Second
	// These are the keys of the values that come from the operating system.
	cpuSeconds, residentBytes = "cpu seconds", "resident bytes"
)

// counters is one reading of the status variables, by their names in lower case.
type counters struct {
	at            time.Time
	serverStarted string
	values        map[string]float64
}

// readLoad replaces s.counters and returns the load since the previous reading.
func (s *Service) readLoad(ctx context.Context, c *dba.Conn, fl *flavor.Flavor) (*activityv1.Load, error) {
	if time.Since(s.counters.at) > maxWindow {
		if err := s.readCounters(ctx, c, fl); err != nil {
			return nil, err
		}
		if err := retry.Sleep(ctx, minWindow); err != nil {
			return nil, err
		}
	}
	before := s.counters
	if err := s.readCounters(ctx, c, fl); err != nil {
		return nil, err
	}
	return loadBetween(before, s.counters), nil
}

func (s *Service) readCounters(ctx context.Context, c *dba.Conn, fl *flavor.Flavor) error {
	schema := "performance_schema"
	if fl.IsMariaDB() {
		schema = "information_schema"
	}
	// Uptime and UNIX_TIMESTAMP both refer to the start of the statement, so their difference is
	// constant for one run of the server.
	res, err := c.Query(ctx, "SELECT LOWER(variable_name), "+
		"IF(variable_name = 'Uptime', UNIX_TIMESTAMP() - variable_value, variable_value) FROM "+schema+
		".global_status WHERE variable_name IN ('Uptime', 'Questions') OR variable_name LIKE 'Innodb%'", dba.MaxRows)
	if err != nil {
		return err
	}
	pairs := res.Pairs()
	s.counters = counters{at: time.Now(), serverStarted: pairs["uptime"], values: map[string]float64{}}
	for name, text := range pairs {
		if n, err := strconv.ParseFloat(text, 64); err == nil {
			s.counters.values[name] = n
		}
	}
	// MariaDB leaves the redo log out of this counter, so it stays flat between checkpoints.
	if _, known := s.counters.values["innodb_data_written"]; known && fl.IsMariaDB() {
		s.counters.values["innodb_data_written"] += s.counters.values["innodb_os_log_written"]
	}
	if stat, ok := s.processStat(); ok {
		s.counters.values[cpuSeconds] = stat.CPUTime()
		s.counters.values[residentBytes] = float64(stat.ResidentMemory())
	}
	return nil
}

func (s *Service) processStat() (stat procfs.ProcStat, ok bool) {
	pid, ok := s.cfg.PID()
	if !ok {
		return stat, false
	}
	process, err := procfs.NewProc(pid)
	if err == nil {
		stat, err = process.Stat()
	}
	return stat, err == nil
}

// loadBetween leaves out each figure whose counter is missing or has been reset.
func loadBetween(before, after counters) *activityv1.Load {
	level := func(name string) *float64 {
		if n, ok := after.values[name]; ok {
			return &n
		}
		return nil
	}
	rate := func(name string) *float64 {
		old, known := before.values[name]
		sameRun := known && before.serverStarted == after.serverStarted
		if now := level(name); sameRun && now != nil && *now >= old {
			return new((*now - old) / after.at.Sub(before.at).Seconds())
		}
		return nil
	}
	fraction := func(part, whole *float64) *float64 {
		if part == nil || whole == nil || *whole == 0 {
			return nil
		}
		return new(min(1, *part / *whole))
	}
	pages := level("innodb_buffer_pool_pages_total")
	load := &activityv1.Load{
		CpuCores:              rate(cpuSeconds),
		StatementsPerSecond:   rate("questions"),
		ReadBytesPerSecond:    rate("innodb_data_read"),
		WrittenBytesPerSecond: rate("innodb_data_written"),
		SyncsPerSecond:        rate("innodb_data_fsyncs"),
		BufferPoolUsed:        fraction(level("innodb_buffer_pool_pages_data"), pages),
		BufferPoolDirty:       fraction(level("innodb_buffer_pool_pages_dirty"), pages),
	}
	if misses := fraction(rate("innodb_buffer_pool_reads"), rate("innodb_buffer_pool_read_requests")); misses != nil {
		load.BufferPoolHitRate = new(1 - *misses)
	}
	if size := level("innodb_page_size"); size != nil && pages != nil {
		load.BufferPoolBytes = new(uint64(*size * *pages))
	}
	if resident := level(residentBytes); resident != nil {
		load.MemoryBytes = new(uint64(*resident))
	}
	return load
}
