// Package variables implements SET and stores a session's system and user variables. Servers
// evaluate expressions and validate values.
//
// System variables are stored as differences from a new connection's defaults and rendered as a
// single SET statement. These settings are interned, so that sessions with equal variables can
// share pooled connections.
package variables

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Config is shared by all sessions of a gateway. It is immutable.
type Config struct {
	Settings     *SettingsTable
	MaxUser      int           // maximum user variables per session
	IdleTimeout  time.Duration // default wait_timeout; 0 means none
	WriteTimeout time.Duration // default net_write_timeout; 0 means none
	MariaDB      bool          // the servers' flavor
}

// Session is the part of the client session that SET needs.
type Session interface {
	// Values returns the session state that expressions can refer to.
	Values() *rewrite.Values
	// Read runs a query with the user's permissions and sends its rows to sink.
	Read(snap *discovery.Snapshot, sql []byte, sink exec.Sink) error
	// AsOneStatement calls run, possibly again after a reparent or a cutover. If run fails, it
	// undoes what the stored functions of tree have written.
	AsOneStatement(tree parse.Statement, run func() error) error
	// AddWarnings adds to the warnings of the current statement.
	AddWarnings([]backend.Warning)
	// SetLastInsertID sets the value of LAST_INSERT_ID().
	SetLastInsertID(n uint64)
	// SetWriteTimeout sets how long the client may leave its results unread; 0 means no limit.
	SetWriteTimeout(time.Duration)
}

// Variables holds one session's variables. Only the session's goroutine may use it. System
// variables are mirrored in the settings of the session's backend.
type Variables struct {
	cfg        *Config
	session    Session
	back       *backend.Backend
	client     *clients.Client
	system     SystemVars
	overridden overridden // by the running statement
	conversion conversion
	user       map[string]string // lower-case name to SQL literal
	typed      map[string]string // see userValue
	types      map[string]userType
	result     userValue         // of resultVariable
	completion string            // completion_type; "" is the default
	strategy   ddl.Strategy      // ddl_strategy
	before     map[string]string // system variables at the last Push
	unsettled  []string          // assignments for Settle
	dialects   map[*pool.Settings]Dialect
	bytes      budget.Retained // memory used by user variables
	// mayDropEscapes is true once the client itself has asked for or used NO_BACKSLASH_ESCAPES.
	mayDropEscapes bool
}

// unreservedBytes is the size that a session's user variables may reach before they count against
// the gateway's memory budget.
const unreservedBytes = 64 << 10

// New creates an empty set of session variables.
func New(cfg *Config, session Session, back *backend.Backend, client *clients.Client) *Variables {
	return &Variables{
		cfg: cfg, session: session, back: back, client: client,
		bytes: budget.NewRetained(&back.Memory, unreservedBytes),
	}
}

// Reset clears all variables. names is the SET clause for the character set in the client's
// handshake, or "".
func (v *Variables) Reset(names string, ignoreSpace bool) {
	for name, literal := range v.user {
		v.bytes.Remove(len(name) + len(literal) + len(v.typed[name]))
	}
	v.user, v.typed, v.completion, v.unsettled = nil, nil, "", nil
	v.types, v.dialects = nil, nil
	v.mayDropEscapes = false
	v.client.SetIdleTimeout(v.cfg.IdleTimeout)
	v.session.SetWriteTimeout(v.cfg.WriteTimeout)
	v.system, v.strategy = SystemVars{}, ddl.Strategy{}
	v.system.SetNames(names)
	v.back.Mode.Space = v.system.space()
	if ignoreSpace {
		v.system.Set("sql_mode", "concat(@@sql_mode,',IGNORE_SPACE')")
	}
	v.back.Settings = v.cfg.Settings.Intern(&v.system)
}

// System returns the session's system variables. Later changes do not affect the result.
func (v *Variables) System() SystemVars { return v.system }

// AdoptSystem replaces the system variables with another session's. The caller sets the parser
// mode.
func (v *Variables) AdoptSystem(system SystemVars) {
	// Most sessions of an application have the same, and interning builds their SET statement.
	if system.names == v.system.names && slices.Equal(system.list, v.system.list) {
		return
	}
	v.system = system
	v.back.Settings = v.cfg.Settings.Intern(&v.system)
}

// SkipsForeignKeyChecks reports whether the session has turned foreign_key_checks off.
func (v *Variables) SkipsForeignKeyChecks() bool {
	return v.system.isSetTo("foreign_key_checks", "0", "OFF", "FALSE")
}

// AllowsNonStandardKeys reports whether the session has turned restrict_fk_on_non_standard_key off.
func (v *Variables) AllowsNonStandardKeys() bool {
	return v.system.isSetTo("restrict_fk_on_non_standard_key", "0", "OFF", "FALSE")
}

// Typed returns expressions with the exact types of the user variables whose literals lack them, by
// lower-case name. The caller must not modify the result.
func (v *Variables) Typed() map[string]string { return v.typed }

// SetsServerCharset reports whether the session has set the default character set or collation of
// new databases.
func (v *Variables) SetsServerCharset() bool {
	return v.system.Value("character_set_server") != "" || v.system.Value("collation_server") != ""
}

// IsReadOnly reports whether the session has made all its transactions read-only.
func (v *Variables) IsReadOnly() bool { return v.system.isReadOnly() }

func (v *SystemVars) isReadOnly() bool {
	on := []string{"1", "ON", "TRUE"}
	return v.isSetTo("transaction_read_only", on...) || v.isSetTo("tx_read_only", on...)
}

// isSetTo reports whether the session has given a system variable one of some upper-case values.
func (v *SystemVars) isSetTo(name string, values ...string) bool {
	text := v.Value(name)
	// A string can have an introducer and a collation.
	if _, quoted, isString := strings.Cut(strings.ReplaceAll(text, `"`, "'"), "'"); isString {
		text, _, _ = strings.Cut(quoted, "'")
	}
	return slices.Contains(values, strings.ToUpper(text))
}

// DDLStrategy returns the value of ddl_strategy.
func (v *Variables) DDLStrategy() ddl.Strategy { return v.strategy }

// User returns a map from lower-case user variable names to SQL literals. It must not be modified
// and is valid until the next change.
func (v *Variables) User() map[string]string { return v.user }

// CheckNames refuses a statement that uses a user variable whose name is not UTF-8. The gateway
// compares names in lower case, which would lose their other bytes. A definition may have such
// names, because it does not use them yet.
func CheckNames(sql []byte, mode parse.Mode) error {
	if bytes.IndexByte(sql, '@') < 0 || utf8.Valid(sql) {
		return nil
	}
	tokens := parse.Lexemes(sql, mode)
	isInvalid := func(x parse.Lexeme) bool { return !utf8.ValidString(x.Variable) }
	if tokens.Is("CREATE", "ALTER") || !slices.ContainsFunc(tokens, isInvalid) {
		return nil
	}
	return errcode.New(errcode.Unsupported, "a user variable whose name is neither ASCII nor UTF-8",
		"run SET NAMES utf8mb4 first, or choose another name")
}

// SetUser sets a user variable to an SQL literal.
func (v *Variables) SetUser(name, literal string) error {
	return v.store(name, userValue{literal: literal})
}

// NoteReadByWrite must follow a write that names a user variable. If the variable does not exist,
// MySQL creates it for the binlog, as a NULL string in the connection's character set. From then on
// it gives a LONGTEXT column to CREATE TABLE ... SELECT, instead of a TEXT column.
//
// A server does that only if the write evaluates the variable. The gateway cannot see that, and
// prefers the wider type.
func (v *Variables) NoteReadByWrite(name string) {
	if _, exists := v.user[name]; exists || v.cfg.MariaDB {
		return
	}
	// The write has ended, and must not fail because the session has too many variables.
	_ = v.store(strings.Clone(name), userValue{literal: "NULL", typed: "CAST(NULL AS CHAR)"})
}

// userValue is the value of a user variable.
type userValue struct {
	literal string // a plain literal, by which the planner can route
	typed   string // an expression with the exact type and collation; "" if literal has them
	userType
}

// userType is what a server has reported about the type of a user variable. It is zero for a value
// that no server has evaluated.
type userType struct {
	protocolType byte
	unsigned     bool
	// collation is that of a string, unless a literal would have the same when it was assigned.
	collation string
	// isNullString is true for a NULL whose typed expression has a collation.
	isNullString bool
}

// load returns the value of a user variable, which is NULL if it has never been assigned.
func (v *Variables) load(name string) userValue {
	name = strings.ToLower(name)
	return userValue{literal: cmp.Or(v.user[name], "NULL"), typed: v.typed[name], userType: v.types[name]}
}

// OwnCollation returns the collation of a user variable if it is a string that does not have the
// connection's, and otherwise "".
func (v *Variables) OwnCollation(name string) string {
	value := v.load(name)
	if rewrite.VariableValue(value.literal) != value.literal { // as after SET @v = x'41'
		return "binary"
	}
	return value.collation
}

func (v *Variables) store(name string, value userValue) error {
	if name = strings.ToLower(name); name == resultVariable {
		v.result = value
		return nil
	}
	if v.user == nil {
		v.user, v.typed = map[string]string{}, map[string]string{}
		v.types = map[string]userType{}
	}
	old, ok := v.user[name]
	if !ok && len(v.user) >= v.cfg.MaxUser {
		return errcode.New(errcode.StatementLimit, "user variables", v.cfg.MaxUser)
	}
	if err := v.bytes.Add(len(name) + len(value.literal) + len(value.typed)); err != nil {
		return err
	}
	if ok {
		v.bytes.Remove(len(name) + len(old) + len(v.typed[name]))
	}
	v.user[name], v.typed[name] = value.literal, value.typed
	v.types[name] = value.userType
	return nil
}
