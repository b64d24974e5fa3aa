package variables

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// This file serves the stored code that the gateway runs; see package stored.

// Dialect has the values that some system variables have on the session's connections.
type Dialect struct {
	SQLMode string
	// Client, Collation and Results are character_set_client, collation_connection and
	// character_set_results. Results is empty for NULL.
	Client, Collation, Results string
	// HasFixedZone is true if the time zone is known to have no summer time.
	HasFixedZone      bool
	SafeUpdates       bool
	MaxRecursion      int
	AutoIncrementStep uint64
}

// HasMode reports whether SQLMode has a flag.
func (d Dialect) HasMode(flag string) bool {
	return slices.Contains(strings.Split(d.SQLMode, ","), flag)
}

// IsStrict reports whether an invalid value is an error.
func (d Dialect) IsStrict() bool {
	return d.HasMode("STRICT_TRANS_TABLES") || d.HasMode("STRICT_ALL_TABLES")
}

// maxDialects limits the settings whose Dialect a session remembers.
const maxDialects = 16

// Dialect asks a server once for each of the session's settings, because the gateway does not know
// the servers' defaults.
func (v *Variables) Dialect() (Dialect, error) {
	if d, isKnown := v.dialects[v.back.Settings]; isKnown {
		return d, nil
	}
	const query = "SELECT CAST(CONCAT_WS(';', @@sql_mode, @@character_set_client, @@collation_connection, " +
		"IFNULL(@@character_set_results, ''), IF(@@time_zone = 'SYSTEM', @@system_time_zone, @@time_zone), " +
		"@@time_zone, @@sql_safe_updates + 0, @@max_sp_recursion_depth, @@auto_increment_increment) AS BINARY) LIMIT 1"
	var fields []string
	err := v.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		_, rows, err := backend.QueryAll(ctx, c, query, 1)
		if err == nil && len(rows) == 1 {
			fields = strings.Split(string(rows[0][0]), ";")
		}
		return err
	})
	if err == nil && len(fields) != 9 {
		err = wire.ErrMalformed
	}
	if err != nil {
		return Dialect{}, err
	}
	d := Dialect{SQLMode: fields[0], Client: fields[1], Collation: fields[2], Results: fields[3]}
	d.HasFixedZone = fields[4] == "UTC" || strings.IndexAny(fields[5], "+-") == 0
	d.SafeUpdates = fields[6] == "1"
	d.MaxRecursion, _ = strconv.Atoi(fields[7]) // a server has printed these numbers
	d.AutoIncrementStep, _ = strconv.ParseUint(fields[8], 10, 64)
	v.rememberDialect(d)
	return d, nil
}

func (v *Variables) rememberDialect(d Dialect) {
	if v.dialects == nil || len(v.dialects) >= maxDialects {
		v.dialects = map[*pool.Settings]Dialect{}
	}
	v.dialects[v.back.Settings] = d
}

// EnterCode gives the session the settings under which a server runs stored code. The text of the
// code is in UTF-8. An empty collation keeps the session's. The caller must call leave, also after
// an error. As on a server, that also undoes the code's own changes of these settings.
func (v *Variables) EnterCode(sqlMode, collation string) (leave func() error, err error) {
	before, mode := v.system, v.back.Mode
	own := []string{
		"sql_mode", "character_set_client", "character_set_connection", "collation_connection", "sql_select_limit",
	}
	leave = func() error {
		next := v.system
		next.names = before.names
		for _, name := range own {
			next.Set(name, before.Value(name))
		}
		v.back.Mode = mode
		return v.restore(next)
	}
	d, err := v.Dialect()
	if err != nil {
		return leave, err
	}
	next := v.system
	next.Set("sql_select_limit", "")
	// One server has reported d. All servers must read the code as the gateway will, even if it
	// lies.
	if d.SQLMode != sqlMode || mode.WithSQLMode(sqlMode) != mode {
		d.SQLMode = sqlMode
		next.Set("sql_mode", rewrite.String(sqlMode))
	}
	if d.Client != "utf8mb4" {
		d.Client = "utf8mb4"
		next.Set("character_set_client", "'utf8mb4'")
	}
	if collation != "" && d.Collation != collation {
		d.Collation = collation
		next.Set("character_set_connection", "")
		next.Set("collation_connection", rewrite.String(collation))
	}
	v.back.Mode = mode.WithSQLMode(sqlMode)
	v.back.Mode.Space = next.space()
	if err := v.restore(next); err != nil {
		return leave, err
	}
	v.rememberDialect(d)
	return leave, nil
}

// KeepConditions gives max_error_count its default until restore is called, which must happen also
// after an error. Only the list of warnings shows that IGNORE has skipped a row, or that a strict
// server would have refused a value.
func (v *Variables) KeepConditions() (restore func() error, err error) {
	const name = "max_error_count"
	own := v.system.Value(name)
	assign := func(value string) error {
		if own == "" {
			return nil
		}
		next := v.system
		next.Set(name, value)
		return v.restore(next)
	}
	return func() error { return assign(own) }, assign("")
}

// SuspendOverride keeps the settings of a statement in effect while others run as its parts.
func (v *Variables) SuspendOverride() (resume func()) {
	outer := v.overridden
	v.overridden = overridden{}
	return func() { v.overridden = outer }
}

// SetTyped is like SetUser. typed is empty or an expression with the exact type of the value, and
// collation that of a string.
func (v *Variables) SetTyped(name, literal, typed, collation string) error {
	t := userType{collation: collation, isNullString: literal == "NULL" && collation != ""}
	return v.store(name, userValue{literal: literal, typed: typed, userType: t})
}

// Unset removes a user variable. name is in lower case.
func (v *Variables) Unset(name string) {
	if literal, exists := v.user[name]; exists {
		v.bytes.Remove(len(name) + len(literal) + len(v.typed[name]))
		delete(v.user, name)
		delete(v.typed, name)
		delete(v.types, name)
	}
}

// Withdraw removes the user variables whose names have a prefix, until restore is called. Their
// memory stays reserved, so that restore cannot fail. restore removes any new ones with the prefix.
func (v *Variables) Withdraw(prefix string) (restore func()) {
	values := map[string]userValue{}
	for name, literal := range v.user {
		if strings.HasPrefix(name, prefix) {
			values[name] = userValue{literal, v.typed[name], v.types[name]}
			delete(v.user, name)
			delete(v.typed, name)
			delete(v.types, name)
		}
	}
	return func() {
		for name := range v.user {
			if strings.HasPrefix(name, prefix) {
				v.Unset(name)
			}
		}
		for name, value := range values {
			v.user[name], v.typed[name], v.types[name] = value.literal, value.typed, value.userType
		}
	}
}

// Checkpoint returns a function that gives the user variables their present values again.
func (v *Variables) Checkpoint() (restore func()) {
	user, typed, types := maps.Clone(v.user), maps.Clone(v.typed), maps.Clone(v.types)
	return func() {
		for name := range v.user {
			// A connection of the transaction may have the variable, so it must be assigned there
			// again.
			if _, existed := user[name]; !existed {
				_ = v.store(name, userValue{literal: "NULL"}) // it needs no more room than it had
			}
		}
		for name, literal := range user {
			if v.user[name] != literal || v.typed[name] != typed[name] {
				_ = v.store(name, userValue{literal, typed[name], types[name]}) // it had that room before
			}
		}
	}
}

// ShowCharsets makes servers report the character set of each result column until restore is
// called, which is necessary even after an error. With character_set_results = binary, they send
// the same bytes as with NULL, but describe every string as binary.
func (v *Variables) ShowCharsets() (restore func() error, err error) {
	const name = "character_set_results"
	d, err := v.Dialect()
	if err != nil || d.Results != "binary" {
		return func() error { return nil }, err
	}
	own, names := v.system.Value(name), v.system.names
	restore = func() error {
		next := v.system
		next.names = names
		next.Set(name, own)
		return v.restore(next)
	}
	next := v.system
	next.Set(name, "NULL")
	return restore, v.restore(next)
}
