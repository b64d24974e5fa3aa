package trash

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// A shard can write any code into its own trash. This file keeps that from other shards. See
// docs/design/tablet-hosts.md.

// codeOf returns the distinct views, routines, events and triggers of records, which may be nil.
func codeOf(records ...*tabletv1.TrashRecord) (objects []*stored.Object) {
	seen := map[stored.ID][]*stored.Object{}
	for _, record := range records {
		all := slices.Clone(record.GetObjects())
		for _, t := range record.GetTables() {
			all = append(all, t.GetDependents().GetTriggers()...)
		}
		for _, o := range all {
			id := stored.IDOf(o)
			if !slices.ContainsFunc(seen[id], func(other *stored.Object) bool { return proto.Equal(o, other) }) {
				seen[id] = append(seen[id], o)
				objects = append(objects, o)
			}
		}
	}
	return objects
}

// namesOf does not take the servers' name from a record, where it could be that of any database.
func (s Service) namesOf(ctx context.Context, database string) (coderegistry.Database, error) {
	d, err := s.Topo.Database(ctx, database)
	if errors.Is(err, topo.ErrNotFound) {
		return coderegistry.Database{Name: database, DBName: database}, nil
	}
	if err != nil {
		return coderegistry.Database{}, err
	}
	return coderegistry.DatabaseOf(d), nil
}

// vouchForCode refuses a copy that would give one shard's code to another on its word.
func (c *copying) vouchForCode(ctx context.Context) error {
	if len(c.shards) == 1 && slices.Equal(c.targets, []string{c.shards[0].GetName()}) {
		return nil
	}
	database, err := c.service.namesOf(ctx, c.database())
	if err != nil {
		return err
	}
	return coderegistry.Vouch(ctx, c.service.Topo, database, codeOf(c.result.records...), nil)
}

// registerCode gives the code of a restored database the records that it had. A new name changes
// the bodies and the owner. Code that had no record returns to its own shards without one.
func (s Service) registerCode(ctx context.Context, r restore, records []*tabletv1.TrashRecord) error {
	from, fromErr := s.namesOf(ctx, r.database())
	into, intoErr := s.Topo.Database(ctx, r.into)
	known, knownErr := coderegistry.Read(ctx, s.Topo, r.database())
	if err := cmp.Or(fromErr, intoErr, knownErr); err != nil || len(known) == 0 {
		return err
	}
	definers, err := users.OwnerOfCopy(ctx, s.Topo, into.Keyspace, r.database(), into)
	if err != nil {
		return err
	}
	contents := &tabletv1.ReadObjectsResponse{Tables: r.tables()}
	for _, record := range records {
		contents.Objects = append(contents.Objects, record.GetObjects()...)
	}
	to := stored.Destination{From: from.DBName, To: into.DBName, Names: stored.Names(contents)}
	var restored []*stored.Object
	for _, o := range codeOf(records...) {
		if known.Has(from, o) {
			restored = append(restored, to.Translate(o, cmp.Or(definers[o.GetDefiner()], o.GetDefiner())))
		}
	}
	return coderegistry.RegisterObjects(ctx, s.Topo, coderegistry.DatabaseOf(into), restored)
}
