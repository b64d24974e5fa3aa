package variables

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// overridden is what EndOverride needs to restore the session's own variables.
type overridden struct {
	names  []string
	system SystemVars
	mode   parse.Mode
}

// TimeLimit returns the max_execution_time or max_statement_time that the session has set, or 0.
func (v *Variables) TimeLimit() time.Duration {
	limit, _ := props.ParseTimeLimit(v.system.Value(props.TimeLimitVariable(v.cfg.MariaDB)), v.cfg.MariaDB)
	return limit
}

// Override gives the session the settings of one statement. The caller enforces the time limit, and
// must call EndOverride after the statement, also if Override fails.
func (v *Variables) Override(s props.Settings) error {
	list := s.Variables
	// The servers would end each query at the session's limit, which may be the shorter one.
	if s.HasTimeLimit && v.TimeLimit() > 0 {
		list = append(slices.Clone(list), props.Setting{Name: props.TimeLimitVariable(v.cfg.MariaDB), Value: "0"})
	}
	err := v.override(list)
	if v.cfg.MariaDB || !isRejection(err) {
		return err
	}
	// MySQL ignores a hint with an invalid value. The query that has the hint gets the warning.
	for _, setting := range list {
		if err := v.override([]props.Setting{setting}); err != nil && !isRejection(err) {
			return err
		}
	}
	return nil
}

// isRejection reports whether a working server has refused an assignment.
func isRejection(err error) bool {
	_, fromGateway := errcode.Of(err)
	_, fromServer := errors.AsType[*wire.MySQLError](err)
	return fromServer && !fromGateway
}

func (v *Variables) override(list []props.Setting) error {
	if len(list) == 0 {
		return nil
	}
	ch := pendingSet{next: v.system}
	for _, s := range list {
		// The gateway itself acts on these, or a server changes other variables with them.
		isSpecial := slices.ContainsFunc([]string{"tx_", "transaction_", "character_set_", "collation_"},
			func(prefix string) bool { return strings.HasPrefix(s.Name, prefix) })
		if isSpecial || !selfContained(s.Value) {
			return refuseOverride("this value of " + s.Name)
		}
		if err := v.assign(&ch, s.Name, s.Value, false); err != nil {
			return err
		}
		if len(ch.after) > 0 {
			return refuseOverride(s.Name)
		}
	}

	o := v.beginOverride()
	for _, s := range list {
		o.names = append(o.names, s.Name)
		if s.Name == "max_join_size" { // see SystemVars.Set
			o.names = append(o.names, "sql_big_selects")
		}
	}
	mode := v.back.Mode
	if err := v.applySettings(&ch.next); err != nil {
		return err
	}
	mode.IgnoreSpace = v.back.Mode.IgnoreSpace // drivers turn it on, and it moves no token's end
	// A server has parsed the statement before its settings apply. The shards would parse their
	// queries afterwards, and could disagree with the client on where a string ends.
	if v.back.Mode != mode {
		return refuseOverride("an sql_mode with another syntax than the session's")
	}
	return nil
}

// beginOverride saves the session's own variables. The caller adds the names that it changes.
func (v *Variables) beginOverride() *overridden {
	o := &v.overridden
	if o.names == nil { // the text of an EXECUTE can add settings to those of the EXECUTE itself
		o.system = v.system
		o.mode = v.back.Mode
	}
	return o
}

// OverrideTimeout is Override for a variable in whole seconds. Every server must accept the value,
// because none is asked.
func (v *Variables) OverrideTimeout(name string, timeout time.Duration) error {
	o := v.beginOverride()
	o.names = append(o.names, name)
	next := v.system
	next.Set(name, strconv.Itoa(int(timeout/time.Second)))
	return v.restore(next)
}

// OverrideWithUTF8 is Override for character_set_client. It does not change the character set of
// literals or results, so a statement in ASCII keeps its meaning.
func (v *Variables) OverrideWithUTF8() error {
	const name = "character_set_client"
	o := v.beginOverride()
	o.names = append(o.names, name)
	next := v.system
	next.Set(name, "'utf8mb4'")
	return v.restore(next)
}

func refuseOverride(what string) error {
	return errcode.New(errcode.Unsupported, "setting "+what+" for one statement on sharded tables",
		"use SET SESSION before the statement")
}

// EndOverride undoes Override. It does nothing if no variable is overridden. After an error, the
// session's connections have unknown settings, so the session must end.
func (v *Variables) EndOverride() error {
	o := v.overridden
	if o.names == nil {
		return nil
	}
	v.overridden = overridden{}
	// Other variables keep their values, because the statement may itself be a SET.
	defaults := v.system
	for _, name := range o.names {
		defaults.Set(name, "")
	}
	next := defaults
	for _, name := range o.names {
		if own := o.system.Value(name); own != "" {
			next.Set(name, own)
		}
	}
	if slices.Contains(o.names, "sql_mode") {
		o.mode.Space = v.back.Mode.Space
		v.back.Mode = o.mode
	}
	// The session's optimizer_switch or sql_mode can be relative to the default.
	if err := v.restore(defaults); err != nil {
		return err
	}
	return v.restore(next)
}

// restore gives the session settings that a server has already accepted. The pool hands out a
// connection by the settings recorded for it, so each step must record exactly what it has sent.
func (v *Variables) restore(next SystemVars) error {
	before := v.system
	v.system = next
	if v.cfg.Settings.Intern(&next) == v.back.Settings {
		return nil
	}
	return v.back.ImposeSettings(v.change(&before, &next))
}
