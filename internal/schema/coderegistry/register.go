package coderegistry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// SettingsSQL selects the fields of Settings in their order. The casts defeat the session's
// character_set_results. It needs a LIMIT, which defeats sql_select_limit.
const SettingsSQL = "SELECT CAST(@@sql_mode AS BINARY), CAST(@@character_set_client AS BINARY), " +
	"CAST(@@collation_connection AS BINARY), CAST(@@time_zone AS BINARY)"

// SettingsOf returns the settings in a row of SettingsSQL.
func SettingsOf(row []string) Settings {
	row = append(row, "", "", "", "") // a server can send any number of columns
	return Settings{SQLMode: row[0], Charset: row[1], Collation: row[2], TimeZone: row[3]}
}

// Statement is a CREATE or ALTER of a view or of stored code, with its original body.
type Statement struct {
	// Database is that of the object. RenameTo is its new one, and may be empty.
	Database, RenameTo string
	// DBName is the servers' name of Database, and DefaultDBName that of the session's database.
	DBName, DefaultDBName string
	// SQL has the servers' names of databases.
	SQL  []byte
	Tree *parse.DDLStmt
	Mode parse.Mode
	// Settings are those of the session that runs the statement.
	Settings
	// Definer is the server account that runs the statement, with or without its host.
	Definer string
	// OnSource is true if the source of an import runs it.
	OnSource bool
	// ReadEvent returns the event of ALTER EVENT as its home reports it, or nil if there is none.
	ReadEvent func(context.Context) (*stored.Object, error)
}

// Concerns reports whether a statement, which may be nil, must be passed to Register.
func Concerns(x *parse.DDLStmt) bool {
	if x == nil || x.Stored == nil {
		return false
	}
	kinds := []string{stored.View, stored.Function, stored.Procedure, stored.Trigger, stored.Event}
	return (x.Verb == "CREATE" || x.Verb == "ALTER") && slices.Contains(kinds, x.Object)
}

func (st Statement) name() parse.TableName {
	if st.Tree.Object == stored.View && len(st.Tree.Tables) > 0 {
		return st.Tree.Tables[0]
	}
	return st.Tree.Name
}

func (st Statement) source() source {
	s := source{text: st.SQL, body: st.Tree.Stored.Body, mode: st.Mode}
	for _, p := range st.Tree.Stored.Params {
		s.params = append(s.params, p.Def.Name.Name)
	}
	return s
}

// security returns "INVOKER", "DEFINER", or "" if the statement has no such clause.
func (st Statement) security() string {
	return strings.ToUpper(st.Tree.Stored.Options.Value("SQL SECURITY"))
}

// header returns version.Header. Servers keep a parameter list as it was written.
func (st Statement) header() string {
	def := st.Tree.Stored
	parts := slices.Clone(def.Events)
	slices.Sort(parts)
	if def.Timing != "" {
		parts = append(parts, def.Timing)
	}
	if option := def.Options.Get("CHECK OPTION"); option != nil {
		parts = append(parts, cmp.Or(option.Value, "CASCADED"))
	}
	for _, p := range def.Params {
		parts = append(parts, p.Mode, source{text: st.SQL, body: p.Def.Span, mode: st.Mode}.asciiDigest())
	}
	return headerOf(parts)
}

// attributes returns the version that the statement defines, without Code and Uses.
func (st Statement) attributes() version {
	x := st.Tree
	v := version{
		Header: st.header(), Account: accountOf(st.Definer), Host: foreignHostOf(st.Definer),
		Invoker: st.security() == "INVOKER", Settings: st.savedWith(x.Object), OnSource: st.OnSource,
	}
	if x.Object == stored.Trigger && len(x.Tables) > 0 {
		v.Table = asciiOf(x.Tables[0].Name.Name)
	}
	return v
}

// version returns the version that a statement with a body defines.
func (st Statement) version() version {
	v := st.attributes()
	v.Name = nameDigest(st.Tree.Object, st.name().Name.Name)
	if st.Tree.Object == stored.Event {
		v.schedule = st.schedule()
	}
	if st.Tree.Object != stored.View {
		v.Code = st.source().digestToRegister(st.Charset)
		return v
	}
	v.Uses = st.allowedUses()
	v.SQLMode = "" // a server prints every view for the empty mode
	return v
}

// Register must precede an authorized statement for which Concerns is true. It takes the code from
// the statement, and never from a server. The error can be ErrBodyInDoubt.
func Register(ctx context.Context, t *topo.Topo, st Statement) error {
	x := st.Tree
	name, database := st.name().Name.Name, cmp.Or(st.RenameTo, st.Database)
	key := keyOf(database, x.Object, cmp.Or(x.Stored.RenameTo.Name.Name, name))
	if x.Verb == "CREATE" {
		return additions{key: {st.version()}}.store(ctx, t, database)
	}
	kv, err := read(ctx, t, keyOf(st.Database, x.Object, name))
	if err != nil {
		return err
	}
	known := slices.DeleteFunc(decode(kv.Value), func(v version) bool {
		return v.Name != nameDigest(x.Object, name) || v.OnSource != st.OnSource
	})
	var altered []version
	if x.Object != stored.Event {
		altered = st.alter(known)
	} else if altered, err = st.alterEvent(ctx, known); err != nil {
		return err
	}
	return additions{key: altered}.store(ctx, t, database)
}

// alter returns what ALTER can make of a view or a routine, which can be in any known version.
func (st Statement) alter(known []version) (altered []version) {
	isView := st.Tree.Object == stored.View
	if len(known) == 0 && isView {
		return []version{st.version()}
	}
	for _, old := range known {
		next := old
		if isView {
			next = st.version()
		} else if old.Account != known[len(known)-1].Account {
			continue // a routine that another user once had under this name must not get DEFINER
		}
		next.Invoker = st.security() == "INVOKER" || st.security() == "" && old.Invoker
		altered = append(altered, next)
	}
	return altered
}

// Rename is the change of a table's or a view's name within its database.
type Rename struct{ Database, From, To string }

// RenamesOf returns those of a statement, which may be nil, in their order. databaseOf returns the
// database for a qualifier, which may be empty.
func RenamesOf(x *parse.DDLStmt, databaseOf func(qualifier string) string) (list []Rename) {
	if x == nil || x.Object != "TABLE" || len(x.Tables) == 0 {
		return nil
	}
	// Neither a view nor a table with triggers can get into another database.
	add := func(from, to parse.TableName) {
		list = append(list, Rename{databaseOf(from.Schema.Name), from.Name.Name, to.Name.Name})
	}
	for i := 1; x.Verb == "RENAME" && i < len(x.Tables); i += 2 {
		add(x.Tables[i-1], x.Tables[i])
	}
	for _, clause := range x.Clauses {
		if _, renames := clause.(*parse.RenameTableClause); renames {
			add(x.Tables[0], x.Tables[len(x.Tables)-1])
		}
	}
	return list
}

// after returns the versions that the views and triggers of a database get through renames.
func (r Records) after(database string, renames []Rename) additions {
	known, added := additions{}, additions{}
	maps.Insert(known, r.of(database))
	for _, rename := range renames {
		step := additions{keyOf(database, stored.View, rename.To): known[keyOf(database, stored.View, rename.From)]}
		for key, versions := range known {
			for _, v := range versions {
				if strings.EqualFold(v.Table, asciiOf(rename.From)) {
					v.Table = asciiOf(rename.To)
					step[key] = append(step[key], v)
				}
			}
		}
		for key, versions := range step {
			for _, v := range versions {
				if !slices.Contains(known[key], v) {
					known[key] = append(known[key], v)
					added[key] = append(added[key], v)
				}
			}
		}
	}
	return added
}

// RegisterRenames must precede an authorized statement with renames. It lets the views and triggers
// among r follow them, and does not use t if there are none.
func (r Records) RegisterRenames(ctx context.Context, t *topo.Topo, renames []Rename) error {
	byDatabase := map[string][]Rename{}
	for _, rename := range renames {
		byDatabase[rename.Database] = append(byDatabase[rename.Database], rename)
	}
	for database, renames := range byDatabase {
		if err := r.after(database, renames).store(ctx, t, database); err != nil {
			return err
		}
	}
	return nil
}

// Carry registers the code that r has for one database in another, or the same, whose bodies have
// the same text. account returns the definer's account there, or "" to leave a version out.
func (r Records) Carry(ctx context.Context, t *topo.Topo, from, to string, account func(string) string) error {
	carried := additions{}
	for key, versions := range r.of(from) {
		key = databaseRange(to) + strings.TrimPrefix(key, databaseRange(from))
		for _, v := range versions {
			// Nothing replaces the definer of such a view.
			if v.Invoker && v.Code == "" {
				carried[key] = append(carried[key], v)
				continue
			}
			if renamed := accountOf(account(v.Account)); renamed != v.Account {
				v.Account, v.Host = renamed, ""
			}
			if v.Account != "" {
				carried[key] = append(carried[key], v)
			}
		}
	}
	return carried.store(ctx, t, to)
}
