package schematrack

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// Gateways run stored code on all shards of its database, so one shard must not be able to add or
// to hide any. See docs/design/tablet-hosts.md.

// needsConfirmation reports whether a change of a schema adds code or removes a trigger that
// gateways fire. before may be nil.
func needsConfirmation(before, after *shardschema.Schema) bool {
	if after.AddsCode(before) {
		return true
	}
	if before == nil {
		return false
	}
	for name, old := range before.Tables {
		// A missing table counts too, because it may have been renamed without its triggers.
		t := after.Tables[name]
		if len(old.GatewayTriggers) > 0 && (t == nil || len(t.GatewayTriggers) == 0) {
			return true
		}
	}
	return false
}

// confirm describes the shards that have never been read, if the variants have new code that needs
// their word. A majority is enough, so that one shard's outage does not stop all code elsewhere.
func (db *database) confirm(variants []variant) (doubters string) {
	known := 0
	for _, s := range db.shards {
		if s.schema != nil {
			known++
		}
	}
	if 2*known > len(db.shards) {
		if len(variants) == 1 { // code on which the shards disagree is confirmed by none
			db.confirmed = variants[0].schema
		}
		return ""
	}
	// The new shards of a reshard are unknown at first, and the code is then the same as before.
	if !slices.ContainsFunc(variants, func(v variant) bool { return v.schema.AddsCode(db.confirmed) }) {
		return ""
	}
	return db.describeShards(false)
}

// describeShards names the shards that have been read, or the others.
func (db *database) describeShards(areRead bool) string {
	var names []string
	for _, s := range db.shards {
		if isRead := s.schema != nil; isRead == areRead {
			names = append(names, s.target.Name)
		}
	}
	return prose.List(names, maxNamedShards)
}

// withoutCode returns a schema that makes catalog.Merge report all code of s as drift.
func withoutCode(s catalog.Shard, name string) *catalog.Shard {
	out := &catalog.Shard{Name: name, Properties: s.Properties, Tables: map[string]*catalog.Table{}}
	for key, t := range s.Tables {
		if t.View == nil {
			bare := *t
			bare.GatewayTriggers = nil
			bare.Rows = 0 // Merge adds up the estimates
			out.Tables[key] = &bare
		}
	}
	return out
}
