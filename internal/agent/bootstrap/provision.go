package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// versionTimeout bounds asking a server for its version.
const versionTimeout = 5 * time.Second

// Provisioner installs the prerequisites of Pelorus on a server: accounts and grants, the sidecar
// database and the semi-sync plugin. Its methods take "" for a database whose name is not known
// yet, and then leave out what depends on it.
type Provisioner struct {
	db    *dba.DB
	creds credentials.Credentials
	// adopted is true for an externally managed server, which may have replicas unknown to Pelorus.
	adopted bool
	// isPartial is true after a setup without a database. That may have upgraded the sidecar, whose
	// version then no longer shows that the rest is outdated.
	isPartial atomic.Bool
}

// NewProvisioner returns a Provisioner for a managed or adopted server.
func NewProvisioner(db *dba.DB, creds credentials.Credentials, adopted bool) *Provisioner {
	return &Provisioner{db: db, creds: creds, adopted: adopted}
}

// shouldBinlogSidecar reports whether the sidecar DDL must be written to the binlog. This is the
// case on a writable adopted server, whose replicas would otherwise stop at the first change to a
// sidecar table.
func (p *Provisioner) shouldBinlogSidecar(ctx context.Context) (bool, error) {
	if !p.adopted {
		return false, nil
	}
	r, err := p.db.Query(ctx, "SELECT @@GLOBAL.read_only")
	return err == nil && writable(r.Text(0, 0)), err
}

// writable reports whether a value of read_only allows writes. The variable is an enumeration since
// MariaDB 12.
func writable(value string) bool { return value == "0" || value == "OFF" }

// FillVersion queries the server's flavor and version and stores them in rec.
func (p *Provisioner) FillVersion(ctx context.Context, rec *topov1.Tablet) error {
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	res, err := p.db.Query(ctx, "SELECT VERSION()")
	if err != nil {
		return fmt.Errorf("query the server version: %w", err)
	}
	fl, _, err := flavor.Detect(res.Text(0, 0))
	if err != nil {
		return err
	}
	rec.Flavor, rec.ServerVersion = new(fl.Name()), new(res.Text(0, 0))
	return nil
}

func (p *Provisioner) accounts() []flavor.Account {
	account := func(l credentials.Login, role flavor.Role) flavor.Account {
		return flavor.Account{User: l.User, Password: l.Secret(), Role: role}
	}
	return []flavor.Account{
		account(p.creds.DBA, flavor.RoleDBA), account(p.creds.App, flavor.RoleApp),
		account(p.creds.Repl, flavor.RoleRepl), account(p.creds.Stream, flavor.RoleStream),
	}
}

// Prepare detects the server's flavor and updates its accounts, sidecar database and plugins. It
// does not write to a server that is up to date. missing describes the problem that was found, even
// if the repair failed.
func (p *Provisioner) Prepare(ctx context.Context, database string) (fl *flavor.Flavor, missing string, err error) {
	fl, open, err := p.Detect(ctx)
	if err != nil {
		return nil, "", err
	}
	if open {
		fl, err = p.InitialSetup(ctx, database)
		return fl, "the server is new, or its initial setup was interrupted", err
	}
	if missing, err = p.Missing(ctx, fl, database); err == nil && missing != "" {
		err = p.SetUp(ctx, p.db, fl, database)
	}
	return fl, missing, err
}

// Missing describes the first problem found with the accounts, the sidecar database or the plugins.
// It returns "" if there is none.
func (p *Provisioner) Missing(ctx context.Context, fl *flavor.Flavor, database string) (string, error) {
	have, err := ReadSidecar(ctx, p.db)
	if err != nil {
		return "", err
	}
	if len(have.Unencrypted) > 0 {
		return "the sidecar database is not encrypted", nil
	}
	if plan := PlanSidecar(SidecarTables(), have, SidecarVersion); len(plan) > 0 {
		return "the sidecar database is older than this release", nil
	}
	names := make([]string, 0, 4)
	for _, acc := range p.accounts() {
		names = append(names, value.String(acc.User))
	}
	r, err := p.db.Query(ctx,
		"SELECT COUNT(*) FROM mysql.user WHERE host = '%' AND user IN ("+strings.Join(names, ", ")+")")
	if err != nil {
		return "", fmt.Errorf("check accounts: %w", err)
	}
	if r.Text(0, 0) != fmt.Sprint(len(names)) {
		return "accounts are missing", nil
	}
	if missing, err := p.missingForDatabase(ctx, database, names); missing != "" || err != nil {
		return missing, err
	}
	r, err = p.db.Query(ctx, fl.SemiSyncVariablesQuery())
	if err != nil {
		return "", fmt.Errorf("check the semi-sync plugin: %w", err)
	}
	if fl.DetectSemiSync(r.Pairs()) == nil {
		return "semi-sync is not installed", nil
	}
	if missing, err := p.missingCounterObjects(ctx); missing != "" || err != nil {
		return missing, err
	}
	return p.missingSchedulerProcedure(ctx, fl)
}

// missingForDatabase is the part of Missing that depends on the keyspace's database. names holds
// the accounts as SQL strings.
func (p *Provisioner) missingForDatabase(ctx context.Context, database string, names []string) (string, error) {
	if database == "" {
		return "", nil
	}
	if p.isPartial.Load() {
		return "the server was set up before its database was known", nil
	}
	pattern := strings.NewReplacer("_", `\_`, "%", `\%`).Replace(database)
	r, err := p.db.Query(ctx, "SELECT user, create_tmp_table_priv FROM mysql.db WHERE db = "+value.String(pattern)+
		" AND user IN ("+strings.Join(names, ", ")+") ORDER BY 2")
	if err != nil {
		return "", fmt.Errorf("check grants: %w", err)
	}
	switch privileges := r.Pairs(); {
	case privileges[p.creds.App.User] == "":
		return "the application account has no privileges on " + database, nil
	case privileges[p.creds.Stream.User] != "Y":
		return "the stream account lacks privileges on " + database, nil
	}
	return p.missingProcedure(ctx, infoschema.BodiesProcedure, p.creds.App.User)
}

// CheckCanReplicate returns an error for an adopted server that is writable and has never been the
// shard's primary. Making it a replica would block writes from its existing applications.
func (p *Provisioner) CheckCanReplicate(ctx context.Context) error {
	if !p.adopted {
		return nil
	}
	r, err := p.db.Query(ctx, "SELECT @@GLOBAL.read_only, (SELECT COUNT(*) FROM "+SidecarDatabase+".term_marker)")
	if err == nil && writable(r.Text(0, 0)) && r.Text(0, 1) == "0" {
		err = errors.New("the adopted server is writable but the shard already has another primary; adopt it into " +
			"its own keyspace, or make it read-only")
	}
	return err
}

// Restore repairs essential state that was changed while the server was running. It recreates
// dropped sidecar tables empty, and resets server_id to want unless want is 0. It returns a
// description of each problem.
func (p *Provisioner) Restore(
	ctx context.Context, fl *flavor.Flavor, database string, want uint32,
) (problems []string, err error) {
	r, err := p.db.Query(ctx,
		"SELECT @@GLOBAL.server_id, (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = '"+
			SidecarDatabase+"' AND table_type <> 'VIEW' AND table_name NOT IN ('"+autoinc.Cache+"', '"+
			trash.RecordTable+"'))")
	if err != nil {
		return nil, fmt.Errorf("check server_id and the sidecar tables: %w", err)
	}
	if tables, err := strconv.Atoi(r.Text(0, 1)); err != nil || tables < len(SidecarTables()) {
		if err := p.SetUp(ctx, p.db, fl, database); err != nil {
			return nil, fmt.Errorf("recreate the dropped tables of %s: %w", SidecarDatabase, err)
		}
		problems = append(problems,
			"tables of "+SidecarDatabase+" were dropped; their records of unresolved cross-shard transactions are lost")
	}
	if id := fmt.Sprint(want); want != 0 && r.Text(0, 0) != id {
		problems = append(problems, "server_id was "+r.Text(0, 0)+" instead of "+id)
		if err := p.db.Exec(ctx, "SET GLOBAL server_id = "+id); err != nil {
			return problems, fmt.Errorf("restore server_id: %w", err)
		}
	}
	return problems, nil
}

// SetUp creates any missing accounts, grants, sidecar tables and plugins. It is idempotent.
func (p *Provisioner) SetUp(ctx context.Context, db *dba.DB, fl *flavor.Flavor, database string) error {
	logged, err := p.shouldBinlogSidecar(ctx)
	if err != nil {
		return err
	}
	have, err := ReadSidecar(ctx, db)
	if err != nil {
		return err
	}
	vars, err := db.Query(ctx, fl.SemiSyncVariablesQuery())
	if err != nil {
		return fmt.Errorf("check the semi-sync plugin: %w", err)
	}
	// Without the accounts of users, the result is short enough to be complete.
	users, err := db.Query(ctx, "SELECT user, host FROM mysql.user WHERE host = '%' AND NOT "+
		flavor.HasPrefixSQL("user", flavor.UserAccountPrefix))
	if err != nil {
		return fmt.Errorf("check accounts: %w", err)
	}
	return db.Session(ctx, func(c *dba.Conn) error {
		return dba.WithoutSuperReadOnly(ctx, c, fl, func() error {
			var statements []string
			if !logged {
				statements = append(statements, fl.NoBinlog())
			}
			statements = append(statements, PlanSidecar(SidecarTables(), have, SidecarVersion)...)
			// Accounts are local to each server, and MariaDB would write their passwords to the
			// binlog in plain text.
			statements = append(statements, fl.NoBinlog())
			statements = append(statements, p.createSchedulerProcedure(fl)...)
			for _, acc := range p.accounts() {
				if db == p.db && acc.Role == flavor.RoleDBA {
					continue // it cannot give itself anything
				}
				if users.Pairs()[acc.User] == "" || db != p.db { // package accounts changes passwords
					statements = append(statements, fl.CreateAccount(acc)...)
				}
				statements = append(statements, fl.Grants(acc, database)...)
			}
			statements = append(statements, p.createCounterObjects(fl)...)
			if err := c.Exec(ctx, append(statements, p.createBodiesProcedure(database)...)...); err != nil {
				return fmt.Errorf("set up accounts and sidecar: %w", err)
			}
			p.isPartial.Store(database == "")
			if fl.DetectSemiSync(vars.Pairs()) != nil {
				return nil
			}
			for _, s := range fl.InstallSemiSync(vars.Pairs()) {
				switch err := c.Exec(ctx, s.SQL); {
				case p.adopted && errno.Is(err, errno.CannotOpenLibrary):
					return nil // not needed to move data; the status reports it, and roles that need it are refused
				case err != nil && errno.Of(err) != s.DoneErrno:
					return fmt.Errorf("install semi-sync: %w", err)
				}
			}
			return nil
		})
	})
}
