package flavor

import (
	"cmp"
	"slices"
	"strings"
)

// Setting is a server variable that a feature of Pelorus relies on.
type Setting struct {
	// Name is the current MySQL name, except in the result of Flavor.RequiredSettings.
	Name string
	// Value is the required value, as SHOW VARIABLES prints it. It may be empty.
	Value string
	// Purpose is what fails without it, as the subject of "requires".
	Purpose string
	// NeededBy has the features that also check it on servers which Pelorus has not started.
	NeededBy Features
	Change   SettingChange

	// exists reports whether a server has the variable. One without it behaves as required.
	exists func(*Flavor) bool
}

// Features is a set of features that check their settings before they start.
type Features uint8

// The features.
const (
	Streams Features = 1 << iota
	MergedBinlog
)

// SettingChange says what it takes to change a setting.
type SettingChange uint8

// The ways in which settings change.
const (
	// AtOnce means that SET GLOBAL suffices.
	AtOnce SettingChange = iota
	// AtLogin means that SET GLOBAL applies only to later sessions.
	AtLogin
	// AtRestart means that only a restart of the server changes it safely.
	AtRestart
)

// RequiredSettings returns the settings of all flavors and versions. It is the only such list: the
// option file of a managed server, the agent's repairs, the check of server_options, doctor and the
// checks before a workflow all read it.
func RequiredSettings() []Setting {
	all := func(*Flavor) bool { return true }
	mysql := func(f *Flavor) bool { return !f.IsMariaDB() }
	mariaDB := (*Flavor).IsMariaDB
	mysql8 := func(f *Flavor) bool { return f.mysqlAtLeast(8, 0, 3) }
	hasMetadata := func(f *Flavor) bool { return mysql8(f) || f.mariaDBAtLeast(10, 5, 0) }
	hasTwoPhases := func(f *Flavor) bool { return f.mariaDBAtLeast(10, 8, 0) }
	hasKeysInSQL := func(f *Flavor) bool { return f.Has(SQLForeignKeys) }
	const (
		streaming = "streaming"
		failover  = "a failover"
		// Gateways put their labels into the text of statements.
		labels = "a merged binlog, like the list of transactions to undo,"
		both   = Streams | MergedBinlog
	)
	return []Setting{
		{"log_bin", "ON", streaming, MergedBinlog, AtRestart, all},
		{"log_replica_updates", "ON", failover, 0, AtRestart, all},
		{"gtid_mode", "ON", "a failover or a merged binlog", MergedBinlog, AtRestart, mysql},
		{"enforce_gtid_consistency", "ON", failover, 0, AtRestart, mysql},
		{"gtid_strict_mode", "ON", failover, 0, AtOnce, mariaDB},
		{"binlog_format", "ROW", streaming, both, AtLogin, all},
		{"binlog_row_image", "FULL", streaming, both, AtLogin, all},
		{"binlog_row_metadata", "FULL", "a merged binlog, an undo or a restore", MergedBinlog, AtOnce, hasMetadata},
		{"log_bin_trust_function_creators", "ON", "creating write block triggers", Streams, AtOnce, all},
		{"binlog_row_value_options", "", streaming, both, AtLogin, mysql8},
		{"binlog_alter_two_phase", "OFF", streaming, both, AtLogin, hasTwoPhases},
		{"binlog_rows_query_log_events", "ON", labels, MergedBinlog, AtLogin, mysql},
		{"binlog_annotate_row_events", "ON", labels, MergedBinlog, AtLogin, mariaDB},
		// A promoted replica's binlog must have the labels of what it has applied.
		{"replicate_annotate_row_events", "ON", labels, 0, AtRestart, mariaDB},
		// A replica would give ALTER ROUTINE to the definer of each new routine. No user's account
		// may have that privilege on MariaDB; see package routineddl.
		{"automatic_sp_privileges", "OFF", "the isolation of users", 0, AtOnce, mariaDB},
		// The server evaluates LOAD_FILE in a user's view with the privileges of the applier that
		// opens it. No path lies below this one.
		{"secure_file_priv", "/dev/null", "the isolation of users", 0, AtRestart, mariaDB},
		// When the SQL layer enforces foreign keys, a REPLACE of a parent keeps the children on the
		// primary. MySQL 9.7 replicas delete them, or stop if the key has no cascade.
		{"innodb_native_foreign_keys", "ON", "keeping replicas equal after a REPLACE", 0, AtRestart, hasKeysInSQL},
	}
}

// RequiredSettings returns the settings that the server has, with its own names for them.
func (f *Flavor) RequiredSettings() []Setting {
	settings := slices.DeleteFunc(RequiredSettings(), func(s Setting) bool { return !s.exists(f) })
	for i := range settings {
		settings[i].Name = f.Option(settings[i].Name)
	}
	return settings
}

// ReadUncommitted is the isolation level that must not be a server's default. Gateways and agents
// read redo records at the default level, and would miss one that a prepared participant has
// deleted.
const ReadUncommitted = "READ-UNCOMMITTED"

// DefaultIsolation returns the setting that replaces a default of ReadUncommitted. It is not among
// the RequiredSettings, because an operator may choose any other level.
func (f *Flavor) DefaultIsolation() Setting {
	name := "transaction_isolation"
	if f.IsMariaDB() {
		name = "tx_isolation"
	}
	return Setting{Name: name, Value: "REPEATABLE-READ", Purpose: "an atomic commit", Change: AtLogin}
}

// RequiredOptions returns the name=value lines of the option file for the RequiredSettings.
func (f *Flavor) RequiredOptions() (lines []string) {
	for _, s := range f.RequiredSettings() {
		// As an option, log_bin takes the name of the binlog files.
		if s.Name != "log_bin" {
			lines = append(lines, s.Name+"="+s.Value)
		}
	}
	return lines
}

// IsMetBy reports whether a value of the variable is the required one. SELECT prints a switch as a
// number, and a directory with a final slash.
func (s Setting) IsMetBy(value string) bool {
	return strings.EqualFold(switchName(value), s.Value) || s.Value != "" && value == s.Value+"/"
}

// Problem describes a value that does not meet the setting.
func (s Setting) Problem(value string) string {
	return s.Name + " is " + cmp.Or(switchName(value), "empty") + ", but " + s.Purpose + " requires " +
		cmp.Or(s.Value, "an empty value")
}

func switchName(value string) string {
	switch value {
	case "0":
		return "OFF"
	case "1":
		return "ON"
	}
	return value
}
