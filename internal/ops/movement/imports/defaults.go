package imports

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file compares the settings that a session gets if its client chooses none. They change at
// the switch, and a rehearsal cannot show what that does to writes.

const defaultsQuery = "SHOW GLOBAL VARIABLES WHERE Variable_name IN " +
	"('sql_mode', 'time_zone', 'system_time_zone', 'transaction_isolation', 'tx_isolation')"

// sessionDefaults holds a server's defaults in a form that is equal across versions and flavors.
type sessionDefaults struct {
	modes           []string
	zone, isolation string
}

// parseDefaults takes the rows of defaultsQuery.
func parseDefaults(rows [][]string) sessionDefaults {
	variables := map[string]string{}
	for _, row := range rows {
		variables[strings.ToLower(row[0])] = row[1]
	}
	d := sessionDefaults{zone: variables["time_zone"]}
	if d.zone == "SYSTEM" {
		d.zone = variables["system_time_zone"]
	}
	if d.zone == "UTC" {
		d.zone = "+00:00" // needs no time zone tables
	}
	d.isolation = cmp.Or(variables["transaction_isolation"], variables["tx_isolation"])
	for mode := range strings.SplitSeq(variables["sql_mode"], ",") {
		// That mode concerns only GRANT, and MySQL 8 rejects it.
		if mode != "" && mode != "NO_AUTO_CREATE_USER" {
			d.modes = append(d.modes, mode)
		}
	}
	slices.Sort(d.modes)
	return d
}

// differences describes each default of the source that the target lacks, with the fix.
func differences(source, target sessionDefaults) (notes []string) {
	// The managed servers of MariaDB lack this mode, so that they can substitute InnoDB.
	isIgnored := func(mode string) bool { return mode == "NO_ENGINE_SUBSTITUTION" }
	relevant := func(modes []string) []string { return slices.DeleteFunc(slices.Clone(modes), isIgnored) }
	if slices.Equal(relevant(source.modes), relevant(target.modes)) {
		target.modes = source.modes
	}
	for _, v := range []struct{ option, source, target string }{
		{"sql_mode", strings.Join(source.modes, ","), strings.Join(target.modes, ",")},
		{"default_time_zone", source.zone, target.zone},
		{"transaction_isolation", source.isolation, target.isolation},
	} {
		if v.source != v.target {
			notes = append(notes, fmt.Sprintf("%s is %q on the source and %q in the keyspace; unless the applications "+
				"set their own, add it to the keyspace's server_options before the switch",
				v.option, v.source, v.target))
		}
	}
	return notes
}

// checkDefaults notes the defaults that differ. It returns an Obstacle for a sql_mode under which
// gateways do not forward (pool.ErrDefaultMode).
func (j *job) checkDefaults(ctx context.Context, w *run.Work) error {
	var rows [][]string
	if err := j.OnPrimary(ctx, j.sourceEnd(), func(_ *shards.Primary, conn *client.Conn) error {
		return conn.EachRow(ctx, defaultsQuery, func(row []string) { rows = append(rows, slices.Clone(row)) })
	}); err != nil {
		return err
	}
	source := parseDefaults(rows)
	if parse.ChangesSyntax(strings.Join(source.modes, ",")) {
		return preflight.Obstacle("the server",
			"its default sql_mode has "+parse.SyntaxModes+", which gateways cannot forward to",
			"remove those modes and ANSI from the global sql_mode; an application can set them for its sessions")
	}
	target, err := j.Primary(ctx, j.spec.GetIntoKeyspace(), j.spec.GetShards()[0])
	if err != nil {
		return err
	}
	if rows, err = j.AdminQuery(ctx, target, defaultsQuery); err != nil {
		return err
	}
	for _, note := range differences(source, parseDefaults(rows)) {
		w.Warn(note)
	}
	return nil
}
