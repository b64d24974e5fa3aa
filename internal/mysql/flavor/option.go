package flavor

import "strconv"

// option holds the names of a server option across flavors and versions. An empty name means that
// the option does not exist.
type option struct {
	modern  string // current MySQL name
	old     string // MySQL name in versions older than since
	since   Version
	mariadb string
}

// lookupOption finds an option by its current MySQL name. Options with the same name everywhere are
// not listed.
func lookupOption(modern string) (option, bool) {
	renamed := Version{8, 0, 26}
	for _, o := range []option{
		{"replica_parallel_workers", "slave_parallel_workers", renamed, "slave_parallel_threads"},
		{"replica_parallel_type", "slave_parallel_type", renamed, ""},
		{"replica_preserve_commit_order", "slave_preserve_commit_order", renamed, ""},
		{"replica_exec_mode", "slave_exec_mode", renamed, "slave_exec_mode"},
		{"replica_net_timeout", "slave_net_timeout", renamed, "slave_net_timeout"},
		{"replica_transaction_retries", "slave_transaction_retries", renamed, "slave_transaction_retries"},
		{"replica_compressed_protocol", "slave_compressed_protocol", renamed, "slave_compressed_protocol"},
		{"log_replica_updates", "log_slave_updates", renamed, "log_slave_updates"},
		{"skip_replica_start", "skip_slave_start", renamed, "skip_slave_start"},
		{"rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled", renamed, "rpl_semi_sync_master_enabled"},
		{"rpl_semi_sync_source_wait_point", "rpl_semi_sync_master_wait_point", renamed,
			"rpl_semi_sync_master_wait_point"},
		{"rpl_semi_sync_source_timeout", "rpl_semi_sync_master_timeout", renamed, "rpl_semi_sync_master_timeout"},
		{"rpl_semi_sync_source_wait_no_replica", "rpl_semi_sync_master_wait_no_slave", renamed,
			"rpl_semi_sync_master_wait_no_slave"},
		{"rpl_semi_sync_source_wait_for_replica_count", "rpl_semi_sync_master_wait_for_slave_count", renamed, ""},
		{"rpl_semi_sync_replica_enabled", "rpl_semi_sync_slave_enabled", renamed, "rpl_semi_sync_slave_enabled"},
		{"innodb_redo_log_capacity", "innodb_log_file_size", Version{8, 0, 30}, "innodb_log_file_size"},
		{"binlog_transaction_dependency_tracking", "", Version{}, ""},
		{"gtid_mode", "gtid_mode", Version{}, ""},
		{"enforce_gtid_consistency", "enforce_gtid_consistency", Version{}, ""},
		{"super_read_only", "super_read_only", Version{}, ""},
		{"offline_mode", "offline_mode", Version{}, ""},
		{"mysqlx", "mysqlx", Version{}, ""},
		{"admin_port", "admin_port", Version{}, "extra_port"},
		{"binlog_transaction_compression", "binlog_transaction_compression", Version{}, "log_bin_compress"},
	} {
		if o.modern == modern {
			return o, true
		}
	}
	return option{}, false
}

// Option translates the current MySQL name of an option or variable to this server's name for it.
// It returns "" if the server has no equivalent. Names that never differ are returned unchanged.
func (f *Flavor) Option(modern string) string {
	o, ok := lookupOption(modern)
	switch {
	case !ok:
		return modern
	case f.IsMariaDB():
		return o.mariadb
	case modern == "binlog_transaction_dependency_tracking":
		// Deprecated since writesets became the default, and removed in 9.0.
		if f.mysqlAtLeast(9, 0, 0) {
			return ""
		}
		return modern
	case f.version.Compare(o.since) < 0:
		return o.old
	}
	return o.modern
}

// ReplicationOptions returns the name=value lines of the option file for replication with the given
// number of applier threads. A server also needs the RequiredOptions.
func (f *Flavor) ReplicationOptions(applierThreads int) []string {
	n := strconv.Itoa(applierThreads)
	out := []string{
		"binlog_checksum=CRC32", "sync_binlog=1", "innodb_flush_log_at_trx_commit=1",
		f.Option("skip_replica_start") + "=ON",
		f.Option("replica_parallel_workers") + "=" + n,
	}
	if f.IsMariaDB() {
		return append(out, "slave_parallel_mode=conservative", "master_retry_count=0",
			"rpl_semi_sync_master_wait_point=AFTER_SYNC")
	}
	out = append(out, f.Option("replica_preserve_commit_order")+"=ON", "relay_log_recovery=OFF")
	if !f.mysqlAtLeast(8, 0, 27) {
		out = append(out, f.Option("replica_parallel_type")+"=LOGICAL_CLOCK")
	}
	// A server does not start with an option that has been removed.
	if !f.mysqlAtLeast(8, 3, 0) {
		out = append(out, "master_info_repository=TABLE", "relay_log_info_repository=TABLE")
	}
	if !f.mysqlAtLeast(8, 4, 0) {
		out = append(out, "binlog_transaction_dependency_tracking=WRITESET")
	}
	return out
}
