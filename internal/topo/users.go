package topo

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// ExtendedUserSuffix ends the name field of a user record that has accounts. It makes the name
// invalid for release 0.2.0, which therefore refuses to rewrite a record that it cannot interpret.
const ExtendedUserSuffix = "/managed-by-a-newer-release"

// UserName returns the name of the user that rec describes.
func UserName(rec *topov1.User) string { return strings.TrimSuffix(rec.GetName(), ExtendedUserSuffix) }

// UserChange returns a Change that writes a user if it is still at revision rev. A rev of 0 creates
// the user, and a nil rec deletes it.
func UserChange(name string, rec *topov1.User, rev int64) (Change, error) {
	op, err := Op{Key: userKey(name), Delete: true}, ValidateUserName(name)
	if rec != nil && err == nil {
		op, err = encode(op.Key, rec)
	}
	return Change{If: []Cmp{{Key: op.Key, Revision: rev}}, Do: []Op{op}}, err
}
