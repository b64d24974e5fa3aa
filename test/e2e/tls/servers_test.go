package tls_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/servertls"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

func forFlavors(t *testing.T, f func(t *testing.T, flavor string)) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range []string{servers.MariaDB, servers.MySQL} {
		t.Run(flavor, func(t *testing.T) { f(t, flavor) })
	}
}

// dba returns the administrator's login on the servers of a KEYSPACE/SHARD.
func (fx *fixture) dba(shard string) credentials.Login {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	must(fx.t, err)
	return creds.DBA.OnShard(shard)
}

// waitReloaded waits until every process and server presents the certificate that is on disk.
func (fx *fixture) waitReloaded() {
	node, dir := fx.Node(certs.Admin), fx.Access().Certs
	for _, p := range fx.Processes() {
		fx.WaitFor("the new certificate of "+p.Name, func() (err error) {
			var got *x509.Certificate
			role, addr := certs.Role(p.Role), fmt.Sprint("127.0.0.1:", cmp.Or(p.HTTPPort, p.Port))
			if p.Role == devcluster.RoleMysqld {
				role = certs.Tablet
				got, err = servertls.Verify(fx.t.Context(), node, addr, fx.dba(p.Keyspace+"/"+p.Shard))
			} else if conn, dialErr := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true}); dialErr == nil {
				got = conn.ConnectionState().PeerCertificates[0]
				conn.Close()
			}
			if want, _ := certs.Read(dir.Cert(role)); err == nil && !want[0].Equal(got) {
				return errors.New("it presents another one")
			}
			return err
		})
	}
}

// waitSettingsApplied waits until every agent has given its server all TLS settings.
func (fx *fixture) waitSettingsApplied() {
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleTablet {
			continue
		}
		fx.WaitFor("the TLS settings of "+p.Name, func() error {
			log, err := os.ReadFile(p.Log)
			if err == nil && !bytes.Contains(log, []byte("the server has loaded its certificate")) {
				err = errors.New("its log does not report them")
			}
			return err
		})
	}
}

func (fx *fixture) wantNoRecovery() {
	fx.t.Helper()
	if out := fx.Pelorus("orchestrator", "recovery", "list", "--json"); strings.Contains(out, `"cause"`) {
		fx.t.Errorf("a recovery has run:\n%s", out)
	}
}

func (fx *fixture) waitHealthy() {
	fx.t.Helper()
	fx.WaitFor("healthy shards", func() error {
		out := fx.Pelorus("status", "--json")
		if strings.Count(out, `"HEALTH_OK"`) != strings.Count(out, `"HEALTH_`) {
			return errors.New(fx.Pelorus("status"))
		}
		return nil
	})
}

// transferUntilStopped runs one transfer after another, none of which may fail.
func (fx *fixture) transferUntilStopped() (stop func()) {
	db, stopped := fx.DB(bank.Keyspace), new(atomic.Bool)
	var wg sync.WaitGroup
	wg.Go(func() {
		n := 0
		for ; !stopped.Load(); n++ {
			if err := bank.Transfer(context.Background(), db, fmt.Sprint("steady-", n), n%20, 20+n%20, 1); err != nil {
				fx.t.Errorf("transfer %d: %v", n, err)
				return
			}
		}
		fx.t.Logf("%d transfers", n)
	})
	stop = func() { stopped.Store(true); wg.Wait() }
	fx.t.Cleanup(stop)
	return stop
}

// The servers refuse plaintext, so every connection that works in this test uses TLS.
func TestRotationUnderLoad(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		t.Setenv("PELORUS_GATEWAY_TCP_ONLY", "true")
		fx := attach(t,
			bank.StartCluster(t, bank.Options{Flavor: flavor, Replicas: 1, Args: []string{"--server-tls=required"}}))
		server := fx.PrimaryServers()[0]
		admin := fx.dba(server.Keyspace + "/" + server.Shard)
		if _, err := client.Dial(t.Context(), client.Config{
			Addr: fmt.Sprint("127.0.0.1:", server.Port), User: admin.User, Password: admin.Secret(),
		}); err == nil {
			t.Fatal("a server accepts plaintext")
		}
		fx.waitSettingsApplied()
		stolen, before := certstest.Issue(t, fx.ca(), "127.0.0.1"), fx.Running()
		open, err := transport.Dialer{Node: certstest.Node(t, stolen, certs.Admin), Role: certs.Tablet}.Client().Post(
			"http://"+fx.addrs[certs.Tablet]+"/pelorus.tablet.v1.TabletService/WatchStatus",
			"application/connect+proto", bytes.NewReader(make([]byte, 5)))
		must(t, err)
		defer open.Body.Close()
		stop := fx.transferUntilStopped()
		for _, step := range []string{"", "add", "switch", "retire"} {
			fx.Pelorus("security", "certs", "rotate", "--ca-dir", string(fx.ca()), "--ca="+step,
				string(fx.Access().Certs))
			must(t, fx.ca().Renew(0, fx.Access().Certs)) // a new certificate shows that ca.pem was read too
			fx.waitReloaded()
		}
		guard := time.AfterFunc(time.Minute, func() { open.Body.Close() })
		if _, err := io.Copy(io.Discard, open.Body); err == nil || !guard.Stop() {
			t.Errorf("a stream of the retired CA was not disconnected: %v", err)
		}
		old := caller{node: fx.withCert(stolen.Cert(certs.Admin), stolen.Key(certs.Admin))}
		for _, role := range certs.ProcessRoles() {
			if status, _ := fx.send(old, role, http.MethodGet, "/security", ""); status != http.StatusUnauthorized {
				t.Errorf("%s answers a certificate of the retired CA with %d", role, status)
			}
		}
		fx.waitHealthy()
		fx.waitSecurityFindings()
		stop()
		fx.wantNoRecovery()
		if after := fx.Running(); !maps.Equal(before, after) {
			t.Errorf("processes were restarted: %v, then %v", before, after)
		}
		// These open new connections of every kind.
		fx.Pelorus("reparent", "planned", "bank/-80")
		fx.Pelorus("local", "add-shards", "bank", "80-c0,c0-", "--replicas=0", "--dir", fx.Dir)
		fx.Pelorus("reshard", "create", "bank.split", "--source-shards=80-", "--target-shards=80-c0,c0-",
			"--copy-from=replica", "--wait")
		if out := fx.Pelorus("reshard", "show", "bank.split"); !regexp.MustCompile(`copied [1-9]`).MatchString(out) {
			t.Errorf("no rows were copied from a replica:\n%s", out)
		}
		fx.Pelorus("reshard", "switch-traffic", "bank.split", "--wait")
		alias := regexp.MustCompile(`zone1-\d+`).FindString(fx.Pelorus("local", "add-tablet", "bank/-80",
			"--dir", fx.Dir))
		fx.waitHealthy()
		fx.Pelorus("tablet", "clone", alias, "--wait")
		fx.waitHealthy()
		fx.waitSecurityFindings()
		must(t, bank.Transfer(t.Context(), fx.DB(bank.Keyspace), "last", 1, 4, 1))
	})
}

func TestUpChangesTLSMode(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		fx := attach(t, cluster.Start(t, cluster.Options{
			Flavor: flavor, Args: []string{"--shards=-", "--replicas=1", "--tls-mode=permissive"},
		}))
		write := func(table string) {
			fx.waitHealthy()
			_, err := fx.DB("commerce").Exec("CREATE TABLE " + table + " (id INT PRIMARY KEY)")
			must(t, err)
		}
		write("a")
		fx.Down()
		fx.Up()
		fx.waitSecurityFindings()
		write("b")
		fx.checkAgentSQLIsRefused()
		fx.wantNoRecovery()
		fx.Down()
		fx.Pelorus("up", "--detach", "--dir", fx.Dir, "--tls-mode=permissive")
		write("c")
	})
}

func (fx *fixture) checkAgentSQLIsRefused() {
	if status, _ := fx.send(caller{}, certs.Tablet, http.MethodPost, "/pelorus.tablet.v1.TabletService/ExecuteSql",
		"{}"); status != http.StatusUnauthorized {
		fx.t.Errorf("an anonymous call gives %d", status)
	}
}

// The primary's agent and server get a certificate of another CA. The agent loses its lease, and
// no process can connect to either of them, but both are alive.
func TestWrongCertificateIsNotAFailure(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		s := site.Start(t, site.Options{Flavor: flavor})
		before, err := s.PrimaryTerm("-")
		must(t, err)
		issue := func(ca certs.Authority) {
			must(t, ca.Issue(s.Certs(before.Primary), certs.Request{
				Identity: certs.Identity{Role: certs.Tablet, Name: before.Primary},
				Hosts:    []string{s.Host(before.Primary).Addr().String()},
			}))
		}
		issue(certstest.NewCA(t))
		eventually(t, "the doctor names the cause", func() bool {
			out, _ := s.Try("doctor", "--json")
			return strings.Contains(out, "authentication_failed") && strings.Contains(s.Pelorus("status"),
				"TLS authentication")
		})
		// Established connections would hide the certificate.
		s.Signal(before.Primary, syscall.SIGKILL, site.Agent)
		eventually(t, "the agent exits", func() bool { return s.Pid(before.Primary, site.Agent) == 0 })
		s.StartRole(before.Primary)
		must(t, retry.Sleep(t.Context(), 2*s.Lease())) // a failover would start when the lease expires
		t.Log(s.Pelorus("status"), s.Pelorus("orchestrator", "analyse", site.Keyspace))
		issue(s.CA())
		eventually(t, "the shard takes writes", func() bool {
			_, err := s.DB(0, site.Keyspace).Exec("CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY)")
			return err == nil
		})
		if after, err := s.PrimaryTerm("-"); err != nil || after != before {
			t.Errorf("the primary changed from %v to %v (%v)\n%s", before, after, err,
				s.Pelorus("orchestrator", "recovery", "list"))
		}
	})
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return cond(), nil }) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

func TestAdoptedServerThatRequiresTLS(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := attach(t,
		cluster.Start(t, cluster.Options{Flavor: servers.MySQL, Args: []string{"--shards=-", "--replicas=0"}}))
	addr := servers.StartExternal(t, servers.Binary(t, servers.MySQL)).Addr
	admin := fx.dba("legacy/-")
	root, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", InitSQL: []string{
		fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s'", admin.User, admin.Secret()),
		"GRANT ALL ON *.* TO " + admin.User + " WITH GRANT OPTION",
		"CREATE DATABASE legacy", "CREATE TABLE legacy.t (id INT PRIMARY KEY)",
		"SET GLOBAL require_secure_transport = ON",
	}})
	must(t, err)
	defer root.Close()
	_, rows, err := root.QueryAll(t.Context(), "SELECT CONCAT(@@datadir, @@ssl_cert)")
	must(t, err)
	if _, err := servertls.Verify(t.Context(), fx.Node(certs.Admin), addr, admin); !transport.Rejected(err) {
		t.Errorf("verifying an unknown certificate gives %v", err)
	}
	fx.Pelorus("keyspace", "create", "legacy", "--shards=-", "--durability=none")
	agent := exec.CommandContext(t.Context(), fx.Bin, "run", "tablet", "--alias=zone1-900", "--keyspace=legacy",
		"--shard=-",
		"--adopt="+addr,
		"--dir="+t.TempDir(), "--lease="+cluster.LongLease.String(), "--etcd="+fx.addrs[certs.Topo],
		fmt.Sprint("--port=", servers.FreePort(t)),
		"--credentials="+filepath.Join(fx.Dir, "credentials.yaml"), "--certs-dir="+string(fx.Access().Certs),
		"--server-tls=required", "--server-ca="+string(rows[0][0]))
	agent.Stderr = t.Output()
	must(t, agent.Start())
	t.Cleanup(func() { _ = agent.Wait() })
	fx.WaitFor("the adoption", func() error { _, err := fx.Try("shard", "init", "legacy/-"); return err })
	db := fx.DB("legacy")
	fx.WaitFor("a write", func() error { _, err := db.Exec("REPLACE INTO t VALUES (1)"); return err })
	fx.waitSecurityFindings()
}
