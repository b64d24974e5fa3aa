package misread

// This file follows the control flow of a body, and keeps the facts that hold on every path to each
// statement.

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// maxSteps limits the work for one body, because loops and handlers are walked more than once.
const maxSteps = 1_000_000

type factKind uint8

const (
	// isSteady says that the settings are still those under which the body was parsed.
	isSteady factKind = iota
	// isFresh says that this body has prepared a statement, and no other code has since.
	isFresh
	// isHarmless says that a text changes no setting, and that no replica could misread it.
	// isExtensible adds that anything may be appended, and isNoCall that it calls no procedure.
	isHarmless
	isExtensible
	isNoCall
)

// fact is about the settings, or about a subject.
type fact struct {
	kind factKind
	subject
}

// subject is something that holds a text. One of its fields is set.
type subject struct {
	// statement and userVariable are names in lower case.
	statement, userVariable string
	local                   *program.Variable
}

var steady = fact{kind: isSteady}

func (f fact) isAboutUserVariable() bool { return f.userVariable != "" }

type facts map[fact]bool

func (fs facts) intersect(other facts) {
	maps.DeleteFunc(fs, func(f fact, _ bool) bool { return !other[f] })
}

type walker struct {
	mode   parse.Mode
	isUTF8 bool
	// hasAliases is true if the body has a name outside ASCII. Servers ignore accents, so it could
	// be that of any local variable.
	hasAliases bool
	steps      *int
	// facts hold before the next statement. kept has those that have held ever since the start of
	// the innermost block or loop, which a jump or an error can leave at any statement.
	facts, kept facts
	// handlers are the CONTINUE handlers in scope. Each can run after any statement.
	handlers []*program.Handler
	fault    fault
}

func (w *walker) refuse(f fault) { w.fault = cmp.Or(w.fault, f) }

func (w *walker) forget(isLost func(fact) bool) {
	maps.DeleteFunc(w.facts, func(f fact, _ bool) bool { return isLost(f) })
	w.kept.intersect(w.facts)
}

func (w *walker) learn(f fact) {
	if w.survives(f, w.handlers) {
		w.facts[f] = true
	}
}

func (w *walker) survives(f fact, handlers []*program.Handler) bool {
	return !slices.ContainsFunc(handlers, func(h *program.Handler) bool {
		trial := *w
		trial.facts, trial.kept, trial.handlers = facts{f: true}, facts{f: true}, nil
		trial.statement(h.Body)
		return !trial.kept[f] || *w.steps > maxSteps
	})
}

func (w *walker) statement(stmt program.Stmt) {
	*w.steps += 1 + len(w.facts)
	if *w.steps > maxSteps {
		w.refuse(unreadable)
		return
	}
	switch x := stmt.(type) {
	case program.List:
		for _, inner := range x {
			w.statement(inner)
		}
	case *program.Block:
		w.enclose(func() { w.block(x) })
	case *program.Loop:
		w.loop(func() {
			w.evaluate(x.While)
			w.statement(x.Body)
			w.evaluate(x.Until)
		})
	case *program.CursorLoop:
		w.statement(x.Open)
		w.loop(func() { w.statement(program.List{x.Fetch, x.Body}) })
	case *program.If:
		w.conditional(x)
	case *program.Assign:
		w.assign(subject{local: x.Variable}, x.Value, x.Value.Expr())
	case *program.Plain:
		w.plain(x.SQL, x.Tree)
	case *program.Fetch:
		w.forget(func(f fact) bool { return f.isAboutUserVariable() || slices.Contains(x.Into, f.local) })
	case *program.SelectInto:
		w.selectInto(x.Query, x.Into)
	case *program.GetDiagnostics:
		for _, item := range x.Items {
			w.receive(item.Target)
		}
	case *program.Jump, *program.Close:
	default: // OPEN, SIGNAL and RETURN can call functions
		w.forget(fact.isAboutUserVariable)
	}
}

// receive forgets the variables of a statement that assigns them and may call functions.
func (w *walker) receive(targets ...program.Target) {
	w.forget(func(f fact) bool {
		return f.isAboutUserVariable() || f.local != nil && slices.Contains(targets, program.Target{Variable: f.local})
	})
}

// enclose walks statements that can be left at any point, and so establish no fact.
func (w *walker) enclose(walk func()) {
	outer := w.kept
	w.kept = maps.Clone(w.facts)
	walk()
	w.facts, w.kept = w.kept, outer
	w.kept.intersect(w.facts)
}

// loop walks a round until it starts with the facts that the previous one has left.
func (w *walker) loop(round func()) {
	for before := -1; before != len(w.facts); {
		before = len(w.facts)
		w.enclose(round)
	}
}

func (w *walker) block(b *program.Block) {
	outer := w.handlers
	defer func() { w.handlers = outer }()
	for _, d := range b.Declarations {
		for _, v := range d.Variables {
			var value parse.Expr
			if d.Default != nil {
				value = d.Default.Expr()
			}
			w.assign(subject{local: v}, d.Default, value)
		}
	}
	for _, h := range b.Handlers {
		if !h.Exits {
			w.handlers = append(slices.Clip(w.handlers), h)
		}
	}
	w.forget(func(f fact) bool { return !w.survives(f, w.handlers) })
	w.statement(b.Body)
	// A handler can start at any statement, so it has only the facts that the whole block keeps.
	for _, h := range b.Handlers {
		inner := *w
		inner.facts, inner.kept, inner.handlers = maps.Clone(w.kept), facts{}, outer
		inner.statement(h.Body)
		w.fault = inner.fault
	}
	w.forget(func(f fact) bool { return !w.survives(f, b.Handlers) })
}

func (w *walker) conditional(x *program.If) {
	w.evaluate(x.Operand)
	bodies := []program.List{x.Else}
	maySkip := w.mayFailAndContinue(x.Operand)
	for _, branch := range x.Branches {
		w.evaluate(branch.Condition)
		bodies = append(bodies, branch.Body)
		maySkip = maySkip || w.mayFailAndContinue(branch.Condition)
	}
	if maySkip {
		bodies = append(bodies, nil)
	}
	before := w.facts
	var after facts
	for _, body := range bodies {
		w.facts = maps.Clone(before)
		w.statement(body)
		if after == nil {
			after = w.facts
		}
		after.intersect(w.facts)
	}
	w.facts = after
}

// mayFailAndContinue reports whether the next statement may run although s, which may be nil, has
// failed. Only a function or a query can raise NOT FOUND.
func (w *walker) mayFailAndContinue(s *program.SQL) bool {
	catchesErrors := func(h *program.Handler) bool {
		return slices.ContainsFunc(h.Conditions, func(m program.Match) bool {
			return m.Class != program.NotFound && m.State != "02000"
		})
	}
	if s == nil || len(w.handlers) == 0 {
		return false
	}
	return w.mayRunCode(s) || slices.ContainsFunc(w.handlers, catchesErrors)
}

// evaluate accounts for the expressions in s, which may be nil.
func (w *walker) evaluate(s *program.SQL) {
	if s != nil && w.mayRunCode(s) {
		w.forget(fact.isAboutUserVariable)
	}
}

// mayRunCode reports whether the expressions of a statement may assign a user variable, themselves
// or through a function or a view.
func (w *walker) mayRunCode(s *program.SQL) (found bool) {
	parse.Walk(s.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef, *parse.TableStmt, *parse.RawExpr:
			found = true
		case *parse.FuncCall:
			found = found || props.IsStored(x, w.mode) || !isPlainCall(x, s.Text)
		case *parse.Binary:
			found = found || x.Op == ":="
		}
		return !found
	})
	return found
}

// isPlainCall is false for a quoted name and for a space before the parenthesis. Either can make a
// server prefer a stored function to the built-in one.
func isPlainCall(x *parse.FuncCall, src []byte) bool {
	isReserved := x.Name == "IF"
	isUnquoted := strings.EqualFold(string(src[x.NameSpan.Start:x.NameSpan.End]), x.Name)
	hasSpace := x.NameSpan.End < x.End && src[x.NameSpan.End] != '('
	return isUnquoted && (isReserved || !hasSpace)
}
