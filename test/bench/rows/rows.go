// Package rows benchmarks moving rows between shards. The same run measures standard tools as
// baselines: mysqldump piped into mysql and LOAD DATA for the copy, and CHECKSUM TABLE for
// verification. A write workload runs concurrently, except during the baselines. The package starts
// its own cluster on loopback and removes it afterward.
//
// No test depends on the results.
package rows

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Config configures the benchmark.
type Config struct {
	// Bin is the pelorus binary, Flavor the server flavor, and Dir an empty directory.
	Bin, Flavor, Dir string
	// Rows is the number of sysbench-style rows of about 200 bytes. Changes is the size of the
	// catch-up backlog.
	Rows, Changes, Rounds int
	// Writes is the number of concurrent writes per second through the gateway. Zero disables them.
	Writes int
	// Only selects measurements by the names below. Empty selects all.
	Only []string
}

func (c *Config) wants(what string) bool { return len(c.Only) == 0 || slices.Contains(c.Only, what) }

// Sample is one measurement. Rates are in rows or statements per second.
type Sample struct {
	What  string  `json:"what"`
	Round int     `json:"round"`
	Rate  float64 `json:"per_second"`
}

// Measurement names.
const (
	Copy     = "copy"
	Merge    = "merge"
	Dump     = "mysqldump | mysql"
	Floor    = "LOAD DATA"
	Compare  = "verify"
	Checksum = "CHECKSUM TABLE"
	CatchUp  = "catch up with updates"
	Mixed    = "catch up with mixed DML"
	// Backlog and MixedBacklog are the rates at which the source committed the two backlogs.
	Backlog      = "source commits updates"
	MixedBacklog = "source commits mixed DML"
	Idle         = "source reads when idle"
	Busy         = "source reads during copy"
	// Written is the write rate achieved during a measurement. Its minimum is the relevant value.
	Written = "concurrent writes"
	// Memory is the peak resident memory of the source's agent, in MB.
	Memory = "agent memory (MB)"
)

const (
	stopTimeout    = time.Minute
	pollInterval   = 50 * time.Millisecond
	selectDuration = 5 * time.Second
	// writers write the backlog, each in transactions of perTxn changes.
	writers, perTxn = 8, 10
	readers         = 8
)

// fixture is the running benchmark cluster.
type fixture struct {
	Config
	up        bool
	control   string
	creds     credentials.Credentials
	source    devcluster.Process
	targets   [2]devcluster.Process
	gateway   devcluster.Process
	agent     devcluster.Process
	processes []devcluster.Process
	samples   []Sample
	w         io.Writer
}

// Run runs the benchmark and writes progress to w.
func Run(ctx context.Context, cfg Config, w io.Writer) (_ []Sample, err error) {
	b := &fixture{Config: cfg, w: w}
	defer func() {
		if !b.up {
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		_, downErr := b.pelorus(ctx, "down", "--dir", b.cluster(), "--purge")
		err = errors.Join(err, downErr)
	}()
	if err := b.start(ctx); err != nil {
		return nil, err
	}
	for round := range cfg.Rounds {
		fmt.Fprintf(w, "moving rows, round %d of %d\n", round+1, cfg.Rounds)
		if err := b.round(ctx, round); err != nil {
			return b.samples, err
		}
	}
	if b.wants(Merge) {
		err = b.merges(ctx)
	}
	return b.samples, err
}

func (b *fixture) cluster() string { return filepath.Join(b.Dir, "cluster") }

func (b *fixture) pelorus(ctx context.Context, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, b.Bin, args...)
	cmd.Env = append(os.Environ(), "PELORUS_CONTROL="+b.control)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("pelorus %s: %w\n%s%s", strings.Join(args, " "), err, out, stderr.Bytes())
	}
	return out, nil
}

const (
	// Use a production-sized buffer pool and redo log. Commit durability settings are unchanged.
	clusterYAML = `flavor: %s
cells: [zone1]
server_options: [innodb_buffer_pool_size = 1G, %s = 1G]
keyspaces:
- {name: shop, shards: ["-"], replicas: 0, durability: none, vschema: vschema.json}
`
	vschemaJSON = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {"sbtest1": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`
	tableSQL    = "CREATE TABLE sbtest1 (id INT NOT NULL AUTO_INCREMENT PRIMARY KEY, k INT NOT NULL DEFAULT 0, c " +
		"CHAR(120) NOT NULL DEFAULT '', pad CHAR(60) NOT NULL DEFAULT '', " + indexSQL + ")"
	indexSQL = "KEY k_1 (k)"
)

func (b *fixture) start(ctx context.Context) error {
	config, log := filepath.Join(b.Dir, "cluster.yaml"), "innodb_redo_log_capacity"
	if b.Flavor != "mysql" {
		log = "innodb_log_file_size"
	}
	for path, text := range map[string]string{
		config: fmt.Sprintf(clusterYAML, b.Flavor, log), filepath.Join(b.Dir, "vschema.json"): vschemaJSON,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
	}
	b.up = true
	if _, err := b.pelorus(ctx, "up", "--dir", b.cluster(), "--config", config, "--gateway-port", "0", "--control-port",
		"0", "--detach"); err != nil {
		return err
	}
	if err := b.findProcesses(ctx); err != nil {
		return err
	}
	// Create the table first, so that the shards added later lack it, as in a real reshard.
	if _, err := b.pelorus(ctx, "schema", "apply", "shop", "--sql", tableSQL); err != nil {
		return err
	}
	if _, err := b.pelorus(ctx, "local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir",
		b.cluster()); err != nil {
		return err
	}
	if err := b.findProcesses(ctx); err != nil {
		return err
	}
	return b.fill(ctx)
}

// findProcesses reads the ports and PIDs of the cluster's processes.
func (b *fixture) findProcesses(ctx context.Context) (err error) {
	out, err := b.pelorus(ctx, "local", "ps", "--dir", b.cluster(), "--json")
	if err != nil {
		return err
	}
	var list []devcluster.Process
	if err := json.Unmarshal(out, &list); err != nil {
		return fmt.Errorf("read the list of processes: %w", err)
	}
	b.processes = list
	for _, p := range list {
		switch {
		case p.Role == devcluster.RoleControl:
			b.control = net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
		case p.Role == devcluster.RoleMysqld && p.Shard == "-":
			b.source = p
		case p.Role == devcluster.RoleMysqld && p.Shard == "-80":
			b.targets[0] = p
		case p.Role == devcluster.RoleMysqld && p.Shard == "80-":
			b.targets[1] = p
		case p.Role == devcluster.RoleGateway:
			b.gateway = p
		case p.Role == devcluster.RoleTablet && p.Shard == "-":
			b.agent = p
		}
	}
	b.creds, err = credentials.Load(filepath.Join(b.cluster(), "credentials.yaml"))
	return err
}

// db opens a pool of connections to a server.
func (b *fixture) db(p devcluster.Process) (*sql.DB, error) {
	return open(p, b.creds.DBA.User, b.creds.DBA.On(p).Secret())
}

func open(p devcluster.Process, user, password string) (*sql.DB, error) {
	c := mysql.NewConfig()
	c.User, c.Passwd, c.Net, c.DBName = user, password, "tcp", "shop"
	c.Addr = net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
	c.InterpolateParams = true
	connector, err := mysql.NewConnector(c)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(readers)
	return db, nil
}

// fill generates the rows directly on the source server.
func (b *fixture) fill(ctx context.Context) error {
	fmt.Fprintf(b.w, "generating %d rows\n", b.Rows)
	db, err := b.db(b.source)
	if err != nil {
		return err
	}
	defer db.Close()
	const step = 50_000
	begin := ""
	if b.Flavor != "mysql" {
		begin = "SET STATEMENT max_recursive_iterations = 1000000 FOR "
	}
	for from := 0; from < b.Rows; from += step {
		_, err := db.ExecContext(ctx,
			begin+
				fmt.Sprintf(
					"INSERT INTO sbtest1 (id, k, c, pad) WITH RECURSIVE n AS (SELECT %d AS i UNION ALL SELECT i + 1 "+
						"FROM n WHERE i < %d) "+
						"SELECT /*+ SET_VAR(cte_max_recursion_depth = 1000000) */ i, CRC32(i) %% 1000000, "+
						"REPEAT(LPAD(CRC32(i + "+
						"1), 10, '0'), 11), REPEAT(LPAD(CRC32(i + 2), 10, '0'), 5) FROM n",
					from+1, min(from+step, b.Rows)))
		if err != nil {
			return fmt.Errorf("generate rows: %w", err)
		}
	}
	return nil
}

// record stores and prints a measurement.
func (b *fixture) record(round int, what string, n int, took time.Duration) {
	b.samples = append(b.samples, Sample{What: what, Round: round, Rate: float64(n) / took.Seconds()})
	fmt.Fprintf(b.w, "  %s: %.0f/s (%s)\n", what, float64(n)/took.Seconds(), took.Round(time.Millisecond))
}

func (b *fixture) round(ctx context.Context, round int) error {
	name := fmt.Sprintf("shop.round%d", round)
	// Alternate the order of the copy and its baseline between rounds.
	baseline := func() error {
		if !b.wants(Dump) {
			return nil
		}
		return b.dump(ctx, round)
	}
	if round%2 == 1 {
		if err := baseline(); err != nil {
			return err
		}
	}
	if err := b.withWrites(ctx, round, Copy, func() error { return b.copy(ctx, round, name) }); err != nil {
		return err
	}
	if round%2 == 0 {
		if err := baseline(); err != nil {
			return err
		}
	}
	for _, s := range []struct {
		what string
		do   func(context.Context, int, string) error
	}{
		{Compare, b.compare}, {Checksum, b.checksum}, {Floor, b.floor}, {CatchUp, b.catchUp(CatchUp, b.update)},
		{Mixed, b.catchUp(Mixed, b.mixed)},
	} {
		if !b.wants(s.what) {
			continue
		}
		if err := s.do(ctx, round, name); err != nil {
			return err
		}
	}
	if err := b.memory(round); err != nil {
		return err
	}
	if _, err := b.pelorus(ctx, "reshard", "cancel", name, "--wait"); err != nil || !b.wants(Busy) {
		return err
	}
	return b.selects(ctx, round)
}

// copy measures the time until all rows are copied and indexed.
func (b *fixture) copy(ctx context.Context, round int, name string) error {
	return b.timeCopy(round, Copy, func() error {
		_, err := b.pelorus(ctx, "reshard", "create", name, "--source-shards=-", "--target-shards=-80,80-", "--wait")
		return err
	})
}

// memory records the peak resident memory of the source's agent.
func (b *fixture) memory(round int) error {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", *b.agent.Pid))
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			kb, err := strconv.Atoi(strings.Fields(rest)[0])
			b.samples = append(b.samples, Sample{What: Memory, Round: round, Rate: float64(kb) / 1024})
			return err
		}
	}
	return errors.New("the agent's /proc status has no VmHWM line")
}

// dump copies the same rows to one server with mysqldump.
func (b *fixture) dump(ctx context.Context, round int) error {
	db, err := b.db(b.targets[0])
	if err != nil {
		return err
	}
	defer db.Close()
	for _, q := range []string{"DROP DATABASE IF EXISTS peer", "CREATE DATABASE peer"} {
		if _, err := db.ExecContext(ctx, q); err != nil {
			return err
		}
	}
	began := time.Now()
	login := []string{"--protocol=tcp", "--host=127.0.0.1", "--user=" + b.creds.DBA.User}
	from := exec.CommandContext(ctx, "mysqldump", append(login, "--port="+strconv.Itoa(b.source.Port),
		"--single-transaction", "--quick", "--no-tablespaces", "shop", "sbtest1")...)
	to := exec.CommandContext(ctx, "mysql", append(login, "--port="+strconv.Itoa(b.targets[0].Port), "peer")...)
	var stderr bytes.Buffer
	from.Stderr, to.Stderr = &stderr, &stderr
	from.Env = append(os.Environ(), "MYSQL_PWD="+b.creds.DBA.On(b.source).Secret())
	to.Env = append(os.Environ(), "MYSQL_PWD="+b.creds.DBA.On(b.targets[0]).Secret())
	if to.Stdin, err = from.StdoutPipe(); err != nil {
		return err
	}
	if err := from.Start(); err != nil {
		return fmt.Errorf("mysqldump: %w", err)
	}
	err = to.Run()
	if err = errors.Join(err, from.Wait()); err != nil {
		return fmt.Errorf("mysqldump | mysql: %w\n%s", err, stderr.Bytes())
	}
	b.record(round, Dump, b.Rows, time.Since(began))
	_, err = db.ExecContext(ctx, "DROP DATABASE peer")
	return err
}

func (b *fixture) compare(ctx context.Context, round int, name string) error {
	return b.withWrites(ctx, round, Compare, func() error {
		began := time.Now()
		if _, err := b.pelorus(ctx, "reshard", "verify", name, "--wait"); err != nil {
			return err
		}
		b.record(round, Compare, b.Rows, time.Since(began))
		return nil
	})
}

// checksum measures CHECKSUM TABLE on the source server.
func (b *fixture) checksum(ctx context.Context, round int, _ string) error {
	db, err := b.db(b.source)
	if err != nil {
		return err
	}
	defer db.Close()
	began := time.Now()
	var table, sum string
	if err := db.QueryRowContext(ctx, "CHECKSUM TABLE sbtest1").Scan(&table, &sum); err != nil {
		return err
	}
	b.record(round, Checksum, b.Rows, time.Since(began))
	return nil
}

// selects measures the source's point select throughput with and without a running copy.
func (b *fixture) selects(ctx context.Context, round int) error {
	if err := b.read(ctx, round, Idle); err != nil {
		return err
	}
	name := fmt.Sprintf("shop.busy%d", round)
	if _, err := b.pelorus(ctx, "reshard", "create", name, "--source-shards=-", "--target-shards=-80,80-"); err != nil {
		return err
	}
	if err := b.read(ctx, round, Busy); err != nil {
		return err
	}
	_, err := b.pelorus(ctx, "reshard", "cancel", name, "--wait")
	return err
}

func (b *fixture) read(ctx context.Context, round int, what string) error {
	db, err := b.db(b.source)
	if err != nil {
		return err
	}
	defer db.Close()
	began := time.Now()
	until, cancel := context.WithDeadline(ctx, began.Add(selectDuration))
	defer cancel()
	var count atomic.Int64
	var work sync.WaitGroup
	for i := range readers {
		work.Go(func() {
			for id := i; until.Err() == nil; id = (id*31 + 17) % b.Rows {
				var c string
				if err := db.QueryRowContext(ctx, "SELECT c FROM sbtest1 WHERE id = ?", id+1).Scan(&c); err != nil {
					return
				}
				count.Add(1)
			}
		})
	}
	work.Wait()
	b.record(round, what, int(count.Load()), time.Since(began))
	return nil
}
