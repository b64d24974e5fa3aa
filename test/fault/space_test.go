package fault

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// belowReserveBytes is free space at which bulk work pauses on a disk of diskBytes, but agents and
// the orchestrator do nothing yet.
const belowReserveBytes = 60 << 20

// spaceFixture is a cluster on small disks, bound to one subtest.
type spaceFixture struct {
	*site.Cluster
	t  *testing.T
	db *sql.DB
}

// TestBulkWorkOnSmallDisks covers the estimates, the refusal, the pause and the early warnings.
func TestBulkWorkOnSmallDisks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := site.Start(t, site.Options{
				Flavor: flavor, Shards: []string{"-80", "80-"}, Replicas: 1, SharedNetwork: true, DiskBytes: diskBytes,
				MovesData: true,
			})
			db := c.DB(0, site.Keyspace)
			step := func(name string, run func(spaceFixture)) {
				t.Run(name, func(t *testing.T) { run(spaceFixture{c.For(t), t, db}) })
			}
			step("load", spaceFixture.load)
			step("alter", func(s spaceFixture) {
				s.checkCopy("ALTER TABLE big ADD COLUMN n INT", s.Primary("-80"), "relay logs")
			})
			step("shard by", func(s spaceFixture) {
				s.checkCopy("ALTER TABLE big SHARD BY (k)", s.Tablets("80-")[1], "global indexes", "measured")
			})
			step("index", spaceFixture.checkIndexRebuild)
			step("warnings", spaceFixture.checkWarnings)
		})
	}
}

func (s spaceFixture) exec(statements ...string) {
	s.t.Helper()
	for _, statement := range statements {
		if _, err := s.db.Exec(statement); err != nil {
			s.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// spaceRows is the number of rows in the table big, which take about 50 MiB.
const spaceRows = 1 << 15

func (s spaceFixture) load() {
	s.exec("CREATE TABLE big (id INT PRIMARY KEY, k INT NOT NULL, pad VARCHAR(2000), KEY (k))",
		"CREATE TABLE tiny (id INT PRIMARY KEY)", "INSERT INTO tiny VALUES (1)",
		"INSERT INTO big VALUES (1, 1, REPEAT('x', 1400))")
	for n := 1; n < spaceRows; n *= 2 {
		s.exec(fmt.Sprintf("INSERT INTO big SELECT id + %d, k + %[1]d, pad FROM big", n))
	}
}

// output returns all that a command prints, whether it fails or not.
func (s spaceFixture) output(args ...string) string { return fmt.Sprintln(s.Try(args...)) }

func (s spaceFixture) expect(text string, parts ...string) {
	s.t.Helper()
	s.t.Log(text)
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.t.Errorf("the output lacks %q", part)
		}
	}
}

func (s spaceFixture) await(pattern string, args ...string) {
	s.t.Helper()
	s.WaitFor(pattern, func() error {
		if text := s.output(args...); !regexp.MustCompile(pattern).MatchString(text) {
			return fmt.Errorf("the output is %s", text)
		}
		return nil
	})
}

func (s spaceFixture) fill(alias string) (release func()) {
	ballast := filepath.Join(s.Host(alias).Path(s.TabletDir(alias)), "ballast")
	if err := fillDisk(ballast, belowReserveBytes); err != nil {
		s.t.Fatal(err)
	}
	release = func() { _ = os.Remove(ballast) } // the second call finds no file
	s.t.Cleanup(release)
	return release
}

// checkCopy runs a statement on the table big while the disk of a tablet is nearly full.
func (s spaceFixture) checkCopy(statement, alias string, inEstimate ...string) {
	s.exec("ANALYZE TABLE big")
	s.Pelorus("keyspace", "set", site.Keyspace, "--disk-check=true")
	s.expect(s.Pelorus("schema", "apply", site.Keyspace, "--sql", statement, "--dry-run"),
		append(inEstimate, "rows: about", "sort files", "binlogs", alias+", which has", "time: about")...)
	online := func(statement string, flags ...string) []string {
		return append([]string{
			"schema", "apply", site.Keyspace, "--strategy=online", "--no-throttle", "--revert-window=0s",
			"--sql", statement,
		}, flags...)
	}

	release := s.fill(alias)
	for _, flag := range []string{"--dry-run", "--wait"} {
		_, err := s.Try(online(statement, flag)...)
		s.expect(fmt.Sprint(err), "not enough disk space", alias, "--disk-check=false")
	}
	s.Pelorus(online("ALTER TABLE tiny ENGINE = InnoDB", "--wait")...)

	s.Pelorus("keyspace", "set", site.Keyspace, "--disk-check=false")
	id := regexp.MustCompile(site.Keyspace + `\.big-\w+`).FindString(s.Pelorus(online(statement)...))
	s.await("waiting for disk space on "+alias, "workflow", "show", id)
	s.exec("UPDATE big SET pad = '" + alias + "' WHERE id IN (1, 30000)")
	release()
	s.await(`State:? +complete`, "workflow", "show", id)

	var rows, updated int
	err := s.db.QueryRow("SELECT COUNT(*), SUM(pad = '"+alias+"') FROM big").Scan(&rows, &updated)
	if err != nil || rows != spaceRows || updated != 2 {
		s.t.Errorf("the table has %d rows, of which %d are updated: %v", rows, updated, err)
	}
}

func (s spaceFixture) checkIndexRebuild() {
	s.exec("ANALYZE TABLE big")
	s.expect(s.Pelorus("schema", "index", "rebuild", site.Keyspace+".big", "--dry-run"),
		"on 4 disks: global indexes", "entries a second")
	alias := s.Tablets("-80")[1]
	release := s.fill(alias)
	started := s.Pelorus("schema", "index", "rebuild", site.Keyspace+".big")
	id := regexp.MustCompile(site.Keyspace + `\.index[\w-]+`).FindString(started)
	s.await("disk space on "+alias, "workflow", "show", id)
	release()
	s.await("\\bSTATE_DONE", "workflow", "show", id, "--json")
}

func (s spaceFixture) checkWarnings() {
	s.exec("CREATE TABLE wide (id BIGINT AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO wide VALUES (2000000000)",
		"CREATE TABLE child (id INT AUTO_INCREMENT PRIMARY KEY, wide_id INT)",
		"CREATE TABLE plain (id INT AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 2100000000",
		"CREATE TABLE burnt (id TINYINT AUTO_INCREMENT, k INT PRIMARY KEY, KEY (id)) SHARD BY (k)")
	for range 110 {
		s.exec("INSERT IGNORE INTO burnt (k) VALUES (1)")
	}
	s.exec("CREATE DATABASE fed", "CREATE TABLE fed.item (n INT PRIMARY KEY)",
		"CREATE TABLE fed.seq (id INT PRIMARY KEY, next_id BIGINT, cache BIGINT)",
		"INSERT INTO fed.seq VALUES (0, 2000000000, 10)")
	file := filepath.Join(s.Dir, "vschema.json")
	if err := os.WriteFile(file, []byte(`{"tables": {"seq": {"type": "sequence"},
		"item": {"auto_increment": {"column": "n", "sequence": "seq"}}}}`), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.Pelorus("vschema", "apply", "fed", "--file", file)
	findings := s.output("doctor", "--json")
	s.expect(findings, "auto_increment_limit", "child.wide_id (", "plain.id (", "burnt.id (", "item.n (")
	if strings.Contains(findings, "wide.id (") || strings.Contains(findings, "child.id (") {
		s.t.Error("doctor reports a column that is far from its limit")
	}
	s.await(`"purge_lag": *"?\d`, "tablet", "status", s.Primary("-80"), "--json")
}
