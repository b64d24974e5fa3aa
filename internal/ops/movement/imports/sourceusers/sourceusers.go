// Package sourceusers turns the accounts on the source of an import into users of the cluster. They
// keep their passwords, and get privileges only on the imported databases. See
// docs/design/import.md.
package sourceusers

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Plan has the users that an import creates. It contains password hashes, which no note repeats.
type Plan struct {
	// Notes says, one line each, what was skipped or could not be read, and why.
	Notes []string

	accounts    map[string][]users.Account // by user or role, and without their roles
	memberships map[grant.Name][]membership
	// roles has the keys of accounts that are roles. Each follows the roles that it has.
	roles []string
}

// Read returns the plan for the accounts that have privileges on the databases. conn must have
// logged in with the import's account. If that may not read the grant tables, the plan has only a
// note.
func Read(ctx context.Context, conn *client.Conn, databases []string) (*Plan, error) {
	tables, err := readGrantTables(ctx, conn)
	// A user is never changed later, so it must not be created from a part of its grants.
	if errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied, errno.DatabaseAccessDenied) {
		return &Plan{Notes: []string{
			"no users are imported, because the import's account lacks SELECT on mysql.*; " +
				"grant that, or create them with `pelorus user set`",
		}}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the accounts of the source: %w", err)
	}
	return newPlan(tables, databases), nil
}

// Names returns the sorted names of the users, without hosts.
func (p *Plan) Names() []string {
	isRole := func(name string) bool { return slices.Contains(p.roles, name) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.accounts)), isRole)
}

// Apply creates the roles and users that do not exist, and returns once the gateways know them. It
// can be repeated: created also names the users that already are exactly as planned. notes
// describes the others, and any gateway that has not answered. It does not repeat p.Notes.
func (p *Plan) Apply(ctx context.Context, t *topo.Topo) (created, notes []string, err error) {
	importedRoles := map[string]uint64{}
	for _, name := range slices.Concat(p.roles, p.Names()) {
		isTaken := false
		var ofRoles []string
		edit, err := users.Update(ctx, t, p.withRoleNames(name), func(e *users.Edit) error {
			existing := e.Accounts[name]
			e.Accounts[name] = slices.Clone(p.accounts[name])
			ofRoles = nil
			for _, a := range p.accounts[name] {
				more, err := p.grantRoles(e, a.Name, importedRoles)
				if err != nil {
					return err
				}
				ofRoles = append(ofRoles, more...)
			}
			// Even an account for a further host could take the logins of the existing user.
			isTaken = len(existing) > 0 && !slices.EqualFunc(existing, e.Accounts[name], isSameAccount)
			if len(existing) > 0 {
				e.Accounts[name] = existing
			}
			return nil
		})
		switch isRole := slices.Contains(p.roles, name); {
		case errcode.Has(err, errcode.BadAccountValue), errcode.Has(err, errcode.StatementLimit):
			notes = append(notes, fmt.Sprintf("user %s is not imported: %v", name, err))
		case err != nil:
			return nil, nil, fmt.Errorf("create user %s: %w", name, err)
		case isTaken && isRole:
			notes = append(notes, fmt.Sprintf("role %s is not imported: the cluster has that name already", name))
		case isRole:
			importedRoles[name] = edit.Accounts[name][0].ID
			notes = append(notes, ofRoles...)
		case isTaken:
			notes = append(notes, fmt.Sprintf("user %s exists in the cluster, and keeps its password and grants; "+
				"give it access to the imported databases with `pelorus user grant`", name))
		default:
			created = append(created, name)
			notes = append(notes, ofRoles...)
		}
	}
	if len(created) > 0 {
		for _, warning := range bus.Notify(ctx, t, &busv1.ReloadUsers{Names: created}) {
			notes = append(notes, warning.Error())
		}
	}
	return created, notes, ctx.Err()
}

func isSameAccount(a, b users.Account) bool {
	sameLogin := a.Name == b.Name && proto.Equal(a.Password, b.Password)
	sameOptions := a.Require == b.Require && a.Locked == b.Locked && a.MaxConnections == b.MaxConnections
	sameRoles := a.IsRole == b.IsRole && slices.EqualFunc(a.Roles, b.Roles, func(x, y users.Membership) bool {
		return x.Role == y.Role && x.Admin == y.Admin && x.IsDefault == y.IsDefault
	})
	sameGrants := sameRoles && maps.Equal(a.Grants, b.Grants)
	return sameLogin && sameOptions && sameGrants
}
