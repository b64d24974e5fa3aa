// Package accounts keeps a server's accounts in line with the credentials file and the users in the
// topology. It also installs the procedures through which those accounts reach the sidecar
// database, and reassigns the definers of stored objects. Only the latter and the keys of markers
// are written to the binlog. See docs/design/privileges.md.
package accounts

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// batchSize limits the users' accounts that one pass examines, and so the time for which it
	// delays a role change or a newer grant.
	batchSize = 25
	// auditInterval is how often unchanged accounts are compared with the server: the system
	// accounts, and auditSize accounts of users.
	auditInterval, auditSize = 5 * time.Second, 50
	// auditPausePerObject times the objects on which an account has grants is the least time
	// between its audits, if it has more than manyObjects. A system account has grants on every
	// database.
	auditPausePerObject, manyObjects = 50 * time.Millisecond, 100
	// maxStatements limits the grants and revocations of one write. An administrator on a new
	// server needs one for each of thousands of databases.
	maxStatements = 250
	// maxPostponement is how long changes of only the databases can keep Sync from reading the
	// accounts.
	maxPostponement = time.Second
	// retryDelay is the time before an account whose repair failed is examined again.
	retryDelay = 2 * time.Second
	// keepRetired is how long the account of a dropped user stays for lagging replicas.
	keepRetired = 24 * time.Hour
)

// Config configures a Manager.
type Config struct {
	DB *dba.DB
	// Root logs in as root on a managed MySQL server, and is nil otherwise. Only root can change
	// its own password and extend the DBA account.
	Root        *dba.DB
	Credentials credentials.Credentials
	Adopted     bool
	// Exclusive runs f while the server's role cannot change. locked is the state for new accounts
	// of gateways.
	Exclusive func(ctx context.Context, f func(locked bool) error) error
	// Applied is called when the server accepts the given DBA password. It may be nil.
	Applied func(password string) error
	// IsPrimary reports whether the server is a writable primary. It may be nil if it never is.
	IsPrimary func() bool
	Log       *slog.Logger
}

// Manager reconciles the accounts of one server. It is not safe for concurrent use.
type Manager struct {
	cfg Config
	fl  *flavor.Flavor

	// users holds the accounts that follow from desired and creds.
	desired *Desired
	creds   credentials.Credentials
	users   map[string]*account
	derived map[*topov1.User][]*account // the same accounts by record

	// granted holds the databases of Desired.Others that need no more grants from syncDatabases.
	granted map[databaseKey]*topo.Database
	// isClean is set if the last call of syncAccounts left nothing to do. postponedAt is when Sync
	// first skipped the next, or zero.
	isClean     bool
	postponedAt time.Time

	// restricted has the restrictions of the accounts in exposed, by name. Both were found for the
	// Desired in restrictedFor. isDynamic caches the results of hasDynamicSQL.
	restricted    map[string]restrictions
	exposed       []exposure
	restrictedFor *Desired
	isDynamic     map[program]bool
	// signatures has those of exposed by name, as of the last endRunningCode. It is nil before.
	signatures map[string]string
	// lingering has the IDs of the sessions that no pass has seen idle since stored code last
	// changed, according to codeCounters. Only they can be running code that has been dropped.
	lingering    map[string]bool
	codeCounters string
	// expected lists the procedures that are being created; see Expect.
	expected []expectation

	records   map[flavor.Account]*record
	auditedAt time.Time
	// These say whether package bootstrap has installed infoschema.BodiesProcedure and the objects
	// of autoinc.SetupSQL.
	hasBodies, hasCounters bool
	// isReloaded is unset while MariaDB may use older passwords than those in its grant tables. An
	// earlier process can also have left it so.
	isReloaded bool
}

// record is the result of an account's last examination.
type record struct {
	passwords     []string // a user's password also stands for its grants
	found         authentication
	since, at     time.Time // first and last examination with these passwords
	audit         bool      // due for another comparison
	objects       int       // on which the account has grants
	awaitsObjects bool      // see account
	err           error
}

// New returns a Manager.
func New(cfg Config) *Manager {
	return &Manager{cfg: cfg, records: map[flavor.Account]*record{}, isDynamic: map[program]bool{}}
}

// Fingerprint identifies the credentials that the last Sync used.
func (m *Manager) Fingerprint() string { return m.creds.Fingerprint() }

// AuditCycle returns the time in which passes once a second compare every account with the server.
func (m *Manager) AuditCycle() time.Duration {
	// An audit starts at the first pass after auditInterval, and its last batch may follow later.
	return time.Duration(len(m.records)/auditSize+1)*(auditInterval+time.Second) + time.Second
}

// Reexamine makes the next passes compare every account with the server. Data from a backup or a
// donor can have the right passwords, and lack the grants on newer databases.
func (m *Manager) Reexamine() {
	m.isClean = false
	for _, r := range m.records {
		r.audit = true
	}
}

// ReexamineIncomplete is like Reexamine for the accounts with grants on columns or routines that
// the server lacked. It reports whether there are any.
func (m *Manager) ReexamineIncomplete() (found bool) {
	for _, r := range m.records {
		if r.awaitsObjects {
			r.audit = true
			m.isClean = false
			found = true
		}
	}
	return found
}

// Sync makes one pass and reports whether more accounts are waiting. An account that cannot be
// repaired does not hold up the others. It does not write to a server that is up to date.
func (m *Manager) Sync(ctx context.Context, fl *flavor.Flavor, d *Desired) (more bool, err error) {
	m.fl = fl
	creds := m.cfg.Credentials.Current()
	sameAccounts := creds == m.creds && d.sameAccounts(m.desired)
	onlyDatabasesChanged := sameAccounts && d != m.desired
	if !sameAccounts {
		m.deriveAccounts(creds, d)
	}
	m.desired = d
	// A client waits for the grants on a new database, so they come first.
	moreDatabases, databasesErr := m.syncDatabases(ctx)
	// The first write of a CREATE DATABASE must not start an audit, for which its grants would
	// wait.
	if onlyDatabasesChanged && m.isClean {
		if m.postponedAt.IsZero() {
			m.postponedAt = time.Now()
		}
		if time.Since(m.postponedAt) < maxPostponement {
			return moreDatabases, databasesErr
		}
	}
	m.postponedAt = time.Time{}
	more, err = m.syncAccounts(ctx)
	m.isClean = !more && err == nil
	return more || moreDatabases, cmp.Or(err, databasesErr)
}

// deriveAccounts sets creds and the users' accounts. m.desired must still be the previous value.
func (m *Manager) deriveAccounts(creds credentials.Credentials, d *Desired) {
	previous := m.desired
	if previous != nil && !maps.Equal(d.Databases, previous.Databases) {
		clear(m.records)
	}
	if creds != m.creds || len(m.records) == 0 {
		m.auditedAt = time.Time{}
	}
	// This account's grants follow the vschemas, but its password does not show a change.
	delete(m.records, flavor.Account{User: flavor.LookupAccount, Host: "%"})

	// Most changes concern one of possibly thousands of users.
	var reusable map[*topov1.User][]*account
	if creds == m.creds && previous != nil && d.derivesLike(previous) {
		reusable = m.derived
	}
	m.creds = creds
	m.restrictedFor = nil
	m.users = make(map[string]*account, len(d.Users))
	m.derived = make(map[*topov1.User][]*account, len(d.Users))
	for _, rec := range d.Users {
		list, isReused := reusable[rec]
		if !isReused {
			list = userAccounts(m.fl, creds.App, d, rec)
		}
		m.derived[rec] = list
		for _, a := range list {
			m.users[a.User] = a
			// A global grant that raced with the creation of the cluster's first further database
			// may have changed the privileges there without changing the password.
			r := m.records[a.Account]
			if r != nil && reusable != nil && !isReused {
				r.audit = true
			}
		}
	}
}

// syncAccounts is the part of Sync that compares whole accounts with the server.
func (m *Manager) syncAccounts(ctx context.Context) (more bool, err error) {
	fl, d := m.fl, m.desired
	// A reload can be slow, and a promotion may be waiting for a pass without users.
	if d.Users != nil && m.needsReload() {
		if err := m.session(ctx, m.cfg.DB, func(c *dba.Conn) error { return m.reload(ctx, c) }); err != nil {
			return false, err
		}
	}
	found, err := m.readAccounts(ctx, "%")
	if err != nil {
		return false, err
	}
	isAudit := time.Since(m.auditedAt) >= auditInterval
	if isAudit {
		if err := m.syncSidecar(ctx, found); err != nil {
			return false, err
		}
		if found, err = m.readAccounts(ctx, "%"); err != nil {
			return false, err
		}
		if err := m.syncRoot(ctx); err != nil {
			return false, err
		}
		m.scheduleAudit()
	}
	system := systemAccounts(fl, m.creds, d, m.cfg.Adopted)
	for _, a := range system {
		a.keepGrants = d.Users == nil
		if a.User == m.creds.App.User && m.hasBodies {
			a.grants.execute(infoschema.BodiesProcedure)
		}
		// Package bootstrap grants these too, but not again to an account that is recreated here.
		usesCounters := a.User == m.creds.App.User || a.User == m.creds.Stream.User
		if usesCounters && m.hasCounters {
			a.grants.on(flavor.Sidecar, autoinc.ViewName, privilege.DML)
			a.grants.execute(autoinc.Procedure)
		}
		reportsCounters := a.User == m.creds.Stream.User || a.User == flavor.KeyspacePeerAccount
		if reportsCounters && m.hasCounters {
			a.grants.execute(autoinc.Procedure)
			a.grants.execute(autoinc.SwapProcedure)
		}
	}
	more, err = m.reconcile(ctx, system, found)
	if err == nil && m.cfg.Applied != nil {
		err = m.cfg.Applied(m.creds.DBA.Password)
	}
	if d.Users == nil {
		return more, err
	}
	// An account must lose the right to run dynamic SQL before it gets the grants that make that
	// unsafe.
	if isAudit || m.restrictedFor != d {
		if err := m.syncRestrictions(ctx); err != nil {
			m.restrictedFor = nil
			return more, err
		}
	}
	moreUsers, usersErr := m.reconcile(ctx, m.withRetired(found), found)
	return more || moreUsers, cmp.Or(err, usersErr)
}

// withRetired returns the users' accounts and those that dropped users left on the server.
func (m *Manager) withRetired(found map[string]authentication) []*account {
	list := slices.Collect(maps.Values(m.users))
	for name := range found {
		if strings.HasPrefix(name, flavor.UserAccountPrefix) && m.users[name] == nil {
			list = append(list, m.retiredAccount(name))
		}
	}
	maps.DeleteFunc(m.records, func(a flavor.Account, _ *record) bool {
		_, exists := found[a.User]
		return strings.HasPrefix(a.User, flavor.UserAccountPrefix) && !exists && m.users[a.User] == nil
	})
	return list
}

func (m *Manager) retiredAccount(name string) *account {
	a := newAccount(m.fl, m.creds.DBA.Derive(name, ""))
	a.passwords, a.retired = a.passwords[:1], true
	return a
}

// scheduleAudit selects the system accounts and the users' accounts that were examined least
// recently.
func (m *Manager) scheduleAudit() {
	// deriveAccounts asks for an audit when the system accounts need other grants.
	isRoutine := !m.auditedAt.IsZero()
	m.auditedAt = time.Now()
	oldestFirst := func(a, b flavor.Account) int { return m.records[a].at.Compare(m.records[b].at) }
	selected := 0
	for _, a := range slices.SortedFunc(maps.Keys(m.records), oldestFirst) {
		r := m.records[a]
		isPaused := r.objects > manyObjects && time.Since(r.at) < time.Duration(r.objects)*auditPausePerObject
		if isRoutine && isPaused {
			continue
		}
		if selected < auditSize || r.awaitsObjects || !strings.HasPrefix(a.User, flavor.UserAccountPrefix) {
			r.audit = true
			selected++
		}
	}
}

// syncRoot gives root the DBA passwords, unless an operator has given it another one.
func (m *Manager) syncRoot(ctx context.Context) error {
	root := newAccount(m.fl, m.creds.DBA)
	root.Account, root.internal = flavor.Account{User: "root", Host: "localhost"}, true
	r := m.records[root.Account]
	upToDate := r != nil && r.err == nil && slices.Equal(r.passwords, root.passwords)
	if m.cfg.Root == nil || upToDate {
		return nil
	}
	if errno.IsLoginDenied(m.cfg.Root.Session(ctx, func(*dba.Conn) error { return nil })) {
		m.records[root.Account] = &record{passwords: root.passwords}
		return nil
	}
	found, err := m.readAccounts(ctx, root.Host)
	if err == nil {
		_, err = m.reconcile(ctx, []*account{root}, found)
	}
	return err
}

// reconcile repairs one batch of the accounts, starting with those that are known to differ. It
// returns the error of any account whose last repair failed.
func (m *Manager) reconcile(
	ctx context.Context, list []*account, found map[string]authentication,
) (more bool, err error) {
	var urgent, others []*account
	for _, a := range list {
		now, exists := found[a.User]
		switch r := m.records[a.Account]; {
		case r == nil && exists:
			others = append(others, a)
		case r == nil || !slices.Equal(r.passwords, a.passwords) || r.found != now:
			urgent = append(urgent, a)
		case r.audit || r.err != nil && time.Since(r.at) >= retryDelay:
			others = append(others, a)
		}
	}
	due := slices.Concat(urgent, others)
	if len(due) > 0 {
		if more, err = m.repair(ctx, due[:min(len(due), batchSize)], found); err != nil {
			return false, err
		}
	}
	for _, a := range list {
		if r := m.records[a.Account]; r != nil && r.err != nil {
			err = fmt.Errorf("update account %s: %w", a.User, r.err)
		}
	}
	return more || len(due) > batchSize, err
}

func (m *Manager) remember(a *account, found authentication, err error) {
	r := &record{
		passwords: a.passwords, found: found, since: time.Now(), at: time.Now(), objects: len(a.grants), err: err,
		awaitsObjects: a.awaitsObjects,
	}
	if old := m.records[a.Account]; old != nil && slices.Equal(old.passwords, a.passwords) {
		r.since = old.since
	}
	m.records[a.Account] = r
}
