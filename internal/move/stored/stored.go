// Package stored decides which views, routines, triggers and events move with a set of tables, and
// adapts their definitions to another database. See docs/design/whole-schemas.md.
package stored

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Object is a view, routine, trigger, event or MariaDB sequence.
type Object = tabletv1.StoredObject

// Kinds of objects.
const (
	Function  = "FUNCTION"
	Procedure = "PROCEDURE"
	View      = "VIEW"
	Trigger   = "TRIGGER"
	Event     = "EVENT"
	Sequence  = "SEQUENCE"
)

// Named is an object, or a record of one.
type Named interface {
	GetKind() string
	GetName() string
}

// ID identifies an object in its database.
type ID struct{ Kind, Name string }

// IDOf returns the ID of an object. The names of routines and events are case-insensitive.
func IDOf(o Named) ID {
	if o.GetKind() == View || o.GetKind() == Trigger || o.GetKind() == Sequence {
		return ID{o.GetKind(), o.GetName()}
	}
	return ID{o.GetKind(), strings.ToLower(o.GetName())}
}

// IsSequence reports whether an object is a sequence.
func IsSequence(o *Object) bool { return o.GetKind() == Sequence }

// Describe returns the kind and name of an object for messages, such as "view sales".
func Describe(o Named) string { return strings.ToLower(o.GetKind()) + " " + o.GetName() }

// Index maps objects by their IDs.
func Index[T Named](list []T) map[ID]T {
	out := make(map[ID]T, len(list))
	for _, o := range list {
		out[IDOf(o)] = o
	}
	return out
}

// modeOf returns the mode in which to read a definition.
func modeOf(o *Object) parse.Mode { return parse.Mode{}.WithSQLMode(o.GetSqlMode()) }

func lexemes(o *Object) parse.Cursor { return parse.Lexemes(o.GetSql(), modeOf(o)) }

// MixesCharsets reports whether the definition of o cannot be run again; see ddl.MixesCharsets.
func MixesCharsets(o *Object) bool {
	isInOneCharset := o.GetKind() == View || IsSequence(o)
	return !isInOneCharset && ddl.MixesCharsets(o.GetSql(), modeOf(o), o.GetCharacterSetClient())
}

// MayExpire reports whether o is an event that may still have a last execution, because it has AT
// or ENDS. Its server can then disable it without an entry in the binlog.
func MayExpire(o *Object) bool {
	isDisabled := o.Enabled != nil && !o.GetEnabled()
	if o.GetKind() != Event || isDisabled {
		return false
	}
	x := parse.ParseHeader(o.GetSql(), modeOf(o))
	isParsed := x != nil && x.Stored != nil && x.Stored.Schedule != nil
	return !isParsed || x.Stored.Schedule.At != nil || x.Stored.Schedule.Ends != nil
}

// MayRenameTables reports whether o is a procedure or an event with dynamic SQL or a rename.
func MayRenameTables(o *Object) bool {
	canRunDDL := o.GetKind() == Procedure || o.GetKind() == Event && !o.GetInert()
	return canRunDDL && props.MayRenameTables(lexemes(o))
}

// MayUseOtherDatabases reports whether any of a database's objects has dynamic SQL or names another
// database.
func MayUseOtherDatabases(objects []*Object, dbName string) bool {
	isOther := func(name string) bool { return name != dbName && !strings.EqualFold(name, "information_schema") }
	return slices.ContainsFunc(objects, func(o *Object) bool {
		code := lexemes(o)
		return code.Has("EXECUTE") || slices.ContainsFunc(props.NamedDatabases(code, modeOf(o)), isOther)
	})
}

// Destination describes how the objects of a database change when they move.
type Destination struct {
	// From and To are the names of the databases.
	From, To string
	// Names holds the names of all tables and objects in From, in lower case. They distinguish the
	// database from a table or alias with the same name.
	Names map[string]bool
	// MySQL8 is true if the destination runs MySQL 8 or later.
	MySQL8 bool
}

// removedModes lists the modes that MySQL 8 rejects and that do not affect stored code. The
// combination modes among them are always listed together with their parts.
var removedModes = []string{
	"NO_AUTO_CREATE_USER", "NO_FIELD_OPTIONS", "NO_KEY_OPTIONS", "NO_TABLE_OPTIONS", "DB2", "MAXDB", "MSSQL",
	"MYSQL323", "MYSQL40", "POSTGRESQL",
}

// Translate returns o as it must be created at the destination, with the given definer. An event
// becomes disabled.
func (d Destination) Translate(o *Object, definer string) *Object {
	out := proto.CloneOf(o)
	if o.GetKind() == Sequence { // it has no definer, and names nothing else
		return out
	}
	var edits parse.Edits
	// SHOW CREATE EVENT always has a status.
	if x := parse.ParseHeader(o.GetSql(), modeOf(o)); x != nil && x.Stored != nil && x.Stored.Status != "" {
		edits.Replace(x.Stored.StatusSpan, "DISABLE")
	}
	// Bodies have no syntax tree, so a database is recognized by the name that follows it.
	tokens := lexemes(o)
	for i, x := range tokens {
		isQualifier := tokens.At(i-1).Word != "." && tokens.At(i+1).Word == "."
		namesSource := isQualifier && x.Name == d.From && d.Names[strings.ToLower(tokens.At(i+2).Name)]
		if namesSource && d.From != d.To {
			edits.Replace(x.Span, value.Ident(d.To))
		}
	}
	out.Sql = edits.Apply(nil, o.GetSql())
	if clause, ok := privilege.FindDefiner(out.GetSql(), modeOf(o)); ok && definer != o.GetDefiner() {
		out.Sql, out.Definer = clause.Replace(out.GetSql(), DefinerSQL(definer)), &definer
	}
	if d.MySQL8 {
		out.SqlMode = new(strings.Join(slices.DeleteFunc(strings.Split(o.GetSqlMode(), ","), func(mode string) bool {
			return slices.Contains(removedModes, mode)
		}), ","))
	}
	return out
}

// DefinerSQL quotes a definer of the form USER@HOST.
func DefinerSQL(definer string) string {
	at := strings.LastIndexByte(definer, '@')
	if at < 0 || at == len(definer)-1 { // a MariaDB role has no host
		return value.Ident(strings.TrimSuffix(definer, "@"))
	}
	return value.Ident(definer[:at]) + "@" + value.Ident(definer[at+1:])
}

// Equal reports whether two objects of the same database have the same definition and settings. It
// ignores the status of events, white space and the quoting of names.
func Equal(a, b *Object) bool {
	sameSession := a.GetSqlMode() == b.GetSqlMode() && a.GetTimeZone() == b.GetTimeZone()
	sameCollations := a.GetCollationConnection() == b.GetCollationConnection() &&
		a.GetDatabaseCollation() == b.GetDatabaseCollation()
	sameSettings := a.GetDefiner() == b.GetDefiner() && sameSession && sameCollations
	return sameSettings && a.GetInert() == b.GetInert() && SameCode(a, b)
}

// SameCode is like Equal but ignores the definer and the settings.
func SameCode(a, b *Object) bool {
	a, b = Destination{}.Translate(a, "x@y"), Destination{}.Translate(b, "x@y")
	if !parse.Tokenizes(a.GetSql(), modeOf(a)) || !parse.Tokenizes(b.GetSql(), modeOf(b)) {
		return bytes.Equal(a.GetSql(), b.GetSql())
	}
	return slices.EqualFunc(lexemes(a), lexemes(b), func(x, y parse.Lexeme) bool {
		return cmp.Or(x.Name, string(x.Text(a.GetSql()))) == cmp.Or(y.Name, string(y.Text(b.GetSql())))
	})
}

// WithOriginalBody returns o, or a copy that a server fires if o is an inert trigger.
func WithOriginalBody(o *Object) *Object {
	if o.GetKind() != Trigger {
		return o
	}
	sql, wasInert := ddl.WithOriginalBody(o.GetSql(), modeOf(o))
	if wasInert {
		o = proto.CloneOf(o)
		o.Sql = sql
	}
	return o
}

// WithInertBody is the opposite of WithOriginalBody for a trigger. ok is false if its definition
// cannot be parsed.
func WithInertBody(o *Object) (_ *Object, ok bool) {
	sql, ok := ddl.WithInertBody(o.GetSql(), modeOf(o))
	o = proto.CloneOf(o)
	o.Sql = sql
	return o, ok
}

// IsInert reports whether o is a trigger that only gateways fire.
func IsInert(o *Object) bool {
	return o.GetKind() == Trigger && ddl.HasInertLabel(o.GetSql(), modeOf(o))
}
