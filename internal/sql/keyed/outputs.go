package keyed

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file decides which new values a Trace compares. See inputs.go for the reason.

// origins says where the values of one table's columns come from.
type origins struct {
	table Target
	// isGenerated has an entry for each column that stored code or a default expression writes. It
	// is true if all its values are generated ones, which depend on no row and differ in a replay.
	isGenerated map[string]bool
	// isUpdated is true if some of those values are for existing rows.
	isUpdated bool
}

func (o *origins) add(column string, isGenerated bool) {
	wasGenerated, isKnown := o.isGenerated[column]
	o.isGenerated[column] = isGenerated && (wasGenerated || !isKnown)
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
		(*m)[t.name()] = &origins{table: t, isGenerated: map[string]bool{}}
	}
	return (*m)[t.name()]
}

// noteOrigins records where one row gets its values. hasNewKey is the result of asksForKey.
func (ins *insertion) noteOrigins(row []parse.Expr, hasNewKey bool) {
	for i := range ins.Table.Columns {
		c := &ins.Table.Columns[i]
		if ins.code == nil && !c.DefaultIsExpr {
			continue
		}
		expr := ins.given(c, row)
		isNew := c.AutoIncrement && hasNewKey || ins.isGenerated(expr)
		if isNew && ins.code != nil {
			ins.generatedColumns = append(ins.generatedColumns, c.Name)
		}
		if ins.hasRun() && (ins.code != nil || expr == nil) {
			// Any other part of a default follows from columns that are compared.
			isDefault := expr == nil && c.DefaultIsExpr
			ins.origins.of(ins.Target).add(c.Name, (isNew || isDefault) && !slices.Contains(ins.rewritten, c))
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

// noteUpdated records that an update may change some columns.
func (s *scope) noteUpdated(t Target, columns []string) {
	for _, name := range columns {
		c := t.Table.Column(name)
		if c != nil && (s.code != nil || hasTriggers(t.Table)) {
			s.origins.of(t).add(c.Name, false)
			s.origins.of(t).isUpdated = true
		}
		// A committed read would not find an input by a key that it has had only for a while.
		if c != nil && slices.Contains(slices.Concat(uniqueKeys(t.Table)...), c) {
			s.hasUnnamedInputs = true
		}
	}
}

// noteMovedRows records that rows of a table may have got keys that no selection has.
func (a *analysis) noteMovedRows(t Target) {
	rows := &selection{Rows: Rows{Source: Source{Target: t}}}
	rows.add(filter{isPartial: true})
	a.use(rows, outputs)
}

// NoteVolatile records that a replay may generate other values in a table, which is named as
// DATABASE.TABLE. Call it before the first Follow.
func (t *Trace) NoteVolatile(table string) {
	if table = strings.ToLower(table); !slices.Contains(t.volatile, table) {
		t.volatile = append(t.volatile, table)
	}
}

// NoteAppended records that the transaction has only added rows to such a table, and that their
// AUTO_INCREMENT keys are above some value. Call it after the last Add.
func (t *Trace) NoteAppended(table string, above uint64) {
	// The caller knows only what the triggers of the client's writes do, and not the procedures.
	o := t.origins[strings.ToLower(table)]
	if o == nil || o.isUpdated {
		return
	}
	if id := o.table.Table.AutoIncrement(); id == nil || !o.isGenerated[id.Name] {
		return
	}
	if t.appendedAbove == nil {
		t.appendedAbove = map[string]uint64{}
	}
	t.appendedAbove[strings.ToLower(table)] = above
}

// isNeeded reports whether the rows of a source must be found. Outputs usually need not.
func (t *Trace) isNeeded(s *Source) bool {
	if s.Use != outputs || s.maySkip {
		return true
	}
	_, isAppended := t.appendedAbove[s.name()]
	mayHaveCopies := t.origins[s.name()] != nil || hasTriggers(s.Table)
	return t.needsOutputs() && mayHaveCopies && !isAppended
}

// needsOutputs reports whether the outputs still stand in for the inputs.
func (t *Trace) needsOutputs() bool { return t.hasInputs && !t.lacksOutputs }

// compare passes rows with the use Before, After or Changes to r.
func (t *Trace) compare(rows Rows, r Reader) error {
	if rows.Use == Before || !slices.Contains(t.volatile, rows.name()) {
		return r.Compare(rows)
	}
	old := rows
	old.Use = Overwritten
	if rows.Use == After {
		old.Use = Before
	}
	if err := r.Compare(old); err != nil {
		return err
	}
	if !t.hasInputs && !rows.maySkip {
		return nil
	}
	return t.compareOutputs(rows, r)
}

// compareOutputs has r compare the changes of some rows, except for generated values.
func (t *Trace) compareOutputs(rows Rows, r Reader) error {
	rows.Use = Changes
	if o := t.origins[rows.name()]; o != nil {
		rows.isOmitted = func(c *catalog.Column) bool { return o.isGenerated[c.Name] }
	}
	if above, isAppended := t.appendedAbove[rows.name()]; isAppended && rows.Table.AutoIncrement() != nil {
		rows.Conditions = []string{fmt.Sprint(value.Ident(rows.Table.AutoIncrement().Name), " > ", above)}
		rows.isWide = true
	}
	err := r.Compare(rows)
	if errors.Is(err, ErrTooMany) && !rows.maySkip {
		t.lacksOutputs = true
		return nil
	}
	return err
}

// compareAppended compares the outputs that isNeeded has left out.
func (t *Trace) compareAppended(r Reader) error {
	for _, name := range slices.Sorted(maps.Keys(t.appendedAbove)) {
		if t.needsOutputs() {
			all := Rows{Source: Source{Target: t.origins[name].table, isWide: true}, Conditions: []string{"TRUE"}}
			if err := t.compareOutputs(all, r); err != nil {
				return err
			}
		}
	}
	return nil
}
