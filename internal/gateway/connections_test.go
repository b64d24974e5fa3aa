package gateway

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

const (
	crowdGateways, crowdUsers = 20, 1000
	crowdMaxConnections       = 200
	// crowdTransactions is a number of open transactions that must fit.
	crowdTransactions = 150
)

// crowd is many gateways and users in front of two small servers.
type crowd struct {
	*fixture
	gateways []*fixture
	// ids has a row on each shard for each user, so that no transaction waits for another's locks.
	ids [2][]string
	// admins are connected to the servers from the start.
	admins [2]*client.Conn
}

// TestConnectionBudget checks that gateways with the default pool size share max_connections.
func TestConnectionBudget(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := newCrowd(t, flavor)
		t.Run("users share connections", c.testUsersShare)
		t.Run("skewed load", c.testSkew)
		t.Run("even load", c.testEvenLoad)
		t.Run("full server", c.testFullServer)
		t.Run("overload", c.testOverload)
		t.Run("one full shard", c.testOneFullShard)
	})
}

func newCrowd(t *testing.T, flavor string) *crowd {
	// A slow machine cannot end a wait, and --pool-idle cannot be what frees a connection.
	c := &crowd{fixture: newFixtureWith(t, flavor, func(cfg *Config) {
		cfg.PoolWait, cfg.PoolIdle = 2*time.Minute, time.Hour
	})}
	root := c.dial(t, "shop")
	mustExec(t, root, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int NOT NULL)")
	mustExec(t, root, "CREATE TABLE item (k int PRIMARY KEY, name int NOT NULL UNIQUE)")
	insert := []byte("INSERT INTO sbtest1 VALUES (0, 0)")
	for id := 1; id < 3*crowdUsers; id++ {
		insert = fmt.Appendf(insert, ", (%d, 0)", id)
	}
	mustExec(t, root, string(insert))
	for i := range crowdUsers {
		record := userstest.Record(crowdUser(i), "", grant.ForDatabases([]string{"shop"}, false))
		if _, err := c.topo.PutUser(t.Context(), record, 0); err != nil {
			t.Fatal(err)
		}
	}
	for i, s := range c.servers {
		c.admins[i] = connect(t, s.Addr, "shop")
		mustExec(t, c.admins[i], fmt.Sprint("SET GLOBAL max_connections = ", crowdMaxConnections))
		_, found, err := c.admins[i].QueryAll(t.Context(), fmt.Sprint("SELECT id FROM sbtest1 LIMIT ", crowdUsers))
		if err != nil || len(found) != crowdUsers {
			t.Fatalf("server %d has %d rows: %v", i, len(found), err)
		}
		for _, row := range found {
			c.ids[i] = append(c.ids[i], row[0].String())
		}
	}
	// A statement waits only briefly for its account, and MySQL takes a while to hash 1,000
	// passwords.
	query := "SELECT COUNT(*) >= " + strconv.Itoa(crowdUsers) + ` FROM mysql.db WHERE user LIKE 'plr\_u\_user%'`
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	for _, admin := range c.admins {
		err := retry.Poll(ctx, time.Second, func() (bool, error) {
			_, found, err := admin.QueryAll(ctx, query)
			return err == nil && found[0][0].String() == "1", err
		})
		if err != nil {
			t.Fatalf("wait for the users' accounts: %v", err)
		}
	}
	for range crowdGateways {
		c.gateways = append(c.gateways, c.peerGateway(t))
	}
	return c
}

func crowdUser(i int) string { return "user" + strconv.Itoa(i) }

// login connects user i to a gateway.
func (c *crowd) login(t *testing.T, gateway *fixture, i int) *client.Conn {
	t.Helper()
	conn, err := gateway.dialAs("shop", crowdUser(i), "")
	if err != nil {
		t.Fatalf("log in as %s: %v", crowdUser(i), err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// loginAll connects the first n users, each to the next of the gateways.
func (c *crowd) loginAll(t *testing.T, gateways []*fixture, n int) (sessions []*client.Conn) {
	t.Helper()
	for i := range n {
		sessions = append(sessions, c.login(t, gateways[i%len(gateways)], i))
	}
	return sessions
}

// connected returns the number of connections to the first server.
func (c *crowd) connected(t *testing.T) int {
	t.Helper()
	_, found, err := c.admins[0].QueryAll(t.Context(), "SHOW GLOBAL STATUS LIKE 'Threads_connected'")
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.Atoi(found[0][1].String())
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// begin returns the statements with which user i begins a transaction on both shards.
func (c *crowd) begin(i int) []string {
	const update = "UPDATE sbtest1 SET v = v + 1 WHERE id = "
	// Half of the users start on each shard, so that they wait for each other's connections.
	return []string{"BEGIN", update + c.ids[i%2][i], update + c.ids[1-i%2][i]}
}

func execAll(ctx context.Context, conn *client.Conn, statements ...string) error {
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

// together runs statements in all sessions at once. None may fail.
func together(t *testing.T, sessions []*client.Conn, statements func(user int) []string) {
	t.Helper()
	errs := make([]error, len(sessions))
	var wg sync.WaitGroup
	for i, conn := range sessions {
		wg.Go(func() { errs[i] = execAll(t.Context(), conn, statements(i)...) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatalf("%.2000s", err)
	}
}

func justCommit(int) []string { return []string{"COMMIT"} }

// expectCommitted checks that each shard has the updates of n transactions, and undoes them.
func (c *crowd) expectCommitted(t *testing.T, n int) {
	t.Helper()
	for _, admin := range c.admins {
		expect(t, admin, "SELECT SUM(v) FROM sbtest1", strconv.Itoa(n))
		mustExec(t, admin, "UPDATE sbtest1 SET v = 0")
	}
}

// testUsersShare runs one statement at a time on each gateway. It also waits for all accounts.
func (c *crowd) testUsersShare(t *testing.T) {
	sessions := c.loginAll(t, c.gateways, crowdUsers)
	peak := 0
	for first := 0; first < crowdUsers; first += crowdGateways {
		together(t, sessions[first:first+crowdGateways], func(i int) []string {
			const read = "SELECT v FROM sbtest1 WHERE id = "
			return []string{read + c.ids[0][first+i], read + c.ids[1][first+i]}
		})
		peak = max(peak, c.connected(t))
	}
	// A gateway keeps four spare connections, and one may be taking a sample.
	if limit := 5*crowdGateways + 20; peak > limit {
		t.Errorf("%d users had %d connections, want at most %d", crowdUsers, peak, limit)
	}
}

// testSkew gives one gateway after another all of the transactions.
func (c *crowd) testSkew(t *testing.T) {
	for i := range 3 {
		sessions := c.loginAll(t, c.gateways[i:i+1], crowdTransactions)
		together(t, sessions, c.begin)
		together(t, sessions, justCommit)
		c.expectCommitted(t, crowdTransactions)
	}
}

func (c *crowd) testEvenLoad(t *testing.T) {
	sessions := c.loginAll(t, c.gateways, crowdTransactions)
	together(t, sessions, c.begin)
	together(t, sessions, justCommit)
	c.expectCommitted(t, crowdTransactions)
}

// testFullServer opens transactions until one is refused. The others must be able to finish, and
// the server must accept a login that has no privilege for it.
func (c *crowd) testFullServer(t *testing.T) {
	sessions := c.loginAll(t, c.gateways, crowdTransactions)
	together(t, sessions, c.begin)
	cfg := c.gw.cfg
	cfg.PoolWait = 5 * time.Second // it outlasts the other gateways' idle connections
	hasty := c.peerGatewayWith(t, cfg)
	for {
		conn := c.login(t, hasty, len(sessions))
		err := execAll(t.Context(), conn, c.begin(len(sessions))...)
		if err == nil {
			sessions = append(sessions, conn)
			continue
		}
		if !errno.Is(err, errno.OutOfResources) {
			t.Fatalf("transaction %d: %v, want a retryable error", len(sessions), err)
		}
		mustExec(t, conn, "ROLLBACK")
		break
	}
	const agentConns = 8
	app := c.gw.creds.App
	for range agentConns {
		direct, err := client.Dial(t.Context(), client.Config{
			Addr: c.servers[0].Addr, User: app.User, Password: app.Secret(),
		})
		if err != nil {
			t.Fatalf("with %d transactions and %d connections: %v", len(sessions), c.connected(t), err)
		}
		defer direct.Close()
	}
	for name, p := range hasty.gw.targets.Pools() {
		if err := p.Stalled(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	together(t, sessions, justCommit)
	c.expectCommitted(t, len(sessions))
}

// testOverload runs five times as many transactions as fit. Each needs a second shard, a check of a
// unique key and an atomic commit.
func (c *crowd) testOverload(t *testing.T) {
	together(t, c.loginAll(t, c.gateways, crowdUsers), func(i int) []string {
		return append(c.begin(i), fmt.Sprintf("INSERT INTO item VALUES (%d, %[1]d)", i), "COMMIT")
	})
	c.expectCommitted(t, crowdUsers)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	const idleLimit = crowdMaxConnections / 8
	err := retry.Poll(ctx, 100*time.Millisecond, func() (bool, error) { return c.connected(t) <= idleLimit, nil })
	if err != nil {
		t.Errorf("idle gateways keep %d connections, want at most %d", c.connected(t), idleLimit)
	}
}

// testOneFullShard checks that statements that any shard can run avoid a server without
// connections.
func (c *crowd) testOneFullShard(t *testing.T) {
	cfg := c.gw.cfg
	cfg.PoolSize = 1
	cfg.PoolWait = 3 * time.Second
	gateway := c.peerGatewayWith(t, cfg)
	holder := gateway.dial(t, "shop")
	mustExec(t, holder, "BEGIN")
	mustExec(t, holder, "UPDATE sbtest1 SET v = v + 1 WHERE id = "+c.ids[1][0])
	// Consecutive sessions prefer consecutive shards.
	for range 4 {
		session := gateway.dial(t, "shop")
		mustExec(t, session, "SET NAMES latin1")
		expect(t, session, "SELECT 1 + 1", "2")
		expect(t, session, "SHOW TABLES LIKE 'sbtest1'", "sbtest1")
	}
	expect(t, gateway.dial(t, "shop"), "SELECT v FROM sbtest1 WHERE id = "+c.ids[1][1], "error 1041")
	mustExec(t, holder, "ROLLBACK")
}
