package gateway

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
)

// shownDefiners checks that SHOW CREATE names users, whom another server or cluster can have too.
func (b *fixture) shownDefiners(t *testing.T) {
	b.newUser(t, "writer", "ALL ON shop.*")
	c := b.login(t, "writer", "shop")
	for _, mode := range []string{"", "ANSI_QUOTES"} {
		mustExec(t, c, "SET sql_mode = '"+mode+"'")
		for kind, rest := range map[string]string{
			"VIEW":      " AS SELECT 1",
			"PROCEDURE": "() DO 1",
			"FUNCTION":  "() RETURNS INT DETERMINISTIC RETURN 1",
			"TRIGGER":   " BEFORE INSERT ON sbtest1 FOR EACH ROW SET NEW.v = 1",
			"EVENT":     " ON SCHEDULE EVERY 1 DAY DISABLE DO DO 1",
		} {
			// A dump can name the database's owner, and any user may load it.
			mustExec(t, c, "CREATE DEFINER = `owner:shop`@`%` "+kind+" named"+rest)
			got := runLine(c, "SHOW CREATE "+kind+" named")
			if want := "DEFINER=`writer`@`%` " + strings.Replace(kind, "VIEW", "SQL", 1); !strings.Contains(got, want) {
				t.Errorf("sql_mode %q: got %s, want %s", mode, got, want)
			}
			mustExec(t, c, "DROP "+kind+" named")
		}
	}
}

func (b *fixture) lostDefiners(t *testing.T) {
	root := b.dial(t, "shop")
	for i, c := range []struct {
		kind, definition string
		isLost           bool
	}{
		{"VIEW", "VIEW left_over AS SELECT 1", true},
		{"PROCEDURE", "PROCEDURE left_over() DO 1", true},
		{"TRIGGER", "TRIGGER left_over BEFORE INSERT ON sbtest1 FOR EACH ROW SET NEW.v = 1", true},
		{"EVENT", "EVENT left_over ON SCHEDULE EVERY 1 DAY DISABLE DO DO 1", true},
		{"VIEW", "SQL SECURITY INVOKER VIEW left_over AS SELECT 1", false},
	} {
		author := fmt.Sprint("leaver", i)
		b.newUser(t, author, "ALL ON shop.*")
		b.newUser(t, "bystander")
		mustExec(t, b.login(t, author, "shop"), "CREATE "+c.definition)
		statement := "DROP USER bystander, " + author
		if i%2 == 1 {
			statement = "RENAME USER " + author + " TO renamed"
		}
		got := runLine(root, statement+"; SHOW WARNINGS")
		if strings.Contains(got, "definer '"+author) != c.isLost || strings.Contains(got, "bystander") {
			t.Errorf("CREATE %s; %s: %s", c.definition, statement, got)
		}
		mustExec(t, root, "DROP "+c.kind+" left_over; DROP USER IF EXISTS bystander, renamed")
	}
}

func (b *fixture) adminTools(t *testing.T) {
	root := b.dial(t, "shop")
	_, err := root.Exec(t.Context(), "FLUSH TABLES WITH READ LOCK")
	if err == nil || !strings.Contains(err.Error(), "binlog enable") {
		t.Errorf("a read lock without a merged binlog: %v", err)
	}
	if _, err := exec.LookPath("pt-show-grants"); err != nil {
		t.Skip("install the Debian package percona-toolkit")
	}
	host, port, _ := net.SplitHostPort(b.addr)
	run := func(tool string, args ...string) (string, error) {
		out, err := exec.CommandContext(t.Context(), tool, append(args, "u=root,h="+host+",P="+port)...).
			CombinedOutput()
		return string(out), err
	}
	b.newUser(t, "listed", "SELECT ON shop.*")
	const want = "GRANT SELECT ON `shop`.* TO `listed`@`%`;"
	if out, err := run("pt-show-grants"); err != nil || !strings.Contains(out, want) {
		t.Errorf("pt-show-grants: %v: %s", err, out)
	}
	out, err := run("pt-table-checksum", "--no-version-check")
	if err == nil || !strings.Contains(out, "pelorus verify") {
		t.Errorf("pt-table-checksum: %v: %s", err, out)
	}
}
