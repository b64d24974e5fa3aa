package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/flood"
)

const (
	overloadGateways = 10
	overloadRows     = 1 << 17

	// normalLoad and surgeLoad are arrival rates, as multiples of the server's capacity.
	normalLoad, surgeLoad = 0.5, 3
	surgeTimeout          = time.Second
	surgeAttempts         = 3

	scanningClients = 500
	// keyRate is the number of requests by key that each user sends per second.
	keyRate = 50
	// patientTimeout exceeds the gateway's own limits on a wait.
	patientTimeout = time.Minute

	// The scans belong to appUser.
	appUser, otherUser = "app", "other"
)

// overloadConfig holds the settings of the overload benchmark.
type overloadConfig struct {
	PhaseSeconds int `json:"phase_seconds"`
	// ScanMillis is the server CPU time that a scan should take.
	ScanMillis int `json:"scan_milliseconds"`
}

// overloadScenario is one measurement of the overload benchmark.
type overloadScenario struct {
	name string
	// gateways is 0 for a direct connection.
	gateways int
	measure  func(*overloadBench, context.Context, overloadScenario) error
}

func overloadScenarios() []overloadScenario {
	return []overloadScenario{
		{"scans-1", 1, (*overloadBench).measureScans},
		{"scans-10", overloadGateways, (*overloadBench).measureScans},
		{"surge-1", 1, (*overloadBench).measureSurge},
		{"surge-10", overloadGateways, (*overloadBench).measureSurge},
		// This comes last, because it leaves the server full of abandoned statements.
		{"surge-direct", 0, (*overloadBench).measureSurge},
	}
}

// overloadBench is one server behind several gateways, all with default limits.
type overloadBench struct {
	*fixture
	report *overloadReport
	phase  time.Duration
}

// runOverloadBench starts a cluster, and calls each for every scenario with the function that
// measures it. It reports the results so far even after an error.
func runOverloadBench(
	ctx context.Context, cfg *config, w io.Writer, each func(name string, measure func() error) error,
) error {
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	bin, err := filepath.Abs(cfg.pelorus)
	if err != nil {
		return err
	}
	const file = "{flavor: %s, gateways: %d, keyspaces: [{name: plain, shards: ['-'], replicas: 0, durability: none}]}"
	fx, err := startCluster(ctx, &config{}, bin, dir,
		map[string]string{"cluster.yaml": fmt.Sprintf(file, cfg.Flavor, overloadGateways)})
	if fx != nil {
		defer fx.close(w)
	}
	if err != nil {
		return err
	}
	r := &overloadReport{Started: time.Now().UTC(), Machine: describeMachine(), Config: cfg.overload}
	b := &overloadBench{fixture: fx, report: r, phase: time.Duration(cfg.overload.PhaseSeconds) * time.Second}
	if err := b.load(ctx); err != nil {
		return fmt.Errorf("load the overload benchmark's table: %w", err)
	}
	if err := b.calibrate(ctx); err != nil {
		return fmt.Errorf("measure the cost of a scan: %w", err)
	}
	r.Server = fx.version
	for _, s := range overloadScenarios() {
		err = each(s.name, func() error { return s.measure(b, ctx, s) })
		if err != nil {
			err = fmt.Errorf("%s: %w", s.name, err)
			break
		}
	}
	r.print(w)
	return errors.Join(err, r.save(cfg.out, w))
}

// logins returns those of a user on the first gateways, or the direct one if gateways is 0.
func (b *overloadBench) logins(user string, gateways int) (logins []client.Config) {
	role := devcluster.RoleGateway
	if gateways == 0 {
		role, user = devcluster.RoleMysqld, benchUser
	}
	for _, p := range b.processes {
		if p.Role == role {
			login := client.Config{Addr: fmt.Sprint("127.0.0.1:", p.Port), User: user, Database: "plain"}
			logins = append(logins, login)
		}
	}
	return logins[:max(gateways, 1)]
}

// load creates the users and the table.
func (b *overloadBench) load(ctx context.Context) error {
	if err := b.addTargets([]*target{{name: targetDirect, user: benchUser, db: "plain"}}); err != nil {
		return err
	}
	if err := b.createUser(ctx); err != nil {
		return err
	}
	conn, err := client.Dial(ctx, b.logins("root", 1)[0])
	if err != nil {
		return err
	}
	defer conn.Close()
	statements := []string{
		"CREATE TABLE item (id int PRIMARY KEY, name varchar(20) NOT NULL)", "INSERT INTO item VALUES (0, 'item')",
	}
	for _, user := range []string{appUser, otherUser} {
		statements = append(statements, "CREATE USER "+user, "GRANT SELECT ON plain.* TO "+user)
	}
	for n := 1; n < overloadRows; n *= 2 {
		statements = append(statements, fmt.Sprintf("INSERT INTO item SELECT id + %d, name FROM item", n))
	}
	return conn.ExecAll(ctx, statements...)
}

// scanSQL returns the expensive query. Each alias gives another digest, so that a scenario does not
// benefit from what the gateways have learned about the query in an earlier one.
func scanSQL(alias string, rows int) string {
	return fmt.Sprintf("SELECT SUM(CRC32(SHA2(name, 512))) AS %s FROM item WHERE id < %d",
		strings.ReplaceAll(alias, "-", "_"), rows)
}

// calibrate finds the number of rows whose scan takes the configured CPU time.
func (b *overloadBench) calibrate(ctx context.Context) error {
	direct := b.target(targetDirect)
	conn, err := direct.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	millis := func(rows int) (float64, error) {
		const repeats = 30 // the kernel reports CPU time in steps of 10 ms
		_, before, err := direct.cpu()
		if err != nil {
			return 0, err
		}
		for range repeats {
			if _, err := conn.Exec(ctx, scanSQL("calibration", rows)); err != nil {
				return 0, err
			}
		}
		_, after, err := direct.cpu()
		return max(after-before, tick).Seconds() * 1000 / repeats, err
	}
	const trialRows = overloadRows / 8
	trial, err := millis(trialRows)
	if err != nil {
		return err
	}
	r := b.report
	r.ScanRows = min(overloadRows, int(trialRows*float64(r.Config.ScanMillis)/trial))
	r.ScanMillis, err = millis(r.ScanRows)
	return err
}

func (b *overloadBench) scans(s overloadScenario, timeout time.Duration) flood.Load {
	query := scanSQL(s.name, b.report.ScanRows)
	return flood.Load{
		Logins: b.logins(appUser, s.gateways), Timeout: timeout,
		Request: func(ctx context.Context, conn *client.Conn, _ int) error { return conn.ExecAll(ctx, query) },
	}
}

// capacity returns the scans per second that the server completes for just enough clients to keep
// it busy. They connect directly, so a gateway that admits too little cannot lower its own mark.
func (b *overloadBench) capacity(ctx context.Context) (float64, error) {
	began := time.Now()
	clients := b.scans(overloadScenario{name: "capacity"}, patientTimeout).Start(ctx, 2*runtime.NumCPU(), 0)
	err := retry.Sleep(ctx, b.phase/2)
	counts := clients.Stop()
	if counts.Errors() > 0 || counts.Served == 0 {
		return 0, fmt.Errorf("measure the server's capacity: %s", counts)
	}
	return float64(counts.Served) / time.Since(began).Seconds(), err
}

// measureSurge sends a normal load, a surge, and the normal load again.
func (b *overloadBench) measureSurge(ctx context.Context, s overloadScenario) error {
	// The speed of a virtual machine drifts, so each scenario has its own measurement.
	capacity, err := b.capacity(ctx)
	if err != nil {
		return err
	}
	schedule := flood.Schedule(b.phase, normalLoad*capacity, surgeLoad*capacity, normalLoad*capacity)
	arrivals, counts := b.scans(s, surgeTimeout).Arrive(ctx, schedule, surgeAttempts)
	if err := ctx.Err(); err != nil {
		return err
	}
	if counts.Served == 0 {
		return fmt.Errorf("no scan succeeded: %s", counts)
	}
	result := summarizeSurge(arrivals, b.report.Config.PhaseSeconds, capacity)
	result.Gateways = s.gateways
	result.Attempts = counts
	b.report.Surges = append(b.report.Surges, result)
	return nil
}

// measureScans times requests by key, first alone and then beside the scanning clients.
func (b *overloadBench) measureScans(ctx context.Context, s overloadScenario) error {
	byKey := func(user string, length time.Duration) latencies {
		load := flood.Load{
			Logins: b.logins(user, s.gateways), Timeout: patientTimeout,
			Request: func(ctx context.Context, conn *client.Conn, n int) error {
				return conn.ExecAll(ctx, fmt.Sprint("SELECT name FROM item WHERE id = ", n%overloadRows))
			},
		}
		return summarizeLatencies(load.Arrive(ctx, flood.Schedule(length, keyRate), 1))
	}
	result := scansResult{Gateways: s.gateways, Alone: byKey(appUser, b.phase/4)}
	if result.Alone.Counts.Errors() > 0 {
		return fmt.Errorf("requests by key fail without any load: %s", result.Alone.Counts)
	}
	// There is no warm-up: the time that the gateways need to adapt is part of the result.
	scanners := b.scans(s, patientTimeout).Start(ctx, scanningClients, 0)
	began := time.Now()
	var users sync.WaitGroup
	users.Go(func() { result.SameUser = byKey(appUser, b.phase) })
	users.Go(func() { result.OtherUser = byKey(otherUser, b.phase) })
	users.Wait()
	result.ScansPerSecond = float64(scanners.Counts().Served) / time.Since(began).Seconds()
	result.Scans = scanners.Stop()
	if err := ctx.Err(); err != nil {
		return err
	}
	if result.Scans.Served == 0 {
		return fmt.Errorf("no scan succeeded: %s", result.Scans)
	}
	b.report.Scans = append(b.report.Scans, result)
	return nil
}
