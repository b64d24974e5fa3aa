package topo

import (
	"context"
	"maps"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// WatchVSchemas sends the vschemas of all keyspaces as JSON by keyspace name, once all have been
// read and after each change, until ctx ends. A keyspace without a vschema maps to "".
func (t *Topo) WatchVSchemas(ctx context.Context) <-chan map[string]string {
	out := make(chan map[string]string)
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
	ctx context.Context, names []string, lists <-chan []string, out chan<- map[string]string,
) ([]string, bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changes := make(chan [2]string)
	for _, name := range names {
		go func() {
			records := newDecoder[topov1.VSchema](t.log)
			for s := range t.watchPrefix(ctx, vschemaKey(name)) {
				change := [2]string{name}
				if kv, ok := s.kvs[vschemaKey(name)]; ok {
					change[1] = records.get(kv).GetJson()
				}
				select {
				case changes <- change:
				case <-ctx.Done():
				}
			}
		}()
	}
	for all, sent := map[string]string{}, false; ; {
		send := out
		// Until every keyspace has been read, a missing vschema would look like a deleted one.
		if sent || len(all) < len(names) {
			send = nil
		}
		select {
		case next, ok := <-lists:
			return next, ok
		case c := <-changes:
			all[c[0]], sent = c[1], false
		case send <- maps.Clone(all):
			sent = true
		}
	}
}
