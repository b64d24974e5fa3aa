package variables

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
)

// conversion caches the results of Conversion and SelectLimit for one set of system variables.
type conversion struct {
	settings *pool.Settings
	session  shardkey.Session
	limit    plan.SelectLimit
}

// Conversion returns the settings that affect how a server converts key values. It allocates only
// after a system variable has changed.
func (v *Variables) Conversion() shardkey.Session {
	if v.conversion.settings != v.back.Settings {
		v.conversion = conversion{v.back.Settings, v.system.conversion(), v.system.selectLimit()}
		v.conversion.session.SkipsForeignKeys = v.SkipsForeignKeyChecks()
	}
	return v.conversion.session
}

func (v *SystemVars) conversion() shardkey.Session {
	unquote := func(sql string) string {
		if _, quoted, ok := strings.Cut(strings.ReplaceAll(sql, `"`, "'"), "'"); ok {
			sql, _, _ = strings.Cut(quoted, "'")
		}
		return strings.ToLower(sql)
	}
	names, _, _ := strings.Cut(strings.TrimPrefix(v.names, "NAMES "), " ")
	names = cmp.Or(unquote(names), "utf8mb4")
	mode := v.Value("sql_mode")
	s := shardkey.Session{
		Charset: cmp.Or(unquote(v.Value("character_set_client")), names), TimeZone: unquote(v.Value("time_zone")),
		OtherRounding: strings.Contains(mode, "_FRACTIONAL"),
		EmptyIsNull:   strings.Contains(mode, "EMPTY_STRING_IS_NULL"),
		KeepsZero:     strings.Contains(mode, "NO_AUTO_VALUE_ON_ZERO"),
		Lenient:       mode != "" && !strings.Contains(mode, "STRICT_"),
	}
	// ParseUint returns 0 for an unset variable, and clamps like a server.
	s.Increment, _ = strconv.ParseUint(v.Value("auto_increment_increment"), 10, 16)
	s.Offset, _ = strconv.ParseUint(v.Value("auto_increment_offset"), 10, 16)
	connection, _, _ := strings.Cut(unquote(v.Value("collation_connection")), "_")
	connection = cmp.Or(connection, unquote(v.Value("character_set_connection")), names)
	if connection != s.Charset && !(strings.HasPrefix(connection, "utf8") && strings.HasPrefix(s.Charset, "utf8")) {
		s.Charset += " to " + connection // not a character set, so only ASCII is converted
		return s
	}
	s.Charset = connection
	if connection == "utf8mb4" || connection == "default" {
		s.Charset = ""
	}
	return s
}

// SelectLimit returns the session's sql_select_limit.
func (v *Variables) SelectLimit() plan.SelectLimit {
	v.Conversion()
	return v.conversion.limit
}

func (v *SystemVars) selectLimit() plan.SelectLimit {
	rows, err := strconv.ParseUint(v.Value("sql_select_limit"), 10, 63)
	if err != nil { // unset, or too large to have an effect
		return plan.SelectLimit{}
	}
	return plan.SelectLimit{Set: true, Rows: rows}
}

// space returns parse.Mode.Space for the client's character set.
func (v *SystemVars) space() byte { return parse.SpaceOf(v.clientCharset()) }

// clientCharset returns the name of character_set_client, or "" for the default. It has only
// letters and digits, so it is safe in SQL.
func (v *SystemVars) clientCharset() string {
	client, _, _ := strings.Cut(v.conversion().Charset, " ")
	isName := strings.Trim(client, "abcdefghijklmnopqrstuvwxyz0123456789") == ""
	if !isName || client == "default" {
		return ""
	}
	return client
}
