package declared

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestServerUpgrade uses two shards, so that the gateway has primaries of both series for a while.
func TestServerUpgrade(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, tt := range []struct{ flavor, from, to string }{
		{servers.MariaDB, "10.11", "11.8"},
		{servers.MySQL, "8.0", "8.4"},
	} {
		t.Run(tt.flavor, func(t *testing.T) {
			document := func(series string) string {
				return file("shards: 2", "server_version: "+strconv.Quote(series))
			}
			servers.BinaryOf(t, tt.flavor+"-"+tt.to) // the provider finds it by itself
			f := start(t, cluster.Options{
				Flavor: tt.flavor, Server: servers.BinaryOf(t, tt.flavor+"-"+tt.from), Config: document(tt.from),
			})
			run := func(statements ...string) error {
				for _, statement := range statements {
					if _, err := f.db.Exec(statement); err != nil {
						return fmt.Errorf("%s: %w", statement, err)
					}
				}
				return nil
			}
			if err := run(
				"CREATE TABLE person (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40) UNIQUE) SHARD BY (id)",
				"CREATE PROCEDURE greet() SELECT 'hello'",
			); err != nil {
				t.Fatal(err)
			}
			// These need counters, a global index, collations, temporary tables and stored code.
			// The rollout gets only the reads, because a write to several shards is a transaction.
			write := "INSERT INTO person (name) VALUES ('a%d'), ('B%[1]d'), ('é%[1]d'), ('d%[1]d')"
			reads := []string{
				"SELECT name FROM person ORDER BY name LIMIT 3",
				"SELECT id FROM person WHERE name = 'b1'",
				"SELECT a.name, COUNT(*) FROM person a JOIN person b ON a.name < b.name GROUP BY a.name",
			}
			if err := run(fmt.Sprintf(write, 1)); err != nil {
				t.Fatal(err)
			}
			f.underLoad(func() {
				defer f.keepRunning(func() error { return run(reads...) })()
				f.apply(document(tt.to))
			}, "shop@replica")

			for _, c := range f.versions().GetComponents() {
				if !strings.HasPrefix(c.GetServerVersion(), tt.to+".") {
					t.Errorf("%s runs %s", c.GetTablet(), c.GetServerVersion())
				}
			}
			if err := run(fmt.Sprintf(write, 2), "CALL greet()", "CREATE USER late IDENTIFIED BY 'a long password'",
				"GRANT ALL ON shop.* TO late", "CREATE TABLE note (name VARCHAR(40) PRIMARY KEY) SHARD BY (name)",
				"INSERT INTO note SELECT name FROM person", "SELECT * FROM note JOIN person USING (name)"); err != nil {
				t.Error(err)
			}
			if run("INSERT INTO person (name) VALUES ('A1')") == nil {
				t.Error("the global index has lost a value from before the upgrade")
			}
			f.Pelorus("verify", "shop")
			if report := f.Pelorus("doctor", "--json"); strings.Contains(report, "system_tables_old") {
				t.Error(report)
			}
			f.wantNoRecovery()
			f.wantTablets("zone1-101", "zone1-102", "zone1-103", "zone1-201", "zone1-202", "zone1-203")
		})
	}
}

func TestReleaseUpgrade(t *testing.T) {
	testenv.Require(t, testenv.Full)
	binary, release := buildLaterPatch(t)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := start(t, cluster.Options{
				Flavor: flavor, Config: file("shards: 1"), Args: []string{"--offer-bin", binary},
			})
			f.underLoad(func() { f.apply(file("shards: 1", "release: "+release)) }, "shop@replica")
			f.WaitFor("the new release everywhere", func() error {
				status := f.Pelorus("cluster", "upgrade", "status", "--json")
				if strings.Contains(status, strconv.Quote(version.Version)) || !strings.Contains(status, release) {
					return errors.New(status)
				}
				return nil
			})
			f.wantNoRecovery()
		})
	}
}

// keepRunning repeats work, which must not fail, until stop is called.
func (f *fixture) keepRunning(work func() error) (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var client sync.WaitGroup
	client.Go(func() {
		for retry.Sleep(ctx, 50*time.Millisecond) == nil {
			if err := work(); err != nil {
				f.t.Errorf("at %s: %v", time.Now().Format(time.TimeOnly), err)
				return
			}
		}
	})
	return func() {
		cancel()
		client.Wait()
	}
}

func (f *fixture) versions() *controlv1.GetVersionResponse {
	api := controlv1connect.NewClusterServiceClient(f.HTTP(certs.Control), "http://"+f.Control)
	res, err := api.GetVersion(f.t.Context(), connect.NewRequest(&controlv1.GetVersionRequest{Cluster: new(true)}))
	if err != nil || len(res.Msg.GetComponents()) == 0 {
		f.t.Fatalf("list the tablets' versions: %v", err)
	}
	return res.Msg
}

// buildLaterPatch builds this tree with a higher patch number.
func buildLaterPatch(t *testing.T) (binary, release string) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	release = version.Version[:strings.LastIndex(version.Version, ".")] + ".99"
	original, err := filepath.Abs("../../../internal/base/version/version.go")
	check(err)
	source, err := os.ReadFile(original)
	check(err)
	dir := t.TempDir()
	changed, overlay := filepath.Join(dir, "version.go"), filepath.Join(dir, "overlay.json")
	check(os.WriteFile(changed, bytes.ReplaceAll(source, []byte(version.Version), []byte(release)), 0o600))
	replacements, err := json.Marshal(map[string]any{"Replace": map[string]string{original: changed}})
	check(err)
	check(os.WriteFile(overlay, replacements, 0o600))
	binary = filepath.Join(dir, "pelorus")
	build := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "-o", binary, "../../../cmd/pelorus")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build release %s: %v\n%s", release, err, out)
	}
	return binary, release
}
