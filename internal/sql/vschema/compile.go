package vschema

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Input is the definition of one database for NewCluster. To try another vschema, change only JSON
// in a copy, or use Cluster.With.
type Input struct {
	// JSON is the vschema. If it is empty, all tables are unsharded.
	JSON string
	// Keyspace is empty or the database's own name for the first database of a keyspace.
	Keyspace string
	// Shards names the serving shards of the keyspace, even for a compact database.
	Shards []string
	// Home is the keyspace ID of the unsharded tables. Empty means DefaultHome.
	Home []byte
	// AutoShard is true if new tables are sharded by their primary keys.
	AutoShard bool
	// Generation is that of the stored vschema, or 0 if it has none.
	Generation uint64
	// Barriers belong to that generation.
	Barriers Barriers
}

// WithJSON returns in with another vschema.
func (in Input) WithJSON(text string) Input {
	in.JSON = text
	return in
}

// Equal reports whether the inputs define the same database.
func (in Input) Equal(other Input) bool {
	sameVSchema := in.Generation == other.Generation && in.JSON == other.JSON
	samePlace := in.Keyspace == other.Keyspace && bytes.Equal(in.Home, other.Home)
	return sameVSchema &&
		samePlace &&
		slices.Equal(in.Barriers, other.Barriers) &&
		in.AutoShard == other.AutoShard &&
		slices.Equal(in.Shards, other.Shards)
}

// Input returns the definition from which a Cluster has compiled db.
func (db *Database) Input() Input { return db.source.Input }

// Document returns the vschema from which a Cluster has compiled db. It is empty if there is none
// or it is invalid, and must not be modified.
func (db *Database) Document() *Document {
	if db.source == nil || db.source.doc == nil {
		return &Document{}
	}
	return db.source.doc
}

// source is a parsed Input. It is immutable, and shared by the Clusters that Recompile derives.
type source struct {
	Input
	doc *Document // nil if JSON is empty or invalid
	err error     // from Parse
	// namesTables is true if doc refers to tables by name, which may be in other databases.
	namesTables bool
	// copied has the database, which may be empty, and the table of each reference table's source.
	copied [][2]string
	// parents has the other databases that the foreign keys of doc name.
	parents []string
}

// newSource parses an input, unless previous has the same text. previous may be nil.
func newSource(in Input, previous *Database) *source {
	if previous != nil && previous.source.Equal(in) {
		return previous.source
	}
	if previous != nil && previous.source.JSON == in.JSON {
		src := *previous.source
		src.Input = in
		return &src
	}
	src := &source{Input: in}
	if strings.TrimSpace(in.JSON) == "" {
		return src
	}
	doc, err := Parse(in.JSON)
	if err != nil {
		src.err = err
		return src
	}
	src.doc = doc
	for _, v := range doc.Vindexes {
		src.namesTables = src.namesTables || v.Params["table"] != ""
	}
	for _, t := range doc.Tables {
		src.namesTables = src.namesTables || t.AutoIncrement != nil || t.Source != ""
		for _, key := range t.ForeignKeys {
			if key.ParentDatabase != "" {
				src.parents = append(src.parents, key.ParentDatabase)
			}
		}
		if database, table, err := splitTable(strings.TrimSpace(t.Source)); err == nil {
			src.copied = append(src.copied, [2]string{database, table})
		}
	}
	return src
}

// RefersToTables reports whether db's vschema names a lookup table, a sequence or the source of a
// reference table.
func (db *Database) RefersToTables() bool { return db.source.namesTables }

// NewCluster compiles the vschemas of all databases, given by name, and the routing rules. It
// always returns a usable Cluster. Each error is a *Problem that describes an invalid entry, and
// looking up an affected table returns that error.
func NewCluster(inputs map[string]Input, rules string, version uint64) (*Cluster, []error) {
	return NewClusterWith(inputs, rules, version, vindex.Options{})
}

// NewClusterWith is like NewCluster but accepts vindex options, such as a reader for the files that
// vindex parameters name.
func NewClusterWith(inputs map[string]Input, rules string, version uint64, opts vindex.Options) (*Cluster, []error) {
	return (&Cluster{opts: opts}).Recompile(inputs, rules, version)
}

// With returns c with other vschemas, given as JSON by database. It ignores unknown databases. The
// problems are those of the whole cluster, including the ones that c has too.
func (c *Cluster) With(documents map[string]string) (*Cluster, []error) {
	inputs := make(map[string]Input, len(c.databases))
	for name, db := range c.databases {
		in := db.Input()
		if text, changes := documents[name]; changes {
			in.JSON = text
		}
		inputs[name] = in
	}
	return c.Recompile(inputs, c.rulesText, c.version)
}

// WithHome returns c with another home for a database.
func (c *Cluster) WithHome(database string, home []byte) *Cluster {
	inputs := make(map[string]Input, len(c.databases))
	for name, db := range c.databases {
		in := db.Input()
		if name == database {
			in.Home = home
		}
		inputs[name] = in
	}
	next, _ := c.Recompile(inputs, c.rulesText, c.version) // a home makes nothing invalid
	return next
}

// Recompile is like NewCluster, but parses only the documents that differ from c's, and shares with
// c the databases that the change cannot affect. c may be nil, and is not modified.
func (c *Cluster) Recompile(inputs map[string]Input, rules string, version uint64) (*Cluster, []error) {
	if c == nil {
		c = &Cluster{}
	}
	next := &Cluster{
		version: version, databases: make(map[string]*Database, len(inputs)),
		rulesText: rules, opts: c.opts,
	}
	names := slices.Sorted(maps.Keys(inputs))
	sources := make([]*source, len(names))
	var copied [][2]string
	hasChildren := map[string]bool{} // by database; addForeignKeys modifies the tables of these
	for i, name := range names {
		sources[i] = newSource(inputs[name], c.databases[name])
		copied = append(copied, sources[i].copied...)
		for _, parent := range sources[i].parents {
			hasChildren[parent] = true
		}
	}

	b := &builder{cluster: next}
	var rebuilt []*Database
	for i, name := range names {
		db := c.databases[name]
		isUnchanged := db != nil && db.Input().Equal(inputs[name])
		if !isUnchanged || !db.standsAlone(copied) || hasChildren[name] {
			db = b.addDatabase(name, sources[i])
			rebuilt = append(rebuilt, db)
		}
		next.databases[name] = db
		next.sorted = append(next.sorted, db)
	}
	// Add all tables before resolving the references between them.
	steps := []func(*Database, *Document){
		b.addTables, b.addVindexes, b.addColumnVindexes, b.addSequences, b.addSources, b.addForeignKeys,
	}
	for _, step := range steps {
		for _, db := range rebuilt {
			if doc := db.source.doc; doc != nil {
				step(db, doc)
			}
		}
	}

	parsed, err := ParseRules(rules)
	if err != nil {
		b.problems = append(b.problems, &Problem{Path: "rules", Err: err})
		parsed = &Rules{}
	}
	b.problems = append(b.problems, next.setRules(parsed)...)
	return next, b.problems
}

// standsAlone reports whether db compiles to the same value whatever the other databases are, and
// compiling those does not modify it. copied lists the sources of all reference tables.
func (db *Database) standsAlone(copied [][2]string) bool {
	// Problems are found, and so reported again, only by compiling.
	if db.source.namesTables || db.HasCopies || db.hasProblems {
		return false
	}
	if db.sharesForeignKeys {
		return false
	}
	// addSources adds a copy to the ReferencedBy of its source.
	return !slices.ContainsFunc(copied, func(name [2]string) bool {
		database, table := name[0], name[1]
		return database == db.Name || database == "" && db.tables[table] != nil
	})
}

// Check validates text as the new vschema of database, given the current inputs and rules. It
// returns all problems in that database, and any new problems in other databases or the routing
// rules. An empty result means that text can be applied.
func Check(inputs map[string]Input, rules, database, text string, opts vindex.Options) []error {
	known := map[string]bool{}
	current, before := NewClusterWith(inputs, rules, 0, opts)
	for _, p := range before {
		known[p.Error()] = true
	}
	// Old problems elsewhere must not block this database, so only the new ones are reported.
	changed := maps.Clone(inputs)
	if changed == nil {
		changed = map[string]Input{}
	}
	changed[database] = inputs[database].WithJSON(text)
	_, after := current.Recompile(changed, rules, 0)
	return slices.DeleteFunc(after, func(err error) bool {
		var p *Problem
		own := errors.As(err, &p) && p.Database == database
		return !own && known[err.Error()]
	})
}

// RulesText returns the routing rules from which c was compiled, as JSON.
func (c *Cluster) RulesText() string { return c.rulesText }
