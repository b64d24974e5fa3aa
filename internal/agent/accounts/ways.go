package accounts

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/sidecar"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"

	"google.golang.org/protobuf/proto"
)

// versionTime bounds asking a server for its version.
const versionTime = 5 * time.Second

// ErrAccessDenied is the servers' error for a wrong account or password.
const ErrAccessDenied = 1045

// Ways are what Pelorus needs to be on a server before it works there: its accounts with their rights, its own database, and semi-sync.
type Ways struct {
	db    *dba.DB
	creds credentials.Credentials
	// adopted says that the server is somebody's who may have replicas of it that nobody here knows.
	adopted bool
}

// NewWays returns those of a server, which was made by Pelorus or adopted.
func NewWays(db *dba.DB, creds credentials.Credentials, adopted bool) *Ways {
	return &Ways{db: db, creds: creds, adopted: adopted}
}

// logged says whether the sidecar that is made on the server goes into its binary log: where applications write to an adopted one, its replicas would stop at the first
// change of a table that they lack.
func (w *Ways) logged(ctx context.Context) (bool, error) {
	if !w.adopted {
		return false, nil
	}
	r, err := w.db.Query(ctx, "SELECT @@GLOBAL.read_only")
	return err == nil && writable(r.Text(0, 0)), err
}

// writable reads the variable read_only, which has had words for values since MariaDB 12.
func writable(value string) bool { return value == "0" || value == "OFF" }

// Version adds to a tablet's record what its server says of itself.
func (w *Ways) Version(ctx context.Context, rec *topov1.Tablet) error {
	ctx, cancel := context.WithTimeout(ctx, versionTime)
	defer cancel()
	res, err := w.db.Query(ctx, "SELECT VERSION()")
	if err != nil {
		return fmt.Errorf("ask the server for its version: %w", err)
	}
	fl, _, err := flavor.Detect(res.Text(0, 0))
	if err != nil {
		return err
	}
	rec.Flavor, rec.ServerVersion = proto.String(fl.Name()), proto.String(res.Text(0, 0))
	return nil
}

func (w *Ways) accounts() []flavor.Account {
	account := func(l credentials.Login, role flavor.Role) flavor.Account {
		return flavor.Account{User: l.User, Password: l.Password, Role: role}
	}
	return []flavor.Account{
		account(w.creds.DBA, flavor.RoleDBA), account(w.creds.App, flavor.RoleApp),
		account(w.creds.Repl, flavor.RoleRepl), account(w.creds.Stream, flavor.RoleStream),
	}
}

// Prepare learns what the server is and brings accounts, sidecar and plugins up to date, outside the binary log. A server that has all is only read; missing says
// what was not as it should be, also if that could not be mended.
func (w *Ways) Prepare(ctx context.Context, database string) (fl *flavor.Flavor, missing string, err error) {
	fl, open, err := w.Detect(ctx)
	if err != nil {
		return nil, "", err
	}
	if open {
		fl, err = w.Begin(ctx, database)
		return fl, "the server was fresh, or its first set-up had been broken off", err
	}
	if missing, err = w.Missing(ctx, fl, database); err == nil && missing != "" {
		err = w.SetUp(ctx, w.db, fl, database)
	}
	return fl, missing, err
}

// Missing says what of accounts, sidecar and plugins is not as it should be; "" when nothing is missing.
func (w *Ways) Missing(ctx context.Context, fl *flavor.Flavor, database string) (string, error) {
	have, err := sidecar.Read(ctx, w.db)
	if err != nil {
		return "", err
	}
	if plan := sidecar.Plan(sidecar.Tables(), have, sidecar.Version); len(plan) > 0 {
		return "the sidecar database is older than this release", nil
	}
	names := make([]string, 0, 4)
	for _, acc := range w.accounts() {
		names = append(names, value.String(acc.User))
	}
	r, err := w.db.Query(ctx, "SELECT COUNT(*) FROM mysql.user WHERE host = '%' AND user IN ("+strings.Join(names, ", ")+")")
	if err != nil {
		return "", fmt.Errorf("look for accounts: %w", err)
	}
	if r.Text(0, 0) != fmt.Sprint(len(names)) {
		return "accounts are missing", nil
	}
	pattern := strings.NewReplacer("_", `\_`, "%", `\%`).Replace(database)
	r, err = w.db.Query(ctx, "SELECT user, create_tmp_table_priv FROM mysql.db WHERE db = "+value.String(pattern)+" AND user IN ("+strings.Join(names, ", ")+") ORDER BY 2")
	if err != nil {
		return "", fmt.Errorf("look for grants: %w", err)
	}
	switch rights := r.Pairs(); {
	case rights[w.creds.App.User] == "":
		return "the application's account has no rights on " + database, nil
	case rights[w.creds.Stream.User] != "Y":
		return "the account of streams lacks rights on " + database, nil
	}
	for _, acc := range w.accounts() {
		if !w.canLogIn(ctx, acc) {
			return "the password of " + acc.User + " was changed", nil
		}
	}
	r, err = w.db.Query(ctx, fl.SemiSyncVariablesQuery())
	if err != nil {
		return "", fmt.Errorf("look for semi-sync: %w", err)
	}
	if fl.DetectSemiSync(r.Pairs()) == nil {
		return "semi-sync is not installed", nil
	}
	return "", nil
}

// canLogIn is false only if the server says that the password is wrong.
func (w *Ways) canLogIn(ctx context.Context, acc flavor.Account) bool {
	db := dba.Open(w.db.As(acc.User, acc.Password))
	defer db.Close()
	_, err := db.Query(ctx, "SELECT 1")
	return dba.Errno(err) != ErrAccessDenied
}

// MayFollow refuses an adopted server that takes writes and has never reigned: as a replica it would be closed to its own applications.
func (w *Ways) MayFollow(ctx context.Context) error {
	if !w.adopted {
		return nil
	}
	r, err := w.db.Query(ctx, "SELECT @@GLOBAL.read_only, (SELECT COUNT(*) FROM "+sidecar.Database+".reign)")
	if err == nil && writable(r.Text(0, 0)) && r.Text(0, 1) == "0" {
		err = errors.New("the adopted server takes writes of its own applications, and the shard has another primary: give it a keyspace of its own, or make it read-only")
	}
	return err
}

// Restore puts back what somebody has changed while the server runs and what nothing works without: the tables of the sidecar, which are made empty, and the server's number,
// unless want is 0. It returns what was wrong, in words.
func (w *Ways) Restore(ctx context.Context, fl *flavor.Flavor, database string, want uint32) (wrong []string, err error) {
	r, err := w.db.Query(ctx, "SELECT @@GLOBAL.server_id, (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = '"+sidecar.Database+"')")
	if err != nil {
		return nil, fmt.Errorf("look for the server's number and the sidecar: %w", err)
	}
	if tables, err := strconv.Atoi(r.Text(0, 1)); err != nil || tables < len(sidecar.Tables()) {
		if err := w.SetUp(ctx, w.db, fl, database); err != nil {
			return nil, fmt.Errorf("tables of %s were dropped, and cannot be made again: %w", sidecar.Database, err)
		}
		wrong = append(wrong, "tables of "+sidecar.Database+" were dropped; what they said of unfinished transactions across shards is lost")
	}
	if id := fmt.Sprint(want); want != 0 && r.Text(0, 0) != id {
		wrong = append(wrong, "the server's number was "+r.Text(0, 0)+" and not "+id)
		if err := w.db.Exec(ctx, "SET GLOBAL server_id = "+id); err != nil {
			return wrong, fmt.Errorf("give the server its number back: %w", err)
		}
	}
	return wrong, nil
}

// SetUp creates and grants whatever is not there yet; doing it again changes nothing.
func (w *Ways) SetUp(ctx context.Context, db *dba.DB, fl *flavor.Flavor, database string) error {
	logged, err := w.logged(ctx)
	if err != nil {
		return err
	}
	have, err := sidecar.Read(ctx, db)
	if err != nil {
		return err
	}
	vars, err := db.Query(ctx, fl.SemiSyncVariablesQuery())
	if err != nil {
		return fmt.Errorf("look for semi-sync: %w", err)
	}
	return db.Session(ctx, func(c *dba.Conn) error {
		return repl.Unlocked(ctx, c, fl, func() error {
			var statements []string
			if !logged {
				statements = append(statements, fl.NoBinlog())
			}
			statements = append(statements, sidecar.Plan(sidecar.Tables(), have, sidecar.Version)...)
			// Accounts are each server's own, and MariaDB would log their passwords as they are.
			statements = append(statements, fl.NoBinlog())
			for _, acc := range w.accounts() {
				if w.adopted && acc.Role == flavor.RoleDBA {
					continue // its owner has made it, and it may do everything
				}
				statements = append(statements, fl.CreateAccount(acc)...)
				statements = append(statements, fl.Grants(acc, database)...)
			}
			if err := c.Exec(ctx, statements...); err != nil {
				return fmt.Errorf("set up accounts and sidecar: %w", err)
			}
			if fl.DetectSemiSync(vars.Pairs()) != nil {
				return nil
			}
			for _, s := range fl.InstallSemiSync(vars.Pairs()) {
				switch err := c.Exec(ctx, s.SQL); {
				case w.adopted && dba.Errno(err) == errNoLibrary:
					return nil // its rows can be moved without; its status says so, and it is refused any part that needs it
				case err != nil && dba.Errno(err) != s.DoneErrno:
					return fmt.Errorf("install semi-sync: %w", err)
				}
			}
			return nil
		})
	})
}
