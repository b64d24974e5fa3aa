// Package bootstrap provisions a server for Pelorus. It creates the Pelorus accounts and the
// sidecar database, installs the semi-sync plugin and secures the default root accounts. It also
// locks the application account on the primary of a non-serving shard.
//
// It does not touch objects created by operators, and it never writes account statements to the
// binlog.
package bootstrap

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// rootsWithoutPassword selects the hosts of root accounts that require no authentication. It
	// excludes socket-authenticated accounts, which also have no password.
	rootsWithoutPassword = "SELECT host FROM mysql.user WHERE user = 'root' AND authentication_string = '' AND " +
		"plugin NOT IN ('unix_socket', 'auth_socket')"
)

// Detect returns the server's flavor. fresh is true if the initial setup is unfinished, meaning
// that root has no password. In that case fl may be nil.
func (p *Provisioner) Detect(ctx context.Context) (fl *flavor.Flavor, fresh bool, err error) {
	fl, err = detect(ctx, p.db)
	switch {
	case p.adopted:
		return fl, false, err
	case errno.IsLoginDenied(err):
		// InitialSetup either gets in as root or reports that neither account works.
		return nil, true, nil
	case errno.Of(err) != 0 && p.rootIsOpen(ctx):
		// A server hides that an account is missing by imitating a random other one, so a new
		// server may refuse the DBA account with any error. Only root shows whether it is new.
		return nil, true, nil
	case err != nil:
		return nil, false, err
	}
	r, err := p.db.Query(ctx, rootsWithoutPassword)
	if !errno.Is(err, errno.TableAccessDenied) && (err != nil || len(r.Rows) == 0) {
		// The DBA account may exist without its grants yet.
		return fl, false, err
	}
	root := dba.Open(p.db.As("root", ""))
	defer root.Close()
	_, err = detect(ctx, root)
	return fl, err == nil, ctx.Err()
}

// rootIsOpen reports whether root can log in and requires no authentication. The login alone does
// not show that, because a secured MariaDB admits the operating system's root user.
func (p *Provisioner) rootIsOpen(ctx context.Context) bool {
	root := dba.Open(p.db.As("root", ""))
	defer root.Close()
	r, err := root.Query(ctx, rootsWithoutPassword)
	return err == nil && len(r.Rows) > 0
}

// detect asks a server for its version.
func detect(ctx context.Context, db *dba.DB) (*flavor.Flavor, error) {
	r, err := db.Query(ctx, "SELECT VERSION()")
	if err != nil {
		return nil, err
	}
	fl, _, err := flavor.Detect(r.Text(0, 0))
	return fl, err
}

// InitialSetup provisions a new server as the passwordless root user on the local socket, and then
// secures that account. Detect reports the server as fresh until this has completed.
func (p *Provisioner) InitialSetup(ctx context.Context, database string) (*flavor.Flavor, error) {
	root := dba.Open(p.db.As("root", ""))
	defer root.Close()
	fl, err := detect(ctx, root)
	if err != nil {
		return nil,
			fmt.Errorf(
				"cannot log in as %s with the password from the credentials file, or as root without a password: %w",
				p.creds.DBA.User, err)
	}
	if err := p.SetUp(ctx, root, fl, database); err != nil {
		return nil, err
	}
	p.db.Reset() // connections keep the privileges they had at login
	return fl, lockRoot(ctx, root, fl, p.creds.DBA.Secret())
}

// lockRoot restricts root to users who already have full access: the operating system's root user
// on MariaDB, and holders of the DBA password on MySQL. It must run last, because Detect treats it
// as the sign that setup is complete.
func lockRoot(ctx context.Context, root *dba.DB, fl *flavor.Flavor, password string) error {
	r, err := root.Query(ctx, rootsWithoutPassword+" AND host <> 'localhost'")
	if err != nil {
		return fmt.Errorf("list passwordless root accounts: %w", err)
	}
	statements := []string{fl.NoBinlog()}
	for i := range r.Rows {
		statements = append(statements, fl.DropAccount(flavor.Account{User: "root", Host: r.Text(i, 0)}))
	}
	if fl.IsMariaDB() {
		statements = append(statements, "ALTER USER 'root'@'localhost' IDENTIFIED VIA unix_socket")
	} else {
		auth := " IDENTIFIED WITH " + fl.AuthPlugin() + " BY " + value.String(password)
		statements = append(statements, "ALTER USER 'root'@'localhost'"+auth)
	}
	return root.Session(ctx, func(c *dba.Conn) error {
		return dba.WithoutSuperReadOnly(ctx, c, fl, func() error {
			if err := c.Exec(ctx, statements...); err != nil {
				return fmt.Errorf("secure the root accounts: %w", err)
			}
			return nil
		})
	})
}
