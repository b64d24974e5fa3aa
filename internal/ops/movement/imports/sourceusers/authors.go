package sourceusers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

const trustHint = "pass --trust-source-accounts"

// CheckAuthors joins one preflight.Obstacle for each account of the source that could obtain the
// privileges of the import's account, with which conn has logged in.
//
// It is for MariaDB only, which can evaluate a stored function when it describes a view.
// With SQL SECURITY INVOKER, the function has the privileges of the account that reads the schema.
// An account that can create or alter routines on the source can put such a function in place.
func CheckAuthors(ctx context.Context, conn *client.Conn, databases []string) error {
	tables, err := readGrantTables(ctx, conn)
	if errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied, errno.DatabaseAccessDenied) {
		return preflight.Obstacle("the import's account",
			"it cannot read who may change the source's routines",
			"grant it SELECT on mysql.*, or "+trustHint)
	}
	if err != nil {
		return fmt.Errorf("read the accounts of the source: %w", err)
	}
	return checkAuthors(tables, databases)
}

func checkAuthors(t *grantTables, databases []string) error {
	const unsafe = grant.CreateRoutine | grant.AlterRoutine
	byName := func(a, b *grantee) int { return cmp.Compare(a.name.String(), b.name.String()) }
	var obstacles []error
	for _, g := range slices.SortedFunc(maps.Values(decode(t)), byName) {
		isSelf := t.self == g.row["user"]+"@"+g.row["host"]
		isTrusted := isSelf || isServiceAccount(g.name.User) || g.isAdministrator()
		if g.isRole || isTrusted {
			continue
		}
		for _, database := range databases {
			if held := g.anywhereIn(database) & unsafe; held != 0 {
				obstacles = append(obstacles, preflight.Obstacle("account "+g.name.String(),
					fmt.Sprintf("with %s in database %s, it can obtain the import's privileges", held, database),
					fmt.Sprintf("run REVOKE %s ON `%s`.* FROM %s, or the same for the grant or role that gives them, "+
						"and end its sessions; or %s", held, flavor.GrantPattern(database), g.name.SQL(), trustHint)))
			}
		}
	}
	return errors.Join(obstacles...)
}

// isAdministrator reports whether g could set the password of the import's account anyway.
func (g *grantee) isAdministrator() bool {
	return slices.ContainsFunc(g.withRoles(), func(holder *grantee) bool {
		return holder.row["create_user_priv"] == "Y"
	})
}

// anywhereIn returns the privileges that g or its roles have on a database or any object in it.
func (g *grantee) anywhereIn(database string) (held grant.Privilege) {
	for _, holder := range g.withRoles() {
		held |= holder.onDatabase(database)
		for o, p := range holder.grants {
			if o.Database == database {
				held |= p
			}
		}
		for _, n := range holder.narrow {
			if n.object.Database == database {
				held |= n.privileges
			}
		}
	}
	return held
}
