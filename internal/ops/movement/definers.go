package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// This file decides whose privileges a moved view, routine, trigger or event has on the targets.
// See docs/design/privileges.md.

// definers has the users among which a movement finds the definers of its objects.
type definers struct {
	// byAccount has the users by their accounts on the sources, and byName by their own names. Both
	// keys have the form USER@HOST.
	byAccount, byName map[string]*users.Account
	// moved has the names that the movement's databases have on the targets.
	moved map[string]bool
}

// newDefiner is the definer of an object on the targets.
type newDefiner struct {
	account string // USER@HOST
	// isNewOwner is true if the object passes to the owner of its database.
	isNewOwner bool
	// mayBeReplaced is StoredObject.may_replace_definer.
	mayBeReplaced bool
}

func (j *Job) readDefiners(ctx context.Context, m *reshardv1.Movement) (*definers, error) {
	var accounts []*users.Account
	if slices.ContainsFunc(move.Parts(m), hasObjects) {
		var err error
		if accounts, err = users.All(ctx, j.Topo); err != nil {
			return nil, err
		}
	}
	return newDefiners(m, accounts), nil
}

func newDefiners(m *reshardv1.Movement, accounts []*users.Account) *definers {
	d := &definers{
		byAccount: map[string]*users.Account{}, byName: map[string]*users.Account{}, moved: map[string]bool{},
	}
	for _, user := range accounts {
		d.byName[definerText(user.Name)] = user
		d.byAccount[accountOn(m.GetSources()[0], user.Name)] = user
	}
	for _, part := range move.Parts(m) {
		d.moved[move.TargetDatabase(part)] = true
	}
	return d
}

func definerText(name grant.Name) string { return name.User + "@" + name.Host }

// accountOn returns a user's server account on the shards of a source or target.
func accountOn(e *reshardv1.MovementEnd, user grant.Name) string {
	return privilege.AccountName(user, e.GetKeyspace()) + "@%"
}

// of returns the function that gives the definers of a part's objects.
func (d *definers) of(part *reshardv1.Movement) func(*stored.Object) newDefiner {
	known := stored.Index(part.GetObjects())
	target := part.GetTargets()[0]
	database := move.TargetDatabase(part)
	toOwner := newDefiner{account: accountOn(target, users.Owner(database)), isNewOwner: true}
	return func(o *stored.Object) newDefiner {
		user := d.byAccount[o.GetDefiner()]
		original := known[stored.IDOf(o)].GetOriginalDefiner()
		// A user can create an object under the name of a moved one. It must not inherit that
		// object's definer, which may be root.
		hasSameAuthor := user != nil && (users.IsOwner(user.Name) || definerText(user.Name) == original)
		wasOutsideAccount := original != "" && !strings.HasPrefix(original, flavor.UserAccountPrefix)
		isOfDroppedUser := user == nil && strings.HasPrefix(o.GetDefiner(), flavor.UserAccountPrefix)
		switch {
		case isOfDroppedUser, stored.IsSequence(o):
			return newDefiner{account: o.GetDefiner()}
		case move.IsReverse(part) && wasOutsideAccount && hasSameAuthor:
			// A view or a routine is written only if it differs, if only in how the other flavor
			// prints it. Without a substitute, it would be dropped and could not be created again.
			// For triggers and events, the check of the source has asked the operator.
			return newDefiner{account: original, mayBeReplaced: true}
		case user == nil:
			definer := o.GetDefiner()
			if external.IsSubstitute(definer) { // the object has been on the shards and has returned
				definer = original
			}
			if namesake := d.byName[definer]; namesake != nil && d.isConfined(namesake, database) {
				return newDefiner{account: accountOn(target, namesake.Name)}
			}
			return toOwner
		case IsExternal(target):
			// On the source, these users have no account, or their names are someone else's.
			if users.IsOwner(user.Name) || user.Grants.Global().Has(grant.GlobalLevel) {
				return newDefiner{account: o.GetDefiner(), mayBeReplaced: true}
			}
			return newDefiner{account: definerText(user.Name), mayBeReplaced: true}
		case move.AcrossDatabases(part) && user.Name == users.Owner(move.SourceDatabase(part)):
			return toOwner
		}
		return newDefiner{account: accountOn(target, user.Name)}
	}
}

// userOf returns the user, as USER@HOST, as whom an object runs on the shards that it comes from.
// It returns nil if the definer is no user's account.
func (d *definers) userOf(o *stored.Object) *string {
	if user := d.byAccount[o.GetDefiner()]; user != nil {
		return new(definerText(user.Name))
	}
	return nil
}

// namesakeOf is like userOf for an object that an import has taken from its source. It returns nil
// if the object has passed to the owner of its database.
func (d *definers) namesakeOf(part *reshardv1.Movement, o *stored.Object) *string {
	original := stored.Index(part.GetObjects())[stored.IDOf(o)].GetOriginalDefiner()
	if user := d.byName[original]; user != nil && d.isConfined(user, move.TargetDatabase(part)) {
		return &original
	}
	return nil
}

// isConfined reports whether a user has privileges in a database, and none outside the moved ones.
// That holds for the users that an import creates. Any other user with the name of a source's
// account may be someone else, such as the cluster's root or another tenant.
func (d *definers) isConfined(user *users.Account, database string) bool {
	// Inactive roles count too, because the code could use the user's ADMIN OPTION on them.
	sets := []grant.Set{user.Grants}
	for _, role := range user.Roles {
		sets = append(sets, role.Grants)
	}
	for o, privileges := range grant.Union(sets...) {
		if privileges&grant.DatabaseLevel != 0 && (o.Pattern || !d.moved[o.Database]) {
			return false
		}
	}
	return user.Grants.Sees(database)
}

// createOwner creates the owner of a part's database, if it gets any of the planned objects.
func (j *Job) createOwner(ctx context.Context, d *definers, part *reshardv1.Movement, plan *objectPlan) error {
	database := move.TargetDatabase(part)
	definerOf := d.of(part)
	getsObjects := slices.ContainsFunc(plan.Objects, func(o *stored.Object) bool { return definerOf(o).isNewOwner })
	if !getsObjects || d.byName[definerText(users.Owner(database))] != nil {
		return nil
	}
	_, err := users.EnsureOwner(ctx, j.Topo, database)
	return err
}

// checkOwners reports the objects that would fail after a switch, because they pass to the owner of
// their database and use another one. It accepts a new workflow, whose owners do not exist yet, so
// that an administrator can then give them the grants.
func (j *Job) checkOwners(ctx context.Context, m *reshardv1.Movement, plans objectPlans) error {
	if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_STOPPED || len(m.GetDatabases()) == 0 {
		return nil
	}
	d, err := j.readDefiners(ctx, m)
	if err != nil {
		return err
	}
	var errs []error
	for _, part := range move.Parts(m) {
		plan := plans[move.SourceDatabase(part)]
		if plan == nil {
			continue
		}
		database, definerOf := move.TargetDatabase(part), d.of(part)
		name := users.Owner(database)
		owner := d.byName[definerText(name)]
		for _, o := range plan.Objects {
			for _, dbName := range plan.Databases[stored.IDOf(o)] {
				used := move.TargetDatabase(FindOnServers(m, dbName))
				mayUse := used == database || owner != nil && owner.Grants.Sees(used)
				if !mayUse && definerOf(o).isNewOwner {
					errs = append(errs, preflight.Obstacle(stored.Describe(o),
						fmt.Sprintf("it uses database %s, and will run as %s, because its definer %s is not an "+
							"imported user", used, name.SQL(), o.GetDefiner()),
						"grant that user what the object needs in "+used+", or give the object another definer"))
				}
			}
		}
	}
	return errors.Join(errs...)
}
