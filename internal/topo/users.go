package topo

import "github.com/pelorusdb/pelorus/internal/api/topov1"

// UserChange returns a Change that writes a user if it is still at revision rev. A rev of 0 creates
// the user, and a nil rec deletes it.
func UserChange(name string, rec *topov1.User, rev int64) (Change, error) {
	op, err := Op{Key: userKey(name), Delete: true}, ValidateUserName(name)
	if rec != nil && err == nil {
		op, err = encode(op.Key, rec)
	}
	return Change{If: []Cmp{{Key: op.Key, Revision: rev}}, Do: []Op{op}}, err
}
