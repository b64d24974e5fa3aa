package console

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOverload has one user flood a server while the clients of another wait for a row. It looks
// wherever an operator would, and runs the commands that it is given.
func TestOverload(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { testOverload(t, flavor) })
	}
}

func testOverload(t *testing.T, flavor string) {
	const (
		scan   = "SELECT COUNT(*) FROM customer a, customer b WHERE SHA2(CONCAT(a.name, b.name), 512) LIKE '%secret%'"
		update = "UPDATE customer SET name = 'secret' WHERE id = 7"
	)
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
		"--keyspace=shop", "--shards=-", "--replicas=0",
	}})
	db := c.DB("shop")
	for _, statement := range []string{
		schema, insertCustomers(), "CREATE USER reports IDENTIFIED BY 'pw'", "CREATE USER web IDENTIFIED BY 'pw'",
		"GRANT ALL ON shop.* TO reports, web",
	} {
		_, err := db.Exec(statement)
		must(t, err)
	}
	if out := c.Pelorus("status"); regexp.MustCompile(`\bsheds?\b`).MatchString(out) {
		t.Errorf("the status of an idle cluster:\n%s", out)
	}

	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	repeat := func(n int, user, statement string) {
		pool, err := sql.Open("mysql", user+":pw@tcp("+c.Gateway+")/shop")
		must(t, err)
		t.Cleanup(func() { pool.Close() })
		pool.SetMaxIdleConns(n)
		for range n {
			clients.Go(func() {
				for retry.Sleep(ctx, 500*time.Millisecond) == nil {
					_, _ = pool.ExecContext(ctx, statement) // most are meant to fail
				}
			})
		}
	}
	runScenario(t, "overload", "http://"+c.Control+"/#token="+c.Access().ViewerToken, func([]string) string {
		holder, err := db.BeginTx(ctx, nil)
		must(t, err)
		_, err = holder.Exec(update)
		must(t, err)
		repeat(40, "web", update)
		repeat(10, "web", "SELECT name FROM customer WHERE id = 3")
		repeat(300, "reports", scan)
		return "ok"
	})
	if t.Failed() { // the flood may not have begun
		return
	}

	// await polls, because the queue of the row is briefly empty whenever its waiters time out.
	await := func(read func() string, patterns ...string) (out string) {
		c.WaitFor(patterns[0], func() error {
			out = read()
			if strings.Contains(out, "secret") {
				t.Errorf("a literal is exposed:\n%s", out)
			}
			for _, pattern := range patterns {
				if !regexp.MustCompile(pattern).MatchString(out) {
					return fmt.Errorf("no %s in:\n%s", pattern, out)
				}
			}
			return nil
		})
		return out
	}
	output := func(args ...string) func() string { return func() string { return c.Pelorus(args...) } }
	const overloaded = "is overloaded(?s:.*) comes from statement .* of user reports in database shop"
	status := await(output("status"), overloaded+`.\n.*SHA2`, "shop.customer: .* hot row", `SHED.*\n.* reports +shop`,
		"queries rule set")
	t.Log(status)
	await(output("doctor"), "warning .*"+overloaded)
	var res controlv1.GetStatusResponse
	must(t, protojson.Unmarshal([]byte(await(output("status", "--json"), overloaded)), &res))
	digest := res.GetOverload().GetServers()[0].GetFlows()[0].GetWorkload().GetDigest()
	await(func() string { return gatewayMetrics(t, c) }, `overload_cause\{digest="`+digest,
		`admission_events_total\{event="shed".*\} [1-9]`)

	// The commands have nothing that a shell would unquote.
	for _, command := range regexp.MustCompile(`(?m)^ +pelorus (.*)`).FindAllStringSubmatch(status, -1) {
		out, err := c.Try(strings.Fields(command[1])...)
		t.Logf("%s\n%s", command[1], out)
		if err != nil {
			t.Error(err)
		}
	}
	// The flood goes on, but the rule now keeps it from the server.
	await(output("status"), "an overload ended .*\n.* came from statement "+digest)
}

func gatewayMetrics(t *testing.T, c *cluster.Cluster) (text string) {
	for _, p := range c.Processes() {
		if p.Role != devcluster.RoleGateway {
			continue
		}
		res, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", p.HTTPPort))
		must(t, err)
		body, err := io.ReadAll(res.Body)
		res.Body.Close()
		must(t, err)
		text += string(body)
	}
	return text
}
