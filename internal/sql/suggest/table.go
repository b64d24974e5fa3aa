package suggest

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// ManyValues is the number of different values from which a key is taken to spread rows evenly.
const ManyValues = 1000

const (
	// maxKeys limits the columns that are tried as the sharding key of one table.
	maxKeys = 8
	// A column with fewer than minDistinct values, each in many rows, is never proposed.
	minDistinct = 16
	// skewedRows is the size from which a key with few values gets a warning.
	skewedRows = 100_000
	// A reference table has at most maxReferenceRows and maxReferenceBytes, and at most this share
	// of the calls that use it are writes.
	maxReferenceRows, maxReferenceBytes, maxReferenceWrites = 100_000, 64 << 20, 0.05
)

// option is one way to place a table.
type option struct {
	target placement.Target
	score
	// isRefused is true if the move was refused, so that the next search must avoid it.
	isRefused bool
}

func (o option) placement() string {
	switch {
	case o.target.Reference:
		return Reference
	case len(o.target.Columns) > 0:
		return Sharded
	}
	return Unsharded
}

// key returns the sharding columns, separated by commas.
func (o option) key() string { return strings.Join(o.target.Columns, ", ") }

// clause returns the SHARD BY clause. It names no vindex, so that package placement gives related
// tables the same one.
func (o option) clause() *parse.ShardBy {
	by := &parse.ShardBy{Reference: o.target.Reference}
	for _, name := range o.target.Columns {
		by.Columns = append(by.Columns, parse.Ident{Name: name})
	}
	return by
}

type table struct {
	def   *catalog.Table
	size  Size
	share float64 // of the database's data, from 0 to 1
	// large says why the table should be sharded. It is empty for a small table.
	large   string
	isNamed bool // by Input.Tables
	isFixed bool // by Input.Fixed

	queries []*statement // those that use it
	calls   uint64       // of those queries
	// compared counts the calls, foreign keys and stored code that search by a lower-case column.
	compared   map[string]float64
	rowsPerDay float64 // inserted minus deleted

	keys    []*catalog.Column // those that could be the sharding key, best first
	options []option          // the first is the present placement
	terms   []*term
	// obstacles says why the table stays although it should move.
	obstacles []string
}

// usage returns the factor for a risk of the table. Its share of the data ranks the tables when no
// calls were observed.
func (t *table) usage(perCall float64) float64 {
	return perCall*float64(t.calls) + max(t.share, minUsage)
}

// busiestNeighbor returns the most calls of t and of the tables that it is used with, or else 1.
func (p *problem) busiestNeighbor(t *table) float64 {
	calls := uint64(1)
	for _, x := range t.terms {
		for _, i := range x.tables {
			calls = max(calls, p.tables[i].calls)
		}
	}
	return float64(calls)
}

// belongsOnShards reports whether the table is sharded already, or should be.
func (t *table) belongsOnShards() bool {
	if t.isFixed { // the user's choice is the last option
		return t.options[len(t.options)-1].placement() == Sharded
	}
	return t.large != "" || t.options[0].placement() == Sharded
}

// shardBy returns the part of ALTER TABLE that gives the table an option: its name and the clause.
func (t *table) shardBy(option byte) string {
	o := t.options[option]
	key := map[string]string{
		Sharded: "(" + catalog.Idents(o.target.Columns) + ")", Reference: "REFERENCE", Unsharded: "NONE",
	}[o.placement()]
	return value.Ident(t.def.Name) + " SHARD BY " + key
}

// CanBeKey reports whether the type of a column suits a sharding key. Dates, flags and measurements
// spread rows badly or compare inexactly.
func CanBeKey(c *catalog.Column) bool {
	wholeDecimal := c.Base == "decimal" && c.Scale == 0
	suitableType := wholeDecimal || slices.Contains([]string{
		"smallint", "mediumint", "int", "bigint", "char", "varchar", "binary", "varbinary", "uuid",
	}, c.Base)
	return suitableType && placement.Unfit(c) == ""
}

// isUnique reports whether a column alone is a unique key.
func isUnique(t *catalog.Table, column string) bool {
	return slices.ContainsFunc(t.Indexes, func(x catalog.Index) bool {
		return x.Unique && len(x.Parts) == 1 && position(x, column) == 0
	})
}

// position returns the place of a whole column in an index, or -1.
func position(x catalog.Index, column string) int {
	return slices.IndexFunc(x.Parts, func(p catalog.IndexPart) bool {
		return p.Prefix == 0 && strings.EqualFold(p.Column, column)
	})
}

// keyCost returns the cost of sharding by a column, and false if it has too few values.
func (t *table) keyCost(c *catalog.Column) (cost float64, ok bool) {
	if distinct := t.size.Distinct[c.Name]; !isUnique(t.def, c.Name) && distinct > 0 {
		if distinct < minDistinct && t.size.Rows >= 10*distinct {
			return 0, false
		}
		cost += min(skewCost/float64(distinct), maxSkewCost)
	}
	if c.Nullable {
		cost += nullableCost
	}
	rank := 3
	auto := t.def.AutoIncrement()
	for _, x := range t.def.Indexes {
		switch at := position(x, c.Name); {
		case at == 0 && x.Name == "PRIMARY":
			rank = 0
		case at >= 0 && x.Unique:
			rank = min(rank, 1)
		case at == 0:
			rank = min(rank, 2)
		case at < 0 && x.Unique:
			// A unique key without the sharding key needs a global index. That of a generated ID is
			// not counted, because ascending integers only append to it.
			if auto == nil || position(x, auto.Name) < 0 {
				cost += indexCost
			}
		}
	}
	return cost + float64(rank)*tieCost, true
}

// setKeys lists the columns that could be the sharding key.
func (t *table) setKeys() {
	costs := map[*catalog.Column]float64{}
	for i := range t.def.Columns {
		c := &t.def.Columns[i]
		if cost, ok := t.keyCost(c); ok && CanBeKey(c) {
			t.keys = append(t.keys, c)
			costs[c] = cost
		}
	}
	slices.SortStableFunc(t.keys, func(a, b *catalog.Column) int {
		return cmp.Or(cmp.Compare(t.compared[strings.ToLower(b.Name)], t.compared[strings.ToLower(a.Name)]),
			cmp.Compare(costs[a], costs[b]))
	})
	t.keys = t.keys[:min(len(t.keys), maxKeys)]
}

// compositeKeys returns the unique keys of several columns that could be the sharding key. Only a
// statement that has all their columns finds its shard. A key is therefore of use only if none of
// its columns has enough values by itself.
func (t *table) compositeKeys() (keys [][]string) {
	for _, x := range t.def.Indexes {
		var columns []string
		for _, part := range x.Parts {
			c := t.def.Column(part.Column)
			// The value of a TIMESTAMP depends on the session's time zone.
			if c == nil || placement.Unfit(c) != "" || c.Base == "timestamp" {
				break
			}
			distinct := t.size.Distinct[c.Name]
			maySuffice := CanBeKey(c) && (distinct == 0 || distinct >= ManyValues)
			// A unique key admits any number of rows with NULL.
			if part.Prefix > 0 || c.Nullable || maySuffice {
				break
			}
			columns = append(columns, c.Name)
		}
		if x.Unique && len(columns) > 1 && len(columns) == len(x.Parts) {
			keys = append(keys, columns)
		}
	}
	return keys[:min(len(keys), maxKeys)]
}

// compositeCost is keyCost for a result of compositeKeys.
func (t *table) compositeCost() float64 {
	if t.calls == 0 { // nothing shows that the application searches by all of the columns
		return maxSkewCost
	}
	return 0
}

// columnsOf returns the columns of a sharding key that the user has chosen.
func (t *table) columnsOf(choice string) []string {
	if t.def.Column(choice) != nil { // its name may have a comma
		return []string{choice}
	}
	columns := strings.Split(choice, ",")
	for i := range columns {
		columns[i] = strings.TrimSpace(columns[i])
	}
	return columns
}

// setOptions lists the placements that the search may choose. fixed is the user's choice, or "".
func (p *problem) setOptions(t *table, fixed string) error {
	t.setKeys()
	present := option{target: placement.TargetOf(p.present.VSchema.Database(p.source.Name).Resolve(t.def.Name))}
	t.options = []option{present}
	// resolve adds the vindex that SHARD BY would choose.
	resolve := func(o option) (_ option, err error) {
		o.target, err = placement.Resolve(p.present, p.source.Name, t.def.Name, o.clause())
		return o, err
	}
	if fixed != "" {
		t.isFixed = true
		wanted := option{target: placement.Target{Reference: fixed == Reference}}
		if fixed != Reference && fixed != Unsharded {
			wanted.target.Columns = t.columnsOf(fixed)
		}
		wanted, err := resolve(wanted)
		if err != nil {
			return fmt.Errorf("table %s: %w", t.def.Name, err)
		}
		if wanted.placement() != present.placement() || wanted.key() != present.key() {
			t.options[0].penalty = unmetPenalty
			t.options = append(t.options, wanted)
		}
		return nil
	}
	// Someone has chosen this placement, and another would copy all rows again for an estimated
	// gain. Estimates also change with the placement, so two runs could undo each other.
	if present.placement() != Unsharded {
		return nil
	}

	moveCost := 0.0
	isRelated := slices.ContainsFunc(t.terms, func(x *term) bool { return len(x.tables) > 1 })
	switch {
	case t.isNamed:
		t.options[0].penalty = unmetPenalty
	case t.large != "":
		t.options[0].penalty = largePenalty
	case !isRelated:
		return nil
	default:
		moveCost = followCost * p.busiestNeighbor(t)
	}
	for _, c := range t.keys {
		cost, _ := t.keyCost(c)
		o, err := resolve(option{target: placement.Target{Columns: []string{c.Name}}})
		if err != nil {
			return fmt.Errorf("table %s: %w", t.def.Name, err)
		}
		o.work = moveCost + cost*t.usage(keyRiskWeight)
		t.options = append(t.options, o)
	}
	for _, columns := range t.compositeKeys() {
		o, err := resolve(option{target: placement.Target{Columns: columns}})
		if err != nil {
			return fmt.Errorf("table %s: %w", t.def.Name, err)
		}
		o.work = moveCost + t.compositeCost()*t.usage(keyRiskWeight)
		t.options = append(t.options, o)
	}
	if t.suitsReference() {
		t.options = append(t.options, option{
			target: placement.Target{Reference: true}, score: score{work: referenceCost * p.busiestNeighbor(t)},
		})
	}
	return nil
}

var (
	accountTable  = regexp.MustCompile(`(?i)(^|_)(user|member|account|customer|person|people|session)s?$`)
	accountColumn = regexp.MustCompile(`(?i)passw|(^|_)(pass|pwd)$|e_?mail|login|user_?name`)
)

// suitsReference reports whether the table is small and rarely written.
func (t *table) suitsReference() bool {
	isSmall := t.size.Rows <= maxReferenceRows && t.size.Bytes <= maxReferenceBytes
	if t.large != "" || !isSmall {
		return false
	}
	// The table of users grows with the application, and each login may write it, even if none of
	// that was observed. Only its names can tell it from a list of countries.
	hasAccounts := slices.ContainsFunc(t.def.Columns, func(c catalog.Column) bool {
		return accountColumn.MatchString(c.Name)
	})
	if hasAccounts || accountTable.MatchString(t.def.Name) {
		return false
	}
	var writes uint64
	for _, s := range t.queries {
		if s.written == t {
			writes += s.Calls
		}
	}
	return float64(writes) <= maxReferenceWrites*float64(t.calls)
}

// warnings returns the risks of giving the table one of its options.
func (t *table) warnings(option byte) []string {
	o := t.options[option]
	if o.penalty == unmetPenalty {
		return []string{"table " + t.def.Name + " cannot be placed as you asked"}
	}
	distinct := t.size.Distinct[o.key()]
	hasFewValues := distinct > 0 && distinct < ManyValues && !isUnique(t.def, o.key())
	if option == 0 || t.size.Rows < skewedRows || !hasFewValues {
		return nil
	}
	return []string{fmt.Sprintf("%s.%s has only about %d values; check that none of them has most of the rows",
		t.def.Name, o.key(), distinct)}
}
