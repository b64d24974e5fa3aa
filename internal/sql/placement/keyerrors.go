package placement

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// The functions in this file refuse what a server would refuse if it had the remote keys. The
// numbers and texts are those of MySQL 8.4 and 9.7, and of MariaDB 10.11 and 11.8.

func noKeyColumn(name string) error {
	return wire.Errorf(errno.NoSuchKeyColumn, "Key column '%s' doesn't exist in table", name)
}

func noTable(n tableName) error { return wire.Errorf(errno.NoSuchTable, "Table '%s' doesn't exist", n) }

func quoted(n tableName) string { return value.Ident(n.database) + "." + value.Ident(n.table) }

// malformed returns MySQL's error for an invalid key, or the one that MariaDB has for all of them.
func (p *planner) malformed(number uint16, format string, args ...any) error {
	if p.flavor.IsMariaDB() {
		return wire.Errorf(errno.CannotCreateTable,
			`Can't create table %s (errno: 150 "Foreign key constraint is incorrectly formed")`,
			quoted(p.name(p.Tree.Tables[0])))
	}
	return wire.Errorf(number, format, args...)
}

// checkKeys checks the keys that the statement adds, renames or gives a parent.
func (p *planner) checkKeys() error {
	for _, k := range p.keys {
		isUnknownToServers := k.wasRemote || k.remote
		isNew := k.declared != nil || k.isReopened && p.change.Moves == nil
		if isUnknownToServers && isNew {
			if err := p.checkDefinition(k); err != nil {
				return err
			}
		}
		// The names of keys are unique in a database.
		isDuplicate := func(other *key) bool {
			return other != k && other.child.database == k.child.database && strings.EqualFold(other.Name, k.Name)
		}
		if !k.hasNewName || !slices.ContainsFunc(p.keys, isDuplicate) {
			continue
		}
		if p.flavor.IsMariaDB() {
			return wire.Errorf(errno.CannotCreateTable,
				`Can't create table %s (errno: 121 "Duplicate key on write or update")`, quoted(k.child))
		}
		return wire.Errorf(errno.DuplicateConstraint, "Duplicate foreign key constraint name '%s'", k.Name)
	}
	return nil
}

func (p *planner) checkDefinition(k *key) error {
	child := p.def(k.child)
	for _, name := range k.Columns {
		switch c := child.Column(name); {
		case c == nil:
			return noKeyColumn(name)
		case k.setsNull() && !c.Nullable:
			return p.malformed(errno.KeyColumnNotNull, notNullText, name, k.Name)
		}
	}
	if t := p.Tree.Table; t != nil && t.Partitioning != nil && k.touches(p.edited) {
		return p.partitioned()
	}

	parent := p.def(k.parent())
	switch {
	case parent != nil && isInnoDB(parent):
	case p.NoKeyChecks || k.declared == nil:
		return nil
	default:
		return p.malformed(errno.CannotOpenParent, "Failed to open the referenced table '%s'", k.ParentTable)
	}
	for _, name := range k.ParentColumns {
		if parent.Column(name) == nil {
			return p.malformed(errno.NoParentColumn, "Failed to add the foreign key constraint. "+
				"Missing column '%s' for constraint '%s' in the referenced table '%s'", name, k.Name, k.ParentTable)
		}
	}
	for i, name := range k.Columns {
		if !compatible(&child.Column(name).Type, &parent.Column(k.ParentColumns[i]).Type) {
			return p.malformed(errno.IncompatibleKeyColumns, incompatibleText, name, k.ParentColumns[i], k.Name)
		}
	}
	const missing = "Failed to add the foreign key constraint. " +
		"Missing %s for constraint '%s' in the referenced table '%s'"
	needsUnique := p.flavor.NeedsUniqueParentKey() && !p.NonStandardKeys
	isUniqueKey := func(x catalog.Index) bool {
		return x.Unique && len(x.Parts) == len(k.Columns) && sameNames(wholeColumns(parent, x), k.ParentColumns)
	}
	if needsUnique && !slices.ContainsFunc(parent.Indexes, isUniqueKey) {
		return p.malformed(errno.NoUniqueParentKey, missing, "unique key", k.Name, k.ParentTable)
	}
	if parentIndex(parent, k.ParentColumns) == nil {
		return p.malformed(errno.NoParentIndex, missing, "index", k.Name, k.ParentTable)
	}
	return nil
}

const (
	notNullText      = "Column '%s' cannot be NOT NULL: needed in a foreign key constraint '%s' SET NULL"
	incompatibleText = "Referencing column '%s' and referenced column '%s' in foreign key constraint '%s' " +
		"are incompatible."
)

func (k *key) setsNull() bool { return k.OnDelete == "SET NULL" || k.OnUpdate == "SET NULL" }

func (p *planner) partitioned() error {
	if p.flavor.IsMariaDB() {
		return wire.Errorf(errno.PartitionedForeignKey, "Partitioned tables do not support FOREIGN KEY")
	}
	return wire.Errorf(errno.PartitionedForeignKey,
		"Foreign keys are not yet supported in conjunction with partitioning")
}

// parentIndex is like indexOn, but counts the columns of the primary key that InnoDB appends to
// every index.
func parentIndex(def *catalog.Table, columns []string) *catalog.Index {
	for i, index := range def.Indexes {
		all := wholeColumns(def, index)
		if primary := def.PrimaryKey(); primary != nil && len(all) == len(index.Parts) {
			for _, name := range wholeColumns(def, *primary) {
				if indexFold(all, name) < 0 {
					all = append(all, name)
				}
			}
		}
		if startsWith(all, columns) {
			return &def.Indexes[i]
		}
	}
	return nil
}

// compatible reports whether a foreign key can connect two types. InnoDB also accepts some types
// that are merely stored alike, such as DATETIME and TIMESTAMP, but never finds a parent for them.
func compatible(a, b *catalog.Type) bool {
	switch {
	case a.Base == "" || b.Base == "": // an expression of CREATE TABLE ... SELECT
		return true
	case a.Kind != b.Kind:
		return false
	case a.Kind == value.KindBytes:
		return true
	case a.Kind == value.KindString:
		// A draft guesses this suffix for the default collation of the less common character sets.
		isRare := a.Charset != "utf8mb4" && a.Charset != "latin1"
		isGuess := strings.HasSuffix(a.Collation, "_general_ci") || strings.HasSuffix(b.Collation, "_general_ci")
		mayBeEqual := a.Charset == b.Charset && isRare && isGuess
		return a.Collation == b.Collation || mayBeEqual
	}
	return a.Base == b.Base
}

// checkDrop refuses to drop the parent of a table that stays.
func (p *planner) checkDrop(names []tableName) error {
	// If an entry is at stake, the local keys count too. MariaDB drops the tables one by one, and
	// would keep only those that a key still refers to.
	isAllOrNothing := slices.ContainsFunc(names, p.isDeclared)
	for _, k := range p.keys {
		parent := slices.Index(names, k.parent())
		child := slices.Index(names, k.child)
		childStays := child < 0 || p.flavor.IsMariaDB() && child > parent
		isChecked := !p.NoKeyChecks && (k.remote || isAllOrNothing)
		if parent >= 0 && childStays && isChecked {
			return p.isReferenced(k)
		}
	}
	return nil
}

func (p *planner) isReferenced(k *key) error {
	if p.flavor.IsMariaDB() {
		return wire.Errorf(errno.RowIsReferenced, referencedText)
	}
	return wire.Errorf(errno.CannotDropParent,
		"Cannot drop table '%s' referenced by a foreign key constraint '%s' on table '%s'.",
		k.ParentTable, k.Name, k.child.table)
}

const referencedText = "Cannot delete or update a parent row: a foreign key constraint fails"

func (p *planner) checkTruncate(n tableName) error {
	if p.NoKeyChecks || p.def(n) == nil {
		return nil
	}
	for _, k := range p.keys {
		if !k.remote || k.parent() != n || k.child == n {
			continue
		}
		detail := quoted(k.child) + ", CONSTRAINT " + value.Ident(k.Name)
		if p.flavor.IsMariaDB() {
			detail += " FOREIGN KEY (" + catalog.Idents(k.Columns) + ") REFERENCES " + quoted(n) +
				" (" + catalog.Idents(k.ParentColumns) + ")"
		}
		return wire.Errorf(errno.CannotTruncateParent,
			"Cannot truncate a table referenced in a foreign key constraint (%s)", detail)
	}
	return nil
}

// checkAlter checks ALTER TABLE against the remote keys that the table had and keeps. The keys
// still have the old names of its columns.
func (p *planner) checkAlter(n tableName, old *catalog.Table) error {
	def := p.def(n)
	isPartitioned := slices.ContainsFunc(p.Tree.Clauses, func(clause parse.AlterClause) bool {
		_, ok := clause.(*parse.Partitioning)
		return ok
	})
	changesEngine := isInnoDB(old) && !isInnoDB(def)
	for _, k := range p.keys {
		if !k.remote || !k.touches(n) {
			continue
		}
		switch {
		case p.flavor.IsMariaDB() && (changesEngine || isPartitioned):
			return wire.Errorf(errno.TableIsReferenced, referencedText)
		case changesEngine:
			return wire.Errorf(errno.KeyNeedsEngine,
				"Cannot change table's storage engine because the table participates in a foreign key constraint.")
		case isPartitioned:
			return p.partitioned()
		}
		for _, isParent := range []bool{false, true} {
			if side := (keySide{k, isParent}); side.table() == n {
				if err := p.checkSide(side, old); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// keySide is the child or the parent of a key.
type keySide struct {
	*key
	isParent bool
}

func (s keySide) table() tableName {
	if s.isParent {
		return s.parent()
	}
	return s.child
}

func (s keySide) columns() []string {
	if s.isParent {
		return s.ParentColumns
	}
	return s.Columns
}

func (s keySide) index(def *catalog.Table, columns []string) *catalog.Index {
	if s.isParent {
		return parentIndex(def, columns)
	}
	return indexOn(def, columns)
}

// checkSide checks that an altered table keeps the columns and the index that a key needs.
func (p *planner) checkSide(s keySide, old *catalog.Table) error {
	def := p.def(s.table())
	names := renamedColumns(p.Tree)
	oldIndex := s.index(old, s.columns())
	for i, name := range s.columns() {
		was := old.Column(name)
		c := def.Column(names.of(name))
		switch {
		case was == nil:
		case c == nil || dropsColumn(p.Tree, name):
			return p.columnIsNeeded(s, name, oldIndex)
		case !s.isParent && s.setsNull() && !c.Nullable:
			return wire.Errorf(errno.KeyColumnNotNull, notNullText, name, s.Name)
		default:
			if err := p.checkType(s, i, was, c); err != nil {
				return err
			}
		}
	}
	if oldIndex != nil && s.index(def, names.all(s.columns())) == nil {
		return indexIsNeeded(oldIndex)
	}
	return nil
}

func indexIsNeeded(index *catalog.Index) error {
	return wire.Errorf(errno.KeyNeedsIndex, "Cannot drop index '%s': needed in a foreign key constraint", index.Name)
}

func (p *planner) columnIsNeeded(s keySide, column string, index *catalog.Index) error {
	const text = "Cannot drop column '%s': needed in a foreign key constraint '%s'"
	mariaDB := p.flavor.IsMariaDB()
	switch {
	case s.isParent && mariaDB:
		return wire.Errorf(errno.KeyNeedsParentColumn, text+" of table %s", column, s.Name, quoted(s.child))
	case s.isParent:
		return wire.Errorf(errno.KeyNeedsParentColumn, text+" of table '%s'", column, s.Name, s.child.table)
	case mariaDB && index != nil && len(index.Parts) == 1: // it drops the index first
		return indexIsNeeded(index)
	}
	return wire.Errorf(errno.KeyNeedsColumn, text, column, s.Name)
}

// checkType checks the new definition of column i of a key.
func (p *planner) checkType(s keySide, i int, was, c *catalog.Column) error {
	sameKind := was.Base == c.Base && was.Kind == c.Kind && was.Scale == c.Scale
	isInteger := c.Kind == value.KindInt || c.Kind == value.KindUint
	isWidened := strings.HasPrefix(c.Base, "var") && c.Length > was.Length
	keepsLength := isInteger || isWidened || c.Length == was.Length // a display width does not count
	// AUTO_INCREMENT renumbers a parent whose key is 0.
	isRenumbered := s.isParent && c.AutoIncrement && !was.AutoIncrement
	refusesRenumbering := !p.NoKeyChecks && !p.flavor.IsMariaDB()
	keepsType := sameKind && keepsLength && compatible(&was.Type, &c.Type)
	if keepsType && !(isRenumbered && refusesRenumbering) {
		return nil
	}

	other := keySide{s.key, !s.isParent}
	otherName := other.columns()[i]
	if other.table() == s.table() {
		otherName = renamedColumns(p.Tree).of(otherName)
	}
	counterpart := p.def(other.table()).Column(otherName)
	fits := counterpart == nil || compatible(&c.Type, &counterpart.Type)
	// The usual way to convert the character set of related tables is one by one without checks.
	bothText := counterpart != nil && c.Kind == value.KindString && counterpart.Kind == value.KindString
	switch {
	case p.NoKeyChecks && (fits || bothText):
		return nil
	case !fits && !p.flavor.IsMariaDB():
		return wire.Errorf(errno.IncompatibleKeyColumns, incompatibleText, s.Columns[i], s.ParentColumns[i], s.Name)
	}
	const text = "Cannot change column '%s': used in a foreign key constraint '%s'"
	if s.isParent {
		return wire.Errorf(errno.CannotChangeParentColumn, text+" of table '%s'", was.Name, s.Name, s.child)
	}
	return wire.Errorf(errno.CannotChangeKeyColumn, text, was.Name, s.Name)
}
