package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/orders"
)

// The parts of the large benchmark. Each starts a cluster of its own for each size.
const (
	partTable   = "table"
	partQueries = "queries"
)

const (
	// orderBytes and lineBytes are the disk space of an order and of a line item, with their
	// indexes and their shares of the smaller tables.
	orderBytes, lineBytes = 330, 230
	// minBufferPool is about the least with which a server can load the tables.
	minBufferPool = 16 << 20
	minLargeRows  = 2000

	largeDatabase = "large"
	reportSQL     = "SELECT region, COUNT(DISTINCT customer) FROM orders o JOIN customers c ON c.id = o.product " +
		"GROUP BY region ORDER BY region"
	// checksumSQL covers the columns that the client does not change.
	checksumSQL = "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, customer, token, product, note))) FROM orders"
)

// largeConfig holds the settings of the large benchmark.
type largeConfig struct {
	// Rows has the sizes of the table, in ascending order.
	Rows     []int    `json:"rows"`
	Parts    []string `json:"parts"`
	Replicas int      `json:"replicas"`
	dir      string
}

// bufferPool returns each server's buffer pool in bytes, which is a tenth of the smallest table.
func (c largeConfig) bufferPool() int { return max(minBufferPool, c.Rows[0]*orderBytes/10) >> 20 << 20 }

// largeBench is a cluster with two replicated shards.
type largeBench struct {
	*fixture
	cfg     *config
	out     io.Writer
	result  *largeResult
	admin   credentials.Login
	login   client.Config // to the gateway
	gateway *client.Conn
	// home is a session on the primary that has the tables until they are sharded. It is the single
	// server of all comparisons.
	home    *client.Conn
	monitor *monitor
}

// runLargeBench measures tables that are far larger than the buffer pools. It reports the results
// so far even after an error.
func runLargeBench(ctx context.Context, cfg *config, w io.Writer) (err error) {
	r := &largeReport{Started: time.Now().UTC(), Machine: describeMachine(), Config: cfg.large}
	defer func() {
		r.print(w)
		_, saveErr := saveJSON(cfg.out, r.Started.Format("large-20060102-150405.json"), r)
		err = errors.Join(err, saveErr)
	}()
	for _, rows := range cfg.large.Rows {
		result := &largeResult{Rows: rows}
		r.Sizes = append(r.Sizes, result)
		for _, part := range cfg.large.Parts {
			fmt.Fprintf(w, "%s, %d rows, buffer pools of %d MiB\n", part, rows, cfg.large.bufferPool()>>20)
			b := &largeBench{cfg: cfg, out: w, result: result}
			if err := b.run(ctx, part); err != nil {
				return fmt.Errorf("part %s with %d rows: %w", part, rows, err)
			}
		}
	}
	return nil
}

func (b *largeBench) clusterFile(shards int) string {
	const file = "{flavor: %s, server_options: ['innodb_buffer_pool_size = %d'], " +
		"keyspaces: [{name: %s, shards: %d, replicas: %d}]}"
	return fmt.Sprintf(file, b.cfg.Flavor, b.cfg.large.bufferPool(), largeDatabase, shards, b.cfg.large.Replicas)
}

func (b *largeBench) run(ctx context.Context, part string) error {
	dir, err := os.MkdirTemp(b.cfg.large.dir, "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	bin, err := filepath.Abs(b.cfg.pelorus)
	if err != nil {
		return err
	}
	b.fixture, err = startCluster(ctx, b.cfg, bin, dir, map[string]string{"cluster.yaml": b.clusterFile(2)})
	if b.fixture != nil {
		defer b.close(b.out)
	}
	if err != nil {
		return err
	}
	if err := b.connect(ctx); err != nil {
		return err
	}
	defer b.gateway.Close()

	rows, measure := b.result.Rows, b.measureTable
	if part == partQueries { // the orders are then only for the client
		rows, measure = minLargeRows, b.measureQueries
	}
	if err := b.loadTable(ctx, rows); err != nil {
		return fmt.Errorf("load the orders: %w", err)
	}
	if b.home, err = b.dialHome(ctx); err != nil {
		return err
	}
	defer b.home.Close()
	b.result.Server = b.home.ServerVersion()

	// The client leaves out the newest rows, which the last step purges.
	b.monitor = startMonitor(ctx, b, keptRows(rows))
	err = measure(ctx)
	increments, clientErr := b.monitor.stop()
	if err := errors.Join(err, clientErr); err != nil {
		return err
	}
	return b.expect(ctx, "SELECT SUM(n) FROM orders", [][]client.Value{{fmt.Append(nil, increments)}})
}

func keptRows(rows int) int { return rows - rows/20 }

func (b *largeBench) connect(ctx context.Context) error {
	creds, err := credentials.Load(filepath.Join(b.dir, "credentials.yaml"))
	if err != nil {
		return err
	}
	b.admin = creds.DBA
	for _, p := range b.processes {
		addr := fmt.Sprint("127.0.0.1:", p.Port)
		switch p.Role {
		case devcluster.RoleControl:
			b.env = append(b.env, "PELORUS_CONTROL="+addr)
		case devcluster.RoleGateway:
			b.login = client.Config{Addr: addr, User: "root", Database: largeDatabase}
		}
	}
	b.gateway, err = client.Dial(ctx, b.login)
	return err
}

func (b *largeBench) dialServer(ctx context.Context, server devcluster.Process) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{
		Addr: fmt.Sprint("127.0.0.1:", server.Port), User: b.admin.User, Password: b.admin.On(server).Secret(),
	})
}

func (b *largeBench) dialHome(ctx context.Context) (*client.Conn, error) {
	for _, p := range b.processes {
		if !isPrimary(p) {
			continue
		}
		conn, err := b.dialServer(ctx, p)
		if err != nil {
			return nil, err
		}
		// A shard that is not the home lacks either the table or its rows.
		if _, rows, _ := conn.QueryAll(ctx, "SELECT 1 FROM "+largeDatabase+".orders LIMIT 1"); len(rows) > 0 {
			return conn, conn.ExecAll(ctx, "USE "+largeDatabase, "SET sql_log_bin = 0")
		}
		conn.Close()
	}
	return nil, errors.New("no primary has the orders")
}

func isPrimary(p devcluster.Process) bool {
	return p.Role == devcluster.RoleMysqld && p.TabletType == "primary"
}

// loadTable creates orders with a random customer, token and product.
func (b *largeBench) loadTable(ctx context.Context, rows int) error {
	err := b.gateway.ExecAll(ctx, "CREATE TABLE customers (id BIGINT PRIMARY KEY, region INT)",
		"CREATE TABLE orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, customer BIGINT NOT NULL, token CHAR(32), "+
			"product INT, n INT, note VARCHAR(200))")
	if err != nil {
		return err
	}
	random, customers := rand.New(rand.NewPCG(1, 0)), rows/10
	err = b.insert(ctx, "customers", customers, func(id int) string { return fmt.Sprint(id, ",", id%20) })
	if err != nil {
		return err
	}
	err = b.insert(ctx, "orders", rows, func(id int) string {
		token := fmt.Sprintf("%016x%016x", random.Uint64(), random.Uint64())
		return fmt.Sprintf("%d,%d,'%s',%d,0,'%s'", id, 1+random.IntN(customers), token, 1+random.IntN(customers),
			strings.Repeat(token, 5))
	})
	if err != nil {
		return err
	}
	return b.addKeys(ctx, "orders", "ADD UNIQUE (token), ADD KEY (customer)")
}

// addKeys lets the servers sort the indexes of a loaded table, which would take most of the time
// otherwise.
func (b *largeBench) addKeys(ctx context.Context, table, clauses string) error {
	return b.gateway.ExecAll(ctx, "ALTER TABLE "+table+" "+clauses+", ALGORITHM = INPLACE", "ANALYZE TABLE "+table)
}

func (b *largeBench) insert(ctx context.Context, table string, rows int, values func(id int) string) error {
	const batch = 2000
	for first := 1; first <= rows; first += batch {
		var list []string
		for id := first; id < first+batch && id <= rows; id++ {
			list = append(list, values(id))
		}
		if _, err := b.gateway.Exec(ctx, "INSERT INTO "+table+" VALUES ("+strings.Join(list, "),(")+")"); err != nil {
			return err
		}
	}
	return nil
}

// step measures one operation, which starts when the replicas have applied the previous one.
func (b *largeBench) step(ctx context.Context, name string, do func() error) error {
	if err := b.monitor.awaitReplicas(ctx); err != nil {
		return err
	}
	b.monitor.takePeaks()
	began := time.Now()
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	s := largeStep{Name: name, Seconds: time.Since(began).Seconds()}
	// Replicas begin a long statement only when their primary has finished it.
	err := b.monitor.awaitReplicas(ctx)
	s.peaks = b.monitor.takePeaks()
	b.result.Steps = append(b.result.Steps, s)
	fmt.Fprintln(b.out, s)
	return err
}

func (b *largeBench) expect(ctx context.Context, query string, want [][]client.Value) error {
	_, got, err := b.gateway.QueryAll(ctx, query)
	if err == nil && !reflect.DeepEqual(got, want) {
		return fmt.Errorf("%.60s returns %.200s, want %.200s", query, fmt.Sprint(got), fmt.Sprint(want))
	}
	return err
}

func (b *largeBench) measureTable(ctx context.Context) error {
	kept := fmt.Sprint(" WHERE id <= ", keptRows(b.result.Rows))
	_, checksum, err := b.home.QueryAll(ctx, checksumSQL+kept)
	if err != nil {
		return err
	}
	exec := func(sql ...string) func() error {
		return func() error { return b.gateway.ExecAll(ctx, sql...) }
	}
	report := &largeQuery{Name: "report", sql: reportSQL}
	for _, s := range []struct {
		name string
		do   func() error
	}{
		{stepRebuild, func() error { return b.home.ExecAll(ctx, "ALTER TABLE orders FORCE") }},
		{"report, one server", func() error { return b.queryHome(ctx, report) }},
		{stepShardBy, func() error { return b.shardOrders(ctx) }},
		{"report", func() error { return b.queryShards(ctx, report) }},
		{"online ALTER", exec("ALTER TABLE orders MODIFY n BIGINT")},
		{stepThirdShard, func() error { return b.addShard(ctx) }},
		{"purge of 5 %", exec(fmt.Sprint("BATCH DELETE FROM orders WHERE id > ", keptRows(b.result.Rows)))},
	} {
		if err := b.step(ctx, s.name, s.do); err != nil {
			return err
		}
	}
	return b.expect(ctx, checksumSQL, checksum)
}

// shardOrders shards the table, and records the sizes of its files on the primaries.
func (b *largeBench) shardOrders(ctx context.Context) error {
	if err := b.gateway.ExecAll(ctx, "ALTER TABLE orders SHARD BY (customer)"); err != nil {
		return err
	}
	for _, p := range b.processes {
		if isPrimary(p) {
			dir := filepath.Join(b.dir, "tablets", p.Tablet)
			b.result.TableBytes += diskUsage(dir, "orders.ibd")
			b.result.IndexBytes += diskUsage(dir, "_pelorus_index_*.ibd")
		}
	}
	return b.checkIndexes(ctx)
}

// checkIndexes keeps a step from looking quick because it has left the global indexes for later.
func (b *largeBench) checkIndexes(ctx context.Context) error {
	list, err := b.pelorus(ctx, "schema", "index", "list", largeDatabase)
	if err == nil && strings.Count(string(list), "readable") != 2 {
		return fmt.Errorf("the two global indexes are not readable:\n%s", list)
	}
	return err
}

func (b *largeBench) addShard(ctx context.Context) error {
	file := filepath.Join(filepath.Dir(b.dir), "cluster.yaml")
	if err := os.WriteFile(file, []byte(b.clusterFile(3)), 0o600); err != nil {
		return err
	}
	if _, err := b.pelorus(ctx, "apply", "--file", file, "--wait"); err != nil {
		return err
	}
	return b.checkIndexes(ctx)
}

func (b *largeBench) queryHome(ctx context.Context, queries ...*largeQuery) (err error) {
	for _, q := range queries {
		began := time.Now()
		if _, q.answer, err = b.home.QueryAll(ctx, q.sql); err != nil {
			return fmt.Errorf("%s: %w", q.Name, err)
		}
		q.SingleSeconds = time.Since(began).Seconds()
	}
	return nil
}

func (b *largeBench) queryShards(ctx context.Context, queries ...*largeQuery) error {
	for _, q := range queries {
		began := time.Now()
		if err := b.expect(ctx, q.sql, q.answer); err != nil {
			return fmt.Errorf("%s: %w", q.Name, err)
		}
		q.ShardedSeconds = time.Since(began).Seconds()
		b.result.Queries = append(b.result.Queries, q)
	}
	return nil
}

// measureQueries runs the analytical queries before and after their tables are sharded.
func (b *largeBench) measureQueries(ctx context.Context) error {
	for sql := range orders.Load(b.result.Rows*orderBytes/lineBytes/4*4, 1) {
		statements := []string{sql}
		if strings.HasPrefix(sql, "CREATE TABLE line ") {
			statements = append(statements, "ALTER TABLE line DROP KEY product_id, DROP KEY vendor_id")
		}
		if err := b.gateway.ExecAll(ctx, statements...); err != nil {
			return fmt.Errorf("%.40s: %w", sql, err)
		}
	}
	if err := b.addKeys(ctx, "line", "ADD KEY (product_id, vendor_id), ADD KEY (vendor_id)"); err != nil {
		return err
	}
	var queries []*largeQuery
	for i, sql := range orders.Queries() {
		queries = append(queries, &largeQuery{Name: fmt.Sprint("query ", i+1), sql: sql})
	}
	if err := b.step(ctx, "queries, one server", func() error { return b.queryHome(ctx, queries...) }); err != nil {
		return err
	}
	var moves []string
	for _, move := range []string{
		"zone SHARD BY REFERENCE", "state SHARD BY REFERENCE", "vendor SHARD BY (id)", "buyer SHARD BY (id)",
		"product SHARD BY (id)", "offer SHARD BY (product_id)", "sale SHARD BY (id)", "line SHARD BY (sale_id)",
	} {
		moves = append(moves, "ALTER TABLE "+move)
	}
	if err := b.step(ctx, "shard 8 tables", func() error { return b.gateway.ExecAll(ctx, moves...) }); err != nil {
		return err
	}
	return b.step(ctx, "queries", func() error { return b.queryShards(ctx, queries...) })
}
