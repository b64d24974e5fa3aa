package insight

import (
	"archive/tar"
	"compress/gzip"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/support"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Every planted text contains canary. canaryNumber is a key, which messages do not quote.
const canary, canaryNumber = "canary4111", "4111222233334444"

const badDayConfig = `controls: 2
server_options: ["report-password=` + canary + `"]
backups: {url: "file://%s"}
keyspaces:
  - {name: commerce, shards: ["-"], replicas: 1, durability: none}
  - {name: reports, shards: ["-"], replicas: 0}
`

// TestDashboardsAndBundle looks at a cluster in which much has failed.
func TestDashboardsAndBundle(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			config := fmt.Sprintf(badDayConfig, servers.TempDir(t))
			f := fixture{cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t}
			p := f.startPrometheus()
			f.Pelorus("backup", "create", "commerce", "--wait")
			f.Pelorus("reparent", "planned", "commerce/-")
			f.Pelorus("orchestrator", "mode", "observe") // a repair would remove the replication error
			f.plantStatements()
			f.plantReplicationError()
			f.plantHostLog()
			t.Run("bundle", func(t *testing.T) { fixture{f.For(t), t}.checkBundle() })
			t.Run("dashboards", func(t *testing.T) { fixture{f.For(t), t}.checkDashboards(p) })
			t.Run("outage", func(t *testing.T) { fixture{f.For(t), t}.checkBundleInOutage() })
		})
	}
}

func (f fixture) plantStatements() {
	db := f.DB("commerce")
	db.SetMaxOpenConns(1)
	plant := strings.NewReplacer("TEXT", canary, "NUMBER", canaryNumber).Replace
	for _, s := range []struct{ sql, wantError string }{
		{"CREATE TABLE sec (id BIGINT PRIMARY KEY, card VARCHAR(40) DEFAULT 'TEXT')", ""},
		{"CREATE TABLE mail (address VARCHAR(60) PRIMARY KEY)", ""},
		{"INSERT INTO sec VALUES (NUMBER, 'TEXT'), (NUMBER1, 'TEXT')", ""},
		{"INSERT INTO sec VALUES (NUMBER, 'TEXT')", canaryNumber},
		{`SELECT SLEEP(1.1), 'TEXT', "TEXT", NUMBER /* TEXT */`, ""},
		{"SELECT FROM 'TEXT", "1064"},
		{"CREATE USER ann IDENTIFIED BY 'TEXT'", ""},
		{"SET ddl_strategy = 'online --wait'", ""},
		{"ALTER TABLE sec MODIFY card INT", canaryNumber},
		{`ALTER TABLE sec MODIFY card CHAR(30) DEFAULT "TEXT", ADD UNIQUE (card)`, canary},
	} {
		if _, err := db.Exec(plant(s.sql)); (err == nil) != (s.wantError == "") ||
			!strings.Contains(fmt.Sprint(err), s.wantError) {
			f.t.Errorf("%s: got %v, want the error %q", s.sql, err, s.wantError)
		}
	}
	f.says("workflow list --kind migration --all --json", canaryNumber) // the same admin gets the values elsewhere
	f.says("status --token "+canary, "token")
	f.Pelorus("database", "materialize", "reports.copy", "--source=commerce", "--into=copy", "--wait",
		"--query=SELECT id, card FROM sec")

	blocker, err := db.Begin()
	must(f.t, err)
	_, err = blocker.Exec("DELETE FROM sec")
	must(f.t, err)
	if f.onServer(f.server("primary"), "SET innodb_lock_wait_timeout = 1", "DELETE FROM commerce.sec") == nil {
		f.t.Error("the statement was not blocked")
	}
	must(f.t, blocker.Rollback())
}

func (f fixture) server(tabletType string) devcluster.Process {
	for _, p := range f.Processes() {
		if p.Role == devcluster.RoleMysqld && p.Keyspace == "commerce" && p.TabletType == tabletType {
			return p
		}
	}
	f.t.Fatal("the cluster has no " + tabletType)
	return devcluster.Process{}
}

func (f fixture) credentials() credentials.Credentials {
	creds, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	must(f.t, err)
	return creds
}

func (f fixture) onServer(server devcluster.Process, statements ...string) error {
	login := f.credentials().DBA.On(server)
	db := dba.Open(dba.Config{
		Network: "tcp", Addr: fmt.Sprint("127.0.0.1:", server.Port), User: login.User, Password: login.Password,
	})
	defer db.Close()
	return db.Session(f.t.Context(), func(c *dba.Conn) error { return c.Exec(f.t.Context(), statements...) })
}

// plantReplicationError stops the applier with a value that spans two lines of the error log.
func (f fixture) plantReplicationError() {
	const insert = "INSERT INTO commerce.mail VALUES ('" + canary + `''s\n` + canary + "')"
	replica := f.server("replica")
	unlogged := []string{"SET sql_log_bin = 0", insert}
	if f.Flavor == servers.MySQL {
		unlogged = slices.Insert(unlogged, 1, "SET GLOBAL super_read_only = 0")
	}
	f.WaitFor("a row that only the replica has", func() error { return f.onServer(replica, unlogged...) })
	f.says("verify commerce/- --wait", canary)
	must(f.t, f.onServer(f.server("primary"), insert))
	errorLog, err := f.QueryServer(replica, "SELECT @@log_error")
	must(f.t, err)
	f.WaitFor("the applier's error", func() error {
		// A bundle has the status of the cluster, which follows that of the tablet by one poll.
		status, err := f.Try("status", "--json")
		if !strings.Contains(readFile(f.t, errorLog), canary) || !strings.Contains(status, "1062") {
			return errors.Join(err, errors.New("the error log or the status lacks it"))
		}
		return nil
	})
}

// plantHostLog acts as the daemon of a joined host.
func (f fixture) plantHostLog() {
	dir := certs.Dir(f.t.TempDir())
	must(f.t, certs.Authority(filepath.Join(f.Dir, "security", "ca")).Issue(dir,
		certs.Request{Identity: certs.Identity{Role: certs.Host, Name: "db7"}, Hosts: []string{"127.0.0.1"}}))
	client := transport.Dialer{Node: certstest.Node(f.t, dir, certs.Host), Role: certs.Control}.Client()
	log, err := support.NewLogger(io.Discard, obs.DefaultLogConfig())
	must(f.t, err)
	log.Info("daemon started", "option", "report-password="+canary)
	var outbox support.Outbox
	outbox.RecordExit("control-1", filepath.Join(f.Dir, "logs", "control-1.log"))
	must(f.t, outbox.Send(f.t.Context(), client, "http://"+f.Control, log))
}

func (f fixture) secrets() []string {
	access, creds := f.Access(), f.credentials()
	secrets := []string{
		canary, canaryNumber, hex.EncodeToString([]byte(canary)), "sealed:", "PRIVATE KEY", "AGE-SECRET-KEY",
		"insight_key", access.AdminToken, access.ViewerToken, access.ConsoleToken,
		creds.App.Password, creds.DBA.Password, creds.Repl.Password, creds.Stream.Password,
	}
	// The cluster cannot list its shards during an outage, so these are from badDayConfig.
	for _, keyspace := range []string{"commerce", "reports"} {
		own, err := creds.ForShard(keyspace, "-")
		must(f.t, err)
		secrets = append(secrets, own.App.Password, own.DBA.Password, own.Repl.Password, own.Stream.Password,
			own.ClusterPeer.Password, own.KeyspacePeer.Password)
	}
	for offset := range 3 { // base64 depends on the alignment
		for _, value := range []string{canary, canaryNumber} {
			secrets = append(secrets, base64.StdEncoding.EncodeToString([]byte(value[offset:offset+6])))
		}
	}
	return secrets
}

// bundle makes a bundle and returns the command's error. No file may have a secret. For each
// pattern in want, a file with a matching name must contain all the texts.
func (f fixture) bundle(want map[string][]string, args ...string) error {
	f.t.Helper()
	file := filepath.Join(f.t.TempDir(), "bundle.tar.gz")
	out, commandErr := f.Try(append([]string{"cluster", "support-bundle", "--file", file}, args...)...)
	f.t.Log(out, commandErr)
	unzipped, err := gzip.NewReader(strings.NewReader(readFile(f.t, file)))
	must(f.t, err)
	want = maps.Clone(want)
	secrets := f.secrets()
	for archive := tar.NewReader(unzipped); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		must(f.t, err)
		content, err := io.ReadAll(archive)
		must(f.t, err)
		text := strings.ToLower(string(content))
		for _, secret := range secrets {
			if at := strings.Index(text, strings.ToLower(secret)); at >= 0 {
				f.t.Errorf("%s contains %s: %.400s", header.Name, secret, text[max(0, at-300):])
			}
		}
		lacks := func(part string) bool { return !strings.Contains(text, strings.ToLower(part)) }
		maps.DeleteFunc(want, func(pattern string, parts []string) bool {
			matches, _ := path.Match("pelorus-support/"+pattern, header.Name)
			return matches && !slices.ContainsFunc(parts, lacks)
		})
	}
	if len(want) > 0 {
		f.t.Errorf("the bundle lacks %q", want)
	}
	return commandErr
}

func (f fixture) checkBundle() {
	replica := "tablets/" + f.server("replica").Tablet
	want := map[string][]string{
		"cluster/status.json":            {"last_sql_error", "1062"},
		"cluster/doctor.json":            {"findings"},
		"cluster/spec.json":              {"report-password=<hidden>"},
		"cluster/workflows.json":         {"reports.copy", "row (<hidden>)"},
		"workflows/commerce.sec-*":       {"ADD UNIQUE", "steps"},
		"workflows/commerce.verify-*":    {"facts", "<hidden>"},
		"controls/control-1/process.log": {"control ready"},
		"controls/control-2/process.log": {"control ready"},
		"cluster/migrations.json":        {"row (<hidden>)"},
		"cluster/recoveries.json":        {"reparent"},
		"cluster/versions.json":          {"server_version"},
		"cluster/backups.json":           {"commerce"},
		"databases/commerce/schema.json": {"`card` varchar(40)"},
		"queries/digests.json":           {"INSERT INTO sec"},
		"queries/slow.json":              {"SLEEP(?)"},
		"gateways/*/process.log":         {"SLEEP(?)"},
		"gateways/*/metrics.txt":         {"pelorus_gateway_sessions"},
		"topo/*/process.log":             {"topology store ready"},

		"controls/*/hosts/db7/process.log":          {"daemon started"},
		"controls/*/hosts/db7/exited-control-1.log": {"role=control"},

		replica + "/process.log":          {"agent_listening"},
		replica + "/goroutines.txt":       {"statusLoop"},
		replica + "/server.log":           {"ready for connections", "[ERROR]"},
		replica + "/server-variables.txt": {"report_password = <hidden>", "innodb_buffer_pool_size = "},
		replica + "/server-status.txt":    {"Uptime = "},
	}
	must(f.t, f.bundle(want, "--timeout=5m"))

	refused := filepath.Join(f.t.TempDir(), "refused.tar.gz")
	f.says("cluster support-bundle --file "+refused+" --token "+f.Access().ViewerToken, "may not call")
	if _, err := os.Stat(refused); err == nil {
		f.t.Error("a refused command has left an archive")
	}
}

// checkBundleInOutage pauses processes, because a hang is harder to handle than an exit.
func (f fixture) checkBundleInOutage() {
	primary, replica := f.server("primary"), f.server("replica")
	processes := f.Processes()
	pause := func(namesOrRoles ...string) {
		for _, p := range processes {
			if slices.Contains(namesOrRoles, p.Name) || slices.Contains(namesOrRoles, p.Role) {
				must(f.t, syscall.Kill(*p.Pid, syscall.SIGSTOP))
				f.t.Cleanup(func() { _ = syscall.Kill(*p.Pid, syscall.SIGCONT) })
			}
		}
	}
	pause(primary.Name, "tablet-"+replica.Tablet, "topo")
	must(f.t, f.bundle(map[string][]string{
		"cluster/status.json":                       {primary.Tablet},
		"tablets/" + primary.Tablet + "/server.log": {"ready for connections"},
		"manifest.json": {
			`"tablets/` + replica.Tablet + `"`, primary.Tablet + "/server-variables.txt", "cluster/workflows.json",
			`"gateways"`, `"topo/`,
		},
	}, "--timeout=45s"))

	pause("control")
	want := map[string][]string{"logs/control-1.log": {"role=control"}, "manifest.json": {`"cluster"`}}
	if f.bundle(want, "--timeout=1s", "--logs", filepath.Join(f.Dir, "logs")) == nil {
		f.t.Error("the command has succeeded without a control node")
	}
}
