package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// CheckAccounts reports tablets with different credentials, and the code that primaries keep from
// running. It returns the responding primaries.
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
					f.checkBlockedCode(primary, st.GetBlockedCode())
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

// checkBlockedCode reports each line of a primary's FullStatus.blocked_code.
func (f *Findings) checkBlockedCode(primary *topov1.Tablet, lines string) {
	for line := range strings.Lines(lines) {
		f.Add(Warning, "dynamic_sql_blocked", primary.GetKeyspace()+"/"+primary.GetShard(),
			"because of its dynamic SQL, "+strings.TrimSpace(line),
			"as an administrator, drop the object or create it again with a definer who may not write sharded "+
				"databases or reference tables; or grant its user SHARD_ADMIN")
	}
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

// InvokerFunctionsSQL selects the names for CheckInvokerFunctions. It finds none on MySQL.
const InvokerFunctionsSQL = "SELECT CONCAT(ROUTINE_SCHEMA, '.', ROUTINE_NAME) FROM information_schema.ROUTINES " +
	"WHERE VERSION() LIKE '%MariaDB%' AND ROUTINE_TYPE = 'FUNCTION' AND " +
	"SECURITY_TYPE = 'INVOKER' AND ROUTINE_SCHEMA <> 'sys'"

// CheckInvokerFunctions reports the functions that MariaDB may run for any account that opens a
// view. Pelorus creates none, but an adopted server can have them.
func (f *Findings) CheckInvokerFunctions(primary *topov1.Tablet, functions []string) {
	if len(functions) > 0 {
		f.Add(Warning, "invoker_function", primary.GetKeyspace()+"/"+primary.GetShard(),
			"functions with SQL SECURITY INVOKER can run with the privileges of agents and replicas: "+
				firstFew(functions),
			"review them, then drop them, or create them again with SQL SECURITY DEFINER")
	}
}

// ReservedTablesSQL selects the names for CheckReservedTables. It leaves the staging tables of
// materializations to `workflow doctor`, which knows their movements.
const ReservedTablesSQL = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES WHERE " +
	"TABLE_NAME REGEXP '^(" + reserved.HelperTablePrefix + "|" + reserved.IndexTablePrefix + ")' " +
	"AND TABLE_NAME NOT REGEXP '" + reserved.GeneratedTablePattern + "'"

// CheckReservedTables reports tables that dynamic SQL or a direct client has named like the helper
// tables of workflows.
func (f *Findings) CheckReservedTables(primary *topov1.Tablet, tables []string) {
	if len(tables) > 0 {
		f.Add(Warning, "reserved_table_name", primary.GetKeyspace()+"/"+primary.GetShard(),
			"tables with reserved names prevent reshards and moves, and dumps and change feeds leave them out: "+
				firstFew(tables),
			"select the shard, copy their rows into tables with other names, and drop them")
	}
}

func firstFew(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
