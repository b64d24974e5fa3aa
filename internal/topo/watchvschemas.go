package topo

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// WatchDatabases sends the databases of a keyspace in all states by name, initially and after each
// change until ctx ends. The map is empty if the keyspace does not exist, and must not be modified.
// Unlike WatchKeyspace, it gets no events of shards and tablets, so every agent can afford it.
//
// A database's record and vschema are of one revision.
func (t *Topo) WatchDatabases(ctx context.Context, keyspace string) <-chan map[string]*Database {
	keys := t.watchPrefix(ctx, databasesPrefix(keyspace))
	decoder := newDatabaseDecoder(keyspace, t.log)
	return views(ctx, keys, func(s snapshot) (map[string]*Database, bool) { return decoder.follow(s), true })
}

// WatchVSchemas sends Database.Input of the visible databases of all keyspaces by name, once all
// have been read and after each change of one of them, until ctx ends.
func (t *Topo) WatchVSchemas(ctx context.Context) <-chan map[string]vschema.Input {
	out := make(chan map[string]vschema.Input)
	go func() {
		defer close(out)
		lists := t.WatchKeyspaces(ctx)
		for names, ok := <-lists; ok; {
			names, ok = t.relayVSchemas(ctx, names, lists, out)
		}
	}()
	return out
}

// relayVSchemas serves WatchVSchemas until lists delivers other keyspaces, which it returns.
func (t *Topo) relayVSchemas(
	ctx context.Context, keyspaces []string, lists <-chan []string, out chan<- map[string]vschema.Input,
) ([]string, bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type change struct {
		keyspace  string
		databases map[string]*Database
	}
	changes := make(chan change)
	for _, keyspace := range keyspaces {
		go func() {
			decoder := newDatabaseDecoder(keyspace, t.log)
			for s := range t.watchPrefix(ctx, databasesPrefix(keyspace)) {
				select {
				case changes <- change{keyspace, decoder.follow(s)}:
				case <-ctx.Done():
				}
			}
		}()
	}
	latest := map[string]map[string]*Database{}
	for sent := false; ; {
		var send chan<- map[string]vschema.Input
		var inputs map[string]vschema.Input
		// Until every keyspace has been read, a missing vschema would look like a deleted one.
		if !sent && len(latest) == len(keyspaces) {
			send = out
			inputs = visibleInputs(latest)
		}
		select {
		case next, ok := <-lists:
			return next, ok
		case c := <-changes:
			sent = sent && SameVisible(latest[c.keyspace], c.databases)
			latest[c.keyspace] = c.databases
		case send <- inputs:
			sent = true
		}
	}
}

// SameVisible reports whether two views of a keyspace's databases agree in those that are visible.
// Of the four writes of a CREATE DATABASE, only the last makes a difference.
func SameVisible(a, b map[string]*Database) bool {
	unmatched := 0
	for _, d := range b {
		if d.IsVisible() {
			unmatched++
		}
	}
	for name, d := range a {
		if !d.IsVisible() {
			continue
		}
		if other := b[name]; d != other && !d.equal(other) {
			return false
		}
		unmatched--
	}
	return unmatched == 0
}

// equal compares the values and not the revisions, which a restored store can reuse. other may be
// nil.
func (d *Database) equal(other *Database) bool {
	if other == nil {
		return false
	}
	sameVSchema := d.Generation == other.Generation && d.VSchema == other.VSchema
	return sameVSchema && d.DBName == other.DBName && proto.Equal(d.Record, other.Record)
}

func visibleInputs(byKeyspace map[string]map[string]*Database) map[string]vschema.Input {
	count := 0
	for _, databases := range byKeyspace {
		count += len(databases)
	}
	inputs := make(map[string]vschema.Input, count)
	for _, databases := range byKeyspace {
		for name, d := range databases {
			if d.IsVisible() {
				inputs[name] = d.Input()
			}
		}
	}
	return inputs
}
