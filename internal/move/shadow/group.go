package shadow

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
)

// Members returns one change for each table of a stored record, starting with c itself. Each has
// its own helper tables, lock and write blocks. They share the decision.
func (c Change) Members() []Change {
	members := []Change{c}
	for _, t := range c.GetMove().GetFurther() {
		record := proto.CloneOf(c.SchemaChange)
		record.Id = t.Id
		record.Table = t.Table
		record.Sql = t.Sql
		record.Move.Further = nil
		members = append(members, Change{SchemaChange: record})
	}
	return members
}

// Tables returns the tables of the Members.
func (c Change) Tables() []string {
	names := []string{c.GetTable()}
	for _, t := range c.GetMove().GetFurther() {
		names = append(names, t.GetTable())
	}
	return names
}

// Group has the cutovers of all Members of a change on one server. They share a session, so they
// lose their locks together, and must not be used concurrently.
type Group []*Cutover

// LockGroup takes the locks of the other members, as Lock has done for c. The result starts with c.
func (c *Cutover) LockGroup(ctx context.Context, wait time.Duration) (Group, error) {
	c.together = c.Tables()
	g := Group{c}
	for _, member := range c.Members()[1:] {
		next := *c
		next.Change = member
		if err := next.Lock(ctx, wait); err != nil {
			return nil, err
		}
		g = append(g, &next)
	}
	return g, nil
}

// withoutGroup removes the tables of the Group from a list of parents or children. The cutover of
// each prepares and blocks it, and moves its own foreign keys.
func (c *Cutover) withoutGroup(tables []string) []string {
	return slices.DeleteFunc(tables, func(table string) bool { return slices.Contains(c.together, table) })
}

// Each calls a method for the members in turn, until one fails.
func (g Group) Each(ctx context.Context, method func(*Cutover, context.Context) error) error {
	for _, c := range g {
		if err := method(c, ctx); err != nil {
			return err
		}
	}
	return nil
}

// Unblock is Cutover.Unblock for all members. It calls unblocked as soon as applications can write
// all tables.
func (g Group) Unblock(ctx context.Context, unblocked func()) error {
	// A parent must stay blocked until its children have their keys again. The first member
	// restores its own before it removes the first block.
	if err := g[1:].Each(ctx, (*Cutover).restoreDependents); err != nil {
		return err
	}
	g[len(g)-1].Unblocked = unblocked
	return g.Each(ctx, (*Cutover).Unblock)
}

// Children returns Cutover.Children of all members.
func (g Group) Children() (names []string) {
	for _, c := range g {
		names = append(names, c.Children...)
	}
	return names
}

// Parents returns the distinct parents of all members, as Prepare has found them.
func (g Group) Parents() (names []string) {
	for _, c := range g {
		names = append(names, c.GetParents()...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
