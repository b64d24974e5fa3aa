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
	// generated is for one that depends on no row, and differs in a replay. It is never compared.
	generated
)

// origins describes all values that a statement or a transaction stores in one table.
type origins struct {
	table   Target
	columns map[string]origin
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

func (o *origins) merge(later *origins) {
	o.isMixed = o.isMixed || later.isMixed
	o.hasCode = o.hasCode || later.hasCode
	o.isUpdated = o.isUpdated || later.isUpdated
	o.hasNewKeys = o.hasNewKeys || later.hasNewKeys
	for column, from := range later.columns {
		o.add(column, from)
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
		(*m)[t.name()] = &origins{table: t, columns: map[string]origin{}}
	}
	return (*m)[t.name()]
}

// columnCounts counts the rows of an INSERT by the way in which they fill one column.
type columnCounts struct{ given, generated int }

// countValues adds a row to ins.counts. hasNewKey is the result of asksForKey.
func (ins *insertion) countValues(row []parse.Expr, hasNewKey bool) {
	for i := range ins.Table.Columns {
		c, n := &ins.Table.Columns[i], &ins.counts[i]
		if ins.code == nil && n.given > 0 { // the further rows of a long statement change nothing
			continue
		}
		switch expr := ins.given(c, row); {
		case c.AutoIncrement && hasNewKey, ins.isGenerated(expr):
			n.generated++
		case expr != nil:
			n.given++
		case ins.hasGeneratedDefault(c):
			n.generated++
		}
	}
}

// hasGeneratedDefault is isGenerated for the default of a column.
func (ins *insertion) hasGeneratedDefault(c *catalog.Column) bool {
	if !c.DefaultIsExpr {
		return false
	}
	tokens, callsGenerator := parse.Lexemes([]byte(c.Default), ins.modeOf("")), false
	for i, x := range tokens {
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
		if ins.code == nil || n.generated == 0 || !hasTriggers(ins.Table) {
			continue
		}
		c := &ins.Table.Columns[i]
		if n.generated < ins.rows || ins.isRewritten(c) {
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
	for i, n := range ins.counts {
		switch c := &ins.Table.Columns[i]; {
		case n.generated == ins.rows && !slices.Contains(ins.rewritten, c):
			o.add(c.Name, generated)
		case n.given == 0 && slices.Contains(ins.varyingColumns, c):
			o.add(c.Name, varying)
		default:
			o.add(c.Name, computed)
		}
	}
}

// isGenerated reports whether an expression of stored code, which may be nil, consists of calls
// such as UUID() and of constants.
func (s *scope) isGenerated(expr parse.Expr) bool {
	if s.code == nil || expr == nil {
		return false
	}
	usesValues := false
	parse.Walk(expr, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Literal, *parse.Paren, *parse.Binary:
		case *parse.FuncCall:
			usesValues = usesValues || x.Name == "LAST_INSERT_ID"
		case *parse.ColumnRef:
			isCopy := isRowName(x.Table.Name.Name) && indexFold(s.code.generatedColumns, x.Name.Name) >= 0
			usesValues = usesValues || !isCopy
		default:
			usesValues = true
		}
		return !usesValues
	})
	return !usesValues && s.calls(parse.Lexemes(expr.Range().Text(s.src), s.mode))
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
