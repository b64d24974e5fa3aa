package keyed

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// origin says whether a digest may omit the new values of a column. Of several origins, the lowest
// counts. Comparing too much can only make an agent refuse a replay.
type origin uint8

const (
	// computed is for any other value. It is always compared.
	computed origin = iota + 1
	// varying is for one that a trigger derives from a call such as UUID(), and possibly from an
	// input. It is compared only if the inputs are not.
	varying
	// generated is for one that depends on no row, and differs in a replay.
	generated
)

// formula is the expression of a generated value. The zero value stands for the column's default or
// counter. A column may have only one, because an input could choose among several.
type formula struct {
	src  []byte
	expr parse.Expr
}

func (f formula) equals(other formula) bool {
	if f.expr == nil || other.expr == nil {
		return f.expr == other.expr
	}
	return parse.SameExpr(f.src, f.expr, other.src, other.expr)
}

// origins describes all values that a statement or a transaction stores in one table.
type origins struct {
	table   Target
	columns map[string]origin
	// formulas has an entry for each column that has got a generated value.
	formulas map[string]formula
	// hasNamesake is true if this also describes a table whose name differs only in case.
	hasNamesake bool
	// isMixed is true if a column has several origins, and hasCode if stored code writes the table.
	isMixed, hasCode bool
	// isUpdated is true if existing rows may get new values, and hasNewKeys if they may get new
	// unique keys.
	isUpdated, hasNewKeys bool
}

func (o *origins) add(column string, from origin) {
	if earlier := o.columns[column]; earlier != 0 && earlier != from {
		o.isMixed = true
		from = min(from, earlier)
	}
	o.columns[column] = from
}

func (o *origins) addFormula(column string, f formula) {
	if earlier, exists := o.formulas[column]; exists && !earlier.equals(f) {
		o.isMixed = true
		o.columns[column] = computed
	}
	o.formulas[column] = f
}

// mixesRandomValues reports whether outputs could not omit all that stored code has generated.
func (o *origins) mixesRandomValues() bool {
	updatesBesideGenerated := o.isUpdated && len(o.formulas) > 0
	return o.hasCode && (o.isMixed || updatesBesideGenerated)
}

func (o *origins) merge(later *origins) {
	o.hasNamesake = o.hasNamesake || later.hasNamesake
	o.isMixed = o.isMixed || later.isMixed
	o.hasCode = o.hasCode || later.hasCode
	o.isUpdated = o.isUpdated || later.isUpdated
	o.hasNewKeys = o.hasNewKeys || later.hasNewKeys
	for column, from := range later.columns {
		o.add(column, from)
	}
	for column, f := range later.formulas {
		o.addFormula(column, f)
	}
}

// name returns the name by which a gateway's plans know the table, in lower case.
func (t Target) name() string { return strings.ToLower(t.Database.Name + "." + t.Table.Name) }

// originsByTable is keyed by Target.name.
type originsByTable map[string]*origins

func (m *originsByTable) of(t Target) *origins {
	if *m == nil {
		*m = originsByTable{}
	}
	if (*m)[t.name()] == nil {
		(*m)[t.name()] = &origins{table: t, columns: map[string]origin{}, formulas: map[string]formula{}}
	}
	o := (*m)[t.name()]
	o.hasNamesake = o.hasNamesake || o.table.Table.Name != t.Table.Name
	return o
}

// columnCounts counts the rows of an INSERT by the way in which they fill one column.
type columnCounts struct {
	given, generated int
	// volatile counts those of given that may differ in a replay, such as a copied key.
	volatile int
}

// countValues adds a row to ins.counts. hasNewKey is the result of asksForKey.
func (ins *insertion) countValues(row []parse.Expr, hasNewKey bool) {
	for i := range ins.Table.Columns {
		c, n := &ins.Table.Columns[i], &ins.counts[i]
		if ins.code == nil && n.given > 0 { // the further rows of a long statement change nothing
			continue
		}
		switch expr := ins.given(c, row); {
		case c.AutoIncrement && ins.code == nil: // the client knows these keys, and a replay repeats them
			n.given++
		case c.AutoIncrement && hasNewKey, expr == nil && ins.hasGeneratedDefault(c):
			n.generated++
			ins.origins.of(ins.Target).addFormula(c.Name, formula{})
		case expr == nil:
		case !ins.isVolatile(expr):
			n.given++
		case ins.isSelfContained(expr):
			if isReference(ins.Table, c) { // a replay could choose a parent that is deleted later
				ins.reject("a random value for the foreign key " + ins.Table.Name + "." + c.Name)
			}
			n.generated++
			ins.origins.of(ins.Target).addFormula(c.Name, formula{ins.src, expr})
		default:
			n.given++
			n.volatile++
			ins.keepsRandomValues = true
		}
	}
}

func isReference(t *catalog.Table, c *catalog.Column) bool {
	hasColumn := func(key catalog.ForeignKey) bool { return indexFold(key.Columns, c.Name) >= 0 }
	return slices.ContainsFunc(t.ForeignKeys, hasColumn)
}

// hasGeneratedDefault reports whether a default consists of calls such as UUID() and of constants.
func (ins *insertion) hasGeneratedDefault(c *catalog.Column) bool {
	if !c.DefaultIsExpr {
		return false
	}
	tokens, callsGenerator := parse.Lexemes([]byte(c.Default), ins.modeOf("")), false
	for i, x := range tokens {
		if readsSession := x.Variable != "" || x.Word == "LAST_INSERT_ID"; readsSession {
			return false
		}
		if tokens.At(i+1).Word == "(" {
			callsGenerator = callsGenerator || props.Function(x.Word).Is(props.Generator|props.Sequence)
		} else if x.Name != "" && ins.Table.Column(x.Name) != nil {
			return false
		}
	}
	return callsGenerator
}

func (ins *insertion) isRewritten(c *catalog.Column) bool {
	return props.Env{Mode: ins.mode}.TriggerAssignsOn("INSERT", ins.Table, c.Name)
}

// generatedByCode returns the columns in which the table's triggers see a generated value of other
// stored code. It rejects a statement for which they may see other values there too.
func (ins *insertion) generatedByCode() (names []string) {
	for i, n := range ins.counts {
		if ins.code == nil || n.generated+n.volatile == 0 || !hasTriggers(ins.Table) {
			continue
		}
		c := &ins.Table.Columns[i]
		if n.generated+n.volatile < ins.rows || ins.isRewritten(c) {
			ins.reject("both given and random values for " + ins.Table.Name + "." + c.Name)
		}
		names = append(names, c.Name)
	}
	return names
}

// noteOrigins records those of the new rows. The table's triggers must have been read.
func (ins *insertion) noteOrigins() {
	o := ins.origins.of(ins.Target)
	o.hasCode = o.hasCode || ins.code != nil
	// A varying column may have the only copy of a given value that a trigger has overwritten.
	losesGivenValue := slices.ContainsFunc(ins.rewritten, func(c *catalog.Column) bool {
		return ins.counts[ins.Table.ColumnIndex(c.Name)].given > 0
	})
	for i, n := range ins.counts {
		switch c := &ins.Table.Columns[i]; {
		case n.generated == ins.rows && !slices.Contains(ins.rewritten, c):
			o.add(c.Name, generated)
		case n.given == 0 && !losesGivenValue && slices.Contains(ins.varyingColumns, c):
			o.add(c.Name, varying)
		default:
			o.add(c.Name, computed)
		}
	}
}

// isVolatile reports whether an expression of stored code may have another value in a replay.
func (s *scope) isVolatile(expr parse.Expr) bool {
	return s.code != nil && s.calls(parse.Lexemes(expr.Range().Text(s.src), s.mode))
}

// isSelfContained reports whether an expression consists of constants and of built-in functions
// that cannot pass on a value. A copy of a generated key does not, because it says which row is
// meant.
func (s *scope) isSelfContained(expr parse.Expr) bool {
	usesValues := false
	parse.Walk(expr, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Literal, *parse.Paren, *parse.Binary:
		case *parse.FuncCall:
			usesValues = usesValues || x.Name == "LAST_INSERT_ID"
		default:
			usesValues = true
		}
		return !usesValues
	})
	return !usesValues && !s.callsStored(expr)
}

// noteUpdated records that an update or a cascade may change some columns.
func (a *analysis) noteUpdated(t Target, columns []string, isByCode bool) {
	for _, name := range columns {
		c := t.Table.Column(name)
		if c == nil {
			continue
		}
		o := a.origins.of(t)
		o.add(c.Name, computed)
		o.isUpdated = true
		o.hasCode = o.hasCode || isByCode
		o.hasNewKeys = o.hasNewKeys || slices.Contains(slices.Concat(uniqueKeys(t.Table)...), c)
	}
}
