package fitness

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// maxValueBytes limits the length of a reported setting or error.
const maxValueBytes = 200

// observation holds the query results from which fitness is derived, by column name.
type observation struct {
	// variables is the row of variablesQuery, and binlog the row of SHOW BINARY LOG STATUS.
	variables, binlog map[string]string
	// channels holds the rows of SHOW REPLICA STATUS. They include the global filters.
	channels []map[string]string
}

// variable is a server variable with the values under which a replica stays an exact copy.
type variable struct {
	name string
	safe []string
	// logOnly is true if the variable affects only the server's binlog, and not its data.
	logOnly bool
}

func variables(fl *flavor.Flavor) []variable {
	prefix := strings.TrimSuffix(fl.Option("replica_net_timeout"), "net_timeout") // renamed together
	on := []string{"1", "ON"}
	out := []variable{
		{name: prefix + "skip_errors", safe: []string{"OFF", ""}},
		{name: prefix + "exec_mode", safe: []string{"STRICT"}},
		{name: prefix + "type_conversions", safe: []string{
			"", "ALL_NON_LOSSY", "ALL_SIGNED", "ALL_UNSIGNED", "ERROR_IF_MISSING_FIELD",
		}},
		{name: "log_bin", safe: on, logOnly: true},
		{name: fl.Option("log_replica_updates"), safe: on, logOnly: true},
	}
	if fl.IsMariaDB() {
		out = append(out, variable{name: "slave_run_triggers_for_rbr", safe: []string{"NO"}},
			variable{name: "replicate_events_marked_for_skip", safe: []string{"REPLICATE"}})
	}
	return out
}

// variablesQuery names each variable, because SHOW VARIABLES is too expensive for a status poll.
// Columns returns a select list of the variables that a check needs, apart from read_only.
func Columns(fl *flavor.Flavor) string {
	var columns []string
	for _, v := range variables(fl) {
		columns = append(columns, "@@GLOBAL."+v.name+" AS "+v.name)
	}
	return strings.Join(columns, ", ")
}

// filterColumns are the filter columns of SHOW REPLICA STATUS on either flavor.
var filterColumns = []string{
	"Replicate_Do_DB", "Replicate_Ignore_DB", "Replicate_Do_Table", "Replicate_Ignore_Table",
	"Replicate_Wild_Do_Table", "Replicate_Wild_Ignore_Table", "Replicate_Rewrite_DB",
	"Replicate_Ignore_Server_Ids", "Replicate_Do_Domain_Ids", "Replicate_Ignore_Domain_Ids",
}

// rowErrors are the applier errors that prove that rows differ from the source's.
var rowErrors = []int{errno.KeyNotFound, errno.DuplicateEntry, errno.RowIsReferenced, errno.NoParentRow}

// assess returns the unsafe settings in effect, and the reason why the server's own data may differ
// from now on. Either is "" if there is none.
func (o observation) assess(fl *flavor.Flavor) (settings, divergence string) {
	var data, log []string
	for _, v := range variables(fl) {
		value, reported := o.variables[v.name]
		switch {
		case !reported || !slices.ContainsFunc(strings.Split(value, ","), func(part string) bool {
			return !slices.Contains(v.safe, strings.ToUpper(part))
		}):
		case v.logOnly:
			log = append(log, setting(v.name, value))
		default:
			data = append(data, setting(v.name, value))
		}
	}
	log = append(log, nonEmpty(o.binlog, []string{"Binlog_Do_DB", "Binlog_Ignore_DB"})...)
	for _, row := range o.channels {
		if name := row["Channel_Name"] + row["Connection_name"]; name != "" {
			data = append(data, setting("channel", name))
			continue
		}
		data = append(data, nonEmpty(row, filterColumns)...)
		if n := row["Skip_Counter"]; n != "" && n != "0" {
			data = append(data, setting("skip_counter", n))
		}
		if n, _ := strconv.Atoi(row["Last_SQL_Errno"]); slices.Contains(rowErrors, n) {
			divergence = fmt.Sprintf("its applier stopped with error %d (%s)", n,
				prose.Clip(flavor.ApplierError(row), maxValueBytes))
		}
	}
	if len(data) > 0 && len(o.channels) > 0 {
		divergence = "it has replicated with " + strings.Join(data, "; ")
	}
	return strings.Join(append(data, log...), "; "), divergence
}

func nonEmpty(row map[string]string, columns []string) (settings []string) {
	for _, c := range columns {
		if row[c] != "" {
			settings = append(settings, setting(strings.ToLower(c), row[c]))
		}
	}
	return settings
}

func setting(name, value string) string { return name + "=" + prose.Clip(value, maxValueBytes) }
