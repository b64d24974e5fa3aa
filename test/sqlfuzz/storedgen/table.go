package storedgen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// table has the integer columns id, k and u, and the columns c0 to c2 of any type. Its definition
// may have further columns, and all in any order.
type table struct {
	name    string
	columns []value
	// computed has the columns whose values only a server sets. Triggers may read them.
	computed []value
	// visible has the names of the columns for which an INSERT without a list needs values.
	visible []string
	// required has the names of the NOT NULL columns without a default, except id.
	required []string
	// nullableWithDefault has the names of the columns that allow NULL and have another default.
	nullableWithDefault []string
	// hasRepeatedIDs is true if only id and k together identify a row. Otherwise id does.
	hasRepeatedIDs bool
	// hasSerial is true if the primary key is the column serial.
	hasSerial bool
	// hasCode is true if c0 has one of the codeTypes and a unique key.
	hasCode bool
	// cascades is true if a foreign key passes its changes on to a later table.
	cascades bool
	// isParent is true if a foreign key refers to id. A new id that is also a duplicate could then
	// violate two constraints, of which a write may report either. Writes therefore only raise it.
	isParent bool
	ids      []int // of the initial rows
}

const keyColumns, initialRows = 3, 5

// order returns a list for ORDER BY in which no two rows are equal. Each of its columns takes the
// place of the %s in format.
func (t table) order(format string) string {
	if t.hasRepeatedIDs {
		return fmt.Sprintf(format, "id") + ", " + fmt.Sprintf(format, "k")
	}
	return fmt.Sprintf(format, "id")
}

func (t table) orderBy() string { return " ORDER BY " + t.order("%s") }

// visibleColumns returns the columns of an INSERT without a list. Those to which programs give no
// values have no type.
func (t table) visibleColumns() (columns []value) {
	for _, name := range t.visible {
		column := value{name: name}
		if i := slices.IndexFunc(t.columns, func(c value) bool { return c.name == name }); i >= 0 {
			column = t.columns[i]
		}
		columns = append(columns, column)
	}
	return columns
}

// idType returns a type for the column id. It has the values of intType, although -1 may not fit.
func idType(d dice) *dataType {
	t := intType()
	t.sql = d.oneOf("INT", "INT", "INT", "BIGINT", "INT UNSIGNED", "BIGINT UNSIGNED")
	return t
}

// codeTypes returns the types of keys that are strings. The first values differ in their first two
// bytes under any collation. Some of the others equal one of those, or have its prefix.
func codeTypes() []*dataType {
	codes := list("'a'|'bc1'|'e'|'12'|'x y'|'A'|'bc2'|'é'|'a '|''|'f'|'g'|'h'|'i'|'j'|'k'")
	odd := list("'much too long'|12")
	return []*dataType{
		{"VARCHAR(7)", text, codes, odd},
		{"CHAR(4) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci", text, codes, odd},
		{"VARBINARY(6)", binary, codes, odd},
		{"BINARY(4)", binary, codes, odd},
	}
}

// tableBuilder chooses the shape of a table.
type tableBuilder struct {
	dice
	*Schema
	*table
	// definitions has the columns, and constraints all other parts of CREATE TABLE.
	definitions, constraints []string
	// shardingKeys has the columns by which the table may be sharded, the likely ones repeatedly.
	shardingKeys []string
	notNull      []string
	// parent is nil, or the table to whose id the column reference refers.
	parent    *table
	reference string
}

// addTable defines the table with an index. The tables with the indexes in defined exist already.
func (s *Schema) addTable(d dice, index int, defined []int, isSharded bool) {
	s.tables[index].name = fmt.Sprint("t", index)
	b := &tableBuilder{dice: d, Schema: s, table: &s.tables[index], shardingKeys: list("id|id|k")}
	b.addIdentity()
	if len(defined) > 0 && d.chance(30) {
		parent := pick(d, defined)
		b.addForeignKey(&s.tables[parent], parent < index)
	}
	b.addIntegers()
	for i := range 3 {
		b.addColumn(fmt.Sprint("c", i))
	}
	b.addComputed()
	b.addIndexes()
	b.addCheck()
	if d.chance(50) {
		d.Shuffle(len(b.definitions), func(i, j int) {
			b.definitions[i], b.definitions[j] = b.definitions[j], b.definitions[i]
		})
	}
	var compared []string
	for _, definition := range b.definitions {
		name, _, _ := strings.Cut(definition, " ")
		if !strings.HasSuffix(definition, invisible) {
			b.visible = append(b.visible, name)
		}
		if name != serial {
			compared = append(compared, name)
		}
	}
	placement := " " + script.Placement + "(" + pick(d, b.shardingKeys) + ") */"
	if !isSharded {
		placement = d.oneOf("", "", " "+script.Placement+"REFERENCE */")
	}
	parts := strings.Join(slices.Concat(b.definitions, b.constraints), ", ")
	s.Tables = slices.Insert(s.Tables, 0, b.name)
	s.Create = append(s.Create, fmt.Sprintf("CREATE TABLE %s (%s)%s", b.name, parts, placement))
	s.Contents = append(s.Contents, "SELECT "+strings.Join(compared, ", ")+" FROM "+b.name+b.orderBy())
	s.Fill = append(s.Fill, "INSERT INTO "+b.name+" ("+names(b.columns)+") VALUES "+b.rows())
}

const (
	// serial is the name of an AUTO_INCREMENT column.
	serial    = "n"
	invisible = " INVISIBLE"
)

// addIdentity adds id, and the keys that identify a row.
func (b *tableBuilder) addIdentity() {
	id, attributes := value{"id", idType(b.dice)}, " NOT NULL"
	b.constraints = append(b.constraints, b.choose(
		option{6, func() string { return "PRIMARY KEY (id)" }},
		option{3, func() string {
			b.hasRepeatedIDs, b.shardingKeys = true, list("id|k|k|k, id")
			return b.oneOf("PRIMARY KEY (k, id)", "PRIMARY KEY (k, id)", "PRIMARY KEY (id, k)")
		}},
		option{3, func() string {
			b.hasSerial, b.shardingKeys = true, append(b.shardingKeys, serial, serial)
			return "PRIMARY KEY (" + serial + "), UNIQUE (id)"
		}},
		option{3, func() string {
			b.hasCode, b.shardingKeys = true, append(b.shardingKeys, "c0", "c0", "c0")
			return b.oneOf("PRIMARY KEY (c0), UNIQUE (id)", "PRIMARY KEY (id), UNIQUE (c0)",
				"PRIMARY KEY (id), UNIQUE (c0(2))")
		}},
		option{1, func() string { return "UNIQUE (id)" }},
		// The gateway finds no key that identifies a row, but the CHECK keeps the rows in order.
		option{1, func() string {
			attributes = " NULL"
			return "UNIQUE (id), CHECK (id IS NOT NULL)"
		}},
	))
	b.define(id, attributes)
	if b.hasSerial {
		b.definitions = slices.Insert(b.definitions, 0,
			serial+" BIGINT UNSIGNED NOT NULL AUTO_INCREMENT"+b.oneOf("", "", "", invisible))
	}
}

// addForeignKey makes k or u refer to parent. Like a trigger, a cascade changes only later tables.
func (b *tableBuilder) addForeignKey(parent *table, mayCascade bool) {
	if parent.hasRepeatedIDs {
		return
	}
	b.parent, b.reference, parent.isParent = parent, b.oneOf("k", "u"), true
	actions := ""
	if mayCascade && b.chance(75) {
		parent.cascades = true
		actions = b.oneOf(" ON DELETE CASCADE", " ON DELETE CASCADE ON UPDATE CASCADE")
		if b.reference == "u" && b.chance(50) {
			actions = " ON DELETE SET NULL" + b.oneOf("", " ON UPDATE SET NULL", " ON UPDATE CASCADE")
		}
	}
	if b.reference == "k" { // the key is local if the parent is sharded by id
		b.shardingKeys = append(b.shardingKeys, "k", "k")
	}
	b.constraints = append(b.constraints,
		fmt.Sprintf("FOREIGN KEY (%s) REFERENCES %s (id)%s", b.reference, parent.name, actions))
}

// addIntegers adds k and u.
func (b *tableBuilder) addIntegers() {
	column := func(name string) value {
		if name == b.reference {
			return value{name, b.parent.columns[0].dataType}
		}
		return value{name, intType()}
	}
	if !b.hasRepeatedIDs && b.chance(25) {
		b.define(column("k"), " NULL DEFAULT 1")
	} else {
		b.define(column("k"), " NOT NULL DEFAULT 1")
	}
	b.define(column("u"), " NULL")
}

// addColumn adds a column of any type.
func (b *tableBuilder) addColumn(name string) {
	if name == "c0" && b.hasCode {
		code := pick(b.dice, codeTypes())
		// With a unique key on its prefix, MySQL finds the padded value '12\0\0' for c0 = '12'.
		hasPrefixKey := strings.HasSuffix(b.constraints[0], "(c0(2))")
		if !b.IsMariaDB && hasPrefixKey && code.sql == "BINARY(4)" {
			code.sql = "VARBINARY(6)"
		}
		b.define(value{name, code}, " NOT NULL")
		return
	}
	c, attributes := value{name, pick(b.dice, b.types)}, " NULL"
	if b.chance(20) {
		attributes = " NOT NULL"
	}
	switch {
	case b.chance(12):
		attributes += " DEFAULT (" + b.defaultExpression(c.dataType) + ")"
	case !c.isLong() && b.chance(50):
		attributes += " DEFAULT " + pick(b.dice, c.fit)
	}
	// MariaDB requires a default for an invisible column. MySQL's INSERT without a list of columns
	// ignores one that is an expression.
	mayBeInvisible := attributes != " NOT NULL" && (b.IsMariaDB || !strings.Contains(attributes, "DEFAULT ("))
	if mayBeInvisible && b.chance(8) {
		attributes += invisible
	}
	b.define(c, attributes)
}

func (b *tableBuilder) defaultExpression(t *dataType) string {
	switch {
	case t.class == integer, t.class == fraction:
		return "1 + 2"
	case t.class == text, t.class == binary:
		return b.oneOf("'a'", "CONCAT('a', 'b')")
	case t.class == temporal:
		return b.oneOf("CURRENT_DATE", "CURRENT_DATE + INTERVAL 1 DAY")
	case t.sql == "JSON":
		return "JSON_ARRAY()"
	}
	return t.fit[0]
}

// define adds a column that programs use.
func (b *tableBuilder) define(c value, attributes string) {
	b.columns, b.definitions = append(b.columns, c), append(b.definitions, c.name+" "+c.sql+attributes)
	if strings.HasPrefix(attributes, " NOT NULL") {
		b.notNull = append(b.notNull, c.name)
	}
	if attributes == " NOT NULL" && c.name != "id" {
		b.required = append(b.required, c.name)
	}
	if strings.HasPrefix(attributes, " NULL DEFAULT") {
		b.nullableWithDefault = append(b.nullableWithDefault, c.name)
	}
}

// addComputed may add columns whose values only a server computes.
func (b *tableBuilder) addComputed() {
	add := func(name, sql, attributes string) {
		b.definitions = append(b.definitions, name+" "+sql+attributes)
		// Without a key, gateways refuse a trigger that reads the new value.
		if slices.Contains(b.notNull, "id") {
			t := b.types[slices.IndexFunc(b.types, func(t *dataType) bool { return t.sql == sql })]
			b.computed = append(b.computed, value{name, t})
		}
	}
	// MySQL sets the time when NULL replaces NULL in a column that has a default.
	if b.chance(25) && (b.IsMariaDB || len(b.nullableWithDefault) == 0) {
		add("changed", "TIMESTAMP", " NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP")
	}
	// The servers allow no cascade into a column that a stored column uses.
	if b.chance(25) && b.parent == nil {
		// With a BEFORE trigger, MySQL computes the column from a NULL for which it then stores 0.
		total := "u * 2"
		if b.IsMariaDB {
			total = "k + u"
		}
		add("total", "BIGINT", " AS ("+total+") "+b.oneOf("STORED", "VIRTUAL"))
	}
}

// addIndexes adds further indexes. Each unique one has u, in which the initial rows differ.
func (b *tableBuilder) addIndexes() {
	var parts []string
	for _, c := range b.columns[keyColumns:] {
		switch {
		case c.sql == "JSON":
		case c.isLong():
			parts = append(parts, c.name+"(2)")
		default:
			parts = append(parts, c.name)
		}
	}
	add := func(percent int, index string) {
		if b.chance(percent) {
			b.constraints = append(b.constraints, index)
		}
	}
	add(35, "UNIQUE (u)")
	add(15, "UNIQUE (k, u)")
	add(20, "KEY (k)")
	for _, part := range parts {
		add(15, b.oneOf("KEY ("+part+")", "KEY ("+part+")", "KEY (k, "+part+")"))
		add(5, "UNIQUE (u, "+part+")")
	}
}

// addCheck may add a constraint that the initial rows meet.
func (b *tableBuilder) addCheck() {
	// The servers allow no cascade into a column that a CHECK uses.
	if b.chance(20) && b.parent == nil {
		b.constraints = append(b.constraints, "CHECK ("+b.oneOf("k <> 7", "u < 10", "k < 7 OR u IS NULL")+")")
	}
}

// rows returns the initial rows, as the list of an INSERT.
func (b *tableBuilder) rows() string {
	var rows []string
	for i, id := range b.Perm(8)[:initialRows] {
		id, k, u := id+1, 1+b.IntN(6), i
		switch b.reference {
		case "k":
			k = pick(b.dice, b.parent.ids)
		case "u":
			u = b.parent.ids[i]
		}
		if b.hasRepeatedIDs && b.reference != "k" && i < 2 { // these two rows differ only in k
			id, k = 9, 1+i
		}
		row := []string{fmt.Sprint(id), fmt.Sprint(k), b.oneOf("NULL", fmt.Sprint(u), fmt.Sprint(u))}
		for _, c := range b.columns[keyColumns:] {
			row = append(row, pick(b.dice, c.fit))
		}
		if b.hasCode {
			row[keyColumns] = b.columns[keyColumns].fit[i]
		}
		for j, c := range b.columns {
			if c.name != "id" && !slices.Contains(b.notNull, c.name) && b.chance(15) {
				row[j] = "NULL"
			}
		}
		b.ids, rows = append(b.ids, id), append(rows, "("+strings.Join(row, ", ")+")")
	}
	return strings.Join(rows, ", ")
}
