package topo

import (
	"slices"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// Serves reports whether the shard serves traffic for tablet type t.
func Serves(rec *topov1.Shard, t topov1.TabletType) bool {
	switch {
	case rec.GetReads() != nil && t == topov1.TabletType_TABLET_TYPE_REPLICA:
		return rec.GetReads().GetReplica()
	case rec.GetReads() != nil && t == topov1.TabletType_TABLET_TYPE_RDONLY:
		return rec.GetReads().GetRdonly()
	}
	return rec.GetServing()
}

// SetServing sets in rec whether the shard serves traffic for the given tablet types. Other types
// are unaffected.
func SetServing(rec *topov1.Shard, serves bool, types ...topov1.TabletType) {
	next := func(t topov1.TabletType) bool {
		if slices.Contains(types, t) {
			return serves
		}
		return Serves(rec, t)
	}
	primary, replica, rdonly := next(topov1.TabletType_TABLET_TYPE_PRIMARY),
		next(topov1.TabletType_TABLET_TYPE_REPLICA), next(topov1.TabletType_TABLET_TYPE_RDONLY)
	rec.Serving, rec.Reads = new(primary), nil
	if replica != primary || rdonly != primary {
		rec.Reads = &topov1.Reads{Replica: &replica, Rdonly: &rdonly}
	}
}
