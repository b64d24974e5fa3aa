package plan

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// builder contains the state for planning one statement.
type builder struct {
	src              []byte
	slots            []parse.Slot
	env              Env
	subSpan          parse.Span // set when planning only a portion of src
	guards           []Guard
	seen             map[string]bool // "keyspace.table"
	needsParamValues bool            // parameter values affect more than routing
	scopes           map[*parse.SelectStmt]*scope
}

// relationKind classifies a FROM clause item for routing.
type relationKind uint8

const (
	relSharded   relationKind = iota + 1
	relPinned                 // one keyspace id for the whole table
	relReference              // the same rows on every shard of its keyspace
	relUnsharded              // a keyspace of one shard
	relSystem                 // a per-server schema such as information_schema
	relDerived                // a derived table that each shard can evaluate independently
	relOpaque                 // a derived table that needs all of its input on one server
)

// relation is one occurrence of a table or derived table in a FROM clause.
type relation struct {
	name       string // alias, or the table's name
	schema     string // the qualifier that column references may use
	kind       relationKind
	ref        *parse.TableRef
	table      *vschema.Table
	vindexes   []vindexColumns
	exports    map[string]colKey // relDerived: underlying column for each output column
	starSource *relation         // relDerived: the table, for SELECT * from a single table
	block      *block
}

// vindexColumns is a unique vindex on columns of a relation. Rows with equal values in these
// columns are on the same shard.
type vindexColumns struct {
	vindex  vindex.Vindex
	columns []string // lower case
}

// colKey identifies a column of a relation.
type colKey struct {
	inst *relation
	name string // lower case
}

// constraint restricts a column to a set of constant values.
type constraint struct {
	col    colKey
	values []ValueRef
	in     *parse.InExpr // nil for an equality
}

// block is a set of relations and the equalities that are true for all their qualifying rows. A
// parent's equalities apply in its children, but not the reverse. Each subquery and the right side
// of each LEFT JOIN is a child block.
type block struct {
	parent    *block
	location  string // for error messages
	sub       bool   // a subquery in an expression or in FROM
	relations []*relation
	eqs       [][2]colKey
	consts    []constraint
}

// within reports whether b is o or a descendant of o.
func (b *block) within(o *block) bool {
	for ; b != nil; b = b.parent {
		if b == o {
			return true
		}
	}
	return false
}

// scope resolves the names in one SELECT.
type scope struct {
	parent    *scope
	relations []*relation
	ctes      map[string]*parse.CTE
}

// table looks up a table in the vschema and records its use.
func (b *builder) table(t parse.TableName) (*vschema.Table, error) {
	if t.Schema.Name == "" && b.env.Keyspace == "" && isSystemSchema(t.Name.Name) {
		return nil, errcode.New(errcode.NoKeyspace)
	}
	if b.env.VSchema == nil {
		return nil, errcode.New(errcode.NoKeyspace)
	}
	vt, err := b.env.VSchema.FindTableOn(cmp.Or(b.env.TabletType, vschema.Primary), b.env.Keyspace,
		t.Schema.Name, t.Name.Name)
	if err != nil {
		return nil, err
	}
	b.recordTable(vt.Keyspace.Name, vt.Name)
	return vt, nil
}

// recordTable records that the statement uses a table.
func (b *builder) recordTable(keyspace, table string) {
	if b.seen == nil {
		b.seen = map[string]bool{}
	}
	b.seen[keyspace+"."+table] = true
}

// isSystemSchema reports whether name is a system schema, of which each server has its own.
func isSystemSchema(name string) bool {
	switch strings.ToLower(name) {
	case "information_schema", "performance_schema", "mysql", "sys":
		return true
	}
	return false
}

// system reports whether t is in a system schema, and records its use for access control. It does
// not record information_schema, whose rows the server already filters by privilege.
func (b *builder) system(t parse.TableName) bool {
	schema := t.Schema.Name
	if schema == "" {
		schema = b.env.Keyspace
	}
	if !isSystemSchema(schema) {
		return false
	}
	if schema = strings.ToLower(schema); schema != "information_schema" {
		b.recordTable(schema, t.Name.Name)
	}
	return true
}

// maskingPolicies is a table that exists only with an optional server component. mysqldump queries
// it and tolerates a missing table, but fails if access is denied. A keyspace has no masking
// policies, so the planner reports the table as missing.
const maskingPolicies = "column_masking_policy"

// newRelation creates the relation for one table reference.
func (b *builder) newRelation(ref *parse.TableRef) (*relation, error) {
	i := &relation{name: ref.Alias.Name, schema: ref.Table.Schema.Name, ref: ref}
	if i.name == "" {
		i.name = ref.Table.Name.Name
	} else {
		i.schema = ""
	}
	if b.system(ref.Table) {
		if strings.EqualFold(ref.Table.Name.Name, maskingPolicies) {
			return nil, errcode.New(errcode.NoSuchTable, "performance_schema", maskingPolicies)
		}
		i.kind = relSystem
		return i, nil
	}
	t, err := b.table(ref.Table)
	if err != nil {
		return nil, err
	}
	if err := t.Err(); err != nil {
		return nil, err
	}
	i.table = t
	i.kind = kindOf(t)
	if i.kind == relSharded {
		i.vindexes = uniqueVindexes(t)
		if len(t.ColumnVindexes) == 0 {
			return nil, errcode.New(errcode.NoPrimaryVindex, t.Keyspace.Name, t.Name)
		}
	}
	return i, nil
}

func kindOf(t *vschema.Table) relationKind {
	switch {
	case !t.Keyspace.Sharded:
		return relUnsharded
	case t.Reference:
		return relReference
	case len(t.Pinned) > 0:
		return relPinned
	}
	return relSharded
}

// uniqueVindexes returns the unique vindexes of t that need no lookup, with the primary vindex
// first.
func uniqueVindexes(t *vschema.Table) []vindexColumns {
	var out []vindexColumns
	for _, cv := range t.ColumnVindexes {
		if !cv.Vindex.Unique() || cv.Vindex.NeedsLookup() {
			continue
		}
		out = append(out, vindexColumns{vindex: cv.Vindex, columns: lowerAll(cv.Columns)})
	}
	return out
}

func lowerAll(names []string) []string {
	out := make([]string, len(names))
	for i, n := range names {
		out[i] = strings.ToLower(n)
	}
	return out
}

// find resolves a column. It returns false if the vschema does not determine which table the column
// belongs to.
func (s *scope) find(c *parse.ColumnRef) (colKey, bool) {
	for ; s != nil; s = s.parent {
		if i := s.owner(c); i != nil {
			return i.column(c.Name.Name), true
		}
	}
	return colKey{}, false
}

// column returns the key for a column of the relation.
func (i *relation) column(name string) colKey { return colKey{inst: i, name: strings.ToLower(name)} }

// owner returns the relation that has column c, without searching parent scopes. It returns nil if
// there is none or it cannot be determined.
func (s *scope) owner(c *parse.ColumnRef) *relation {
	if c.Table.Name.Name != "" {
		for _, i := range s.relations {
			if i.name == c.Table.Name.Name &&
				(c.Table.Schema.Name == "" || i.schema == "" || i.schema == c.Table.Schema.Name) {
				return i
			}
		}
		return nil
	}
	name := strings.ToLower(c.Name.Name)
	if len(s.relations) == 1 {
		if s.relations[0].lacks(name) {
			return nil
		}
		return s.relations[0]
	}
	var found *relation
	for _, i := range s.relations {
		if !i.has(name) {
			continue
		}
		if found != nil {
			return nil
		}
		found = i
	}
	return found
}

// has reports whether the relation is known to have the column.
func (i *relation) has(name string) bool {
	if i.table != nil {
		for _, cv := range i.table.ColumnVindexes {
			for _, c := range cv.Columns {
				if strings.EqualFold(c, name) {
					return true
				}
			}
		}
		for _, c := range i.table.Columns {
			if strings.EqualFold(c.Name, name) {
				return true
			}
		}
	}
	if _, ok := i.exports[name]; ok {
		return true
	}
	return i.starSource != nil && i.starSource.has(name)
}

// lacks reports whether the relation is known not to have the column.
func (i *relation) lacks(name string) bool {
	if i.table != nil {
		return i.table.Authoritative && !i.has(name)
	}
	return i.kind == relDerived && i.starSource == nil && len(i.exports) > 0 && !i.has(name)
}

// equalities contains the column equivalence classes of one block and their constant constraints.
type equalities struct {
	parent map[colKey]colKey
	consts map[colKey][]constraint
}

// equalities collects the equalities of the block and its ancestors.
func (b *block) equalities() *equalities {
	e := &equalities{parent: map[colKey]colKey{}, consts: map[colKey][]constraint{}}
	for x := b; x != nil; x = x.parent {
		for _, q := range x.eqs {
			if r, s := e.root(q[0]), e.root(q[1]); r != s {
				e.parent[r] = s
			}
		}
	}
	for x := b; x != nil; x = x.parent {
		for _, c := range x.consts {
			r := e.root(c.col)
			e.consts[r] = append(e.consts[r], c)
		}
	}
	return e
}

func (e *equalities) root(k colKey) colKey {
	for {
		next, ok := e.parent[k]
		if !ok {
			return k
		}
		k = next
	}
}

// value returns the constant that a column equals.
func (e *equalities) value(k colKey) (ValueRef, bool) {
	for _, c := range e.consts[e.root(k)] {
		if len(c.values) == 1 {
			return c.values[0], true
		}
	}
	return ValueRef{}, false
}

// sameShard reports whether matching rows of x and y are always on the same shard, given the
// equalities e.
func (b *builder) sameShard(x, y *relation, e *equalities) bool {
	if x.kind == relPinned && y.kind == relPinned {
		return string(x.table.Pinned) == string(y.table.Pinned)
	}
	for _, v := range x.vindexes {
		for _, w := range y.vindexes {
			if v.vindex == w.vindex && len(v.columns) == len(w.columns) && b.sameColumns(x, y, v, w, e) {
				return true
			}
		}
	}
	return false
}

func (b *builder) sameColumns(x, y *relation, v, w vindexColumns, e *equalities) bool {
	for n := range v.columns {
		kx, ky := colKey{x, v.columns[n]}, colKey{y, w.columns[n]}
		if e.root(kx) == e.root(ky) {
			continue
		}
		vx, okX := e.value(kx)
		vy, okY := e.value(ky)
		if !okX || !okY {
			return false
		}
		same, guard := b.sameValue(vx, vy)
		if !same {
			return false
		}
		if guard {
			b.guardSlot(vx.Slot)
			b.guardSlot(vy.Slot)
		}
	}
	return true
}
