package failover

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

const (
	// maxIdleStatements limits what an idle server runs for each heartbeat of its primary, which is
	// each second. A primary runs about 20 statements, and a replica fewer.
	maxIdleStatements = 23
	// idleHeartbeats is the length of one count. It includes the checks that run every 10 s.
	idleHeartbeats = 10
)

// TestIdleStatements bounds the statements that Pelorus sends to the servers of an idle shard. It
// then checks that an agent that skips its periodic checks still repairs its server.
func TestIdleStatements(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		fx.waitHealthy()
		primary := fx.primary()
		replica := fx.replica()
		// The first counts include the checks that follow the start of the cluster.
		fx.WaitFor("idle servers", func() error { return fx.countIdleStatements(primary, replica) })
		fx.checkGatewayDoesNotPoll(primary)
		fx.Pelorus("orchestrator", "mode", "observe")
		fx.exec(replica, "SET GLOBAL read_only = OFF")
		fx.WaitFor("the agent to fence the replica", func() error {
			if readOnly, err := fx.queryValue(replica, "SELECT @@GLOBAL.read_only = 0"); err != nil || readOnly != "0" {
				return errors.Join(err, errors.New("it is writable"))
			}
			return nil
		})
	})
}

// checkGatewayDoesNotPoll checks that a gateway sends nothing while it is idle, and only its
// client's statements while the primary's agent announces the schema.
func (fx *fixture) checkGatewayDoesNotPoll(primary string) {
	ctx, meter := fx.t.Context(), fx.Tally()
	const pause = 3 * time.Second
	fx.exec(primary, "CREATE TABLE "+keyspace+".polled (id int PRIMARY KEY)")
	// The first attempts include the load of the schema, and polls until the first version.
	fx.WaitFor("a busy gateway that does not poll", func() error {
		busy, err := meter.Measure(ctx, func() (err error) {
			for began := time.Now(); err == nil && time.Since(began) < pause; {
				_, err = fx.db.ExecContext(ctx, "SELECT SLEEP(0.05), COUNT(*) FROM polled")
			}
			return err
		})
		for _, s := range busy.Statements(tally.Background) {
			if strings.Contains(s.SQL, "Com_create_table") || strings.Contains(s.SQL, "'"+keyspace+"'") {
				return fmt.Errorf("it sent %s", s.SQL)
			}
		}
		return err
	})
	fx.WaitFor("an idle gateway that sends nothing", func() error {
		idle, err := meter.Measure(ctx, func() error { return retry.Sleep(ctx, pause) })
		for _, w := range idle {
			// The agent's resolver polls with the gateways' account.
			fromGateway := func(s tally.Statement) bool { return !strings.Contains(s.SQL, "ORDER BY created_at") }
			if slices.ContainsFunc(w.Statements, fromGateway) || w.Logins > 0 {
				return fmt.Errorf("%d logins and these statements:\n%v", w.Logins, idle)
			}
		}
		return err
	})
}

// countIdleStatements returns an error if a server runs too many statements during idleHeartbeats.
func (fx *fixture) countIdleStatements(primary, replica string) error {
	counter := func(alias, name string) int {
		text, err := fx.queryValue(alias, "SHOW GLOBAL STATUS LIKE '"+name+"'")
		n, parseErr := strconv.Atoi(text)
		if err := errors.Join(err, parseErr); err != nil {
			fx.t.Fatal(err)
		}
		return n
	}
	before := map[string]int{primary: counter(primary, "Questions"), replica: counter(replica, "Questions")}
	first := counter(primary, "Com_insert")
	// The server waits, because polling it would add to the count.
	fx.exec(primary, fmt.Sprintf("DO SLEEP(%d)", idleHeartbeats))
	heartbeats := counter(primary, "Com_insert") - first
	var errs []error
	for alias, n := range before {
		statements := counter(alias, "Questions") - n
		fx.t.Logf("%s ran %d statements during %d heartbeats", alias, statements, heartbeats)
		if statements > maxIdleStatements*heartbeats {
			errs = append(errs, fmt.Errorf("%s ran %d statements during %d heartbeats, want at most %d for each",
				alias, statements, heartbeats, maxIdleStatements))
		}
	}
	return errors.Join(errs...)
}
