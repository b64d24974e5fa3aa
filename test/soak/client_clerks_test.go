package soak

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Both users have only the role filing. It is the default role of the clerk, but not of the deputy,
// whose sessions therefore use a further account on the servers.
const clerk, deputy, clerkPassword = "clerk", "deputy", "the password of the clerks"

// voucherSchema has a column that the role can change only through a procedure.
func voucherSchema() []string {
	return []string{
		"CREATE TABLE IF NOT EXISTS voucher (id bigint PRIMARY KEY, memo varchar(20) NOT NULL, " +
			"stamps int NOT NULL DEFAULT 0) SHARD BY (id)",
		"CREATE PROCEDURE IF NOT EXISTS stamp(which bigint) UPDATE voucher SET stamps = stamps + 1 WHERE id = which",
		"CREATE PROCEDURE IF NOT EXISTS unstamp(which bigint) UPDATE voucher SET stamps = 0 WHERE id = which",
		// A gateway runs this one, with privileges that the role lacks.
		"CREATE PROCEDURE IF NOT EXISTS review(which bigint) BEGIN " +
			"CREATE TEMPORARY TABLE recent SELECT id, stamps FROM voucher WHERE id BETWEEN which - 5 AND which; " +
			"SELECT memo FROM recent JOIN voucher USING (id) WHERE recent.stamps > 0 ORDER BY id DESC LIMIT 1; " +
			"DROP TEMPORARY TABLE recent; END",
	}
}

// forbidden maps the statements that the role must not run to the action of their audit entries.
// The action is empty if the statement does not name the vouchers.
func forbidden() map[string]string {
	return map[string]string{
		"SELECT stamps FROM voucher WHERE id = %d":      "READ",
		"SELECT id FROM voucher WHERE stamps = %d":      "READ",
		"INSERT INTO voucher VALUES (%d, 'stamped', 1)": "WRITE",
		"DELETE FROM voucher WHERE id = %d":             "READ, WRITE",
		"SELECT amount FROM stock WHERE id = %d":        "",
		"CALL unstamp(%d)":                              "",
	}
}

// Clerks works on an audited table through a role with grants on columns and on a procedure. No
// fault or move may deny what the role has, allow what it lacks, or lose an audit entry.
func (clients) Clerks(s *soak) client {
	s.run("security audit table set " + depot + ".voucher --reads --writes")
	s.setUp(s.DB(depot), "CREATE ROLE filing",
		"GRANT SELECT (id, memo), INSERT (id, memo) ON voucher TO filing",
		"GRANT EXECUTE ON PROCEDURE stamp TO filing", "GRANT EXECUTE ON PROCEDURE review TO filing",
		fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s', %s IDENTIFIED BY '%[2]s'", clerk, clerkPassword, deputy),
		"GRANT filing TO "+clerk+", "+deputy, "SET DEFAULT ROLE filing TO "+clerk)
	o := newOffice(s)
	l := s.repeat("clerks", 1, time.Second, func(ctx context.Context, rng *rand.Rand, _, n int) error {
		return errors.Join(o.file(ctx, rng, clerk, n, 2*n), o.file(ctx, rng, deputy, n+1, 2*n+1))
	})
	verifyRows := func(s *soak, point, limit time.Time) {
		s.report("vouchers", o.told.violations(s.rows(s.DB(depot), "SELECT id FROM voucher"), point, limit))
	}
	return client{
		progress: l.progress,
		check: func(s *soak) {
			l.check(s)
			verifyRows(s, time.Now(), time.Now())
			// A gateway answers before it writes the entry, so each kill can cost one.
			o.checkAudit(s, func(gateway string) int { return strings.Count(s.faults.Schedule(), "kill "+gateway) })
		},
		checkRestored: func(s *soak, point, limit time.Time) {
			verifyRows(s, point, limit)
			// The role, its grants and the audit setting must have been restored too.
			restored, id := newOffice(s), 0
			for _, user := range []string{clerk, deputy} {
				s.WaitFor(user+" to work in the restored cluster", func() error {
					id--
					err := restored.file(s.t.Context(), s.rng, user, 0, id)
					if errors.Is(err, errWrong) {
						s.t.Fatal(err)
					}
					return err
				})
			}
			restored.checkAudit(s, func(string) int { return 0 })
		},
	}
}

// office has the connections of both users to one cluster, and what they were told.
type office struct {
	gateways []devcluster.Process
	// pools has those of each user in the order of gateways.
	pools map[string][]*sql.DB
	told  *ledger

	mu sync.Mutex
	// answered counts the statements that must have an audit entry.
	answered map[auditEntry]int
}

// auditEntry is what tells entries about the vouchers apart. They contain no literals.
type auditEntry struct {
	gateway, user, action string
	result                audit.Result
}

func newOffice(s *soak) *office {
	o := &office{
		gateways: s.list(devcluster.RoleGateway), pools: map[string][]*sql.DB{}, told: newLedger(),
		answered: map[auditEntry]int{},
	}
	o.pools[clerk] = bank.GatewaysAs(s.t, s.Cluster, clerk, clerkPassword, depot)
	// As on a server, the deputy may select the database only after it has activated the role.
	o.pools[deputy] = bank.GatewaysAs(s.t, s.Cluster, deputy, clerkPassword, "")
	return o
}

// file inserts, reads and stamps a voucher, and then tries a forbidden statement. turn selects the
// gateway.
func (o *office) file(ctx context.Context, rng *rand.Rand, user string, turn, id int) (err error) {
	defer func() {
		if isDenial(err) {
			err = fmt.Errorf("%w: %s is denied what the role has: %w", errWrong, user, err)
		}
	}()
	at := turn % len(o.gateways)
	expectEntry := func(action string, result audit.Result) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.answered[auditEntry{o.gateways[at].Name, user, action, result}]++
	}
	conn, err := o.pools[user][at].Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if user == deputy {
		for _, statement := range []string{"SET ROLE filing", "USE " + depot} {
			if _, err := conn.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
	}

	const insert = "INSERT INTO voucher (id, memo) VALUES (?, ?)"
	if err := o.told.insert(ctx, conn, fmt.Sprint(id), insert, id, user); err != nil {
		return err
	}
	expectEntry("WRITE", audit.OK)
	memos, err := queryRows(ctx, conn, fmt.Sprint("SELECT memo FROM voucher WHERE id = ", id))
	if err != nil {
		return err
	}
	expectEntry("READ", audit.OK)
	if !slices.Equal(memos, []string{user}) {
		return fmt.Errorf("%w: voucher %d of %s has the memos %q", errWrong, id, user, memos)
	}
	if _, err := conn.ExecContext(ctx, fmt.Sprintf("CALL stamp(%d)", id)); err != nil {
		return err
	}
	expectEntry("MAY READ, MAY WRITE", audit.OK)

	format := pick(rng, slices.Sorted(maps.Keys(forbidden()))...)
	statement := fmt.Sprintf(format, id)
	if _, err := conn.ExecContext(ctx, statement); err == nil {
		return fmt.Errorf("%w: %s may run %s", errWrong, user, statement)
	} else if !isDenial(err) {
		return err
	}
	if action := forbidden()[format]; action != "" {
		expectEntry(action, audit.Denied)
	}
	if turn%4 == 0 {
		return review(ctx, conn, user, id)
	}
	return nil
}

// review finds a stamped voucher through a temporary table, and then closes conn.
func review(ctx context.Context, conn *sql.Conn, user string, id int) error {
	// The session keeps the server connection of that table, and would end with it.
	defer conn.Raw(func(any) error { return driver.ErrBadConn }) //nolint:errcheck // it returns that error
	memos, err := queryRows(ctx, conn, fmt.Sprintf("CALL review(%d)", id))
	if hasNumber(err, errno.NotSupportedYet) {
		return fmt.Errorf("%w: the review of %s is refused: %w", errWrong, user, err)
	}
	if err == nil && !slices.Equal(memos, []string{user}) {
		return fmt.Errorf("%w: the review of voucher %d of %s has found %q", errWrong, id, user, memos)
	}
	return err
}

func isDenial(err error) bool {
	return hasNumber(err, errno.AccessDenied, errno.DatabaseAccessDenied, errno.TableAccessDenied,
		errno.ColumnAccessDenied, errno.RoutineAccessDenied)
}

// checkAudit requires an entry in a gateway's log for each statement that it has answered. mayLose
// returns how many entries of each kind a gateway's crashes explain.
func (o *office) checkAudit(s *soak, mayLose func(gateway string) int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, p := range o.gateways {
		s.WaitFor("the audit entries of "+p.Name, func() error {
			log, err := os.ReadFile(p.Log)
			if err != nil {
				return err
			}
			return missingEntries(p.Name, string(log), o.answered, mayLose(p.Name))
		})
	}
}

var voucherEntry = regexp.MustCompile(
	`actor=(\w+)@% peer=\S+ action="?([A-Z, ]+?)"? object=` + depot + `\.voucher result=(\w+)`)

// missingEntries compares a gateway's log with the statements that it has answered.
func missingEntries(gateway, log string, answered map[auditEntry]int, mayLose int) error {
	logged := map[auditEntry]int{}
	for _, m := range voucherEntry.FindAllStringSubmatch(log, -1) {
		logged[auditEntry{gateway, m[1], m[2], audit.Result(m[3])}]++
	}
	var errs []error
	for entry, statements := range answered {
		if entry.gateway == gateway && logged[entry] < statements-mayLose {
			errs = append(errs, fmt.Errorf("%v: %d statements have %d entries", entry, statements, logged[entry]))
		}
	}
	return errors.Join(errs...)
}

func TestMissingEntries(t *testing.T) {
	const line = `msg=audit actor=clerk@% peer=127.0.0.1:1 action="READ, WRITE" object=depot.voucher result=denied `
	answered := map[auditEntry]int{{"gateway-1", clerk, "READ, WRITE", audit.Denied}: 2}
	for _, tt := range []struct {
		log         string
		mayLose     int
		wantMissing bool
	}{
		{log: line + line},
		{log: line, wantMissing: true},
		{log: line, mayLose: 1},
		{log: line + strings.Replace(line, "denied", "ok", 1), wantMissing: true},
		{log: line + strings.Replace(line, clerk, deputy, 1), wantMissing: true},
	} {
		if err := missingEntries("gateway-1", tt.log, answered, tt.mayLose); (err != nil) != tt.wantMissing {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}
