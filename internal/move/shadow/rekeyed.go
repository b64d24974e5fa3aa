package shadow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// The stream finds a row's original values by its key, on its own shard. To it, a row that gets
// another key or moves to another shard is one deleted row and one new one, so the originals would
// be lost. This file stops the stream before it deletes them, which refuses the revert.

// departures has the rows of a batch that still exist, but not under their earlier key on this
// shard. The zero value is empty.
type departures struct {
	// origins has the key that each such row had before the batch, by its current key. A row that
	// is no longer on the shard, or whose key is unknown, has a name that no key has.
	origins map[string]move.Key
}

// add records that the row with one key now has another. to is nil if that one is unknown.
func (d *departures) add(from, to move.Key) {
	if d.origins == nil {
		d.origins = map[string]move.Key{}
	}
	origin, hasLeftBefore := d.origins[from.String()]
	if !hasLeftBefore {
		origin = from
	}
	delete(d.origins, from.String())
	switch {
	case to == nil:
		d.origins["\x00"+origin.String()] = origin
	case !slices.Equal(to, origin): // otherwise the row is back
		d.origins[to.String()] = origin
	}
}

// keys returns the earlier keys of the rows. The taken ones now belong to another of the rows.
func (d *departures) keys() (vacated, taken []move.Key) {
	for _, current := range slices.Sorted(maps.Keys(d.origins)) {
		origin := d.origins[current]
		if _, isTaken := d.origins[origin.String()]; isTaken {
			taken = append(taken, origin)
		} else {
			vacated = append(vacated, origin)
		}
	}
	return vacated, taken
}

// changesKey reports whether a cascade along the link can give a row another key.
func (x link) changesKey(key []pair) bool {
	isPartOfKey := func(c pair) bool { return slices.Contains(key, c) }
	return x.cascades && slices.ContainsFunc(x.columns, isPartOfKey)
}

// errVanished rolls back a copy that has removed a row whose removal the stream has yet to read.
var errVanished = errors.New("a row has left the table since its last change")

// recopyBatch is recopy for the keys of a batch. The table is ahead of the binlog, so a row may
// have departed since. Copying it would delete its original values before checkDepartures has seen
// that change. Such a row is therefore left to the later change.
func (s *stream) recopyBatch(ctx context.Context, b *batch) error {
	// A cascade removes a row without a change of its own, and finds it by its current values.
	hasCascades := len(s.plan.links)+len(s.plan.selfLinks) > 0
	if !s.plan.keep || hasCascades {
		return s.recopy(ctx, b.keys, s.copied())
	}
	for group := range slices.Chunk(b.keys, keysPerTransaction) {
		copyGroup := func() error {
			if err := s.replace(ctx, group, s.copied()); err != nil {
				return err
			}
			remaining, err := s.withoutVanished(ctx, group, b.exists)
			if err == nil && len(remaining) < len(group) {
				group, err = remaining, errVanished
			}
			return err
		}
		// Each further attempt has fewer keys.
		err := errVanished
		for errors.Is(err, errVanished) {
			err = s.transact(ctx, s.conn, copyGroup)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// withoutVanished returns the keys without those that are in expected, but not in the source.
func (s *stream) withoutVanished(ctx context.Context, keys []move.Key, expected map[string]bool) ([]move.Key, error) {
	var remaining, unconfirmed []move.Key
	for _, k := range keys {
		if expected[k.String()] {
			unconfirmed = append(unconfirmed, k)
		} else {
			remaining = append(remaining, k)
		}
	}
	for batch := range slices.Chunk(unconfirmed, maxKeys) {
		present, err := s.presentKeys(ctx, batch)
		if err != nil {
			return nil, err
		}
		remaining = append(remaining, present...)
	}
	return remaining, nil
}

// presentKeys returns those of up to maxKeys keys that the source has. It lets the server compare
// them, and asks only once if all or none are there.
func (s *stream) presentKeys(ctx context.Context, keys []move.Key) ([]move.Key, error) {
	_, rows, err := s.conn.QueryAll(ctx, "SELECT 1"+s.plan.fromSource()+" WHERE "+s.plan.inSource(keys))
	switch {
	case err != nil || len(rows) == 0:
		return nil, err
	case len(rows) >= len(keys):
		return keys, nil
	}
	first, err := s.presentKeys(ctx, keys[:len(keys)/2])
	if err != nil {
		return nil, err
	}
	second, err := s.presentKeys(ctx, keys[len(keys)/2:])
	return slices.Concat(first, second), err
}

// checkDepartures fails if the target has an original value of one of the rows.
func (s *stream) checkDepartures(ctx context.Context, d *departures) error {
	vacated, taken := d.keys()
	for batch := range slices.Chunk(vacated, maxKeys) {
		// A client can lift the refusal by giving the row its key and its shard back.
		present, err := s.presentKeys(ctx, batch)
		if err != nil {
			return err
		}
		isBack := func(k move.Key) bool {
			return slices.ContainsFunc(present, func(other move.Key) bool { return slices.Equal(k, other) })
		}
		if err := s.checkNoOriginals(ctx, slices.DeleteFunc(slices.Clone(batch), isBack)); err != nil {
			return err
		}
	}
	for batch := range slices.Chunk(taken, maxKeys) {
		if err := s.checkNoOriginals(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// checkNoOriginals fails if a target row with one of the keys differs from what a new copy of the
// same row would be.
func (s *stream) checkNoOriginals(ctx context.Context, keys []move.Key) error {
	if len(keys) == 0 {
		return nil
	}
	statements, query := s.plan.findOriginalsSQL(keys)
	if err := s.conn.ExecAll(ctx, statements...); err != nil {
		return err
	}
	_, rows, err := s.conn.QueryAll(ctx, query)
	if err != nil || len(rows) == 0 {
		return err
	}
	var names []string
	isIntact := rows[0][len(s.plan.key):]
	for i, c := range s.plan.stashedColumns() {
		if isIntact[i].String() != "1" {
			names = append(names, c.Name)
		}
	}
	return s.rowError(s.plan.scan.KeyOf(client.Raw(rows[0])), fmt.Errorf(
		"it has got another key or shard since the cutover, and would lose its original values of %s; "+
			"give it this key and its sharding key back first", strings.Join(names, ", ")))
}

// findOriginalsSQL returns the statements that put into the stash what a new copy of each target
// row would have: defaults, and values that were converted to the source's types and back. The
// query then returns the key of a row that differs, and for each stashed column whether it is
// equal.
func (p *plan) findOriginalsSQL(keys []move.Key) (statements []string, query string) {
	stash, atSwap := p.temporary(stashTable), p.temporary(atSwapTable)
	joinTarget := func(alias string) string {
		return " STRAIGHT_JOIN " + p.aliasedTarget() + " ON " +
			p.findTarget(func(i int, _ pair) string { return alias + "." + keyAlias(i) })
	}
	statements = []string{"DELETE FROM " + stash, p.addDefaultsSQL(stashTable, keys)}
	if len(p.lossy) > 0 {
		asAtCutover := join(p.lossy, ", ", func(_ int, x pair) string {
			return x.from.in("b") + " = " + pair{from: x.to, to: x.from}.value("t")
		})
		andBack := join(p.lossy, ", ", func(_ int, x pair) string { return x.to.in("z") + " = " + x.value("b") })
		statements = append(statements, "DELETE FROM "+atSwap, p.addDefaultsSQL(atSwapTable, keys),
			p.withoutChecks("UPDATE IGNORE "+atSwap+" b"+joinTarget("b")+" SET "+asAtCutover),
			p.withoutChecks("UPDATE IGNORE "+stash+" z JOIN "+atSwap+" b USING ("+p.keyAliases()+") SET "+andBack))
	}
	isEqual := func(_ int, c *column) string { return "(" + c.equal(c.in("t"), c.in("z")) + ")" }
	columns := p.stashedColumns()
	return statements, "SELECT " + p.targetKey() + ", " + join(columns, ", ", isEqual) + " FROM " + stash + " z" +
		joinTarget("z") + " WHERE NOT (" + join(columns, " AND ", isEqual) + ") LIMIT 1"
}
