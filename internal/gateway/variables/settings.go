package variables

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
)

// SystemVars holds the session's system variables that differ from the defaults of a new
// connection. The zero value has no differences. Changing a copy does not affect the original.
type SystemVars struct {
	names string // the NAMES clause; "" for the default
	list  []systemVar
}

type systemVar struct {
	name  string // lower case
	value string // SQL text
}

// Set sets the variable with the given lower-case name to a SQL value. An empty value restores the
// default.
func (v *SystemVars) Set(name, value string) {
	switch name {
	case "optimizer_switch", "optimizer_trace", "optimizer_trace_features":
		value = mergeFlags(v.Value(name), value)
	case "max_join_size": // the server derives the second variable from the first
		v.Set("sql_big_selects", "")
	case "character_set_connection", "character_set_server", "character_set_database":
		v.Set("collation_"+strings.TrimPrefix(name, "character_set_"), "")
	case "transaction_isolation", "tx_isolation": // MariaDB 11.1 and later have both names for one variable
		v.list = slices.DeleteFunc(slices.Clone(v.list), isIsolation)
	}
	i := slices.IndexFunc(v.list, func(s systemVar) bool { return s.name == name })
	switch {
	case i >= 0 && value == "":
		v.list = slices.Delete(slices.Clone(v.list), i, i+1)
	case i >= 0:
		v.list = slices.Clone(v.list)
		v.list[i].value = value
	case value != "":
		v.list = append(slices.Clone(v.list), systemVar{name, value})
		slices.SortFunc(v.list, func(a, b systemVar) int { return strings.Compare(a.name, b.name) })
	}
}

// mergeFlags combines two values of a variable such as optimizer_switch, where an assignment
// changes only the flags that it lists.
func mergeFlags(old, value string) string {
	split := func(literal string) []string {
		const allowed = "abcdefghijklmnopqrstuvwxyz0123456789_=,"
		list := strings.ToLower(strings.Trim(literal, `'"`))
		if len(list) != len(literal)-2 || strings.Trim(list, allowed) != "" {
			return nil
		}
		return strings.Split(list, ",")
	}
	kept, flags := split(old), split(value)
	if kept == nil || flags == nil || slices.Contains(flags, "default") {
		return value
	}
	kept = slices.DeleteFunc(kept, func(flag string) bool {
		name, _, _ := strings.Cut(flag, "=")
		return slices.ContainsFunc(flags, func(f string) bool { return strings.HasPrefix(f, name+"=") })
	})
	return "'" + strings.Trim(strings.Join(append(kept, flags...), ","), ",") + "'"
}

// SetNames sets all character set variables from a clause such as NAMES 'x'. An empty clause
// restores the default.
func (v *SystemVars) SetNames(clause string) {
	v.names = clause
	v.list = slices.DeleteFunc(slices.Clone(v.list), func(s systemVar) bool { return isSetByNames(s.name) })
}

// Value returns a variable's SQL value, or "" if it has its default.
func (v *SystemVars) Value(name string) string {
	for _, s := range v.list {
		if s.name == name {
			return s.value
		}
	}
	return ""
}

// baseNames is the character set of every pooled connection after login.
const baseNames = "NAMES utf8mb4 COLLATE utf8mb4_general_ci"

// SQL returns the SET statement that applies these variables to a new connection.
func (v *SystemVars) SQL() string {
	var b strings.Builder
	b.WriteString("SET ")
	if v.names == "" {
		b.WriteString(baseNames)
	} else {
		b.WriteString(v.names)
	}
	for _, s := range v.list {
		b.WriteString(", SESSION ")
		b.WriteString(s.name)
		b.WriteString(" = ")
		b.WriteString(s.value)
	}
	return b.String()
}

// ChangeSQL returns the SET statement that changes a connection from v to next.
func (v *SystemVars) ChangeSQL(next *SystemVars) string {
	var b strings.Builder
	b.WriteString("SET ")
	for _, s := range v.list {
		gone := !slices.ContainsFunc(next.list, func(o systemVar) bool { return o.name == s.name })
		if gone && !isSetByNames(s.name) {
			b.WriteString("SESSION " + s.name + " = " + initialValue(s.name) + ", ") // first, as next may derive it
		}
	}
	// The other variables are assigned again, because some are derived from those above.
	assigned := SystemVars{names: next.names, list: slices.DeleteFunc(slices.Clone(next.list), func(s systemVar) bool {
		return isFixedInTxn(s.name) && s.value == v.Value(s.name)
	})}
	b.WriteString(strings.TrimPrefix(assigned.SQL(), "SET "))
	return b.String()
}

// isFixedInTxn reports whether a server refuses any assignment of a variable inside a transaction,
// even of its current value.
func isFixedInTxn(name string) bool {
	return name == "session_track_gtids" || name == "skip_replication"
}

// initialValue returns SQL for the value that a variable has on a new connection.
func initialValue(name string) string {
	// MySQL turns these two off when they are set to DEFAULT.
	if name == "foreign_key_checks" || name == "unique_checks" {
		return "@@GLOBAL." + name
	}
	return "DEFAULT"
}

// forOlderServer returns v without what clients of MySQL 8 set by default and MySQL 5.7 lacks. That
// server would also replace an unknown collation in a handshake, caches no statistics, and has
// only the previous terms.
func (v *SystemVars) forOlderServer() *SystemVars {
	replace := func(text string) string { return strings.ReplaceAll(text, "utf8mb4_0900_ai_ci", "utf8mb4_general_ci") }
	older := &SystemVars{names: replace(v.names)}
	for _, s := range v.list {
		if s.name != "information_schema_stats_expiry" && s.name != "terminology_use_previous" {
			older.list = append(older.list, systemVar{s.name, replace(s.value)})
		}
	}
	return older
}

// isSetByNames reports whether SET NAMES changes the variable.
func isSetByNames(name string) bool {
	switch name {
	case "character_set_client", "character_set_results", "character_set_connection", "collation_connection":
		return true
	}
	return false
}

// maxSettings limits the intern table. A full table is cleared, which only causes additional
// connection resets.
const maxSettings = 10_000

// SettingsTable interns settings, so that sessions with equal variables can share connections. It
// is safe for concurrent use.
type SettingsTable struct {
	mu sync.Mutex
	m  map[string]*pool.Settings
}

// NewSettingsTable creates an empty table.
func NewSettingsTable() *SettingsTable { return &SettingsTable{m: map[string]*pool.Settings{}} }

// Intern returns the canonical pool settings for v, or nil if v has only defaults.
func (t *SettingsTable) Intern(v *SystemVars) *pool.Settings {
	if (v.names == "" || v.names == baseNames) && len(v.list) == 0 {
		return nil
	}
	sql := v.SQL()
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.m[sql]; s != nil {
		return s
	}
	if len(t.m) >= maxSettings {
		t.m = map[string]*pool.Settings{}
	}
	s := &pool.Settings{
		SQL: sql, Key: sql,
		SkipsKeyChecks: !slices.Contains([]string{"", "1", "ON", "'ON'"}, v.Value("foreign_key_checks")),
		SetsTimestamp:  v.Value("timestamp") != "",
		Isolation:      v.isolation(),
		ReadOnly:       v.isReadOnly(),
		NonUTF8Client:  !strings.HasPrefix(cmp.Or(v.conversion().Charset, "utf8mb4"), "utf8"),
		ClientCharset:  v.clientCharset(),

		DisablesKeyChecks:   v.isSetTo("foreign_key_checks", "0", "OFF", "FALSE"),
		ConvertsStrings:     cmp.Or(v.conversion().Charset, "utf8mb4") != cmp.Or(v.clientCharset(), "utf8mb4"),
		SetsDatabaseCharset: v.Value("character_set_database") != "" || v.Value("collation_database") != "",
	}
	if older := v.forOlderServer().SQL(); older != sql {
		s.OlderSQL = older
	}
	for _, variable := range v.list {
		if sourceguard.IsRestrictedVariable(variable.name) {
			s.Restricted = variable.name
		}
	}
	t.m[sql] = s
	return s
}

func isIsolation(s systemVar) bool {
	return s.name == "transaction_isolation" || s.name == "tx_isolation"
}

// isolation returns the level that the session has set, or "".
func (v *SystemVars) isolation() string {
	i := slices.IndexFunc(v.list, isIsolation)
	if i < 0 {
		return ""
	}
	level, _ := parseIsolation(v.list[i].name, v.list[i].value) // the assignment has checked it
	return level
}
