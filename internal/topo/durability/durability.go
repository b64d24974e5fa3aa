// Package durability determines which replicas must acknowledge a commit under a keyspace's
// durability policy. It uses only topology records and does not check whether the replicas are
// running.
package durability

import (
	"slices"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// Acks is the number of semi-sync ACKs that a commit requires.
const Acks = 1

// Acknowledges reports whether a tablet's type makes it a semi-sync acker while it is a replica.
// PRIMARY is included because a former primary's record may still have that type.
func Acknowledges(t *topov1.Tablet) bool {
	switch t.GetType() {
	case topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_PRIMARY:
		return true
	}
	return false
}

// Ackers returns the sorted aliases of the tablets that send semi-sync ACKs to the primary. Under
// cross_cell only tablets outside the primary's cell do, so that losing a cell loses no data. If
// there are none, it falls back to all eligible tablets.
func Ackers(keyspace *topov1.Keyspace, tablets map[string]*topov1.Tablet, primary string) []string {
	var all, otherCells []string
	for alias, t := range tablets {
		if alias == primary || !Acknowledges(t) {
			continue
		}
		all = append(all, alias)
		if t.GetCell() != tablets[primary].GetCell() {
			otherCells = append(otherCells, alias)
		}
	}
	if keyspace.GetDurability() == topov1.Durability_DURABILITY_CROSS_CELL && len(otherCells) >= Acks {
		all = otherCells
	}
	slices.Sort(all)
	return all
}

// Restoring reports whether a tablet is out of service for a clone and will send ACKs afterward.
func Restoring(t *topov1.Tablet) bool {
	return t.GetType() == topov1.TabletType_TABLET_TYPE_RESTORE &&
		Acknowledges(&topov1.Tablet{Type: t.GetRestore().GetPreviousType().Enum()})
}

// CountRestoring returns the number of tablets other than the primary for which Restoring is true.
func CountRestoring(tablets map[string]*topov1.Tablet, primary string) (n int) {
	for alias, t := range tablets {
		if alias != primary && Restoring(t) {
			n++
		}
	}
	return n
}

// SemiSync reports whether commits on the primary must wait for an ACK under the keyspace's policy.
// Without an explicit policy it requires at least two ackers, so that losing one does not block all
// writes. Replicas that are being cloned count, so that a repair never weakens durability.
func SemiSync(keyspace *topov1.Keyspace, tablets map[string]*topov1.Tablet, primary string) bool {
	ackers := len(Ackers(keyspace, tablets, primary)) + CountRestoring(tablets, primary)
	switch keyspace.GetDurability() {
	case topov1.Durability_DURABILITY_NONE:
		return false
	case topov1.Durability_DURABILITY_SEMI_SYNC, topov1.Durability_DURABILITY_CROSS_CELL:
		return ackers >= Acks
	}
	return ackers >= 2*Acks
}

// LacksSemiSyncByDefault reports whether a shard with this many tablets of type replica, besides
// its primary, can lose acknowledged commits in a failover although no operator has chosen that. A
// shard without a replica has no failover.
func LacksSemiSyncByDefault(policy topov1.Durability, replicas int) bool {
	return policy == topov1.Durability_DURABILITY_UNSPECIFIED && replicas >= Acks && replicas < 2*Acks
}
