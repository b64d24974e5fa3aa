package sourcecheck_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"

	_ "github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourcecheck"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const password = "secret"

// source is a server with the database my_shop, whose objects belong to owner.
type source struct {
	t       *testing.T
	addr    string
	root    *sql.DB
	options sourcecheck.Options
}

func (s *source) run(statements ...string) {
	s.t.Helper()
	for _, q := range statements {
		if _, err := s.root.ExecContext(s.t.Context(), q); err != nil {
			s.t.Fatalf("%s: %v", q, err)
		}
	}
}

func (s *source) dial(user string) *client.Conn {
	s.t.Helper()
	conn, err := client.Dial(s.t.Context(),
		client.Config{Addr: s.addr, User: user, Password: password, InitSQL: move.SessionSQL()})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close() })
	return conn
}

// check returns the findings for an account, which must include one with each wanted text, and no
// others.
func (s *source) check(user string, wanted ...string) (sourcecheck.Result, []*reshardv1.Obstacle) {
	s.t.Helper()
	conn := s.dial(user)
	defer conn.Close()
	result, err := sourcecheck.Check(s.t.Context(), conn, s.options)
	// The workflow checks the tables too, which must not repeat a setting in other words.
	err = preflight.Report(err, preflight.CheckTables(s.t.Context(), conn, "information_schema", []string{"none"}))
	var obstacles []*reshardv1.Obstacle
	if report, ok := errors.AsType[*preflight.ReportError](err); ok {
		obstacles = report.Report.GetObstacles()
	} else if err != nil {
		s.t.Fatal(err)
	}
	isMissing := func(text string) bool { return !strings.Contains(fmt.Sprint(err), text) }
	if len(obstacles) != len(wanted) || slices.ContainsFunc(wanted, isMissing) {
		s.t.Fatalf("%s: want %q, got %v", user, wanted, err)
	}
	return result, obstacles
}

// fix checks for the wanted obstacles, runs the statements of each fix, and expects no more.
func (s *source) fix(user string, wanted ...string) {
	s.t.Helper()
	_, obstacles := s.check(user, wanted...)
	for _, o := range obstacles {
		s.t.Logf("%s: %s. Fix: %s", o.GetObject(), o.GetProblem(), o.GetFix())
		for part := range strings.SplitSeq(o.GetFix(), ";") {
			if part = strings.TrimSpace(part); part != "" && unicode.IsUpper(rune(part[0])) {
				s.run(part)
			}
		}
	}
	s.check(user)
}

func (s *source) wantWarning(user, text string) sourcecheck.Result {
	s.t.Helper()
	result, _ := s.check(user)
	if !strings.Contains(strings.Join(result.Warnings, "\n"), text) {
		s.t.Errorf("no warning has %q: %q", text, result.Warnings)
	}
	return result
}

func TestCheck(t *testing.T) {
	servers.ForEachSource(t, func(t *testing.T, binary string) {
		mariaDB := servers.FlavorOf(binary) == servers.MariaDB
		s := &source{t: t, options: sourcecheck.Options{Databases: []string{"my_shop"}}}
		s.addr = servers.StartExternal(t, binary, "--loose-gtid-mode=OFF", "--binlog-ignore-db=quiet",
			"--log-slave-updates").Addr
		var err error
		if s.root, err = sql.Open("mysql", "root@tcp("+s.addr+")/"); err != nil {
			t.Fatal(err)
		}
		defer s.root.Close()
		s.run("CREATE DATABASE my_shop", "CREATE DATABASE quiet", "CREATE USER owner",
			"GRANT ALL ON my_shop.* TO owner", "CREATE TABLE my_shop.item (id INT PRIMARY KEY)",
			"CREATE DEFINER = owner PROCEDURE my_shop.p() SELECT 1",
			"CREATE DEFINER = owner TRIGGER my_shop.tr BEFORE INSERT ON my_shop.item FOR EACH ROW DO 1",
			"CREATE USER humble IDENTIFIED BY '"+password+"' WITH MAX_USER_CONNECTIONS 9 MAX_QUERIES_PER_HOUR 9999")
		first := s.dial("humble")
		isMySQL8 := first.Has(flavor.StrictSQLModes)
		first.Close()

		t.Log("an account without privileges, on a server with the wrong settings")
		s.run("SET GLOBAL binlog_format = MIXED, GLOBAL binlog_row_image = MINIMAL",
			"SET GLOBAL log_bin_trust_function_creators = OFF")
		wanted := []string{
			"binlog_format is MIXED", "binlog_row_image is MINIMAL", "log_bin_trust_function_creators is OFF",
			"lacks REPLICATION SLAVE", "ON `my\\_shop`.*", "ON `\\_pelorus`.*", "--replace-definers",
			"WITH MAX_USER_CONNECTIONS 300 MAX_QUERIES_PER_HOUR 0", "GRANT SELECT ON mysql.user",
		}
		if !isMySQL8 {
			wanted = append(wanted, "GRANT SELECT ON mysql.proc")
		}
		s.fix("humble", wanted...)
		humble := s.dial("humble")
		if _, err := tailer.Position(t.Context(), humble); err != nil {
			t.Error(err)
		}
		_, rows, err := humble.QueryAll(t.Context(), "SHOW CREATE PROCEDURE my_shop.p")
		if err != nil || rows[0][2].IsNull() {
			t.Errorf("the routine is still hidden: %v", err)
		}
		if err := humble.ExecAll(t.Context(), "CREATE DATABASE _pelorus", "DROP DATABASE _pelorus",
			"DROP TRIGGER my_shop.tr",
			"CREATE DEFINER = owner TRIGGER my_shop.tr BEFORE INSERT ON my_shop.item FOR EACH ROW DO 1"); err != nil {
			t.Error(err)
		}
		s.wantWarning("humble", "other clients use the account humble@%")

		t.Log("an account that cannot read the users")
		s.options.CopiesUsers = true
		s.wantWarning("humble", "GRANT SELECT ON mysql.* TO")
		s.options.CopiesUsers = false

		t.Log("databases")
		s.run("GRANT ALL ON quiet.* TO humble WITH GRANT OPTION", "GRANT ALL ON absent.* TO humble WITH GRANT OPTION")
		s.options.Databases = []string{"quiet", "absent"}
		s.check("humble", "binlog_ignore_db", "database absent: the source does not have it")
		s.options.Databases = []string{"my_shop"}

		t.Log("retention, and a read-only server")
		if _, err := s.root.ExecContext(t.Context(), "SET GLOBAL binlog_expire_logs_seconds = 7200"); err == nil {
			s.wantWarning("humble", "keeps its binlog for 2h0m0s")
			s.run("SET GLOBAL binlog_expire_logs_seconds = 600")
			s.fix("humble", "keeps its binlog for 10m0s")
		}
		s.run("SET GLOBAL read_only = ON")
		if !s.wantWarning("humble", "pelorus import set-source").IsReplica {
			t.Error("a read-only server is not taken for a replica")
		}
		s.run("SET GLOBAL read_only = OFF")
		if !mariaDB {
			if s.wantWarning("humble", "gtid_mode is OFF").IsReplica {
				t.Error("a primary is taken for a replica")
			}
			s.run("SET GLOBAL gtid_mode = OFF_PERMISSIVE")
			s.fix("humble", "gtid_mode is OFF_PERMISSIVE")
		}

		t.Log("the accounts of hosted services")
		services := []hosted.Service{hosted.CloudSQL, hosted.Aurora, hosted.RDS}
		if mariaDB {
			services = services[2:]
		}
		for _, service := range services {
			user := string(service)
			hosted.CreateAccount(t, s.root, service, user, password)
			if !isMySQL8 {
				s.check(user, "restore the triggers and events of owner@%")
			}
			s.options.ReplaceDefiners = !isMySQL8
			s.check(user)
			s.options.ReplaceDefiners = false
		}
		s.options.ReplaceDefiners = true
		s.run("CALL mysql.rds_set_configuration('binlog retention hours', NULL)")
		s.fix("rds", "CALL mysql.rds_set_configuration('binlog retention hours', 72)")
		if !isMySQL8 {
			return
		}

		t.Log("a protected definer, a partial revoke, and a role that is not active")
		s.run("GRANT SYSTEM_USER ON *.* TO owner")
		s.wantWarning("humble", "SYSTEM_USER")
		s.fix("rds", "lacks SYSTEM_USER")
		s.run("DROP USER humble, owner", "SET GLOBAL partial_revokes = ON",
			"REVOKE TRIGGER ON my_shop.* FROM rds_superuser_role")
		s.fix("rds", "GRANT TRIGGER ON `my_shop`.*")
		s.run("SET DEFAULT ROLE NONE TO aurora")
		s.check("aurora", "ON *.*", "ON `my_shop`.*", "ON `_pelorus`.*", "GRANT SELECT ON mysql.user")
	})
}

func TestExplainLogin(t *testing.T) {
	port := servers.FreePort(t)
	server := &topov1.ExternalServer{Host: new("127.0.0.1"), Port: new(uint32(port)), User: new("ann")}
	_, refused := client.Dial(t.Context(), client.Config{Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(port))})
	unverified := func(cause error) error {
		return fmt.Errorf("%w: %w", client.ErrTLS, &tls.CertificateVerificationError{Err: cause})
	}
	for want, err := range map[string]error{
		"bind_address":      refused,
		"security group":    context.DeadlineExceeded,
		"--password-file":   wire.Errorf(errno.AccessDenied, "Access denied"),
		"ssl-mode=DISABLED": client.ErrTLS,
		"unknown CA":        unverified(x509.UnknownAuthorityError{}),
		"does not name":     unverified(x509.HostnameError{Certificate: new(x509.Certificate), Host: "db"}),
	} {
		report, ok := errors.AsType[*preflight.ReportError](preflight.Report(sourcecheck.ExplainLogin(server, err)))
		if !ok || !strings.Contains(report.Error(), want) {
			t.Errorf("%v is explained as %v, want %q", err, report, want)
		}
	}
}
