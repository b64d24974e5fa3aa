package placement

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A server gives a foreign key an index unless one starts with its columns. It drops such a
// generated index as soon as another one can take its place. This file does both for remote keys.

// wholeColumns returns the leading columns of an index by which a foreign key can search it.
func wholeColumns(def *catalog.Table, index catalog.Index) (columns []string) {
	if index.Type != "BTREE" || def.IsHashed(index) {
		return nil
	}
	for _, part := range index.Parts {
		if part.Column == "" || part.Prefix > 0 {
			break
		}
		columns = append(columns, part.Column)
	}
	return columns
}

func startsWith(columns, prefix []string) bool {
	return len(columns) >= len(prefix) && sameNames(columns[:len(prefix)], prefix)
}

// indexOn returns the first index that starts with the columns, or nil.
func indexOn(def *catalog.Table, columns []string) *catalog.Index {
	for i, index := range def.Indexes {
		if startsWith(wholeColumns(def, index), columns) {
			return &def.Indexes[i]
		}
	}
	return nil
}

// rewriteKeys replaces the new remote keys in the statement with their indexes.
func (p *planner) rewriteKeys() error {
	def := p.def(p.edited)
	if def == nil {
		return nil
	}
	def.Indexes = slices.Clone(def.Indexes)
	var declared []*key
	for _, k := range p.keys {
		if k.declared != nil {
			declared = append(declared, k)
		}
	}
	rewritten := p.dropGeneratedIndexes(def, declared)

	// A server numbers the unnamed keys without counting the remote ones.
	original := p.name(p.Tree.Tables[0])
	lastNumber := 0
	if old := p.before.Catalog.Table(original.database, original.table); old != nil && p.Tree.Verb != "CREATE" {
		for _, local := range old.ForeignKeys {
			lastNumber = max(lastNumber, generatedNumber(original.table, local.Name))
		}
	}
	var indexed []*key
	for i, k := range declared {
		d := k.declared
		number := generatedNumber(k.child.table, k.Name)
		if !k.remote && d.isNamed {
			continue
		}
		if !k.remote && number == lastNumber+1 {
			lastNumber++
			continue
		}
		var elements []string
		if indexOn(def, k.Columns) == nil && !sharesIndex(declared, i) {
			name := cmp.Or(d.Name.Name, d.Index.Name)
			if name != "" {
				name = value.Ident(name) + " "
			}
			elements = append(elements, "KEY "+name+"("+catalog.Idents(k.Columns)+")")
			indexed = append(indexed, k)
		}
		// With its name, the key would give that name to its index. It therefore has its own, which
		// a server does not drop when another one could take its place.
		if !k.remote {
			written := k.ForeignKey
			written.ParentDatabase = d.Parent.Schema.Name
			written.ParentTable = d.Parent.Name.Name
			// A server renames such a key with its table, so it gets the name from before that.
			written.Name = original.table + generatedInfix + strconv.Itoa(number)
			elements = append(elements, written.SQL(p.flavor))
		}
		p.text.replaceKey(d, elements)
		rewritten = true
	}
	if rewritten {
		if err := p.predictIndexes(def); err != nil {
			return err
		}
	}
	for _, k := range declared {
		index := indexOn(def, k.Columns)
		if index != nil && slices.Contains(indexed, k) && isInnoDB(def) {
			p.setGeneratedIndexes(p.edited, append(p.generatedIndexes(p.edited), index.Name))
		}
		if index == nil {
			generated := catalog.Index{Name: cmp.Or(k.declared.Name.Name, k.declared.Index.Name), Type: "BTREE"}
			for _, column := range k.Columns {
				generated.Parts = append(generated.Parts, catalog.IndexPart{Column: column})
			}
			def.AddIndex(generated)
		}
	}
	// Engines other than InnoDB create the index and ignore the key.
	if !isInnoDB(def) {
		p.keys = slices.DeleteFunc(p.keys, func(k *key) bool { return k.declared != nil })
	}
	return nil
}

// sharesIndex reports whether the index of another new key serves key i. Of two keys with the same
// columns, the later one gets the index.
func sharesIndex(keys []*key, i int) bool {
	for j, other := range keys {
		isPreferred := len(other.Columns) > len(keys[i].Columns) || j > i
		if isPreferred && startsWith(other.Columns, keys[i].Columns) {
			return true
		}
	}
	return false
}

// dropGeneratedIndexes makes the statement drop the generated indexes that its own indexes and keys
// replace. It reports whether there are any.
func (p *planner) dropGeneratedIndexes(def *catalog.Table, declared []*key) bool {
	var names []string
	var added [][]string
	for _, x := range parse.ElementsOf[*parse.IndexDef](p.Tree.Elements()) {
		if !x.IfNotExists {
			added = append(added, wholeColumns(def, catalog.IndexOf(p.text.source, x)))
		}
	}
	for _, k := range declared {
		added = append(added, k.Columns)
	}
	var kept []string
	for _, name := range p.generatedIndexes(p.edited) {
		at := slices.IndexFunc(def.Indexes, func(x catalog.Index) bool { return x.Name == name })
		// The statement may have dropped the index, or made it an ordinary one.
		if at < 0 || def.Indexes[at].Unique || p.namesIndex(name) {
			continue
		}
		own := wholeColumns(def, def.Indexes[at])
		isReplaced := len(own) > 0 &&
			slices.ContainsFunc(added, func(columns []string) bool { return startsWith(columns, own) })
		if isReplaced && p.text.canDropIndexes() {
			names = append(names, name)
			def.Indexes = slices.Delete(def.Indexes, at, at+1)
		} else {
			kept = append(kept, name)
		}
	}
	p.setGeneratedIndexes(p.edited, kept)
	if len(names) == 0 {
		return false
	}
	p.text.dropIndexes(names)
	return true
}

// generatedIndexes returns a copy of the table's vschema.TableDoc.GeneratedIndexes.
func (p *planner) generatedIndexes(n tableName) []string {
	return slices.Clone(p.document(n.database).Tables[n.table].GeneratedIndexes)
}

func (p *planner) setGeneratedIndexes(n tableName, names []string) {
	slices.Sort(names)
	names = slices.Compact(names)
	if !slices.Equal(names, p.generatedIndexes(n)) {
		p.editEntry(n, func(entry *vschema.TableDoc) { entry.GeneratedIndexes = names })
	}
}

// namesIndex reports whether the statement drops or renames an index.
func (p *planner) namesIndex(name string) bool {
	return slices.ContainsFunc(p.Tree.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.DropClause:
			return c.Part == parse.PartIndex && strings.EqualFold(c.Name.Name, name)
		case *parse.RenameClause:
			return c.Part == parse.PartIndex && strings.EqualFold(c.Old.Name, name)
		}
		return false
	})
}

// predictIndexes gives def the indexes of the rewritten statement. The names of unnamed ones depend
// on their order in it.
func (p *planner) predictIndexes(def *catalog.Table) error {
	sql := p.text.result()
	stmt, err := parse.Parse(sql, p.before.Mode)
	if err != nil {
		return errcode.Wrap(errcode.InternalFault, err, "the statement does not parse without its remote keys")
	}
	var old *catalog.Table
	if ddl.AltersTable(p.Tree) {
		n := p.name(p.Tree.Tables[0])
		old = p.before.Catalog.Table(n.database, n.table)
	}
	predicted, _ := p.draft(sql, ddl.Of(stmt), old)
	def.Indexes = predicted.Indexes
	return nil
}
