package spec

import (
	"strings"
	"testing"
)

func TestSpellingsOfReservedOptions(t *testing.T) {
	check := func(line string) error { return (&Spec{ServerOptions: []string{line}}).checkServerOptions() }
	prefixes := append([]string{"", "cache.", "loose-enable-", "skip_disable_"}, optionPrefixes...)
	for _, reserved := range reservedOptions {
		for name := range strings.FieldsSeq(reserved.names) {
			for _, prefix := range prefixes {
				for _, spelled := range []string{
					name, name[:len(name)-1], strings.ToUpper(name), strings.ReplaceAll(name, "_", "-"),
				} {
					if line := " " + prefix + spelled + "\t= other"; check(line) == nil {
						t.Errorf("%q is accepted", line)
					}
				}
			}
		}
	}
	for _, line := range []string{
		"enable_skip_grant_tables", "skip-gr", "init_file = /x", "plugin-load-add = x.so", "plugin_dir = /x",
		"gtid_mode = 1", `gtid_strict_mode = "on`, "max_connections = 9\nskip_grant_tables", "a = 1\rinit_file = x",
	} {
		if check(line) == nil {
			t.Errorf("%q is accepted", line)
		}
	}
	for _, line := range []string{
		"log_error_verbosity = 3", "skip_name_resolve", "loose-innodb_buffer_pool_size = 1G", "gtid_mode = 'ON'",
		"log_bin_trust_function_creators", "read_buffer_size = 1M", "relay_log_purge = 1", "userstat",
	} {
		if err := check(line); err != nil {
			t.Errorf("%q: %v", line, err)
		}
	}
}
