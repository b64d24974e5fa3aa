package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	sampleInterval = time.Second
	// listInterval is how often the monitor looks for new processes.
	listInterval = 10 * time.Second
	clientPause  = 50 * time.Millisecond
	// currentLag allows for the time between two heartbeats.
	currentLag     = 2 * time.Second
	catchUpTimeout = time.Hour
)

// peaks has the highest values during one step.
type peaks struct {
	// DiskBytes is the size of all the cluster's files, with replicas and binlogs. It lacks the
	// sort files, which servers unlink at once.
	DiskBytes int64 `json:"disk_bytes"`
	// ServerMiB and PelorusMiB are the resident memory of the largest process of each kind.
	ServerMiB  float64 `json:"server_mib"`
	PelorusMiB float64 `json:"pelorus_mib"`
	// Lag is the age of a replica's newest heartbeat.
	Lag time.Duration `json:"replica_lag_ns"`
	// Request is the client's time for a read and an update.
	Request time.Duration `json:"request_ns"`
}

// monitor runs a client, and samples the cluster's disk, memory and replica lag.
type monitor struct {
	bench    *largeBench
	cancel   context.CancelFunc
	running  sync.WaitGroup
	replicas map[string]*client.Conn // by tablet; only the sampler uses it
	// Only the client uses these until it has stopped.
	increments int
	clientErr  error

	mu    sync.Mutex
	peaks peaks
	// currentAt is when the last sample began that found every replica current.
	currentAt time.Time
}

// startMonitor starts a monitor whose client uses the orders from 1 to rows.
func startMonitor(ctx context.Context, b *largeBench, rows int) *monitor {
	active, cancel := context.WithCancel(ctx)
	m := &monitor{bench: b, cancel: cancel, replicas: map[string]*client.Conn{}}
	m.running.Go(func() { m.runSampler(active) })
	m.running.Go(func() { m.clientErr = m.runClient(ctx, active, rows) })
	return m
}

// stop returns the number of the client's updates, and the error that has ended it early.
func (m *monitor) stop() (increments int, _ error) {
	m.cancel()
	m.running.Wait()
	for _, conn := range m.replicas {
		conn.Close()
	}
	return m.increments, m.clientErr
}

// runClient finishes its request when active ends, so that the number of updates is known.
func (m *monitor) runClient(ctx, active context.Context, rows int) error {
	conn, err := client.Dial(ctx, m.bench.login)
	if err != nil {
		return err
	}
	defer conn.Close()
	random := rand.New(rand.NewPCG(2, 0))
	for retry.Sleep(active, clientPause) == nil {
		where, began := fmt.Sprint(" WHERE id = ", 1+random.IntN(rows)), time.Now()
		_, found, readErr := conn.QueryAll(ctx, "SELECT n FROM orders"+where)
		_, updateErr := conn.Exec(ctx, "UPDATE orders SET n = n + 1"+where)
		if err := errors.Join(readErr, updateErr); err != nil {
			return fmt.Errorf("the client has failed at %s: %w", began.Format(time.TimeOnly), err)
		}
		if len(found) != 1 {
			return fmt.Errorf("the client has found %d orders%s", len(found), where)
		}
		m.increments++
		m.raise(peaks{Request: time.Since(began)})
	}
	return nil
}

func (m *monitor) runSampler(ctx context.Context) {
	processes, listedAt := m.bench.processes, time.Now()
	for retry.Sleep(ctx, sampleInterval) == nil {
		if time.Since(listedAt) > listInterval {
			var list []devcluster.Process
			out, err := m.bench.pelorus(ctx, "local", "ps", "--dir", m.bench.dir, "--json")
			if err == nil && json.Unmarshal(out, &list) == nil {
				processes, listedAt = list, time.Now()
			}
		}
		m.sample(ctx, processes)
	}
}

func (m *monitor) sample(ctx context.Context, processes []devcluster.Process) {
	began, areCurrent := time.Now(), true
	m.raise(peaks{DiskBytes: diskUsage(m.bench.dir, "*")})
	for _, p := range processes {
		if p.Pid == nil {
			continue
		}
		resident, _ := residentMB(*p.Pid) // a process that has ended uses none
		if p.Role != devcluster.RoleMysqld {
			m.raise(peaks{PelorusMiB: resident})
			continue
		}
		m.raise(peaks{ServerMiB: resident})
		if !isPrimary(p) {
			lag, err := m.readLag(ctx, p) // fails while a new tablet starts
			areCurrent = areCurrent && err == nil && lag < currentLag
			m.raise(peaks{Lag: lag})
		}
	}
	if areCurrent {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.currentAt = began
	}
}

func (m *monitor) readLag(ctx context.Context, replica devcluster.Process) (_ time.Duration, err error) {
	conn := m.replicas[replica.Tablet]
	if conn == nil || conn.Broken() {
		if conn, err = m.bench.dialServer(ctx, replica); err != nil {
			return 0, err
		}
		m.replicas[replica.Tablet] = conn
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT TIMESTAMPDIFF(MICROSECOND, MAX(ts), UTC_TIMESTAMP(6)) FROM "+flavor.Sidecar+".heartbeat")
	if err != nil {
		return 0, err
	}
	micros, err := strconv.Atoi(string(rows[0][0]))
	return time.Duration(micros) * time.Microsecond, err
}

func (m *monitor) raise(p peaks) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peaks = peaks{
		DiskBytes: max(m.peaks.DiskBytes, p.DiskBytes),
		ServerMiB: max(m.peaks.ServerMiB, p.ServerMiB), PelorusMiB: max(m.peaks.PelorusMiB, p.PelorusMiB),
		Lag: max(m.peaks.Lag, p.Lag), Request: max(m.peaks.Request, p.Request),
	}
}

// takePeaks returns the peaks since its last call.
func (m *monitor) takePeaks() (p peaks) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p, m.peaks = m.peaks, peaks{}
	return p
}

// awaitReplicas waits until every replica has applied what the primaries have written so far.
func (m *monitor) awaitReplicas(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for earliest := time.Now().Add(currentLag); retry.Sleep(ctx, pollInterval) == nil; {
		m.mu.Lock()
		areCurrent := m.currentAt.After(earliest)
		m.mu.Unlock()
		if areCurrent {
			return nil
		}
	}
	return fmt.Errorf("wait for the replicas: %w", ctx.Err())
}

// diskUsage returns the bytes of the files below dir whose names match a pattern. It skips those
// that are deleted meanwhile.
func diskUsage(dir, pattern string) (bytes int64) {
	_ = filepath.Walk(dir, func(path string, file fs.FileInfo, err error) error {
		if matches, _ := filepath.Match(pattern, filepath.Base(path)); matches && err == nil {
			bytes += file.Size()
		}
		return nil
	})
	return bytes
}
