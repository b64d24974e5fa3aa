package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// CheckAccounts reports tablets with different credentials. It returns the responding primaries.
func (f *Findings) CheckAccounts(keyspaces []*controlv1.KeyspaceStatus) (primaries []*topov1.Tablet) {
	fingerprints := map[string][]string{}
	for _, ks := range keyspaces {
		for _, shard := range ks.GetShards() {
			var primary *topov1.Tablet
			for _, t := range shard.GetTablets() {
				alias, st := t.GetTablet().GetAlias(), t.GetStatus()
				if t.GetStale() || !st.GetServer().GetResponding() {
					continue
				}
				if id := st.GetCredentialsFingerprint(); id != "" {
					fingerprints[id] = append(fingerprints[id], alias)
				}
				if alias == shard.GetShard().GetPrimary() {
					primary = t.GetTablet()
				}
			}
			if primary != nil {
				primaries = append(primaries, primary)
			}
		}
	}
	if len(fingerprints) > 1 {
		var groups []string
		for _, id := range slices.Sorted(maps.Keys(fingerprints)) {
			groups = append(groups, id+" on "+firstFew(fingerprints[id]))
		}
		f.Add(Warning, "credentials_differ", "cluster",
			"tablets use different credentials files: "+strings.Join(groups, "; "),
			"copy the same file to every host before the next step of a rotation")
	}
	return primaries
}

// CheckDefiners reports the objects that a primary's agent would reassign.
func (f *Findings) CheckDefiners(primary *topov1.Tablet, objects []string) {
	if len(objects) > 0 {
		f.Add(Warning, "foreign_definer", primary.GetKeyspace()+"/"+primary.GetShard(),
			"stored objects run as a dropped user or with privileges beyond the keyspace: "+firstFew(objects),
			"review them, then run: pelorus schema apply "+primary.GetKeyspace()+" --reassign-definers")
	}
}

// CheckPreparedXA reports a primary's prepared XA transactions. Its agent rolls them back only on a
// server that has no direct clients.
func (f *Findings) CheckPreparedXA(primary *topov1.Tablet, count int) {
	if count > 0 {
		f.Add(Warning, "prepared_xa", primary.GetKeyspace()+"/"+primary.GetShard(),
			fmt.Sprintf("prepared XA transactions hold their locks until they are ended: %d", count),
			"unless a direct client will end them, log in to the server of "+primary.GetAlias()+
				" with the dba account, and run XA RECOVER and XA ROLLBACK")
	}
}

// CheckEngines reports the tables on a primary that do not use InnoDB.
func (f *Findings) CheckEngines(primary *topov1.Tablet, tables []string) {
	if len(tables) > 0 {
		f.Add(Warning, "storage_engine", primary.GetKeyspace()+"/"+primary.GetShard(),
			"tables that do not use InnoDB can stop replicas and prevent clones: "+firstFew(tables),
			"convert them with ALTER TABLE ... ENGINE=InnoDB, or drop them")
	}
}

func firstFew(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
