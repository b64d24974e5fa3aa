// Package rows measures how fast rows are moved between shards, in one run with what anybody has: mysqldump piped into mysql and the targets' own LOAD DATA for the copy, and CHECKSUM TABLE for the
// comparison. An application writes meanwhile, but not while these peers run. It starts its own cluster on loopback, and removes it when it ends.
//
// It decides nothing: no test depends on a time that it measures.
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

	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Config says what is measured.
type Config struct {
	// Bin is the program, Flavor the family of the servers, Dir an empty directory.
	Bin, Flavor, Dir string
	// Rows is how many rows the table has, of about 200 bytes as sysbench makes them; Changes is the backlog that is caught up with.
	Rows, Changes, Rounds int
	// Writes is how many statements in a second an application sends through the gateway meanwhile; 0 for none.
	Writes int
	// Only names what is measured, by the constants below; all if empty.
	Only []string
}

func (c *Config) wants(what string) bool { return len(c.Only) == 0 || slices.Contains(c.Only, what) }

// Sample is one measurement. Rates are in rows or statements per second.
type Sample struct {
	What  string  `json:"what"`
	Round int     `json:"round"`
	Rate  float64 `json:"per_second"`
}

// What is measured.
const (
	Copy     = "copy"
	Dump     = "mysqldump | mysql"
	Floor    = "LOAD DATA by the targets alone"
	Compare  = "verify"
	Checksum = "CHECKSUM TABLE"
	CatchUp  = "catch up with updates"
	Mixed    = "catch up with all three"
	Idle     = "point selects, idle"
	Busy     = "point selects while rows are copied"
	// Written is what the application got through during a measurement: its least figure is the one that matters.
	Written = "writes meanwhile"
	// Memory is the most that the agent of the source had, in MB.
	Memory = "agent's memory, MB"
)

const (
	stopTime   = time.Minute
	pollStep   = 50 * time.Millisecond
	selectTime = 5 * time.Second
	// writers write the backlog, each in transactions of perTxn changes.
	writers, perTxn = 8, 10
	readers         = 8
)

// bed is a running cluster.
type bed struct {
	Config
	up      bool
	control string
	creds   credentials.Credentials
	source  devcluster.Process
	targets [2]devcluster.Process
	gateway devcluster.Process
	agent   devcluster.Process
	samples []Sample
	w       io.Writer
}

// Run measures, and tells w how far it is.
func Run(ctx context.Context, cfg Config, w io.Writer) (_ []Sample, err error) {
	b := &bed{Config: cfg, w: w}
	defer func() {
		if !b.up {
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTime)
		defer cancel()
		_, ended := b.pelorus(ctx, "down", "--dir", b.cluster(), "--purge")
		err = errors.Join(err, ended)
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
	return b.samples, nil
}

func (b *bed) cluster() string { return filepath.Join(b.Dir, "cluster") }

func (b *bed) pelorus(ctx context.Context, args ...string) ([]byte, error) {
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
	// The servers get as much memory and log as one has that is not for a laptop. How safe a commit is stays as it is.
	clusterYAML = `flavor: %s
cells: [zone1]
server_options: [innodb_buffer_pool_size = 1G, %s = 1G]
keyspaces:
- {name: shop, shards: ["-"], replicas: 0, durability: none, vschema: vschema.json}
`
	vschemaJSON = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {"sbtest1": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`
	tableSQL    = "CREATE TABLE sbtest1 (id INT NOT NULL AUTO_INCREMENT PRIMARY KEY, k INT NOT NULL DEFAULT 0, c CHAR(120) NOT NULL DEFAULT '', pad CHAR(60) NOT NULL DEFAULT '', " + indexSQL + ")"
	indexSQL    = "KEY k_1 (k)"
)

func (b *bed) start(ctx context.Context) error {
	config, log := filepath.Join(b.Dir, "cluster.yaml"), "innodb_redo_log_capacity"
	if b.Flavor != "mysql" {
		log = "innodb_log_file_size"
	}
	for path, text := range map[string]string{config: fmt.Sprintf(clusterYAML, b.Flavor, log), filepath.Join(b.Dir, "vschema.json"): vschemaJSON} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
	}
	b.up = true
	if _, err := b.pelorus(ctx, "up", "--dir", b.cluster(), "--config", config, "--gateway-port", "0", "--control-port", "0", "--detach"); err != nil {
		return err
	}
	if err := b.find(ctx); err != nil {
		return err
	}
	// The table comes first, as with any database that has grown: shards that are added later have none yet.
	if _, err := b.pelorus(ctx, "schema", "apply", "shop", "--sql", tableSQL); err != nil {
		return err
	}
	if _, err := b.pelorus(ctx, "local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", b.cluster()); err != nil {
		return err
	}
	if err := b.find(ctx); err != nil {
		return err
	}
	return b.fill(ctx)
}

// find learns where the cluster's processes are.
func (b *bed) find(ctx context.Context) (err error) {
	out, err := b.pelorus(ctx, "local", "ps", "--dir", b.cluster(), "--json")
	if err != nil {
		return err
	}
	var list []devcluster.Process
	if err := json.Unmarshal(out, &list); err != nil {
		return fmt.Errorf("read the list of processes: %w", err)
	}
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
func (b *bed) db(p devcluster.Process) (*sql.DB, error) {
	return open(p, b.creds.DBA.User, b.creds.DBA.Password)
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

// fill makes the rows on the server itself.
func (b *bed) fill(ctx context.Context) error {
	fmt.Fprintf(b.w, "making %d rows\n", b.Rows)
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
		_, err := db.ExecContext(ctx, begin+fmt.Sprintf("INSERT INTO sbtest1 (id, k, c, pad) WITH RECURSIVE n AS (SELECT %d AS i UNION ALL SELECT i + 1 FROM n WHERE i < %d) "+
			"SELECT /*+ SET_VAR(cte_max_recursion_depth = 1000000) */ i, CRC32(i) %% 1000000, REPEAT(LPAD(CRC32(i + 1), 10, '0'), 11), REPEAT(LPAD(CRC32(i + 2), 10, '0'), 5) FROM n",
			from+1, min(from+step, b.Rows)))
		if err != nil {
			return fmt.Errorf("make rows: %w", err)
		}
	}
	return nil
}

// note keeps a measurement.
func (b *bed) note(round int, what string, n int, took time.Duration) {
	b.samples = append(b.samples, Sample{What: what, Round: round, Rate: float64(n) / took.Seconds()})
	fmt.Fprintf(b.w, "  %s: %.0f/s (%s)\n", what, float64(n)/took.Seconds(), took.Round(time.Millisecond))
}

func (b *bed) round(ctx context.Context, round int) error {
	name := fmt.Sprintf("shop.round%d", round)
	// The copy comes first in one round, and after its peer in the next.
	peer := func() error {
		if !b.wants(Dump) {
			return nil
		}
		return b.dump(ctx, round)
	}
	if round%2 == 1 {
		if err := peer(); err != nil {
			return err
		}
	}
	if err := b.writing(ctx, round, Copy, func() error { return b.copy(ctx, round, name) }); err != nil {
		return err
	}
	if round%2 == 0 {
		if err := peer(); err != nil {
			return err
		}
	}
	for _, s := range []struct {
		what string
		do   func(context.Context, int, string) error
	}{{Compare, b.compare}, {Checksum, b.checksum}, {Floor, b.floor}, {CatchUp, b.catchUp(CatchUp, b.update)}, {Mixed, b.catchUp(Mixed, b.mixed)}} {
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

// copy measures from the command until all rows are there, with their indexes.
func (b *bed) copy(ctx context.Context, round int, name string) error {
	began := time.Now()
	if _, err := b.pelorus(ctx, "reshard", "create", name, "--source-shards=-", "--target-shards=-80,80-", "--wait"); err != nil {
		return err
	}
	b.note(round, Copy, b.Rows, time.Since(began))
	return nil
}

// memory reads the most that the agent of the source had.
func (b *bed) memory(round int) error {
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
	return errors.New("the kernel does not say how much memory the agent had")
}

// dump copies the same rows as people do without a tool for it, to one server.
func (b *bed) dump(ctx context.Context, round int) error {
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
	from := exec.CommandContext(ctx, "mysqldump", append(login, "--port="+strconv.Itoa(b.source.Port), "--single-transaction", "--quick", "--no-tablespaces", "shop", "sbtest1")...)
	to := exec.CommandContext(ctx, "mysql", append(login, "--port="+strconv.Itoa(b.targets[0].Port), "peer")...)
	var said bytes.Buffer
	from.Stderr, to.Stderr = &said, &said
	from.Env = append(os.Environ(), "MYSQL_PWD="+b.creds.DBA.Password)
	to.Env = from.Env
	if to.Stdin, err = from.StdoutPipe(); err != nil {
		return err
	}
	if err := from.Start(); err != nil {
		return fmt.Errorf("mysqldump: %w", err)
	}
	err = to.Run()
	if err = errors.Join(err, from.Wait()); err != nil {
		return fmt.Errorf("mysqldump | mysql: %w\n%s", err, said.Bytes())
	}
	b.note(round, Dump, b.Rows, time.Since(began))
	_, err = db.ExecContext(ctx, "DROP DATABASE peer")
	return err
}

func (b *bed) compare(ctx context.Context, round int, name string) error {
	return b.writing(ctx, round, Compare, func() error {
		began := time.Now()
		if _, err := b.pelorus(ctx, "reshard", "verify", name, "--wait"); err != nil {
			return err
		}
		b.note(round, Compare, b.Rows, time.Since(began))
		return nil
	})
}

// checksum lets the source's server alone compute what it can say of a table by itself.
func (b *bed) checksum(ctx context.Context, round int, _ string) error {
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
	b.note(round, Checksum, b.Rows, time.Since(began))
	return nil
}

// selects measures what the source's server does for others while its rows are copied, and while they are not.
func (b *bed) selects(ctx context.Context, round int) error {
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

func (b *bed) read(ctx context.Context, round int, what string) error {
	db, err := b.db(b.source)
	if err != nil {
		return err
	}
	defer db.Close()
	began := time.Now()
	until, cancel := context.WithDeadline(ctx, began.Add(selectTime))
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
	b.note(round, what, int(count.Load()), time.Since(began))
	return nil
}
