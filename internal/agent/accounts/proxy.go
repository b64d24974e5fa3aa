package accounts

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Proxy describes a temporary account with which an agent replays a transaction that calls
// routines. The user's own account would not do, because it is locked until a new primary opens,
// and because the user may have been dropped.
type Proxy struct {
	// Name starts with flavor.ProxyAccountPrefix.
	Name string
	// Of is the server account of the user who has run the transaction.
	Of string
	// Databases are the default databases of the statements. The proxy gets them if Of has no
	// grants, as after DROP USER or in a restore under another name.
	Databases []string
	// HasProcedures is false for a server without the procedures of the commit protocol.
	HasProcedures bool
}

// Create creates the account outside the binlog, in place of any earlier one. The server must not
// have super_read_only.
func (p Proxy) Create(ctx context.Context, c *dba.Conn, fl *flavor.Flavor) (credentials.Login, error) {
	login := credentials.Login{User: p.Name, Password: rand.Text() + "-aA1"}
	if err := DropProxy(ctx, c, fl, p.Name); err != nil {
		return login, err
	}
	var shown []string
	if strings.HasPrefix(p.Of, flavor.UserAccountPrefix) {
		r, err := c.Query(ctx, "SHOW GRANTS FOR "+value.String(p.Of)+"@'%'", dba.MaxTables)
		if err != nil && !errno.Is(err, errno.NoSuchGrant) {
			return login, fmt.Errorf("read the grants of %s: %w", p.Of, err)
		}
		for i := 0; err == nil && i < len(r.Rows); i++ {
			shown = append(shown, r.Text(i, 0))
		}
	}
	a := &account{
		Account: flavor.Account{User: login.User, Host: "%", Password: login.Password},
		grants:  p.grants(parseGrants(shown)),
	}
	if err := c.Exec(ctx, fl.CreateAccount(a.Account)[0]); err != nil {
		return login, err
	}
	return login, a.run(ctx, c, a.grantChanges(nil))
}

// grants returns the grants of the proxy, given those of the user's account.
func (p Proxy) grants(user grants) grants {
	g := grants{}
	for object, names := range user {
		database, _, isInDatabase := strings.Cut(object, "`.")
		// An account has grants on single routines from its user, or if others are blocked.
		isRoutine := isInDatabase && !strings.HasPrefix(object, "`")
		if isRoutine && !strings.HasSuffix(database, " `"+flavor.Sidecar) && slices.Contains(names, "EXECUTE") {
			g.add("EXECUTE", object)
		}
		// This leaves out global privileges and those on the sidecar's procedures.
		if !isInDatabase || !strings.HasPrefix(object, "`") {
			continue
		}
		// A routine with SQL SECURITY INVOKER could use any further privilege. Gateways therefore
		// write no record that needs one beside a routine; see backend.ShardSession.checkProxy.
		const needed = privilege.DML | grant.Execute | grant.CreateTemporaryTables | grant.LockTables
		for _, name := range names {
			if bare, _ := splitColumn(name); grant.Named(bare)&needed != 0 {
				g.add(name, object)
			}
		}
	}
	if len(g) == 0 {
		for _, database := range p.Databases {
			g.on(database, "", privilege.DML|grant.Execute|grant.CreateTemporaryTables)
		}
	}
	if p.HasProcedures {
		g.execute(redo.CommitProcedure)
		g.execute(redo.RecoveryProcedure)
	}
	return g
}

// DropProxy drops the account of a Proxy outside the binlog, if it exists.
func DropProxy(ctx context.Context, c *dba.Conn, fl *flavor.Flavor, name string) error {
	return c.Exec(ctx, "SET sql_mode = '', sql_quote_show_create = 1, lock_wait_timeout = 10", fl.NoBinlog(),
		fl.DropAccount(flavor.Account{User: name}))
}
