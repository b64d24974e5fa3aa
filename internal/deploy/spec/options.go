package spec

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// An option is one line, and neither a [group] nor an !include.
var optionPattern = regexp.MustCompile(`^[ \t]*[A-Za-z][\w.-]*[ \t]*(=[^\r\n\x00]*)?$`)

// reservedOptions lists the server options with which a server starts, but cannot be a tablet. A
// line is accepted if it has the value that Pelorus sets itself.
var reservedOptions = append([]reservedOption{
	{
		names: "datadir socket pid_file port server_id report_host report_port log_error log_bin log_bin_index " +
			"log_basename relay_log relay_log_index user",
		reason: "each tablet's agent chooses it",
	},
	{names: "read_only super_read_only", reason: "agents decide which server takes writes"},
	{names: "skip_grant_tables skip_networking", value: "off", reason: "gateways and replicas must log in"},
	{
		names: "binlog_do_db binlog_ignore_db replicate_do_db replicate_ignore_db replicate_do_table " +
			"replicate_ignore_table replicate_wild_do_table replicate_wild_ignore_table replicate_rewrite_db " +
			"replica_skip_errors slave_skip_errors skip_log_bin disable_log_bin",
		reason: "replicas would lack rows, which a failover would then lose",
	},
	{
		names: "init_file init_replica init_slave plugin_dir plugin_load plugin_load_add early_plugin_load " +
			"wsrep_provider wsrep_notify_cmd basedir chroot",
		reason: "it would run other code with the server's privileges",
	},
	{
		names: "default_table_encryption innodb_redo_log_encrypt innodb_undo_log_encrypt innodb_encrypt_tables " +
			"innodb_encrypt_log file_key_management_filename file_key_management_filekey",
		reason: "agents choose it if keyring_dir is set",
	},
	{
		names: "binlog_encryption encrypt_binlog", value: "off",
		reason: "agents read binlog files to purge them, to save errant transactions and for undo",
	},
	{
		names: "table_encryption_privilege_check", value: "off",
		reason: "Pelorus must be able to copy a table whose encryption differs from its database's",
	},
	{names: "skip_replica_start skip_slave_start", value: "on", reason: "failovers depend on it"},
}, requiredOptions()...)

// reservedOption has names that spaces separate. Without a value, any line for them is refused.
type reservedOption struct{ names, value, reason string }

// requiredOptions reserves the settings that features rely on.
func requiredOptions() (options []reservedOption) {
	for _, s := range flavor.RequiredSettings() {
		names := s.Name
		switch s.Name {
		case "log_bin": // as an option, it is the name of the binlog files
			continue
		case "log_replica_updates":
			names += " log_slave_updates"
		}
		options = append(options, reservedOption{names, strings.ToLower(s.Value), s.Purpose + " depends on it"})
	}
	return options
}

// splitOption returns the name and the value of an option line, in lower case. Servers treat "-"
// like "_" in a name, and a missing value like ON.
func splitOption(line string) (name, value string) {
	line, _, _ = strings.Cut(strings.ToLower(line), "#")
	name, value, hasValue := strings.Cut(line, "=")
	name = strings.TrimPrefix(strings.ReplaceAll(strings.TrimSpace(name), "-", "_"), "loose_")
	value = strings.TrimSpace(value)
	for _, quote := range []string{"'", `"`} {
		if len(value) > 1 && strings.HasPrefix(value, quote) && strings.HasSuffix(value, quote) {
			value = value[1 : len(value)-1]
			break
		}
	}
	switch {
	case name == "gtid_mode": // an enumeration, whose value 1 is OFF_PERMISSIVE
	case !hasValue || value == "1" || value == "true":
		value = "on"
	case value == "0" || value == "false":
		value = "off"
	}
	return name, value
}

// ServerOption returns the value that ServerOptions gives to a variable, or "". It is in lower
// case, with "on" for 1 and "off" for 0.
func (s *Spec) ServerOption(variable string) string {
	for _, line := range slices.Backward(s.ServerOptions) {
		if name, value := splitOption(line); name == variable {
			return value
		}
	}
	return ""
}

func (s *Spec) checkServerOptions() error {
	for i, line := range s.ServerOptions {
		path := fmt.Sprintf("server_options[%d]", i)
		if !optionPattern.MatchString(line) {
			return s.Errorf(path, `must be a single line such as "innodb_buffer_pool_size = 1G"`)
		}
		name, value := splitOption(line)
		for _, reserved := range reservedOptions {
			switch {
			case !slices.Contains(strings.Fields(reserved.names), name):
			case reserved.value == "":
				return s.Errorf(path, "remove %s: %s", name, reserved.reason)
			case reserved.value != value:
				return s.Errorf(path, "%s must be %s: %s", name, strings.ToUpper(reserved.value), reserved.reason)
			}
		}
		isLowestLevel := strings.EqualFold(value, flavor.ReadUncommitted) || value == "off" // its number is 0
		if name == "transaction_isolation" && isLowestLevel {
			return s.Errorf(path, "%s must be READ-COMMITTED or higher: atomic commits depend on it", name)
		}
		if name == "sql_mode" && parse.ChangesSyntax(strings.Trim(value, `'"`)) {
			return s.Errorf(path, "%s must not have or imply %s: gateways read statements without those modes, "+
				"unless a session sets them", name, parse.SyntaxModes)
		}
		if name == "keyring_dir" && !strings.HasPrefix(value, "/") {
			return s.Errorf(path, "%s must be the absolute path of a directory that every host has", name)
		}
		if err := s.checkSpelling(path, name); err != nil {
			return err
		}
	}
	return nil
}
