package recovery

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// CheckRemovable returns an error if a replica may be the only one that has some of the primary's
// commits. An emergency reparent needs its position, but would ignore it once its record is deleted
// or its type is changed. While the primary is serving, it is enough that another semi-sync replica
// has all commits. The replicas' statuses must be newer than the primary's.
func (s Shard) CheckRemovable(alias string) error {
	old := s.Record.GetPrimary()
	// A tablet that sends no ACKs cannot be the reason why a client was told of a commit.
	if old == "" || old == alias || !durability.Acknowledges(s.Tablets[alias].Record) {
		return nil
	}
	primary := s.Tablets[old]
	if fact.And(primary.Responding(), primary.writable()) != fact.True {
		return errcode.Refused(
			"%s may have the only copy of the latest commits of %s, whose primary %s is not serving; restore a "+
				"primary first, or delete the record with --force and accept the data loss", alias, s.Path(), old)
	}
	has := func(other string) bool {
		return other != alias && s.Tablets[other].Executed().Contains(primary.Executed()).IsTrue()
	}
	ackers := durability.Ackers(s.Keyspace, s.records(), old)
	// Without semi-sync, or without another semi-sync replica, durability depends on the primary
	// alone.
	if !durability.SemiSync(s.Keyspace, s.records(), old) ||
		!slices.ContainsFunc(ackers, func(a string) bool { return a != alias }) || slices.ContainsFunc(ackers, has) {
		return nil
	}
	return errcode.Refused(
		"%s may be the only replica that has all commits of %s, because no other semi-sync replica has caught up "+
			"with the primary %s; wait for one to catch up, or delete the record with --force", alias, s.Path(), old)
}
