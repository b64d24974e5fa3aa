package plan

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// The server computes with more digits of an AVG than it displays. For the values 1, 0 and 0,
// AVG(a) is 0.3333 but AVG(a) * 100 is 33.3333. The final query (see Finish) therefore receives
// each AVG at both precisions, and its results are rounded to the scale that the shards report.

// withExactAverages appends a full-precision copy of each AVG leaf.
func withExactAverages(leaves []leaf) []leaf {
	out := leaves
	for _, l := range leaves {
		if f, ok := l.expr.(*parse.FuncCall); ok && isAverage(f) {
			out = append(out, leaf{l.expr, true})
		}
	}
	return out
}

func isAverage(f *parse.FuncCall) bool { return isAggregate(f) && f.Name == "AVG" }

// avgUsage describes how an expression uses an AVG, which determines the precision that it needs.
type avgUsage uint8

const (
	avgDisplayed     avgUsage = iota // returned or converted to a string
	avgComputed                      // used in arithmetic at full precision
	avgCompared                      // MySQL compares at full precision, MariaDB at display precision
	avgPassedThrough                 // reaches arithmetic via IFNULL or similar; full precision only on MariaDB
)

// arithmetic lists the operators and functions that use a number's value rather than its text.
var arithmetic = map[string]bool{
	"+": true, "-": true, "*": true, "/": true, "%": true, "DIV": true, "MOD": true,
	"ROUND": true, "TRUNCATE": true, "FLOOR": true, "CEIL": true, "CEILING": true, "ABS": true, "SIGN": true,
	"FORMAT":   true,
	"GREATEST": true, "LEAST": true, "SQRT": true, "POW": true, "POWER": true, "EXP": true, "LN": true, "LOG": true,
	"LOG2": true, "LOG10": true,
}

// passThroughFuncs lists the functions that return one of their arguments.
var passThroughFuncs = map[string]bool{"IFNULL": true, "COALESCE": true, "IF": true, "NULLIF": true}

// comparisons lists the comparison operators.
var comparisons = map[string]bool{
	"=": true, "<=>": true, "<": true, ">": true, "<=": true, ">=": true, "<>": true, "!=": true,
}

// classifyAverages returns the usage of each AVG in e. It also adds edits that round the results of
// arithmetic on those averages.
func (g *grouper) classifyAverages(ed *editor, e parse.Expr) map[parse.Expr]avgUsage {
	out := map[parse.Expr]avgUsage{}
	var visit func(e parse.Expr, u avgUsage)
	visit = func(e parse.Expr, u avgUsage) {
		inside, round := avgDisplayed, false
		switch x := e.(type) {
		case *parse.Paren:
			inside = u
		case *parse.Binary:
			switch {
			case arithmetic[strings.ToUpper(x.Op)]:
				inside, round = avgComputed, u != avgComputed
			case comparisons[x.Op]:
				inside = avgCompared
			}
		case *parse.Unary:
			if x.Op == "-" {
				inside, round = avgComputed, u != avgComputed
			}
		case *parse.Between:
			inside = avgComputed
		case *parse.InExpr:
			inside = avgCompared
		case *parse.CaseExpr:
			if u == avgComputed || u == avgPassedThrough {
				inside = avgPassedThrough
			}
		case *parse.FuncCall:
			switch {
			case isAverage(x):
				out[x] = u
				return
			case isAggregate(x):
				return
			case arithmetic[x.Name]:
				inside, round = avgComputed, u != avgComputed
			case passThroughFuncs[x.Name] && (u == avgComputed || u == avgPassedThrough):
				inside = avgPassedThrough
			}
		}
		known := len(out)
		parse.Walk(e, func(n parse.Node) bool {
			if n == parse.Node(e) {
				return true
			}
			if c, ok := n.(parse.Expr); ok {
				visit(c, inside)
				return false
			}
			return true
		})
		if round && len(out) > known && !g.usesAlias(e) {
			n := len(g.scales)
			g.scales = append(g.scales, g.addHidden(g.text(e)))
			at := e.Range()
			ed.put(parse.Span{Start: at.Start, End: at.Start}, piece{kind: pieceRoundStart, slot: n})
			ed.put(parse.Span{Start: at.End, End: at.End}, piece{kind: pieceRoundEnd, slot: n})
		}
	}
	visit(e, avgDisplayed)
	return out
}

// usesAlias reports whether e refers to a select list alias. Such an expression cannot be added to
// the shards' select list.
func (g *grouper) usesAlias(e parse.Expr) bool {
	found := false
	parse.Walk(e, func(n parse.Node) bool {
		c, ok := n.(*parse.ColumnRef)
		found = found || ok && g.aliasIndex(c) >= 0 && g.groupIndex(c) < 0
		return !found
	})
	return found
}

// leafColumn returns the reference to leaf n in the final query, at the precision that u requires.
func leafColumn(leaves []leaf, n int, u avgUsage) piece {
	name := func(n int) string { return fmt.Sprintf("%s.c%d", FinishName, n) }
	if u != avgDisplayed {
		for i, l := range leaves {
			if !l.exact || l.expr != leaves[n].expr {
				continue
			}
			switch u {
			case avgComputed:
				return piece{kind: pieceFixed, fixed: name(i)}
			case avgPassedThrough:
				return piece{kind: pieceFlavor, texts: []*Text{FixedText(name(n)), FixedText(name(i))}}
			}
			return piece{kind: pieceFlavor, texts: []*Text{FixedText(name(i)), FixedText(name(n))}}
		}
	}
	return piece{kind: pieceFixed, fixed: name(n)}
}
