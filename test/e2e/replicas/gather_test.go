package replicas

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const sleepers = "SELECT COUNT(*) FROM information_schema.processlist WHERE state = 'User sleep'"

// tempTables returns a query that counts a server's temporary tables. MariaDB does not list them,
// but a session that is still running a gathered query has some.
func (fx fixture) tempTables() string {
	if fx.Flavor == servers.MySQL {
		return "SELECT COUNT(*) FROM information_schema.innodb_temp_table_info"
	}
	return `SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE '%\_pelorus\_g%'`
}

// startGather starts a gathered query as a read-only user, and waits until a replica finishes it.
func (fx fixture) startGather(ctx context.Context) <-chan string {
	c, all := fx.connect("reader", "app@replica"), fx.servers()
	fx.await(c, true, gathered)
	done := c.background(ctx, "SELECT SLEEP(600) + RANK() OVER (ORDER BY a.n) FROM item a JOIN item b ON a.id < b.id")
	fx.WaitFor("the final query", func() error {
		for _, s := range all {
			if s.replica && s.value(sleepers) != "0" && s.value(fx.tempTables()) != "0" {
				return nil
			}
		}
		return errors.New("no replica runs it")
	})
	return done
}

func (fx fixture) awaitNoTempTables() {
	for _, s := range fx.servers() {
		fx.WaitFor("the temporary tables to be dropped", func() error {
			if n := s.value(fx.tempTables()); n != "0" {
				return fmt.Errorf("%s has %s", s.Tablet, n)
			}
			return nil
		})
	}
}

func testGatherAfterDisconnect(fx fixture) {
	ctx, disconnect := context.WithCancel(fx.t.Context())
	done := fx.startGather(ctx)
	disconnect()
	<-done
	fx.awaitNoTempTables()
}

func testGatherAfterCrash(fx fixture) {
	done := fx.startGather(fx.t.Context())
	fx.Kill(fx.gateway().Name)
	<-done
	fx.awaitNoTempTables()
	fx.Up()
}

func testNoErrantTransactions(fx fixture) {
	position := func(s server) gtid.Position {
		flavor, q := gtid.MySQL, "SELECT @@GLOBAL.gtid_executed"
		if fx.Flavor == servers.MariaDB {
			flavor, q = gtid.MariaDB, "SELECT @@GLOBAL.gtid_binlog_pos"
		}
		p, err := gtid.Parse(flavor, s.value(q))
		if err != nil {
			fx.t.Fatal(err)
		}
		return p
	}
	all := fx.servers()
	for _, a := range all {
		for _, b := range all {
			fx.WaitFor("equal positions", func() error {
				if x, y := position(a), position(b); a.Shard == b.Shard && x.String() != y.String() {
					return fmt.Errorf("%s is at %s and %s at %s", a.Tablet, x, b.Tablet, y)
				}
				return nil
			})
		}
	}
}
