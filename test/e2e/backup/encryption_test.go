package backup

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The tables whose names start with "secret" are encrypted and have the first marker. Those that
// start with "control" are not, and have the second.
const secretMarker, controlMarker = "SecretMarker7431", "ControlMarker9127"

// unencryptedFile matches the files that have rows in the clear according to the guide: binlogs,
// relay logs and MySQL's temporary tablespaces.
var unencryptedFile = regexp.MustCompile(`/(binlog|relay)\.\d+$|\.ibt$|/ibtmp1$`)

// TestEncryption turns on encryption at rest in a running cluster, and then copies its tables in
// each way that Pelorus has. After each step the rows must be readable, and in the clear in no
// tablespace or log of InnoDB.
func TestEncryption(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		url, backupKey := "file://"+servers.TempDir(t), filepath.Join(t.TempDir(), "backup.key")
		keyrings := t.TempDir()
		const keyspaces = "keyspaces: [{name: shop, shards: 1, replicas: 2}]\n"
		must(t, storage.GenerateKey(backupKey))
		f := on(t, cluster.Start(t, cluster.Options{
			Flavor: flavor, Config: keyspaces, Args: []string{"--backup-url", url, "--backup-key-file", backupKey},
		}))
		encrypted, plain := "ENCRYPTION = 'Y'", "ENCRYPTION = 'N'"
		if flavor == servers.MariaDB {
			encrypted, plain = "ENCRYPTED = YES", "ENCRYPTED = NO"
		}
		options := func(dir string) string { return "server_options: ['keyring_dir = " + dir + "']\n" }
		const columns = " (id int PRIMARY KEY, note varchar(80), n int, UNIQUE KEY (note)) "
		secrets := []string{"shop.secret", "vault.secret_too"}
		step := func(name string, do func(f fixture)) {
			t.Run(name, func(t *testing.T) {
				f := on(t, f.Cluster)
				do(f)
				f.checkEncrypted(keyrings, secrets)
			})
		}

		// On MySQL, shop remains a database whose default is not to encrypt.
		step("turn on", func(f fixture) {
			file := filepath.Join(f.t.TempDir(), "cluster.yaml")
			must(f.t, os.WriteFile(file, []byte(keyspaces+options(keyrings)), 0o600))
			f.run("apply --wait --file " + file)
			db := f.DB("shop")
			f.exec(db, "CREATE TABLE secret"+columns+encrypted, "CREATE TABLE control"+columns+plain,
				"CREATE DATABASE vault", "CREATE TABLE vault.secret_too"+columns,
				"CREATE TABLE vault.control_too"+columns+plain)
			for table, marker := range map[string]string{
				secrets[0]: secretMarker, secrets[1]: secretMarker,
				"control": controlMarker, "vault.control_too": controlMarker,
			} {
				for id := range 8 {
					f.exec(db, fmt.Sprintf("INSERT INTO %s VALUES (%d, '%s %[2]d', 0)", table, id, marker))
				}
			}
		})
		replicaOf := func(f fixture) string {
			return map[bool]string{true: primary, false: replica}[f.primary("shop", "-") == replica]
		}
		step("clone", func(f fixture) { f.run("tablet clone --wait " + replicaOf(f)) })
		step("lose a keyring", func(f fixture) {
			alias := replicaOf(f)
			name, err := os.ReadFile(filepath.Join(f.Dir, "tablets", alias, "server", "data", "pelorus_keyring"))
			must(f.t, err)
			must(f.t, os.Remove(filepath.Join(keyrings, strings.TrimSpace(string(name)))))
			f.Kill("mysqld-" + alias)
			f.awaitOutput("tablet status --json "+alias, "its keyring is missing")
			f.run("tablet clone --wait " + alias)
		})
		step("failover", func(f fixture) {
			old := f.primary("shop", "-")
			f.Kill("mysqld-" + old)
			f.WaitFor("another primary", func() error {
				if f.primary("shop", "-") == old {
					return errors.New(old + " is still the primary")
				}
				return nil
			})
			f.WaitFor("a write", func() error {
				_, err := f.DB("shop").ExecContext(f.t.Context(), "UPDATE secret SET n = n + 1")
				return err
			})
		})
		step("backup", func(f fixture) {
			f.backUp("shop")
			f.exec(f.DB("shop"), "UPDATE secret SET n = n + 1")
			before := files(f.t, keyrings, "")
			f.run("backup verify --wait shop")
			f.awaitRestorable("shop")
			f.run("backup restore --wait shop --table secret --into-table secret_old")
			secrets = append(secrets, "shop.secret_old")
			if after := files(f.t, keyrings, ""); !slices.Equal(after, before) {
				f.t.Errorf("scratch servers have changed the keyrings from %v to %v", before, after)
			}
		})
		step("clone from a recording", func(f fixture) {
			f.run("backup create --wait --no-local-copy shop")
			f.run("tablet clone --wait --from-backup " + replicaOf(f))
		})
		step("online schema change", func(f fixture) {
			f.run("schema apply shop --strategy online --wait --sql", "ALTER TABLE secret MODIFY n bigint")
			f.checkEncrypted(keyrings, secrets) // with the old table, which is kept for a revert
			f.completeMigration()
		})
		step("encrypt an existing table", func(f fixture) {
			const table = "vault.secret_late"
			f.exec(f.DB("shop"), "CREATE TABLE "+table+" (id int PRIMARY KEY, note varchar(80)) "+plain,
				"INSERT INTO "+table+" VALUES (1, '')", "TRUNCATE "+table)
			f.run("schema apply vault --strategy online --wait --sql", "ALTER TABLE secret_late MODIFY id bigint")
			f.completeMigration()
			var name, definition string
			must(f.t, f.DB("shop").QueryRow("SHOW CREATE TABLE "+table).Scan(&name, &definition))
			if !regexp.MustCompile(`ENCRYPT\w+\W+N`).MatchString(definition) {
				f.t.Errorf("copies have changed the table's encryption: %s", definition)
			}
			f.run("undo trash purge " + f.trashEntry("vault"))
			f.run("schema apply vault --strategy online --wait --sql", "ALTER TABLE secret_late "+encrypted)
			f.completeMigration()
			f.exec(f.DB("shop"), "INSERT INTO "+table+" SELECT id, note FROM secret")
			secrets = append(secrets, table)
		})
		step("trash", func(f fixture) {
			f.exec(f.DB("shop"), "DROP TABLE secret_old")
			f.checkEncrypted(keyrings, secrets[:2])
			f.run("undo trash restore " + f.trashEntry("shop"))
		})
		step("reshard", func(f fixture) {
			f.exec(f.DB("shop"), "ALTER TABLE secret SHARD BY (id)")
			f.run("local add-shards --replicas 0 --dir " + f.Dir + " shop -- -80,80-")
			const create = "reshard create --wait --source-shards=- --target-shards=-80,80- "
			if flavor == servers.MySQL {
				_, definition, _ := strings.Cut(f.onShard("-", "SHOW CREATE TABLE shop.secret"), "`secret`")
				f.onShard("80-", "CREATE TABLE shop.secret"+strings.Replace(definition, "ENCRYPTION='Y'", plain, 1))
				f.fails(create+"shop.refused", "is not encrypted")
				f.onShard("80-", "DROP TABLE shop.secret")
				f.exec(f.DB("shop"), "ALTER DATABASE vault DEFAULT "+plain)
			}
			f.run(create + "shop.split")
			if flavor == servers.MySQL { // the targets have the other default by now
				f.exec(f.DB("shop"), "ALTER DATABASE vault DEFAULT "+encrypted)
			}
			f.run("workflow switch-traffic --wait shop.split")
			f.run("workflow complete --wait shop.split")
			f.exec(f.DB("shop"), "UPDATE secret SET note = CONCAT(note, ' on two shards')") // saves a redo record
			f.WaitFor("the global index", func() error {
				if len(files(f.t, f.Dir, "_pelorus_index")) == 0 {
					return errors.New("it has no table")
				}
				return nil
			})
			f.expectDefault("shop", "NO")
			f.expectDefault("vault", "YES")
		})
		step("move a database", func(f fixture) { f.run("database move --wait vault --to-shard 80-") })
		step("shard by", func(f fixture) {
			f.exec(f.DB("shop"), "ALTER TABLE secret_old SHARD BY (id)", "ALTER TABLE vault.secret_too SHARD BY (id)")
			f.expectDefault("vault", "YES")
			// A gateway and a control node each create the global index of an empty table.
			f.exec(f.DB("shop"), "CREATE TABLE secret_a"+columns+encrypted+" SHARD BY (id)")
			f.run("schema apply shop --sql", "CREATE TABLE secret_b"+columns+encrypted+" SHARD BY (id)")
		})
		// These need tables that MySQL cannot encrypt: temporary ones, and the counters' cache.
		step("statements across shards", func(f fixture) {
			f.exec(f.DB("vault"),
				"CREATE TABLE secret_numbered (id int AUTO_INCREMENT PRIMARY KEY, note varchar(80)) SHARD BY (id)",
				"INSERT INTO secret_numbered (note) SELECT note FROM secret_too",
				"INSERT INTO secret_numbered (note) VALUES (UUID()), (UUID())",
				"UPDATE secret_numbered a JOIN secret_too b USING (note) SET a.id = a.id + 100 + b.id * 100",
				"SELECT RANK() OVER (ORDER BY a.id) FROM secret_numbered a JOIN secret_too b ON a.note > b.note",
				"CREATE TEMPORARY TABLE scratch SELECT * FROM secret_numbered")
		})
		step("move a table", func(f fixture) {
			f.exec(f.DB("shop"), "CREATE DATABASE lobby /*!80016 DEFAULT ENCRYPTION = 'N' */",
				"CREATE TABLE vault.secret_moved (id int PRIMARY KEY, note varchar(80))",
				"INSERT INTO vault.secret_moved SELECT id, note FROM secret")
			f.run("database move-tables --wait shop.move --source vault --target lobby --tables secret_moved")
			f.run("workflow switch-traffic --wait shop.move")
			f.run("workflow complete --wait shop.move")
			f.exec(f.DB("lobby"), "ALTER TABLE secret_moved SHARD BY (id)")
			f.expectDefault("lobby", "NO")
			f.run("database materialize --wait shop.view --source shop --target lobby --into secret_view --query",
				"SELECT id, note FROM secret")
			f.checkEncrypted(keyrings, []string{"lobby.secret_view"})
			f.run("workflow cancel --wait shop.view")
			secrets = append(secrets, "lobby.secret_moved")
		})

		t.Run("restore without the keyrings", func(t *testing.T) {
			f := on(t, f.Cluster)
			f.backUp("shop")
			f.awaitRestorable("shop")
			f.destroy()
			must(t, os.RemoveAll(keyrings))
			elsewhere := t.TempDir()
			on(t, cluster.Start(t, cluster.Options{
				Flavor: flavor, Config: options(elsewhere),
				Args: []string{"--restore-from", url, "--backup-key-file", backupKey, "--replicas", "0"},
			})).checkEncrypted(elsewhere, secrets)
		})
	})
}

// completeMigration ends the open online schema change, which drops the old table.
func (f fixture) completeMigration() {
	f.t.Helper()
	res := new(controlv1.ListMigrationsResponse)
	listed := f.run("workflow list --json --kind migration")
	must(f.t, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(listed), res))
	for _, m := range res.GetMigrations() {
		f.run("workflow complete --wait " + m.GetId())
	}
}

// trashEntry returns the ID of a database's only entry in the trash.
func (f fixture) trashEntry(database string) string {
	return regexp.MustCompile(`\w+-[0-9a-f]{12}`).FindString(f.run("undo trash list " + database))
}

func (f fixture) runningServers() []devcluster.Process {
	return slices.DeleteFunc(f.Processes(), func(p devcluster.Process) bool {
		return p.Role != devcluster.RoleMysqld || p.Pid == nil
	})
}

// onShard runs a statement directly on a server of a shard until it succeeds, and returns its rows.
func (f fixture) onShard(shard, statement string) (rows string) {
	f.t.Helper()
	all := f.runningServers()
	server := all[slices.IndexFunc(all, func(p devcluster.Process) bool { return p.Shard == shard })]
	f.WaitFor(statement, func() (err error) {
		rows, err = f.QueryServer(server, statement)
		return err
	})
	return rows
}

// expectDefault checks the default encryption of each copy of a database on MySQL.
func (f fixture) expectDefault(database, want string) {
	f.t.Helper()
	if f.Flavor == servers.MariaDB {
		return
	}
	for _, server := range f.runningServers() {
		got, err := f.QueryServer(server,
			"SELECT default_encryption FROM information_schema.schemata WHERE schema_name = '"+database+"'")
		if err != nil || got != "" && got != want {
			f.t.Errorf("%s on %s has the default encryption %q (%v), want %q", database, server.Name, got, err, want)
		}
	}
}

// checkEncrypted requires that the tables have their rows, that every server encrypts all tables
// but the controls, and that the tablets' files reveal neither the secret marker nor a key.
func (f fixture) checkEncrypted(keyrings string, tables []string) {
	f.t.Helper()
	for _, table := range tables {
		f.expect("shop", "SELECT COUNT(*) FROM "+table+" WHERE note LIKE '"+secretMarker+"%'", "8")
	}
	// A replica may be behind or restarting, and MariaDB encrypts existing tables gradually.
	f.WaitFor("the servers to flush and to encrypt", func() error {
		var errs []error
		for _, server := range f.runningServers() {
			if err := f.flushTables(server); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", server.Name, err))
			}
		}
		return errors.Join(errs...)
	})

	var keys [][]byte
	for _, path := range files(f.t, keyrings, "") {
		keyring, _ := os.ReadFile(path)
		keys = append(keys, regexp.MustCompile(`[0-9A-Fa-f]{64}`).FindAll(keyring, 1)...)
	}
	if len(keys) == 0 {
		f.t.Errorf("%s has no key", keyrings)
	}
	controls := 0
	for _, path := range files(f.t, filepath.Join(f.Dir, "tablets"), "") {
		content, _ := os.ReadFile(path) // files come and go
		if bytes.Contains(content, []byte(secretMarker)) && !unencryptedFile.MatchString(path) {
			f.t.Errorf("%s contains rows of an encrypted table", path)
		}
		if slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Contains(content, key) }) {
			f.t.Errorf("%s contains a key", path)
		}
		if filepath.Base(path) == "control.ibd" && bytes.Contains(content, []byte(controlMarker)) {
			controls++
		}
	}
	if controls == 0 {
		f.t.Error("the search did not find the rows of the unencrypted table")
	}
}

// flushTables reads the test's tables on a server and writes their pages to disk. It fails if any
// table but the controls is not encrypted, which includes those of Pelorus itself.
func (f fixture) flushTables(server devcluster.Process) error {
	unencrypted, err := f.UnencryptedTablespaces(server)
	unencrypted = slices.DeleteFunc(unencrypted, func(name string) bool { return strings.Contains(name, "/control") })
	if err != nil || len(unencrypted) > 0 {
		return errors.Join(fmt.Errorf("unencrypted tables: %q", unencrypted), err)
	}
	tables, err := f.QueryServer(server, "SELECT CONCAT('`', table_schema, '`.', table_name) "+
		"FROM information_schema.tables WHERE table_name REGEXP '^(secret|control)' AND engine = 'InnoDB'")
	if err != nil || tables == "" {
		return err
	}
	for table := range strings.SplitSeq(tables, "\n") {
		if _, err := f.QueryServer(server, "SELECT MAX(note) FROM "+table); err != nil {
			return err
		}
	}
	_, err = f.QueryServer(server, "FLUSH TABLES "+strings.ReplaceAll(tables, "\n", ", ")+" FOR EXPORT")
	return err
}
