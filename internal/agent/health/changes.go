package health

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// adminCounters are the status variables that count the statements which change accounts, routines,
// scheduled events or the objects of the sidecar database. Replicated statements count too. A
// server reports only those that its flavor has.
var adminCounters = []string{
	"Com_create_user", "Com_alter_user", "Com_drop_user", "Com_rename_user", "Com_set_password",
	"Com_grant", "Com_revoke", "Com_revoke_all", "Com_grant_role", "Com_grant_roles", "Com_flush",
	"Com_create_event", "Com_alter_event", "Com_drop_event",
	"Com_create_procedure", "Com_alter_procedure", "Com_create_function", "Com_create_package_body",
	"Com_drop_db", "Com_drop_table", "Com_rename_table", "Com_drop_view", "Com_drop_procedure",
}

// Changes returns a number that grows when Read finds that accounts, scheduled events or the
// sidecar database may have changed. Checks of those objects can rest while it stays the same. It
// misses direct writes to system tables, so they must still run now and then.
func (r *Reader) Changes() uint64 { return r.changes.Load() }

// DDLCounters returns the server's counts of DDL statements at the last read, or nil if they are
// unknown. They are read with the status of semi-sync, which an adopted server may lack.
func (r *Reader) DDLCounters() *shardschema.Counters {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ddlCounts
}

// trackChanges compares the server's status variables with those of the last read. values is nil if
// they could not be read, which counts as a change.
func (r *Reader) trackChanges(values map[string]string) {
	var counts strings.Builder
	for _, name := range adminCounters {
		counts.WriteString(values[name])
		counts.WriteByte(' ')
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ddlCounts = nil
	if values != nil {
		r.ddlCounts = new(shardschema.CountersIn(values))
	}
	if values == nil || counts.String() != r.adminCounts {
		r.adminCounts = counts.String()
		r.changes.Add(1)
	}
}
