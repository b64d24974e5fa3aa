package privilege

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Links lists the tables that the gateway uses on behalf of a statement on another table.
type Links []link

// link extends grants: any of `when` on `from` implies `gives` on `to`. If gives is 0, the matching
// privileges are copied. Objects without a table link two whole databases.
type link struct {
	from, to    grant.Object
	when, gives grant.Privilege
	// lookup is set if only the gateway needs to reach the rows of `to`, which is a lookup table or
	// the other table of a remote foreign key.
	lookup bool
	// keyspace is that of `to`, or "" if its database does not exist.
	keyspace string
}

// NewLinks finds the links in the vschemas, given by database, and the routing rules. Invalid parts
// link nothing.
func NewLinks(vschemas map[string]vschema.Input, rules string) Links {
	return new(Linker).Links(vschemas, rules)
}

// Linker is NewLinks for a caller that follows the topology. It compiles only what has changed
// since its last call. The zero value is ready to use.
type Linker struct{ cluster *vschema.Cluster }

// Cluster returns the vschemas of the last call of Links. They have no shards.
func (l *Linker) Cluster() *vschema.Cluster { return l.cluster }

// Links is like NewLinks.
func (l *Linker) Links(vschemas map[string]vschema.Input, rules string) Links {
	inputs := make(map[string]vschema.Input, len(vschemas))
	for name, in := range vschemas {
		// Gateways and agents derive passwords from the links, and only gateways know the shards.
		inputs[name] = vschema.Input{JSON: in.JSON, Keyspace: in.Keyspace}
	}
	l.cluster, _ = l.cluster.Recompile(inputs, rules, 0)
	object := func(t *vschema.Table) grant.Object { return grant.Object{Database: t.Database.Name, Table: t.Name} }
	links := ruleLinks(rules)
	for _, db := range l.cluster.Databases() {
		if !db.RefersToTables() && !db.HasForeignKeys {
			continue
		}
		for _, t := range db.Tables() {
			if t.Source != nil {
				links = append(links, link{from: object(t.Source), to: object(t), when: DML | grant.Drop})
			}
			for _, key := range t.ForeignKeys {
				links = append(links, keyLinks(key, object(key.Child), object(key.Parent))...)
			}
			for _, v := range t.ColumnVindexes {
				if v.Lookup == nil {
					continue
				}
				from, to := object(t), object(v.Lookup)
				writes := grant.Update // MySQL requires it for FOR UPDATE
				if v.Owned {
					writes = DML
					links = append(links, link{from: from, to: to, when: grant.Drop}) // for TRUNCATE
				}
				links = append(links, link{from: from, to: to, when: DML, gives: grant.Select, lookup: true},
					link{from: from, to: to, when: DML &^ grant.Select, gives: writes, lookup: true})
			}
		}
	}
	for i := range links {
		if db := l.cluster.Database(links[i].to.Database); db != nil {
			links[i].keyspace = db.Keyspace
		}
	}
	return links
}

// keyLinks returns the links of a remote foreign key. As on a server, its checks and actions need
// no privileges on the other table, and give the user none.
func keyLinks(key *vschema.ForeignKey, child, parent grant.Object) Links {
	onChild := grant.Select
	if key.ChangesChildren() {
		onChild = DML // a child whose sharding key changes is deleted and inserted
	}
	return Links{
		{from: child, to: parent, when: grant.Insert | grant.Update, gives: grant.Select, lookup: true},
		{from: parent, to: child, when: grant.Update | grant.Delete, gives: onChild, lookup: true},
	}
}

// keyspaceOf returns the keyspace of a database to which a link leads, or "".
func (links Links) keyspaceOf(database string) string {
	for _, l := range links {
		if l.to.Database == database {
			return l.keyspace
		}
	}
	return ""
}

// LookupDatabases returns the databases of each table and lookup table that are in different ones.
// links may be nil.
func (links *Links) LookupDatabases() (pairs [][2]string) {
	if links == nil {
		return nil
	}
	for _, l := range *links {
		if l.lookup && l.from.Database != l.to.Database {
			pairs = append(pairs, [2]string{l.from.Database, l.to.Database})
		}
	}
	return pairs
}

func ruleLinks(text string) (links Links) {
	rules, err := vschema.ParseRules(text)
	if err != nil {
		return nil
	}
	object := func(name string) (o grant.Object) {
		name, _, _ = strings.Cut(strings.ReplaceAll(name, "`", ""), "@")
		o.Database, o.Table, _ = strings.Cut(name, ".")
		if strings.HasPrefix(o.Table, vschema.FunctionPrefix) || strings.HasPrefix(o.Table, vschema.ProcedurePrefix) {
			o.Table = "" // a rule passes on no privileges on routines
		}
		o.Table = strings.TrimPrefix(o.Table, vschema.ViewPrefix)
		return o
	}
	for _, r := range rules.Rules {
		if r.FromDatabase != "" && r.ToDatabase != "" {
			links = append(links, link{from: object(r.FromDatabase), to: object(r.ToDatabase), when: DML})
		}
		for _, target := range r.ToTables {
			from, to := object(r.FromTable), object(target)
			if from.Table == "" || to.Table == "" {
				continue
			}
			links = append(links, link{from: from, to: to, when: DML})
			if from.Table == to.Table { // a cutover reverses the rule, and must not wait for new grants
				links = append(links, link{from: to, to: from, when: DML})
			}
		}
	}
	return links
}

// extend returns grants with all that the links add, also through other links.
func (links Links) extend(grants grant.Set) grant.Set {
	out := maps.Clone(grants)
	for grown := true; grown; {
		grown = false
		follow := func(l link) {
			has := out.On(l.from.Database, l.from.Table) & l.when
			if l.lookup { // the user's own account gains nothing from it
				has = out.OnAnyColumn(l.from.Database, l.from.Table) & l.when
			}
			if p := cmp.Or(l.gives, has); has != 0 && l.to.Database != "" && !out.On(l.to.Database, l.to.Table).Has(p) {
				// An entry for the database hides the pattern that has applied so far.
				if l.to.Table == "" {
					p |= out.On(l.to.Database, "") &^ out.Global()
				}
				out[l.to] |= p
				grown = true
			}
		}
		columns := slices.Collect(maps.Keys(out))
		columns = slices.DeleteFunc(columns, func(o grant.Object) bool { return o.Column == "" })
		for _, l := range links {
			follow(l)
			grown = l.copyColumns(out, columns) || grown
			if l.from.Table != "" {
				continue
			}
			for _, o := range out.Objects() {
				if o.Database == l.from.Database {
					follow(link{from: o, to: grant.Object{Database: l.to.Database, Table: o.Table}, when: l.when})
				}
			}
		}
	}
	return out
}

// copyColumns extends the grants on those of the columns that are at the start of the link to the
// same columns at its end. It reports whether it has added any.
func (l link) copyColumns(grants grant.Set, columns []grant.Object) (grown bool) {
	if l.lookup || l.to.Database == "" {
		return false
	}
	for _, from := range columns {
		isLinked := from.Database == l.from.Database && (l.from.Table == "" || from.Table == l.from.Table)
		to := grant.Object{Database: l.to.Database, Table: cmp.Or(l.to.Table, from.Table), Column: from.Column}
		if p := grants[from] & l.when; isLinked && !grants.OnObject(to).Has(p) {
			grants[to] |= p
			grown = true
		}
	}
	return grown
}

// withoutLookups returns the links that may extend the grants of a user's account.
func (links Links) withoutLookups() Links {
	return slices.DeleteFunc(slices.Clone(links), func(l link) bool { return l.lookup })
}

// LookupGrants returns the grants in all keyspaces that the definer of redo.StatementProcedure
// needs.
func (links Links) LookupGrants() grant.Set {
	tables := grant.Set{}
	for _, l := range links {
		if l.lookup {
			tables[l.to] = DML
		}
	}
	return links.extend(tables) // a routing rule may redirect a lookup table
}
