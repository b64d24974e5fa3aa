package sourceusers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// CheckGrantors joins one preflight.Obstacle for each account of a MariaDB source that could obtain
// the privileges of the worker account. conn has logged in with the import's account.
//
// The worker account is safe from stored functions only because it lacks EXECUTE. An account with
// GRANT OPTION could give it that privilege, or give it to PUBLIC, and then have a view call one.
func CheckGrantors(ctx context.Context, conn *client.Conn, databases []string) error {
	tables, err := readGrantTables(ctx, conn)
	if errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied, errno.DatabaseAccessDenied) {
		return preflight.Obstacle("the import's account",
			"it cannot read who may grant privileges on the source", "grant it SELECT on mysql.*")
	}
	if err != nil {
		return fmt.Errorf("read the accounts of the source: %w", err)
	}
	return checkGrantors(tables, databases)
}

func checkGrantors(t *grantTables, databases []string) error {
	const definesCode = grant.CreateView | grant.CreateRoutine | grant.AlterRoutine | grant.Trigger | grant.Event
	byName := func(a, b *grantee) int { return cmp.Compare(a.name.String(), b.name.String()) }
	var obstacles []error
	for _, g := range slices.SortedFunc(maps.Values(decode(t)), byName) {
		isSelf := t.self == g.row["user"]+"@"+g.row["host"]
		isTrusted := isSelf || isServiceAccount(g.name.User) || g.isAdministrator()
		if g.isRole || isTrusted || !g.mayGrantExecute(t) {
			continue
		}
		isAuthor := func(database string) bool { return g.anywhereIn(database)&definesCode != 0 }
		if at := slices.IndexFunc(databases, isAuthor); at >= 0 {
			obstacles = append(obstacles, preflight.Obstacle("account "+g.name.String(),
				"with GRANT OPTION and its code in database "+databases[at]+", it can obtain the import's privileges",
				"until the import has ended, run REVOKE GRANT OPTION for each such line of SHOW GRANTS FOR "+
					g.name.SQL()+", and end its sessions"))
		}
	}
	return errors.Join(obstacles...)
}

// mayGrantExecute reports whether g or its roles have GRANT OPTION on any database or routine.
func (g *grantee) mayGrantExecute(t *grantTables) bool {
	return slices.ContainsFunc(g.withRoles(), func(holder *grantee) bool {
		for o, p := range holder.grants {
			if o.Table == "" && p.Has(grant.GrantOption) {
				return true
			}
		}
		return slices.ContainsFunc(t.routines, func(r row) bool {
			isOfHolder := r["user"] == holder.row["user"] && r["host"] == holder.row["host"]
			return isOfHolder && privilegesNamed(strings.Split(r["proc_priv"], ",")).Has(grant.GrantOption)
		})
	})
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
		for _, r := range holder.packages {
			if r["db"] == database {
				held |= privilegesNamed(strings.Split(r["proc_priv"], ","))
			}
		}
	}
	return held
}
