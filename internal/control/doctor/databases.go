package doctor

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxListedNames limits the databases or tables that one finding names.
const maxListedNames = 10

// CheckDatabases compares the databases on the primary of a serving shard with the records of its
// keyspace. before and after are the records from before and after the server was asked, so that a
// concurrent CREATE or DROP is no finding.
func (f *Findings) CheckDatabases(keyspace, shard string, onServer []string, before, after []*topo.Database) {
	// A server with lower_case_table_names lists the names in lower case.
	exists := map[string]bool{}
	for _, name := range onServer {
		exists[strings.ToLower(name)] = true
	}
	known, kept, expected := map[string]bool{}, map[string]bool{}, map[string]int{}
	for _, d := range slices.Concat(before, after) {
		name := strings.ToLower(d.DBName)
		known[name] = true
		kept[name] = kept[name] || d.IsKeptOn(shard) || d.Record.GetOperation() != nil
		// Other checks report a shard that lacks the first database, to which all logins connect.
		if d.IsCreatedOn(shard) {
			expected[d.Name]++
		}
	}
	var missing, stray, unmanaged []string
	for _, d := range after {
		if expected[d.Name] == 2 && !exists[strings.ToLower(d.DBName)] {
			missing = append(missing, d.Name)
		}
	}
	for _, name := range onServer {
		isSystem := topo.ValidateDatabaseName(name) != nil
		switch folded := strings.ToLower(name); {
		case isSystem, kept[folded]:
		case known[folded]:
			stray = append(stray, name)
		default:
			unmanaged = append(unmanaged, name)
		}
	}
	scope := keyspace + "/" + shard
	if len(missing) > 0 {
		f.Add(Failure, "database_missing", scope,
			"the primary lacks databases that belong on it: "+prose.List(missing, maxListedNames),
			"restore them from a backup, or remove their records with pelorus database drop")
	}
	if len(stray) > 0 {
		f.Add(Warning, "database_stray", scope,
			"the primary has copies of databases whose home is elsewhere: "+prose.List(stray, maxListedNames),
			"no client sees them; check that the home has the newer rows, then drop them on this primary")
	}
	if len(unmanaged) > 0 {
		f.Add(Info, "database_unmanaged", scope,
			"the primary has databases without a record: "+prose.List(unmanaged, maxListedNames),
			"to use one through the gateways, run pelorus database adopt NAME --keyspace "+keyspace+" --shard="+shard)
	}
}

// CheckRowsOffHome reports the unsharded tables of a database that have rows on another shard than
// their own.
func (f *Findings) CheckRowsOffHome(database, shard string, tables []string) {
	if len(tables) == 0 {
		return
	}
	f.Add(Failure, "rows_off_home", database,
		"shard "+shard+" has rows of unsharded tables that no query finds: "+prose.List(tables, maxListedNames),
		"read them with USE `"+database+":"+shard+"`, insert those that are needed without the shard's name, and "+
			"delete them there")
}
