package deploy

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// process is a role on one of the hosts.
type process struct {
	role string
	host int
}

// rollingOrder lists the processes of the cluster.
var rollingOrder = []process{
	{"tablet", 2}, {"tablet", 1}, {"tablet", 0}, {"control", 2}, {"control", 1}, {"gateway", 0}, {"gateway", 1},
	{"topo", 2},
}

// rollout is a cluster under load whose processes are restarted with other flags.
type rollout struct {
	*fixture
	gateways [2]*sql.DB
	load     *workload.Workload
	checked  time.Time
	// requested counts the reparents that the test has asked for.
	requested int
}

// TestSecureRunningCluster follows "Secure a running cluster" in docs/guides/tls.md, starting from
// --insecure. Clients must see no error, and no recovery may start.
func TestSecureRunningCluster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	bin := cluster.Binary(t)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			r := &rollout{fixture: newFixture(t, flavor, bin)}
			r.startCluster(bin)
			r.roll(bin, "--certs-dir ~/../db$N --tls-mode permissive")
			r.run(r.workstation, "export PELORUS_CONTROL=10.0.0.2:15000 PELORUS_CA=~/ca/ca.pem")
			r.awaitFinding("role_unsecured")
			if flavor == servers.MariaDB {
				r.awaitFinding("server_without_tls")
				r.restartServers()
			}
			r.awaitNone("server_without_tls", "authentication_failed")
			r.roll(bin, "--certs-dir ~/../db$N")
			r.awaitNone("role_unsecured", "server_without_tls", "authentication_failed", "replication_unverified",
				"gateway_login_failed", "no_gateway_registered", "version_skew")
			r.run(r.workstation, "pelorus security credentials rotate ../credentials.yaml --timeout 2m")
			r.check("the password rotation")
			r.reparent("zone1-103")
			const plaintext = "PELORUS_CA= pelorus --control http://10.0.0.2:15000 status"
			if out, err := r.try(r.workstation, plaintext); err == nil {
				t.Errorf("the control node still answers in plaintext:\n%s", out)
			}
			r.load.Stop()
			res, err := r.load.Check(t.Context(), r.gateways[0])
			if err != nil || len(res.Lost)+len(res.Unexpected) > 0 {
				t.Errorf("check the rows: %+v, %v", res, err)
			}
		})
	}
}

func (r *rollout) startCluster(bin string) {
	r.run(r.workstation, `umask 077
		pelorus security credentials init ../credentials.yaml
		pelorus security certs init --ca-dir ca
		for n in 1 2 3; do
			pelorus security certs issue --ca-dir ca --dir ../db$n \
				--roles topo,control,tablet,gateway --hosts db$n,10.0.0.$n
		done
		export PELORUS_CONTROL=http://10.0.0.2:15000 PELORUS_TOKEN=the-token-of-the-old-cluster
		echo $PELORUS_TOKEN >../token`)
	for _, p := range slices.Backward(rollingOrder) {
		r.restart(p, bin, "--insecure")
	}
	r.run(r.workstation, `until pelorus status; do sleep 1; done
		pelorus keyspace create commerce --shards=- --durability semi_sync
		echo secret >password
		pelorus user set app --password-file password --keyspaces commerce`)
	r.awaitServers()
	r.run(r.workstation,
		"pelorus shard init commerce/- --primary zone1-101; pelorus schema apply commerce --sql '"+workload.DDL+"'")
	r.requested++
	for i := range r.gateways {
		cfg := mysql.NewConfig()
		cfg.Net, cfg.Addr, cfg.Logger = "tcp", r.hosts[i].Addr().String()+":15306", &mysql.NopLogger{}
		cfg.User, cfg.Passwd, cfg.DBName = "app", "secret", "commerce"
		cfg.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) {
			return r.workstation.Dial(ctx, addr)
		}
		connector, err := mysql.NewConnector(cfg)
		must(r.t, err)
		r.gateways[i] = sql.OpenDB(connector)
		r.t.Cleanup(func() { r.gateways[i].Close() })
		r.awaitGateway(i)
	}
	r.load, r.checked = workload.Start(r.t, r.gateways[0], 1), time.Now()
	r.check("the start")
}

func (r *rollout) awaitGateway(i int) {
	r.await("a gateway", ":", func([]byte) bool { return r.gateways[i].Ping() == nil })
}

// restart stops a process if it runs, and starts it.
func (r *rollout) restart(p process, bin, flags string) {
	const common = " --etcd http://10.0.0.3:15379 --credentials ~/../credentials.yaml"
	args := map[string]string{
		"topo":    "--host $IP --data-dir /var/topo",
		"control": "--listen $IP:15000 --name db$N --token-file ~/../token" + common,
		"gateway": "--listen $IP:15306 --tcp-only --buffer-timeout 1m" + common,
		"tablet": "--alias zone1-10$N --keyspace commerce --shard=- --dir /var/tablet --host $IP --bind $IP " +
			"--server-bind $IP --server-binary /usr/sbin/mysqld" + common,
	}
	r.run(r.hosts[p.host], fmt.Sprintf(`IP=10.0.0.$N role=%s
		if [ -e $role.pid ]; then kill $(<$role.pid); while [ -e /proc/$(<$role.pid)/exe ]; do sleep 0.05; done; fi
		XDG_CACHE_HOME=~/../cache %s run $role %s %s >>$role.log 2>&1 &
		echo $! >$role.pid`, p.role, bin, args[p.role], flags))
}

// roll restarts every process. Clients leave a gateway first, as behind a load balancer.
func (r *rollout) roll(bin, flags string) {
	for _, p := range rollingOrder {
		if p.role == "gateway" {
			r.load.SwitchDB(r.gateways[1-p.host])
		}
		r.restart(p, bin, flags)
		if p.role == "gateway" {
			r.awaitGateway(p.host)
			r.load.SwitchDB(r.gateways[p.host])
		}
		r.check(fmt.Sprintf("the restart of %s on db%d with %s", p.role, p.host+1, flags))
	}
}

func (r *rollout) restartServers() {
	for _, alias := range []string{"zone1-103", "zone1-102", "zone1-101"} {
		if alias == "zone1-101" {
			r.reparent("zone1-102")
		}
		r.run(r.workstation, strings.ReplaceAll("pelorus tablet stop @; pelorus tablet start @", "@", alias))
		r.check("the restart of the server of " + alias)
	}
}

func (r *rollout) reparent(alias string) {
	r.run(r.workstation, "pelorus reparent planned commerce/- --new-primary "+alias)
	r.requested++
	r.check("the reparent to " + alias)
}

func (r *rollout) check(step string) {
	r.t.Helper()
	r.t.Log(time.Now().Format(time.TimeOnly), step)
	r.awaitHealthy()
	stuck := r.load.WaitProgress(workload.Rate, hangGuard)
	now := time.Now()
	stats := r.load.StatsSince(r.checked)
	r.checked = now
	if len(stats.Errors)+len(stats.Stale)+stats.Unknown > 0 {
		r.t.Errorf("clients noticed %s: %+v", step, stats)
	}
	must(r.t, stuck)
	r.t.Logf("longest gap between writes: %v", stats.Gap)
	r.wantNoRecovery(r.requested)
}
