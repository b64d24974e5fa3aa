package coderegistry

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file compares the records with the objects that agents read, and that workflows copy.

// Database names a database for clients and on the servers.
type Database struct {
	Name, DBName string
	// OnSource is true for the database on the source of an import.
	OnSource bool
}

// DatabaseOf returns the names of d.
func DatabaseOf(d *topo.Database) Database { return Database{Name: d.Name, DBName: d.DBName} }

func settingsOf(o *stored.Object) Settings {
	return Settings{o.GetSqlMode(), o.GetCharacterSetClient(), o.GetCollationConnection(), o.GetTimeZone()}
}

// statementOf returns the statement that creates an object, and false if it cannot be parsed.
func (d Database) statementOf(o *stored.Object) (Statement, bool) {
	sql := stored.WithOriginalBody(o).GetSql()
	mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}.WithSQLMode(o.GetSqlMode())
	mode.Space = parse.SpaceOf(strings.ToLower(o.GetCharacterSetClient()))
	stmt, err := parse.Parse(sql, mode)
	// MariaDB has removed its own executable comments, so any that remain are comments on MySQL.
	mode.MariaDB = false
	if err != nil {
		stmt, err = parse.Parse(sql, mode)
	}
	tree, _ := stmt.(*parse.DDLStmt)
	if err != nil || !Concerns(tree) {
		return Statement{}, false
	}
	st := Statement{
		Database: d.Name, DBName: d.DBName, SQL: sql, Tree: tree, Mode: mode, Settings: settingsOf(o),
		Definer: o.GetDefiner(), OnSource: d.OnSource,
	}
	return st, tree.Verb == "CREATE" && tree.Object == o.GetKind()
}

// isPlain reports whether a version covers all that the statement of o does. Another server will
// run that text with an administrator's privileges, whatever the other fields of o say.
func (st Statement) isPlain(o *stored.Object) bool {
	return st.creates(o) && st.hasOnlyVisibleCode() && st.hasOnlyKnownQueries()
}

// creates reports whether the statement has the name, the table and the definer of o.
func (st Statement) creates(o *stored.Object) bool {
	x := st.Tree
	is := func(n parse.TableName, name string) bool {
		isLocal := n.Schema.Name == "" || n.Schema.Name == st.DBName
		return isLocal && strings.EqualFold(asciiOf(n.Name.Name), asciiOf(name))
	}
	hasTable := x.Object != stored.Trigger || len(x.Tables) == 1 && is(x.Tables[0], o.GetTable())
	hasDefiner := x.Definer != nil && strings.EqualFold(x.Definer.Host, hostOf(o.GetDefiner())) &&
		x.Definer.User == accountOf(o.GetDefiner())
	isNamed := bytes.HasPrefix(st.SQL, []byte("CREATE ")) && is(st.name(), o.GetName())
	return isNamed && hasTable && hasDefiner
}

// hasOnlyVisibleCode reports whether all servers find the tokens that the digests cover.
func (st Statement) hasOnlyVisibleCode() bool {
	body := parse.Lexemes(st.SQL, st.Mode).Within(st.Tree.Stored.Body)
	undigested := [][]byte{st.SQL[:body.At(0).Start], st.SQL[body.At(len(body)-1).End:]}
	if st.Tree.Object == stored.View {
		undigested = [][]byte{st.SQL}
	}
	hasMariaDBCode := func(text []byte) bool { return bytes.Contains(text, []byte("/*M!")) }
	// In gbk, for example, a changed byte can take the backslash after it into its character.
	hasSafeCharset := clientcharset.Check(st.Charset) == nil
	return hasSafeCharset && parse.IsUnambiguous(st.SQL, st.Mode) && !slices.ContainsFunc(undigested, hasMariaDBCode)
}

// hasOnlyKnownQueries reports whether the parts without a digest use nothing unnoticed. Those are
// the query of a view and the schedule of an event.
func (st Statement) hasOnlyKnownQueries() bool {
	tokens := parse.Lexemes(st.SQL, st.Mode)
	if schedule := st.Tree.Stored.Schedule; schedule != nil {
		return !slices.ContainsFunc(tokens.Within(schedule.Span), func(t parse.Lexeme) bool { return t.Word == "(" })
	}
	if st.Tree.Object != stored.View {
		return true
	}
	_, isComplete := st.uses()
	end := st.Tree.Stored.Body.End
	if option := st.Tree.Stored.Options.Get("CHECK OPTION"); option != nil {
		end = option.End
	}
	return isComplete && tokens.At(len(tokens)-1).End == end
}

// literalVersion is the version of an object that is not plain. It covers each byte, except for the
// status of an event.
func (d Database) literalVersion(o *stored.Object) version {
	sql := stored.Destination{}.Translate(stored.WithOriginalBody(o), o.GetDefiner()).GetSql()
	return version{
		Code:    digestOf("literal", []string{o.GetTable(), string(sql)}),
		Account: accountOf(o.GetDefiner()), Host: foreignHostOf(o.GetDefiner()),
		Settings: settingsOf(o).savedWith(o.GetKind()), OnSource: d.OnSource,
	}
}

// Has reports whether r has a record that confirms an object of a database.
func (r Records) Has(d Database, o *stored.Object) bool {
	record := r[keyOf(d.Name, o.GetKind(), o.GetName())]
	st, isParsed := d.statementOf(o)
	if !isParsed || !st.isPlain(o) {
		literal := d.literalVersion(o)
		return report{version: literal, codes: []string{literal.Code}}.isIn(record)
	}
	if o.GetKind() == stored.Event {
		shown := st.schedule()
		shown.Disabled = !o.GetEnabled() // a copy gets this status, and not the one in its text
		versions := report{version: st.attributes(), codes: st.source().digests()}.matches(record)
		return slices.ContainsFunc(versions, func(v version) bool { return v.covers(shown) })
	}
	if o.GetKind() != stored.View {
		return report{version: st.attributes(), codes: st.source().digests()}.isIn(record)
	}
	isFunction := func(name string) bool { return r[keyOf(d.Name, stored.Function, name)] != nil }
	return report{version: st.attributes(), codes: []string{""}, uses: st.reportedUses(isFunction)}.isIn(record)
}

// isCode is false for a sequence, and for an object whose definition its server did not show.
func isCode(o *stored.Object) bool { return !stored.IsSequence(o) && len(o.GetSql()) > 0 }

// RegisterObjects registers objects that an agent has read, or copies of those. They must have
// passed Vouch or Has, or come from the source of an import before any agent has its password.
func RegisterObjects(ctx context.Context, t *topo.Topo, d Database, objects []*stored.Object) error {
	added := additions{}
	for _, o := range objects {
		if !isCode(o) {
			continue
		}
		key := keyOf(d.Name, o.GetKind(), o.GetName())
		st, isParsed := d.statementOf(o)
		if !isParsed || !st.isPlain(o) {
			added[key] = append(added[key], d.literalVersion(o))
		}
		if isParsed { // this comes last, because ALTER continues from the latest version
			v := st.version()
			v.Disabled = o.Enabled != nil && !o.GetEnabled() // the text of a copy always says DISABLE
			added[key] = append(added[key], v)
		}
	}
	return added.store(ctx, t, d.Name)
}

// Vouch must precede the copy of objects from a server of the cluster, or from its backup, to
// another server. It returns a *Refusal if only that server's word speaks for some of them. The
// agreement of several shards is no proof, because one host can have the primaries of them all.
// archived has the records of an earlier time, and may be nil.
func Vouch(ctx context.Context, t *topo.Topo, d Database, objects []*stored.Object, archived Records) error {
	for _, o := range objects {
		if stored.IsSequence(o) && len(o.GetSql()) > 0 {
			if err := ddl.CheckSequence(string(o.GetSql()), o.GetName()); err != nil {
				return err
			}
		}
	}
	doubtful := slices.DeleteFunc(slices.Clone(objects), func(o *stored.Object) bool {
		wasRegistered := archived != nil && archived.Has(d, o)
		return !isCode(o) || wasRegistered
	})
	if len(doubtful) == 0 {
		return nil
	}
	records, err := Read(ctx, t, d.Name)
	if err != nil {
		return err
	}
	doubtful = slices.DeleteFunc(doubtful, func(o *stored.Object) bool { return records.Has(d, o) })
	if len(doubtful) == 0 {
		return nil
	}
	return refuse(ctx, t, d, doubtful, records[refusalKey(d.Name)])
}
