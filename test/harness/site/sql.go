package site

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// serverTimeout limits connecting to a server and running a simple query.
const serverTimeout = time.Minute

// DB returns a pool of root connections to the gateway with the given zero-based index. They
// originate on the gateway's host, so partitions do not affect them. The pool is closed when the
// test ends.
func (c *Cluster) DB(gateway int, database string) *sql.DB {
	c.t.Helper()
	return c.pool(c.Host(Gateway(gateway)), gatewayPort, credentials.Login{User: "root"}, database, commandTimeout)
}

// Server returns a pool of DBA connections to a tablet's server from its own host. Queries must
// finish within serverTimeout.
func (c *Cluster) Server(alias string) *sql.DB {
	c.t.Helper()
	return c.pool(c.Host(alias), ServerPort, c.loginOn(alias, c.creds.DBA), "", serverTimeout)
}

// AsApplication returns a pool of connections to a tablet's server from its own host, with the
// account that gateways use. Only the caller's context limits a query.
func (c *Cluster) AsApplication(alias string) *sql.DB {
	c.t.Helper()
	return c.pool(c.Host(alias), ServerPort, c.loginOn(alias, c.creds.App), Keyspace, 0)
}

func (c *Cluster) pool(
	host *lan.Host, port int, login credentials.Login, database string, ioTimeout time.Duration,
) *sql.DB {
	c.t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd, cfg.DBName = "tcp", fmt.Sprintf("%s:%d", host.Addr(), port), login.User,
		login.Password, database
	cfg.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) { return host.Dial(ctx, addr) }
	cfg.Timeout, cfg.ReadTimeout, cfg.WriteTimeout = serverTimeout, ioTimeout, ioTimeout
	if port == ServerPort {
		cfg.TLSConfig = "skip-verify" // the servers refuse plaintext
	}
	cfg.Logger = nopLogger{}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	c.t.Cleanup(func() { db.Close() })
	return db
}

// nopLogger discards driver log messages, because tests break connections on purpose.
type nopLogger struct{}

func (nopLogger) Print(...any) {}

// loginOn returns one of the cluster's logins with the password that it has on a tablet's server.
func (c *Cluster) loginOn(alias string, login credentials.Login) credentials.Login {
	c.t.Helper()
	for shard, aliases := range c.tablets {
		if slices.Contains(aliases, alias) {
			return login.OnShard(Keyspace + "/" + shard)
		}
	}
	c.t.Fatalf("there is no tablet %s", alias)
	return login
}

// SetGlobals assigns system variables of a tablet's server, as in "GLOBAL a = 1, GLOBAL b = 2". On
// MariaDB, many need SUPER. Only root has that, and it logs in through the socket.
func (c *Cluster) SetGlobals(alias, assignments string) {
	c.t.Helper()
	ctx, db := c.t.Context(), c.Server(alias)
	if c.Flavor != servers.MariaDB {
		_, err := db.ExecContext(ctx, "SET "+assignments)
		c.must(err)
		return
	}
	var socket string
	c.must(db.QueryRowContext(ctx, "SELECT @@socket").Scan(&socket))
	root, err := client.Dial(ctx, client.Config{Network: "unix", Addr: c.Host(alias).Path(socket), User: "root"})
	c.must(err)
	defer root.Close()
	_, err = root.Exec(ctx, "SET "+assignments)
	c.must(err)
}
